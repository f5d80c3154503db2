//! Exactly once. This client sends each request only once, and this server executes whatever arrives.
//! Let the client retry, and let the server recognize a retry.

mod node;

use serde_json::Value;

use crate::node::{Node, execute};

fn step(node: &mut Node, src: &str, body: &Value) {
    match body["type"].as_str().unwrap_or_default() {
        "read" | "append" if node.id == "n1" => {
            let reply = execute(&mut node.disk["data"], body);
            node.send(src, reply);
        }
        "read" | "append" => {
            node.state["application"] = src.into();
            node.send("n1", body.clone());
        }
        "read_ok" | "append_ok" => {
            let application = node.state["application"].clone();
            node.send(application, body.clone());
        }
        _ => {}
    }
}

fn main() -> std::io::Result<()> {
    node::run(step)
}
