//! Reads and writes fields of CSV files so that spreadsheets don't change them.
//!
//! A spreadsheet computes a field such as `=1+1`, and converts `007` to a number and `3/4` to a date. Such a
//! field is written as a formula whose result is text, such as `="007"`, and stays unchanged.

/// Names that begin a date. A spreadsheet converts `MARCH1` to one.
const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
/// Maximum number of digits that spreadsheets keep in a number.
const DIGITS_MAX: usize = 15;

/// Appends a field, in quotes if it needs them.
pub fn write_field(text: &str, to: &mut Vec<u8>) {
    let quoted = |text: &str| format!("\"{}\"", text.replace('"', "\"\""));
    let formula;
    let text = if stays_text(text) {
        text
    } else {
        formula = format!("={}", quoted(text));
        &formula
    };
    if text.contains(['"', ',', ';', '\t', '\r', '\n']) {
        to.extend(quoted(text).as_bytes());
    } else {
        to.extend(text.as_bytes());
    }
}

/// Whether a spreadsheet leaves a field unchanged, as text or as a whole number.
fn stays_text(text: &str) -> bool {
    let Some(first) = text.chars().next() else { return true };
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.len() <= DIGITS_MAX && (first != '0' || text == "0");
    }
    let lower = text.to_lowercase();
    let is_date =
        MONTHS.iter().any(|month| lower.starts_with(month)) && lower.contains(|c: char| c.is_ascii_digit());
    let is_word = matches!(&lower[..], "true" | "false");
    (first.is_alphabetic() || matches!(first, '"' | '/' | '_' | '{' | '[' | '<')) && !is_date && !is_word
}

/// Returns the text of a field, which may be written as such a formula.
pub fn unquote(field: &[u8]) -> Vec<u8> {
    let inner = field.strip_prefix(b"=\"").and_then(|rest| rest.strip_suffix(b"\""));
    let Some(inner) = inner else { return field.to_vec() };
    let mut text = Vec::with_capacity(inner.len());
    let mut bytes = inner.iter();
    while let Some(byte) = bytes.next() {
        if *byte == b'"' && bytes.next() != Some(&b'"') {
            // Another formula, such as ="a"&"b".
            return field.to_vec();
        }
        text.push(*byte);
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ambiguous_fields_are_written_as_formulas() {
        let written = |text: &str| {
            let mut to = Vec::new();
            write_field(text, &mut to);
            String::from_utf8(to).unwrap()
        };
        for plain in ["", "Ann Müller", "user/1/name", "42", "0", "{\"a\":1}"] {
            assert!(!written(plain).contains("=\""), "{plain}");
        }
        assert_eq!(written("a,\"b\""), "\"a,\"\"b\"\"\"");
        assert_eq!(written("007"), "\"=\"\"007\"\"\"");
        for changed in
            ["=1+1", "+1", "-1", "@a", "3/4", "1e5", " 1", "MARCH1", "TRUE", "1234567890123456", "\t=1"]
        {
            assert!(written(changed).starts_with("\"=\"\""), "{changed}");
        }
        assert_eq!(unquote(b"=\"a\"&\"b\""), b"=\"a\"&\"b\"");
    }

    proptest! {
        #[test]
        fn a_field_comes_back(text: String) {
            let formula = format!("=\"{}\"", text.replace('"', "\"\""));
            prop_assert_eq!(unquote(formula.as_bytes()), text.as_bytes());
        }
    }
}
