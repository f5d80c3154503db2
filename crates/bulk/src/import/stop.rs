//! The reasons why an input has no next record.

use cmdline::failure::{Exit, Failure};

/// The reason why there is no next record.
#[derive(Debug)]
pub(super) struct Stop {
    /// The line that must be fixed, if there is one.
    pub(super) line: Option<u64>,
    pub(super) failure: Failure,
}

impl Stop {
    pub(super) fn at(line: u64, failure: Failure) -> Stop {
        Stop { line: Some(line), failure: failure.at(format!("line {line}")) }
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop { line: None, failure }
    }
}

/// The failure for a text that isn't valid. `why` may quote the text, so control characters are escaped.
pub(super) fn malformed(why: impl AsRef<str>) -> Failure {
    let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    Failure::new(Exit::Usage, "MALFORMED", why.as_ref().chars().map(escape).collect::<String>())
}

pub(super) fn too_large(why: String) -> Failure {
    Failure::new(Exit::Limit, "TOO_LARGE", why)
}

pub(super) fn not_utf8() -> Failure {
    malformed("isn't UTF-8").hint("if the file is in the Western encoding of Windows, add --windows-1252")
}

pub(super) fn cut_off() -> Failure {
    malformed("the file looks like an export, but ends without a line break; is it cut off?")
        .hint("if this line is whole, add a line break, or --allow-incomplete")
}

/// Returns an error of `serde_json` without its position, which counts from the beginning of one value.
pub(super) fn reason(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.rfind(" at line ").map_or(text.clone(), |end| text[..end].to_owned())
}
