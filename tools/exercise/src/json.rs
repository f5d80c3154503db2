//! The learner's JSON and text, which the judge stores without understanding it, and shows safely.

use std::rc::Rc;

use serde_json::Value;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Maximum number of characters of a line of the learner's text in a report.
const SHOWN_CHARS_MAX: usize = 300;

/// Valid JSON, exactly as the program wrote it. So the order of keys and the digits of numbers survive.
#[derive(Clone, Debug)]
pub struct Json {
    pub(crate) text: Rc<str>,
    pub(crate) digest: u64,
}

impl Json {
    pub(crate) fn new(text: &str) -> Json {
        Json { text: text.into(), digest: xxh3_64(text.as_bytes()) }
    }

    pub(crate) fn value(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|_| self.text[..].into())
    }

    /// Returns a message to a client or service. Some languages print every number as a fraction, as in `1.0`.
    pub(crate) fn with_whole_numbers(&self) -> Value {
        let mut body = self.value();
        for field in body.as_object_mut().into_iter().flat_map(|fields| fields.values_mut()) {
            if let Some(number) = field.as_f64().filter(|number| field.is_f64() && number.fract() == 0.0) {
                *field = (number as i64).into();
            }
        }
        body
    }

    /// Whether an object has the same key twice.
    pub(crate) fn repeats_key(&self) -> bool {
        self.text.matches("\":").count() > self.value().to_string().matches("\":").count()
    }

    /// Returns a line such as `disk.promised = 4` for each field.
    pub(crate) fn fields(&self, name: &str) -> Vec<String> {
        match self.value() {
            Value::Null => Vec::new(),
            Value::Object(fields) => {
                fields.iter().map(|(key, value)| printable(&format!("{name}.{key} = {value}"))).collect()
            }
            other => vec![printable(&format!("{name} = {other}"))],
        }
    }
}

/// Combines a digest with more text. Scripts record the result, so it must never change.
pub(crate) fn digest(earlier: u64, text: impl AsRef<[u8]>) -> u64 {
    xxh3_64_with_seed(text.as_ref(), earlier)
}

/// Returns one line that can't control a terminal. A long text loses its middle.
pub fn printable(text: &str) -> String {
    let replace = |c: char| match c {
        '\t' => ' ',
        '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => char::REPLACEMENT_CHARACTER,
        _ if c.is_control() => char::REPLACEMENT_CHARACTER,
        _ => c,
    };
    let mut chars: Vec<char> = text.chars().map(replace).collect();
    if chars.len() > SHOWN_CHARS_MAX {
        chars.splice(SHOWN_CHARS_MAX / 2..chars.len() - SHOWN_CHARS_MAX / 2, " … ".chars());
    }
    chars.into_iter().collect()
}

/// Returns the name of a timer or the type of a message as one word of a command.
pub(crate) fn word(name: &str) -> Rc<str> {
    printable(name).replace(char::is_whitespace, "_").into()
}
