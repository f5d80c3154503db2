//! Primary and backup. These servers follow the views, but the primary executes every retry, and tells its backup
//! nothing.

mod node;

use serde_json::{Value, json};

use crate::node::{Node, execute};

fn step(node: &mut Node, src: &str, body: &Value) {
    match body["type"].as_str().unwrap_or_default() {
        "init" | "timer" => {
            let ready = node.state["view"]["number"].as_u64().unwrap_or(0);
            node.send("views", json!({ "type": "ping", "ready": ready }));
            node.set_timer("ping");
        }
        "view" if body["number"].as_u64() > node.state["view"]["number"].as_u64() => {
            node.state["view"] = body.clone();
        }
        "read" | "append" if node.state["view"]["primary"] == node.id => {
            let reply = execute(&mut node.state["data"], body);
            node.send(src, reply);
        }
        _ => {}
    }
}

fn main() -> std::io::Result<()> {
    node::run(step)
}
