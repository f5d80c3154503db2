//! Parses keys and values in arguments.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use connections::context::Context;
use kvstore::limits::VALUE_BYTES_MAX;
use tokio::io::AsyncReadExt as _;

use crate::failure::Failure;
use crate::output::quoted;

/// A key: the unchanged bytes of the argument.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key(pub(crate) Vec<u8>);

impl From<OsString> for Key {
    fn from(argument: OsString) -> Key {
        Key(argument.into_vec())
    }
}

/// The encoding of keys on the command line. Arguments can't contain NUL bytes, and some bytes are hard to
/// type.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub(crate) struct KeyForm {
    /// Decode the escapes in KEY, such as \x00 \u0000 \t \n \\, as messages and JSON show them
    #[arg(long, conflicts_with = "b64")]
    escaped: bool,
    /// Decode KEY from base64, as JSON shows bytes that aren't UTF-8
    #[arg(long)]
    b64: bool,
}

impl KeyForm {
    /// Returns the decoded key.
    pub(crate) fn read(self, key: &Key) -> Result<Vec<u8>, Failure> {
        let wrong = |why: String| Failure::usage(why).at(quoted(&key.0));
        if self.b64 {
            return STANDARD.decode(&key.0).map_err(|e| wrong(format!("isn't base64: {e}")));
        }
        if self.escaped { unescape(&key.0).map_err(wrong) } else { Ok(key.0.clone()) }
    }
}

/// Decodes the escapes used in JSON, by `kvctl scan` and in messages.
fn unescape(text: &[u8]) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((byte, after)) = rest.split_first() {
        rest = after;
        if *byte != b'\\' {
            bytes.push(*byte);
            continue;
        }
        let Some((kind, after)) = rest.split_first() else {
            return Err("ends with an incomplete escape".to_owned());
        };
        rest = after;
        let mut code = |digits: usize| {
            let (hex, after) = rest.split_at_checked(digits)?;
            rest = after;
            let hex =
                str::from_utf8(hex).ok().filter(|hex| hex.bytes().all(|digit| digit.is_ascii_hexdigit()));
            u32::from_str_radix(hex?, 16).ok()
        };
        match kind {
            b't' => bytes.push(b'\t'),
            b'n' => bytes.push(b'\n'),
            b'r' => bytes.push(b'\r'),
            b'b' => bytes.push(8),
            b'f' => bytes.push(12),
            b'0' => bytes.push(0),
            b'\\' | b'"' | b'\'' | b'/' => bytes.push(*kind),
            b'x' => {
                let byte = code(2).and_then(|code| u8::try_from(code).ok());
                bytes.push(byte.ok_or("\\x needs two hexadecimal digits")?);
            }
            b'u' => {
                let character = code(4)
                    .and_then(char::from_u32)
                    .ok_or("\\u needs the four hexadecimal digits of a character")?;
                bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
            }
            other => return Err(format!("\\{} isn't a valid escape", other.escape_ascii())),
        }
    }
    Ok(bytes)
}

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    /// The bytes of the argument.
    Inline(Vec<u8>),
    /// All of stdin, for the argument `-`.
    Stdin,
    /// A file, for the argument `@FILE`.
    File(PathBuf),
}

impl From<OsString> for Value {
    fn from(argument: OsString) -> Value {
        let bytes = argument.into_vec();
        match bytes.as_slice() {
            b"-" => Value::Stdin,
            [b'@', path @ ..] => Value::File(OsString::from_vec(path.to_vec()).into()),
            _ => Value::Inline(bytes),
        }
    }
}

impl Value {
    /// Whether the argument itself is the value.
    pub(crate) fn is_inline(&self) -> bool {
        matches!(self, Value::Inline(_))
    }

    /// Returns the bytes of the value. Reads at most one byte more than allowed, which is enough to detect a
    /// value that is too large.
    pub(crate) async fn read(&self, context: &Context) -> Result<Vec<u8>, Failure> {
        let most = VALUE_BYTES_MAX as u64 + 1;
        let mut bytes = Vec::new();
        match self {
            Value::Inline(bytes) => return Ok(bytes.clone()),
            Value::Stdin if !context.stdin_is_free => {
                return Err(Failure::usage("stdin isn't available in the shell")
                    .hint("use @FILE to read the value from a file"));
            }
            Value::Stdin => {
                let read = tokio::io::stdin().take(most).read_to_end(&mut bytes).await;
                read.map_err(|e| Failure::usage(e.to_string()).at("stdin"))?;
            }
            Value::File(path) => {
                let read = File::open(path).and_then(|file| file.take(most).read_to_end(&mut bytes));
                read.map_err(|e| Failure::usage(e.to_string()).at(path.display()))?;
            }
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_can_be_named() {
        let read =
            |form: KeyForm, text: &str| form.read(&Key::from(OsString::from(text))).map_err(|e| e.report());
        let escaped = KeyForm { escaped: true, b64: false };
        let b64 = KeyForm { escaped: false, b64: true };
        assert_eq!(read(KeyForm::default(), r"a\x00"), Ok(br"a\x00".to_vec()));
        assert_eq!(
            read(escaped, r#"\ufeffa\x00\u0000\0\xff\t\\\""#),
            Ok(b"\xef\xbb\xbfa\0\0\0\xff\t\\\"".to_vec())
        );
        assert_eq!(read(b64, "//51AA=="), Ok(b"\xff\xfeu\0".to_vec()));
        for wrong in [r"a\", r"\x0", r"\xzz", r"\x+1", r"\ud800", r"\q"] {
            assert!(read(escaped, wrong).unwrap_err().starts_with("error[USAGE]: "), "{wrong}");
        }
        assert!(read(b64, "*").unwrap_err().contains("base64"));
        // The escapes in messages are decoded to the original bytes.
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(unescape(all.escape_ascii().to_string().as_bytes()), Ok(all));
    }

    #[test]
    fn dash_is_stdin_and_at_is_a_file() {
        assert_eq!(Value::from(OsString::from("-")), Value::Stdin);
        assert_eq!(Value::from(OsString::from("@a b")), Value::File("a b".into()));
        assert_eq!(Value::from(OsString::from("a@b")), Value::Inline(b"a@b".to_vec()));
        assert_eq!(Value::from(OsString::from("")), Value::Inline(Vec::new()));
        assert_eq!(Key::from(OsString::from_vec(vec![0xff, b'-'])), Key(vec![0xff, b'-']));
    }
}
