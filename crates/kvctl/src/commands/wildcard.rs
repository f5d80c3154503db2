//! Warns of `*` in a prefix or a key. Shells and Redis take it for a wildcard, but here it is an ordinary character.

use crate::output::{message, quoted};

/// Returns the warning for a prefix with `*`.
pub(crate) fn warning(prefix: &[u8]) -> Option<String> {
    let star = prefix.iter().position(|byte| *byte == b'*')?;
    let mut text = format!("the * in {} is taken literally, not as a wildcard", quoted(prefix));
    // Otherwise the shorter prefix would select more keys than were meant, or all.
    if star > 0 && prefix[star..].iter().all(|byte| *byte == b'*') {
        text += &format!("; the prefix {} selects all keys that begin with it", quoted(&prefix[..star]));
    }
    Some(text)
}

/// Prints the warning for a prefix with `*`.
pub(crate) fn warn(prefix: &[u8]) {
    if let Some(text) = warning(prefix) {
        message(format!("warning: {text}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_prefix_is_suggested_only_if_it_selects_the_intended_keys() {
        assert_eq!(warning(b"shop/"), None);
        assert!(warning(b"shop/**").unwrap().contains("the prefix \"shop/\""));
        for prefix in ["*", "*.tmp", "user/*/cart", "a*b*"] {
            assert!(warning(prefix.as_bytes()).unwrap().ends_with("wildcard"), "{prefix}");
        }
    }
}
