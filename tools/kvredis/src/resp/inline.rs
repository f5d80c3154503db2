//! Splits an inline command, which people type into `telnet` or `nc`, into its arguments.

use bytes::Bytes;

/// Returns `None` if a quote isn't closed, or text follows it without a space.
pub(super) fn split(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut args = Vec::new();
    // Editors put a byte order mark before the first command of a file.
    let mut rest = line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(line).trim_ascii_start();
    while !rest.is_empty() {
        let plain =
            rest.iter().take_while(|byte| !byte.is_ascii_whitespace() && !b"\"'".contains(byte)).count();
        let mut arg = rest[..plain].to_vec();
        rest = &rest[plain..];
        if let [quote @ (b'"' | b'\''), quoted @ ..] = rest {
            rest = unquote(*quote, quoted, &mut arg)?;
        }
        if !rest.first().is_none_or(u8::is_ascii_whitespace) {
            return None;
        }
        args.push(arg.into());
        rest = rest.trim_ascii_start();
    }
    Some(args)
}

/// Appends the text up to the closing quote to `arg`, and returns the text after it.
fn unquote<'a>(quote: u8, mut rest: &'a [u8], arg: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, length) = match (quote, rest) {
            (_, []) => return None,
            (_, [first, after @ ..]) if *first == quote => return Some(after),
            (b'"', [b'\\', b'x', high, low, ..]) if let Some(byte) = parse_hex(*high, *low) => (byte, 4),
            (b'"', [b'\\', letter, ..]) => (unescape(*letter), 2),
            (b'\'', [b'\\', b'\'', ..]) => (b'\'', 2),
            (_, [first, ..]) => (*first, 1),
        };
        arg.push(byte);
        rest = &rest[length..];
    }
}

fn parse_hex(high: u8, low: u8) -> Option<u8> {
    u8::try_from(char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?).ok()
}

fn unescape(letter: u8) -> u8 {
    match letter {
        b'a' => 7,
        b'b' => 8,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        other => other,
    }
}
