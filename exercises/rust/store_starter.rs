//! A replicated store. Here each node has a store of its own. Make all nodes execute the same requests in the
//! same order.

mod node;

use serde_json::Value;

use crate::node::{Node, execute};

fn step(node: &mut Node, src: &str, body: &Value) {
    match body["type"].as_str().unwrap_or_default() {
        "init" => node.state["nodes"] = body["node_ids"].clone(),
        "read" | "append" | "write" | "cas" => {
            let reply = execute(&mut node.state["data"], body);
            node.send(src, reply);
        }
        _ => {}
    }
}

fn main() -> std::io::Result<()> {
    node::run(step)
}
