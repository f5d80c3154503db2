//! One decision. Here each node decides alone, for the first value that it sees. Make the nodes agree.

mod node;

use serde_json::{Value, json};

use crate::node::Node;

fn step(node: &mut Node, src: &str, body: &Value) {
    match body["type"].as_str().unwrap_or_default() {
        "init" => node.state["nodes"] = body["node_ids"].clone(),
        "propose" => {
            if node.disk["value"].is_null() {
                node.disk["value"] = body["value"].clone();
            }
            let value = &node.disk["value"];
            node.send(src, json!({ "type": "propose_ok", "value": value, "in_reply_to": body["msg_id"] }));
        }
        _ => {}
    }
}

fn main() -> std::io::Result<()> {
    node::run(step)
}
