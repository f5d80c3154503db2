//! Finds the lines of a transaction that are valid, but probably don't mean what the user intends. A line that
//! would write other keys, or under another condition, is refused.

use crate::failure::Failure;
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
    /// The line after a blank one that would begin the `else` block at the prompt. A heading cancels it.
    after_blank_line: Option<u64>,
}

impl Doubts {
    pub(super) fn on_blank_line(&mut self) {
        self.blank_lines += 1;
    }

    pub(super) fn on_heading(&mut self) {
        self.has_heading = true;
        self.after_blank_line = None;
    }

    pub(super) fn on_compare(&mut self, words: &[Word]) -> Result<(), Failure> {
        if self.has_operations {
            let text =
                "all comparisons are checked first, and also decide about the operations above this one";
            self.warnings.push(text.to_owned());
        }
        self.has_compares = true;
        self.blank_lines = 0;
        if let [verb, _, sign, given] = words
            && verb.text == "value"
            && matches!(sign.text.as_str(), "<" | ">")
            && is_fraction(given)
        {
            return Err(Failure::usage(format!("{} isn't a whole number", given.text))
                .hint("put it in quotes to compare it as text, where 10 is less than 9.5"));
        }
        Ok(())
    }

    /// Handles an operation in this line.
    pub(super) fn on_operation(&mut self, words: &[Word], line: u64) -> Result<(), Failure> {
        let follows_then = self.blank_lines > usize::from(!self.has_operations);
        if !self.has_heading && self.has_compares && follows_then {
            self.after_blank_line.get_or_insert(line);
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
            return Err(Failure::usage(format!("{} isn't a flag here", quoted(word.text.as_bytes())))
                .hint("if it is a key or value, put it in quotes"));
        }
        Ok(())
    }

    /// Refuses a text whose operations may be meant for the `else` block.
    pub(super) fn on_end(&self) -> Result<(), Failure> {
        let Some(line) = self.after_blank_line else { return Ok(()) };
        Err(Failure::usage("this operation follows a blank line, which ends a block only at the prompt")
            .at(format!("line {line}"))
            .hint("write `else:` or `then:` above it"))
    }
}

/// Whether a word is a number such as `9.5` or `1,000`.
fn is_fraction(word: &Word) -> bool {
    let digits = word.text.trim_start_matches(['-', '+']);
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    word.is_plain()
        && digits.split_once(['.', ',']).is_some_and(|(whole, part)| is_number(whole) && is_number(part))
}
