//! Reads text files written by users, and formats file names for messages.

use std::path::Path;

use serde::de::DeserializeOwned;
use textfile::NotText;
pub use textfile::toml_file;

use crate::failure::Failure;

/// Reads a text file in UTF-8 or UTF-16.
pub fn text(path: &Path) -> Result<String, Failure> {
    textfile::read(path).map_err(|why| refusal(&why, path))
}

/// Reads a TOML file.
pub fn toml<T: DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    toml_file::parse(&text(path)?).map_err(|error| Failure::usage(error.to_string()).at(shown(path)))
}

/// Explains why a file can't be used.
pub fn refusal(why: &NotText, path: &Path) -> Failure {
    Failure::usage(&why.reason).at(shown(path))
}

/// Explains why a certificate, a key or a token can't be used.
pub fn credentials_refusal(why: &NotText, path: &Path) -> Failure {
    refusal(why, path).with_missing_credentials(matches!(path.try_exists(), Ok(false)))
}

/// Formats a path for a message. Control characters are escaped.
pub fn shown(path: &Path) -> String {
    let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    path.to_string_lossy().chars().map(escape).collect()
}

/// Formats a path as a word of a shell command.
pub fn shell_word(path: &Path) -> String {
    let text = shown(path);
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+,@%=:".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text;
    }
    let quote = if text == path.to_string_lossy() { "'" } else { "$'" };
    format!("{quote}{}'", text.replace('\'', if quote == "'" { "'\\''" } else { "\\'" }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_one_word_on_one_line() {
        let word = |name: &str| shell_word(Path::new(name));
        assert_eq!(word("dir/users-1.tsv"), "dir/users-1.tsv");
        assert_eq!(word("my users.tsv"), "'my users.tsv'");
        assert_eq!(word("it's.tsv"), r"'it'\''s.tsv'");
        assert_eq!(word("a\n\u{1b}[31m'"), r"$'a\n\u{1b}[31m\''");
        assert_eq!(shown(Path::new("a\nb")), r"a\nb");
    }

    #[test]
    fn a_file_that_is_no_text_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("script.txn");
        std::fs::write(&path, b"\x1f\x8b\x08\0").unwrap();
        let report = text(&path).unwrap_err().report();
        assert!(report.contains("script.txn: has a zero byte in line 1"), "{report}");
        std::fs::write(&path, "\u{feff}get a\r\n").unwrap();
        assert_eq!(text(&path).unwrap(), "get a\r\n");
    }
}
