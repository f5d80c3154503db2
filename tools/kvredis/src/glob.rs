//! The patterns of `KEYS` and `SCAN`. Libraries for paths treat `/` and `!` specially, and need UTF-8.

/// Takes time in proportion to the product of both lengths at most, and doesn't recurse.
pub(crate) fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // The pattern after the last star, and the text that the star hasn't taken.
    let mut retry = None;
    while let [byte, after @ ..] = text {
        if let [b'*', rest @ ..] = pattern {
            pattern = rest;
            retry = Some((pattern, text));
        } else if let Some(rest) = match_byte(pattern, *byte) {
            pattern = rest;
            text = after;
        } else if let Some((rest, [_, shorter @ ..])) = retry {
            pattern = rest;
            text = shorter;
            retry = Some((pattern, text));
        } else {
            return false;
        }
    }
    pattern.iter().all(|byte| *byte == b'*')
}

/// The bytes with which all matches begin.
pub(crate) fn literal_prefix(pattern: &[u8]) -> &[u8] {
    &pattern[..pattern.iter().take_while(|byte| !b"*?[\\".contains(byte)).count()]
}

/// Returns the rest of the pattern if its first element matches.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', b'^', class @ ..] => match_class(class, byte, false),
        [b'[', class @ ..] => match_class(class, byte, true),
        [b'\\', literal, rest @ ..] => (*literal == byte).then_some(rest),
        [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

fn match_class(mut class: &[u8], byte: u8, must_contain: bool) -> Option<&[u8]> {
    let mut contains = false;
    loop {
        let (first, last, rest) = match class {
            [b']', rest @ ..] | rest @ [] => return (contains == must_contain).then_some(rest),
            [b'\\', member, rest @ ..] => (member, member, rest),
            [first, b'-', last, rest @ ..] => (first.min(last), first.max(last), rest),
            [member, rest @ ..] => (member, member, rest),
        };
        contains |= (*first..=*last).contains(&byte);
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_element_accepts_and_rejects() {
        let cases = [
            ("a*b*", "a/cb", "a/c"),
            ("?", "x", ""),
            ("[c-a]x", "bx", "dx"),
            ("[^ab]", "c", "b"),
            ("\\*", "*", "a"),
        ];
        for (pattern, accepted, rejected) in cases {
            assert!(matches(pattern.as_bytes(), accepted.as_bytes()), "{pattern}");
            assert!(!matches(pattern.as_bytes(), rejected.as_bytes()), "{pattern}");
        }
    }

    #[test]
    fn many_stars_need_no_exponential_time() {
        assert!(!matches(("a*".repeat(2000) + "b").as_bytes(), &[b'a'; 4096]));
    }
}
