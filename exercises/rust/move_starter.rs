//! Moving a shard. These groups follow the configurations, but a shard arrives empty, and retries run twice.

mod node;

use serde_json::{Value, json};

use crate::node::{Node, execute};

fn step(node: &mut Node, src: &str, body: &Value) {
    match body["type"].as_str().unwrap_or_default() {
        "init" | "timer" => {
            if node.disk.is_null() {
                node.disk["config"] = json!({ "number": 1, "owners": body["owners"] });
            }
            let next = node.disk["config"]["number"].as_u64().unwrap_or(0) + 1;
            node.send("master", json!({ "type": "query", "number": next }));
            node.set_timer("poll");
        }
        "config" if body["number"].as_u64() > node.disk["config"]["number"].as_u64() => {
            node.disk["config"] = body.clone();
        }
        "read" | "append" => {
            let key = body["key"].as_str().unwrap_or_default();
            if node.disk["config"]["owners"][key] == node.id {
                let reply = execute(&mut node.disk["data"], body);
                node.send(src, reply);
            }
        }
        _ => {}
    }
}

fn main() -> std::io::Result<()> {
    node::run(step)
}
