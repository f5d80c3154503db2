//! Checks that the server's log has no `Debug` output. Operators read `ballot=b1.1`, as everywhere else.
//! Their filters also rely on the target `server` for the events of `daemon`.

use super::{Tree, assert_none, shipped, the_tree};

const ROOTS: &[&str] =
    &["crates/runtime/src/", "crates/daemon/src/", "crates/service/src/", "crates/kvserver/src/"];
const MACROS: &[&str] = &["error!(", "warn!(", "info!(", "debug!(", "trace!("];
/// The ways to log a value with `Debug`, and a value that prints the name of its field again.
const FORBIDDEN: &[&str] = &["(?", ", ?", "= ?", "?}", "field::debug", "%formats"];

/// The text of a call up to its closing parenthesis, in one line.
fn call_at(text: &str) -> String {
    let mut depth = 0;
    let end = text.find(|letter| {
        depth += i32::from(letter == '(') - i32::from(letter == ')');
        letter == ')' && depth == 0
    });
    text[..end.unwrap_or(text.len())].split_whitespace().collect::<Vec<_>>().join(" ").replace("( ", "(")
}

fn wrong_events(tree: &Tree) -> Vec<String> {
    let mut found = Vec::new();
    for (path, text) in tree.ending(".rs").filter(|(path, _)| ROOTS.iter().any(|root| path.starts_with(root)))
    {
        let text = shipped(text);
        let calls =
            MACROS.iter().flat_map(|name| text.match_indices(name)).map(|(at, _)| call_at(&text[at..]));
        for call in calls {
            if FORBIDDEN.iter().any(|part| call.contains(part)) {
                found.push(format!("{path}: {call}) must log its values with Display"));
            }
            if path.starts_with("crates/daemon/") && !call.contains("target: \"server::") {
                found.push(format!("{path}: {call}) must name a target below `server`"));
            }
        }
    }
    found
}

#[test]
fn the_servers_log_has_no_debug_output() {
    assert_none(&wrong_events(&the_tree()));
}

#[test]
fn debug_output_in_a_log_is_noticed() {
    let tree = Tree::of(&[
        ("crates/runtime/src/a.rs", "tracing::info!(\n    ?leader,\n    \"refused\"\n);"),
        ("crates/runtime/src/b.rs", "tracing::warn!(group = %id(), ballot = ?leading, \"leading\");"),
        ("crates/kvserver/src/c.rs", "tracing::debug!(\"order {order:?}\");"),
        ("crates/kvserver/src/d.rs", "tracing::info!(%ballot, \"leading\"); format!(\"{ballot:?}\");"),
        ("crates/daemon/src/e.rs", "tracing::info!(\"stopped\");"),
    ]);
    assert_eq!(wrong_events(&tree).len(), 4);
}
