//! Messages and timers, which become the events of the learner's function.

use std::cell::OnceCell;
use std::fmt;
use std::rc::Rc;

use serde_json::Value;

use crate::json::{self, Json, printable};
use crate::setting::Name;

/// A message.
#[derive(Debug)]
pub struct Message {
    /// The sender.
    pub from: Name,
    /// The receiver.
    pub to: Name,
    /// Its `type`, as a word of commands.
    pub kind: Rc<str>,
    pub(crate) body: Json,
    pub(crate) digest: u64,
    fields: OnceCell<String>,
}

impl Message {
    pub(crate) fn new(from: Name, to: Name, kind: &str, body: &str) -> Rc<Message> {
        let body = Json::new(body);
        let digest = json::digest(json::digest(body.digest, from), to);
        Rc::new(Message { from, to, kind: json::word(kind), body, digest, fields: OnceCell::new() })
    }

    /// Creates a message of one of the judge's own parties.
    pub(crate) fn with_body(from: Name, to: Name, body: &Value) -> Rc<Message> {
        Message::new(from, to, body["type"].as_str().unwrap_or_default(), &body.to_string())
    }

    /// Returns its fields other than the type, as in `ballot=4 value="a"`.
    pub fn fields(&self) -> &str {
        self.fields.get_or_init(|| {
            let body = self.body.value();
            let fields = body.as_object().into_iter().flatten().filter(|(key, _)| *key != "type");
            printable(&fields.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" "))
        })
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{} {}", self.kind, self.fields()).trim_end())
    }
}

/// A timer that a node has set.
#[derive(Debug)]
pub struct Timer {
    /// The node.
    pub node: Name,
    /// Its name, as a word of commands.
    pub name: Rc<str>,
    pub(crate) body: Json,
    pub(crate) digest: u64,
}

impl Timer {
    pub(crate) fn new(node: Name, name: &str) -> Rc<Timer> {
        let body = Json::new(&format!(r#"{{"type":"timer","name":{}}}"#, Value::from(name)));
        Rc::new(Timer { node, name: json::word(name), digest: json::digest(body.digest, node), body })
    }
}
