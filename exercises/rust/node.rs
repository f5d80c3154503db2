//! The judge calls `step` for every event at every node. This file is given, and needs no changes.

#![allow(dead_code, reason = "not every exercise needs every function")]

use std::io::{self, Write as _};

use serde_json::{Value, json};

/// Only `state` and `disk` outlast a step. Both begin as `null`. To work with your own types, convert them with
/// `serde_json::from_value` and `json!`.
#[derive(Default)]
pub(crate) struct Node {
    pub(crate) id: String,
    /// It is lost in a crash.
    pub(crate) state: Value,
    /// It is saved before the step's messages leave.
    pub(crate) disk: Value,
    outbox: Vec<Value>,
    timers: Vec<String>,
}

impl Node {
    /// Sends a body, which needs a `type`. Even a message to the node itself can be lost.
    pub(crate) fn send(&mut self, dest: impl Into<Value>, body: Value) {
        self.outbox.push(json!({ "dest": dest.into(), "body": body }));
    }

    /// Asks for one event `{"type": "timer", "name": name}`, which may come at any time.
    pub(crate) fn set_timer(&mut self, name: &str) {
        self.timers.push(name.to_string());
    }
}

/// Runs a client's read, append, write or cas on `data`, and returns the reply.
pub(crate) fn execute(data: &mut Value, request: &Value) -> Value {
    let field = |name: &str| request[name].as_str().unwrap_or_default();
    let old = data[field("key")].as_str().unwrap_or_default();
    let new = match field("type") {
        "append" => format!("{old}{}", field("value")),
        "write" => field("value").to_string(),
        "cas" if old == field("from") => field("to").to_string(),
        "cas" => return json!({ "type": "error", "code": 22, "in_reply_to": request["msg_id"] }),
        _ => old.to_string(),
    };
    data[field("key")] = json!(new);
    json!({ "type": format!("{}_ok", field("type")), "value": new, "in_reply_to": request["msg_id"] })
}

/// Answers the judge. To debug, use `eprintln!`: the text appears in the report.
pub(crate) fn run(step: fn(&mut Node, &str, &Value)) -> io::Result<()> {
    for line in io::stdin().lines() {
        let mut request: Value = serde_json::from_str(&line?)?;
        let id = request["node"].as_str().unwrap_or_default().to_string();
        let mut node =
            Node { id, state: request["state"].take(), disk: request["disk"].take(), ..Node::default() };
        step(&mut node, request["event"]["src"].as_str().unwrap_or_default(), &request["event"]["body"]);
        let Node { state, disk, outbox, timers, .. } = node;
        let answer = json!({ "state": state, "disk": disk, "send": outbox, "timers": timers });
        io::stdout().write_all(format!("{answer}\n").as_bytes())?;
    }
    Ok(())
}
