//! Splits a line of the shell into commands and words, with the usual quotes of shells. It also finds the places where
//! these rules probably change a value against the user's intention.

use crate::failure::Failure;
use crate::output::quoted;

/// Maximum number of characters of a word in a warning. They suffice to find the word, which may be long or secret.
const DOUBT_CHARS_MAX: usize = 24;

/// A line, split into commands.
#[derive(Debug, Default)]
pub(crate) struct Line {
    /// The words of each command. No command is empty.
    pub(crate) commands: Vec<Vec<Word>>,
    /// A warning for each place that is probably read differently than it was meant.
    pub(crate) doubts: Vec<String>,
}

/// A word, and whether a part of it was in quotes or escaped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Word {
    pub(crate) text: String,
    pub(crate) is_quoted: bool,
    pub(crate) is_escaped: bool,
}

/// Returns the commands of a line, each as a list of words.
#[cfg(test)]
pub(crate) fn split(line: &str) -> Result<Vec<Vec<String>>, Failure> {
    Ok(Line::parse(line)?.commands.iter().map(|words| texts(words)).collect())
}

/// Returns the texts of words.
pub(crate) fn texts(words: &[Word]) -> Vec<String> {
    words.iter().map(|word| word.text.clone()).collect()
}

impl Line {
    /// Splits a line at `;` and at carriage returns. Text in `'…'` is taken literally, `"…"` and `\` work as in other
    /// shells, and `#` at the beginning of a word starts a comment.
    pub(crate) fn parse(text: &str) -> Result<Line, Failure> {
        let mut line = Line::default();
        let mut words = Vec::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            let after = &rest[first.len_utf8()..];
            rest = match first {
                ';' | '\r' => {
                    line.commands.push(std::mem::take(&mut words));
                    after
                }
                '#' => {
                    if !words.is_empty() && after.starts_with(char::is_alphanumeric) {
                        line.doubts.push("# begins a comment; put a key or value with it in quotes".into());
                    }
                    after.trim_start_matches(|c| c != '\r')
                }
                '\n' if !words.is_empty() && after.trim_start().starts_with(char::is_alphanumeric) => {
                    line.doubts.push("a line break doesn't end a command here, only ; does".into());
                    after
                }
                _ if first.is_whitespace() => after,
                _ => {
                    let (word, after) = line.read_word(rest)?;
                    words.push(word);
                    after
                }
            };
        }
        line.commands.push(words);
        line.commands.retain(|words| !words.is_empty());
        Ok(line)
    }

    /// Returns the word with which a text begins, and the rest of the text.
    fn read_word<'a>(&mut self, text: &'a str) -> Result<(Word, &'a str), Failure> {
        let mut word = Word::default();
        let mut lost = None;
        let mut previous = None;
        let mut chars = text.chars();
        while let Some(c) = chars.clone().next().filter(|c| *c != ';' && !c.is_whitespace()) {
            chars.next();
            match c {
                '\'' | '"' => {
                    // Quotes after a plain beginning are usual in `KEY='a b'`, `dir/'a b'` and `@'a b'`.
                    let is_usual = |before: char| before != c && "=/@'\"\\".contains(before);
                    if !previous.is_none_or(is_usual) {
                        lost = Some("quotes");
                    }
                    word.is_quoted = true;
                    read_quoted(&mut chars, c, &mut word.text)?;
                }
                '\\' => {
                    let escaped = chars.next();
                    if escaped.is_none_or(|c| c.is_alphanumeric() || "./_-%".contains(c)) {
                        lost = Some("backslashes");
                    }
                    word.is_escaped = true;
                    word.text.extend(escaped);
                }
                _ => {
                    if matches!(previous, Some('\'' | '"')) {
                        lost = Some("quotes");
                    }
                    word.text.push(c);
                }
            }
            previous = Some(c);
        }
        if let Some(lost) = lost {
            let result = quoted(word.text.chars().take(DOUBT_CHARS_MAX).collect::<String>().as_bytes());
            self.doubts.push(format!(
                "{lost} are removed from {result}; single quotes around the whole word keep them"
            ));
        }
        Ok((word, chars.as_str()))
    }
}

impl Word {
    /// Whether the word was typed without quotes and escapes.
    pub(crate) fn is_plain(&self) -> bool {
        !self.is_quoted && !self.is_escaped
    }
}

fn read_quoted(chars: &mut std::str::Chars, quote: char, word: &mut String) -> Result<(), Failure> {
    loop {
        match chars.next() {
            None => {
                return Err(Failure::usage(format!("a {quote} isn't closed"))
                    .hint("quotes end with their line; @FILE reads a value with line breaks, and \\ escapes a quote"));
            }
            Some(c) if c == quote => return Ok(()),
            Some('\\') if quote == '"' => match chars.next() {
                Some(c @ ('"' | '\\')) => word.push(c),
                other => {
                    word.push('\\');
                    word.extend(other);
                }
            },
            Some(c) => word.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(line: &str, expected: &[&[&str]]) {
        assert_eq!(split(line).unwrap(), expected, "{line}");
    }

    #[test]
    fn words_and_commands() {
        check("", &[]);
        check("  ;; # nothing", &[]);
        check("put a b", &[&["put", "a", "b"]]);
        check(" get a;get b ; ", &[&["get", "a"], &["get", "b"]]);
        check("put a#b c # why", &[&["put", "a#b", "c"]]);
    }

    #[test]
    fn a_carriage_return_ends_a_command_and_a_comment() {
        check("del a\rget b # why\rget 'c\r'\r", &[&["del", "a"], &["get", "b"], &["get", "c\r"]]);
    }

    #[test]
    fn only_unusual_quotes_and_escapes_raise_a_doubt() {
        let doubts = |word: &str| Line::parse(&format!("put k {word}")).unwrap().doubts.len();
        let json = [r#"{"name":"ann"}"#, r#"["a b"]"#, r#""{"a":1}""#];
        let others = [r"C:\temp", r"\\host\share", r"a\", "'it''s'", r#"a="b"&c"#, "#fff", "a\nget b"];
        for word in json.into_iter().chain(others) {
            assert_eq!(doubts(word), 1, "{word}");
        }
        let quoted = [r#"'{"a":1}'"#, r#""a \"b\"""#, r"'C:\temp'", r"'it'\''s'", r#"'it'"'"'s'"#, "k='a b'"];
        for word in quoted.into_iter().chain([r"a\ b", r"C:\\temp", r#"{\"a\":1}"#, "a # why", "a#b", "''"]) {
            assert_eq!(doubts(word), 0, "{word}");
        }
    }

    #[test]
    fn quotes_preserve_their_content() {
        check("put 'a b;c' \"d \\\"e\\\" \\n\"", &[&["put", "a b;c", "d \"e\" \\n"]]);
        check("put k ''", &[&["put", "k", ""]]);
        check(r"put a\ b\;c d'e'f", &[&["put", "a b;c", "def"]]);
        assert_eq!(split("get 'a").unwrap_err().exit(), crate::failure::Exit::Usage);
    }
}
