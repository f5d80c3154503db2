//! Reads the output of `redis-cli --csv`, and `SET` commands.

use cmdline::output::quoted;

use super::outbox::Outbox;
use super::stop::{Stop, malformed};
use super::text::{Piece, Text};
use crate::records::Record;

pub(super) fn parse(mut text: Text, outbox: &Outbox) -> Result<(), Stop> {
    loop {
        text.take_marks()?;
        let Some(Piece { bytes, place }) = text.take_line()? else { return Ok(()) };
        if !bytes.trim_ascii().is_empty() {
            let hint = "`kvctl import --help` shows how to print each string of Redis with its key";
            outbox
                .push(read(bytes).map_err(|why| Stop::at(place.line, malformed(why).hint(hint)))?, place)?;
            outbox.note("ttls", || "this format has no times to live, so the keys won't expire".to_owned());
        }
    }
}

/// Whether a line is the command that sets a key.
pub(super) fn is_set(line: &[u8]) -> bool {
    line.get(..4).is_some_and(|begin| begin.eq_ignore_ascii_case(b"SET "))
}

/// Parses a line of `redis-cli --csv`, or a command `SET key value`. Strings are quoted as in C.
fn read(line: &[u8]) -> Result<Record, String> {
    let mut rest = line.trim_ascii();
    if let Some(mut error) = rest.strip_prefix(b"ERROR,") {
        return Err(format!("an error of Redis: {}", quoted(&field(&mut error, b',')?)));
    }
    let delimiter = if is_set(rest) { b' ' } else { b',' };
    if delimiter == b' ' {
        rest = rest[4..].trim_ascii_start();
    }
    let mut fields = Vec::new();
    loop {
        fields.push(field(&mut rest, delimiter)?);
        match rest.split_first() {
            None => break,
            Some((byte, after)) if *byte == delimiter => rest = after,
            Some(_) => return Err("text after a closing quote".to_owned()),
        }
    }
    match (<[Vec<u8>; 2]>::try_from(fields), delimiter) {
        (Ok([key, value]), _) => Ok(Record::new(key, value)),
        (Err(_), b' ') => Err(
            "SET needs a key and a value, in quotes if they have spaces; options such as EX aren't supported"
                .to_owned(),
        ),
        (Err(fields), _) if fields.len() == 1 => Err("one field, not a key and a value".to_owned()),
        (Err(fields), _) => {
            Err(format!("{} fields, as MGET or HGETALL print them, not a key and a value", fields.len()))
        }
    }
}

/// Takes a field off the line: a quoted string or a number. In a command, it may also be an unquoted word.
fn field(rest: &mut &[u8], delimiter: u8) -> Result<Vec<u8>, String> {
    if let Some(text) = rest.strip_prefix(b"'") {
        return single_quoted(text, rest);
    }
    let Some(mut text) = rest.strip_prefix(b"\"") else {
        let end = rest.iter().position(|byte| *byte == delimiter).unwrap_or(rest.len());
        let (field, after) = rest.split_at(end);
        *rest = after;
        let is_number = std::str::from_utf8(field).is_ok_and(|text| text.parse().is_ok_and(f64::is_finite));
        let is_word =
            delimiter == b' ' && !field.is_empty() && !field.iter().any(|byte| b"\"'".contains(byte));
        return match field {
            _ if is_number || is_word => Ok(field.to_vec()),
            b"NULL" | b"NIL" => Err("NULL instead of a value: the key didn't exist".to_owned()),
            [_, ..] if delimiter == b' ' => {
                Err("a quote inside a word; put the whole word in single quotes".to_owned())
            }
            _ => Err(format!("{} is neither a quoted string nor a number", quoted(field))),
        };
    };
    let mut field = Vec::new();
    loop {
        let (byte, after) = text.split_first().ok_or("a string without its closing quote")?;
        text = after;
        match byte {
            b'"' => break,
            b'\\' => {
                let (escape, after) = text.split_first().ok_or("a string without its closing quote")?;
                text = after;
                field.push(match escape {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'a' => 0x07,
                    b'b' => 0x08,
                    b'x' => {
                        let digits = text.get(..2).and_then(|digits| std::str::from_utf8(digits).ok());
                        let digits = digits.filter(|digits| !digits.starts_with('+'));
                        let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
                        let byte = byte.ok_or("\\x without two hexadecimal digits")?;
                        text = &text[2..];
                        byte
                    }
                    b'"' | b'\\' => *escape,
                    other => return Err(format!("\\{} isn't an escape of redis-cli", other.escape_ascii())),
                });
            }
            byte => field.push(*byte),
        }
    }
    *rest = text;
    Ok(field)
}

/// Takes a single-quoted string off the line. Its only escape is `\'`.
fn single_quoted<'a>(mut text: &'a [u8], rest: &mut &'a [u8]) -> Result<Vec<u8>, String> {
    let mut field = Vec::new();
    loop {
        text = match text {
            [b'\\', b'\'', after @ ..] => {
                field.push(b'\'');
                after
            }
            [b'\'', after @ ..] => {
                *rest = after;
                return Ok(field);
            }
            [byte, after @ ..] => {
                field.push(*byte);
                after
            }
            [] => return Err("a string without its closing quote".to_owned()),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_quoted_as_in_c() {
        assert_eq!(read(br#""a\xc3\xbc","\"x\"\n\\""#), Ok(Record::new("aü", "\"x\"\n\\")));
        assert_eq!(read(b"\"a\",42\r"), Ok(Record::new("a", "42")));
        assert_eq!(read(br#"SET user/a "x \"y\"\n""#), Ok(Record::new("user/a", "x \"y\"\n")));
        assert_eq!(read(br"SET a 'it\'s \n'"), Ok(Record::new("a", r"it's \n")));
        for broken in [r#""a"#, r#""a\"#, r#""\x1","""#, r#""\x+1","""#, r#""\q","""#, r#""a"b"#, r#""a",e"#]
        {
            assert!(read(broken.as_bytes()).is_err(), "{broken}");
        }
    }
}
