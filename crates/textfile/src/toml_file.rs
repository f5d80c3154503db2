//! Parses the TOML files of all programs, so that they accept the same forms and explain mistakes in the same way.
//!
//! An error names the line, but never quotes it: the line may hold a secret.

use std::fmt;
use std::path::{Path, PathBuf};

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};

/// Maximum number of characters in a message, which may quote a key or a value.
const MESSAGE_CHARS_MAX: usize = 300;
/// The characters that word processors and web pages use in place of quotes and spaces.
const TYPOGRAPHIC: [char; 12] =
    ['“', '”', '„', '‘', '’', '‚', '«', '»', '\u{a0}', '\u{202f}', '\u{200b}', '\u{3000}'];

/// A mistake in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileError {
    line: usize,
    message: String,
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.message)
    }
}

impl std::error::Error for FileError {}

impl FileError {
    /// A mistake at this byte of the text.
    #[must_use]
    pub fn at(text: &str, offset: usize, message: &str) -> FileError {
        let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        let escape = |c: char| if "\"'\\".contains(c) { c.to_string() } else { c.escape_debug().to_string() };
        FileError { line, message: message.trim().chars().take(MESSAGE_CHARS_MAX).map(escape).collect() }
    }
}

/// Parses the text of a file.
///
/// # Errors
/// If it isn't TOML, or doesn't fit the type.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T, FileError> {
    // Files that were joined keep their byte order marks. Spaces of the same length keep all offsets.
    let joined = text.replace("\n\u{feff}", "\n   ");
    let document = toml::de::Deserializer::parse(text).or_else(|_| toml::de::Deserializer::parse(&joined));
    let located = |error: toml::de::Error| {
        FileError::at(text, error.span().map_or(0, |span| span.start), error.message())
    };
    let document = document.map_err(|error| {
        let mut error = located(error);
        if let Some(advice) = advice(joined.lines().nth(error.line - 1).unwrap_or_default()) {
            error.message = format!("{}; {advice}", error.message);
        }
        error
    })?;
    T::deserialize(document).map_err(located)
}

/// Explains a line with a syntax error.
fn advice(line: &str) -> Option<&'static str> {
    let line = line.split(" #").next().unwrap_or_default().trim_matches([' ', '\t']);
    let (key, value) = line.split_once('=').unwrap_or((line, ""));
    let has_comma_in_number = |[a, b, c]: &[u8; 3]| a.is_ascii_digit() && *b == b',' && c.is_ascii_digit();
    if line.contains(TYPOGRAPHIC) {
        Some("use plain quotes and spaces")
    } else if line.starts_with("```") {
        Some("remove the lines with ```, which belong to Markdown")
    } else if line.starts_with([';', '/']) {
        Some("a comment begins with #")
    } else if line.starts_with('{') || key.contains(':') {
        Some("the file must be TOML, with lines such as key = \"value\"")
    } else if value.contains('\\') {
        Some("put text with backslashes in single quotes")
    } else if !value.contains(['"', '\'', ':']) && value.as_bytes().array_windows().any(has_comma_in_number) {
        Some("write numbers without commas, such as 1000 or 0.25")
    } else if value.trim_start().starts_with(char::is_numeric) {
        Some("put sizes, durations and addresses in quotes")
    } else {
        None
    }
}

/// A list of strings. A single string stands for a list of one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List(pub Vec<String>);

impl<'de> Deserialize<'de> for List {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<List, D::Error> {
        let items = match toml::Value::deserialize(deserializer)? {
            toml::Value::Array(items) => items,
            single => vec![single],
        };
        let strings: Option<_> = items.iter().map(|item| item.as_str().map(str::to_owned)).collect();
        strings
            .map(List)
            .ok_or_else(|| D::Error::custom("expected text in quotes, or a list such as [\"a\", \"b\"]"))
    }
}

/// Finds a file that the configuration file `config` names. A relative path begins at `config`, unless it exists in the
/// current directory. Returns the path unchanged if neither has it.
#[must_use]
pub fn locate(path: &Path, config: &Path) -> PathBuf {
    let beside = config.with_file_name(path);
    let is_beside = path != Path::new("") && !path.exists() && beside.exists();
    if is_beside { beside } else { path.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_mistake_is_explained_on_one_line_without_quoting_it() {
        for (line, advice) in [
            ("a = “secret”", "plain quotes"),
            ("a = [‘secret’]", "plain quotes"),
            ("a\u{a0}= 'secret'", "plain quotes and spaces"),
            ("a: secret", "must be TOML"),
            ("```toml", "Markdown"),
            ("; secret", "begins with #"),
            (r#"a = "C:\secret""#, "single quotes"),
            ("a = 1,000", "without commas"),
            ("a = 10s", "in quotes"),
            ("a = 10.0.0.1:7101", "in quotes"),
        ] {
            let error = parse::<toml::Table>(&format!("b = 1\r\n{line}\r\n")).unwrap_err().to_string();
            assert!(error.starts_with("line 2: "), "{line}: {error}");
            assert!(error.contains(advice), "{line}: {error}");
            assert!(!error.contains("secret"), "{error}");
            assert!(!error.contains('\n'), "{error}");
        }
        assert_eq!(
            FileError::at("", 0, "\"\u{1b}[2J\u{202e}é\"").to_string(),
            r#"line 1: "\u{1b}[2J\u{202e}é""#
        );
    }

    #[test]
    fn joined_files_and_single_strings_are_read() {
        let lists: BTreeMap<String, List> = parse("a = 'x'\n\u{feff}b = ['x']\n").unwrap();
        assert_eq!([&lists["a"].0, &lists["b"].0], [&["x"], &["x"]]);
        let error = parse::<BTreeMap<String, List>>("\na = 1").unwrap_err().to_string();
        assert!(error.starts_with("line 2: expected text"), "{error}");
    }

    #[test]
    fn a_path_begins_at_the_file_unless_the_current_directory_has_it() {
        let directory = tempfile::tempdir().unwrap();
        let beside = |name: &str| directory.path().join(name);
        for name in ["ca.pem", "Cargo.toml"] {
            std::fs::write(beside(name), "").unwrap();
        }
        let located = |name: &str| locate(Path::new(name), &beside("node.toml"));
        assert_eq!(located("ca.pem"), beside("ca.pem"));
        for unchanged in ["Cargo.toml", "missing", "/missing", ""] {
            assert_eq!(located(unchanged), Path::new(unchanged));
        }
    }
}
