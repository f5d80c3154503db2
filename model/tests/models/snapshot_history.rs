//! Tests the checker of cluster snapshots (P14).

use model::cluster_snapshot::bounds::Operation;
use model::cluster_snapshot::history::{Call, History, Set};

fn call(after: Set, answer: Option<&str>) -> Call {
    Call { after: Some(after), answer: answer.map(Vec::from) }
}

fn explains(ops: &[Operation], calls: &[Call], before_snapshot: Set, snapshot: [&str; 2]) -> bool {
    History { ops, calls, before_snapshot, snapshot: &snapshot.map(Vec::from) }.is_linearizable()
}

#[test]
fn a_snapshot_with_a_write_includes_its_predecessors() {
    let ops = [Operation::Append(0), Operation::Get(0), Operation::Append(1)];
    let calls = |seen| [call(0, None), call(0, Some(seen)), call(0b10, Some(""))];
    assert!(explains(&ops, &calls(""), 0, ["", "2"]));
    assert!(explains(&ops, &calls("0"), 0, ["0", "2"]));
    assert!(!explains(&ops, &calls("0"), 0, ["", "2"]));
}

#[test]
fn half_a_transaction_and_a_stale_snapshot_are_noticed() {
    let ops = [Operation::AppendBoth];
    let calls = [call(0, Some(""))];
    assert!(explains(&ops, &calls, 0, ["", ""]));
    assert!(explains(&ops, &calls, 1, ["0", "0"]));
    assert!(!explains(&ops, &calls, 0, ["0", ""]));
    assert!(!explains(&ops, &calls, 1, ["", ""]));
}
