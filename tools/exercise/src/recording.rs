//! The answers of a program, as comments of a script. With them, the laboratory replays a run without the program.
//!
//! `#= KEY JSON` is one record, and `#+ ` continues a long one. The key is a digest of the function's arguments.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Maximum number of characters of a record on one line.
const LINE_CHARS_MAX: usize = 2000;

/// Records by their keys.
#[derive(Default)]
pub struct Recording(pub(crate) BTreeMap<u64, Record>);

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Record {
    /// The line that the program printed, and its debugging output.
    Answer(String, String),
    /// The reason why the program gave no valid answer.
    Fault(String),
    /// `settle` made no progress after this number of events. The thousands of answers after them are left out.
    Stall(usize),
}

impl Recording {
    /// Whether a line of a script belongs to its recording.
    pub fn has_line(line: &str) -> bool {
        line.starts_with("#= ") || line.starts_with("#+ ")
    }

    /// Reads the records among the lines of a script. A damaged one counts as missing.
    pub fn parse<'a>(lines: impl Iterator<Item = &'a str>) -> Recording {
        let text = lines.filter(|line| Recording::has_line(line)).collect::<Vec<_>>().join("\n");
        let record = |line: &str| {
            let (key, json) = line.strip_prefix("#= ")?.split_once(' ')?;
            Some((u64::from_str_radix(key, 16).ok()?, serde_json::from_str(json).ok()?))
        };
        Recording(text.replace("\n#+ ", "").lines().filter_map(record).collect())
    }

    /// Returns its lines. They are ASCII and don't end in a space, so that they survive any editor.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (key, record) in &self.0 {
            let mut line = format!("#= {key:016x} ");
            for unit in serde_json::to_string(record).expect("a record is plain data").encode_utf16() {
                if line.len() >= LINE_CHARS_MAX && !line.ends_with(' ') {
                    lines.push(std::mem::replace(&mut line, "#+ ".to_string()));
                }
                match u8::try_from(unit) {
                    Ok(byte @ b' '..=b'~') if line.len() < LINE_CHARS_MAX || byte != b' ' => {
                        line.push(byte.into())
                    }
                    _ => line.push_str(&format!("\\u{unit:04x}")),
                }
            }
            lines.push(line);
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_survives_as_short_lines() {
        let text = format!("{}\n#+ \u{9b}😀{}", "\"ä\\".repeat(3000), " ".repeat(9000));
        let lines = Recording([(7, Record::Fault(text.clone()))].into()).lines();
        assert!(lines.iter().all(|line| line.is_ascii() && line.len() < LINE_CHARS_MAX + 10));
        let read = Recording::parse(lines.iter().map(|line| line.trim()));
        assert!(matches!(&read.0[&7], Record::Fault(fault) if *fault == text));
    }
}
