//! States and replies that nest deeply, or that serde writes but can't read.

use std::time::Duration;

use service::{Client, NodeStatus};
use services::{List, ListCommand};
use testcluster::{ServiceCheck, TestService};

use crate::processes::{Nodes, expect, until};

/// Writes more log than a simulated node needs for a checkpoint, and more than it keeps for a node that is down.
async fn fill_log(client: &Client<List>) {
    for _ in 0..4 {
        client.execute(ListCommand::Pad("x".repeat(10_000))).await.unwrap();
    }
}

fn is_unsaved(node: &NodeStatus) -> bool {
    node.problem.as_ref().is_some_and(|problem| problem.starts_with("the state can't be saved"))
}

#[test]
#[ignore = "slow: walks a list of 200,000 elements many times"]
fn a_node_restarts_from_a_checkpoint_of_10_000_levels_and_reports_200_000() {
    let mut nodes = Nodes::start("list", 1, "limits.checkpoint_log = '1MiB'");
    expect(nodes.cli(r#"execute {"Push":10000}"#), 0, "null");
    assert_eq!(nodes.post(1, "execute", "", &format!(r#"{{"Pad":"{}"}}"#, "x".repeat(2 << 20))).0, 200);
    until(|| (nodes.metric(1, "synod_checkpoints_total") > 0.0).then_some(()));
    nodes.restart([1]);
    expect(nodes.cli("query"), 0, "10000");
    assert_eq!(nodes.post(1, "execute", "", "\"Copy\"").1.matches("next").count(), 10_000);
    assert_eq!(nodes.metric(1, "synod_service_unreadable"), 0.0);

    expect(nodes.cli(r#"execute {"Push":190000}"#), 0, "null");
    until(|| nodes.log(1).contains("the state can't be saved").then_some(()));
    assert_eq!(nodes.metric(1, "synod_service_unreadable"), 1.0);
    nodes.restart([1]);
    expect(nodes.cli("query"), 0, "200000");
}

#[tokio::test]
async fn a_state_that_cant_be_read_back_replaces_no_log() {
    let cluster = TestService::<List>::start(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    cluster.crash(3);
    client.execute(ListCommand::SetWide(true)).await.unwrap();
    let status =
        cluster.wait_for("the problem", |status| status.nodes[..2].iter().all(is_unsaved)).await.unwrap();
    assert!(status.nodes[0].problem.as_ref().unwrap().ends_with("u128 is not supported"), "{status:?}");
    client.execute(ListCommand::Push(3)).await.unwrap();
    fill_log(&client).await;

    // The others restart from their logs, and node 3 asks them for a snapshot.
    tokio::time::sleep(Duration::from_secs(5)).await;
    cluster.crash(1);
    cluster.crash(2);
    for node in 1..=3 {
        cluster.restart(node);
    }
    assert_eq!(client.query(()).await, Ok(3));
    tokio::time::sleep(Duration::from_secs(5)).await;
    let nodes = client.status().await.unwrap().nodes;
    let unreadable_end = status.nodes[0].applied_end;
    assert!(nodes.iter().all(|node| node.checkpoint_end < unreadable_end), "{nodes:?}");
    assert!(nodes[2].applied_end < unreadable_end, "{nodes:?}");
    assert_eq!(cluster.failure(), None);

    client.execute(ListCommand::SetWide(false)).await.unwrap();
    fill_log(&client).await;
    let is_saved = |node: &NodeStatus| node.problem.is_none() && node.checkpoint_end > unreadable_end;
    cluster.wait_for("checkpoints", |status| status.nodes.iter().all(is_saved)).await.unwrap();
}

#[tokio::test]
async fn a_state_of_10_000_levels_reaches_a_node_as_a_snapshot() {
    let cluster = TestService::<List>::start(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    cluster.crash(3);
    fill_log(&client).await;
    client.execute(ListCommand::Push(10_000)).await.unwrap();
    let end = client.status().await.unwrap().nodes.iter().map(|node| node.applied_end).max().unwrap();
    cluster.restart(3);
    cluster.wait_for("the snapshot", |status| status.nodes[2].checkpoint_end >= end).await.unwrap();
    assert_eq!(cluster.failure(), None);
}

#[test]
fn the_check_names_the_command_whose_state_or_reply_cant_be_read() {
    let violation = |last: fn() -> ListCommand| {
        let check =
            ServiceCheck::<List>::new(move |rng| if rng.chance(900) { ListCommand::Push(3) } else { last() });
        check.seeds(0..1).run().unwrap_err().message
    };
    let message = violation(|| ListCommand::SetWide(true));
    let expected = r#"after apply of {"SetWide":true}, the saved state can't be read: u128 is not supported"#;
    assert!(message.starts_with(expected), "{message}");
    let message = violation(|| ListCommand::Copy);
    let expected = r#"the command "Copy" has a reply that is written, but can't be read"#;
    assert!(message.starts_with(expected), "{message}");
    assert!(message.contains("127 levels"), "{message}");
}
