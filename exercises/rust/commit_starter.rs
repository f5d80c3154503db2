//! Two-phase commit. This coordinator has only one phase: it tells both groups to change their balances.

mod node;

use serde_json::{Value, json};

use crate::node::Node;

fn step(node: &mut Node, src: &str, body: &Value) {
    match body["type"].as_str().unwrap_or_default() {
        "init" if node.id == "coord" => node.state["owners"] = body["owners"].clone(),
        "init" if node.disk.is_null() => node.disk["balance"] = 100.into(),
        "transfer" => {
            let amount = body["amount"].as_i64().unwrap_or(0);
            for (account, amount) in [(&body["from"], -amount), (&body["to"], amount)] {
                let group = node.state["owners"][account.as_str().unwrap_or_default()].clone();
                node.send(group, json!({ "type": "add", "amount": amount }));
            }
            node.send(src, json!({ "type": "transfer_ok", "in_reply_to": body["msg_id"] }));
        }
        "add" => {
            let balance = node.disk["balance"].as_i64().unwrap_or(0);
            node.disk["balance"] = (balance + body["amount"].as_i64().unwrap_or(0)).into();
        }
        "read" => {
            let balance = &node.disk["balance"];
            node.send(src, json!({ "type": "read_ok", "value": balance, "in_reply_to": body["msg_id"] }));
        }
        _ => {}
    }
}

fn main() -> std::io::Result<()> {
    node::run(step)
}
