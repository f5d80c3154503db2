//! Converts text in Windows-1252 to UTF-8. Text that is UTF-8 already stays, because a file may mix the two.

use std::borrow::Cow;

/// The characters of the bytes 0x80 to 0x9f. All other bytes equal their code points.
const SPECIAL: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

/// Returns a line or a field in UTF-8.
pub(super) fn to_utf8(text: &[u8]) -> Cow<'_, [u8]> {
    if std::str::from_utf8(text).is_ok() {
        return Cow::Borrowed(text);
    }
    let special = |byte: u8| SPECIAL.chars().nth(byte.checked_sub(0x80)?.into());
    let converted: String = text.iter().map(|byte| special(*byte).unwrap_or(char::from(*byte))).collect();
    Cow::Owned(converted.into_bytes())
}
