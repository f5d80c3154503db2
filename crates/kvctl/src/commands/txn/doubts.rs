//! Finds the lines of a transaction that are valid, but probably don't mean what the user intends.

use crate::output::quoted;
use crate::shell::words::Word;

/// The warnings about a text so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Doubts {
    pub(super) warnings: Vec<String>,
    /// Number of blank lines since the last operation, or since the beginning.
    blank_lines: usize,
    has_heading: bool,
    has_compares: bool,
    has_operations: bool,
    /// The warning about a blank line that would begin the `else` block at the prompt. A heading cancels it.
    pub(super) blank_line: Option<String>,
}

impl Doubts {
    pub(super) fn on_blank_line(&mut self) {
        self.blank_lines += 1;
    }

    pub(super) fn on_heading(&mut self) {
        self.has_heading = true;
        self.blank_line = None;
    }

    pub(super) fn on_compare(&mut self, words: &[Word]) {
        if self.has_operations {
            self.warn(
                "all comparisons are checked first, and also decide about the operations above this one",
            );
        }
        self.has_compares = true;
        self.blank_lines = 0;
        if let [verb, _, sign, given] = words
            && verb.text == "value"
            && matches!(sign.text.as_str(), "<" | ">")
            && is_fraction(given)
        {
            self.warn(&format!("{} isn't a whole number, so it is compared as text", given.text));
        }
    }

    /// Handles an operation in this line.
    pub(super) fn on_operation(&mut self, words: &[Word], line: u64) {
        let follows_then = self.blank_lines > usize::from(!self.has_operations);
        if !self.has_heading && self.has_compares && follows_then {
            self.blank_line.get_or_insert(format!(
                "line {line}: this operation belongs to `then`, because a blank line ends a block only at the prompt; \
                write `else:` or `then:` above it"
            ));
        }
        self.has_operations = true;
        self.blank_lines = 0;
        let is_known = |flag: &str| match words[0].text.as_str() {
            "put" => words.len() > 3 && matches!(flag, "--ttl" | "--keep-ttl"),
            "cas" => matches!(flag, "--ttl" | "--absent"),
            _ => false,
        };
        let is_flag = |word: &&Word| word.is_plain() && word.text.starts_with("--") && !is_known(&word.text);
        if let Some(word) = words.iter().find(is_flag) {
            self.warn(&format!("{} is a key or value here, not a flag", quoted(word.text.as_bytes())));
        }
    }

    fn warn(&mut self, text: &str) {
        self.warnings.push(text.to_owned());
    }
}

/// Whether a word is a number such as `9.5` or `1,000`.
fn is_fraction(word: &Word) -> bool {
    let digits = word.text.trim_start_matches(['-', '+']);
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    word.is_plain()
        && digits.split_once(['.', ',']).is_some_and(|(whole, part)| is_number(whole) && is_number(part))
}
