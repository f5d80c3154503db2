//! Tests nodes whose memory is full. They refuse new data, but answer reads and accept deletes.

use std::time::{Duration, Instant};

use client::{Client, Error, ErrorKind, Outcome};
use tests::nodes::{Nodes, Plan, TIMEOUT, until};

const VALUE_BYTES: usize = 1_000_000;

pub(crate) fn key(n: u32) -> Vec<u8> {
    format!("large-{n}").into_bytes()
}

/// Writes large values until one is refused. Returns the number of written values, and the error.
pub(crate) async fn fill(client: &Client) -> (u32, Error) {
    for n in 0..1000 {
        if let Err(error) = client.put(&key(n), &vec![n as u8; VALUE_BYTES]).await {
            return (n, error);
        }
    }
    panic!("no end of memory");
}

/// Checks that reads still work, and that deletes free memory for new data.
pub(crate) async fn make_room(client: &Client, written: u32) {
    let last = client.get(&key(written - 1)).await.unwrap();
    assert_eq!(last.unwrap().value.len(), VALUE_BYTES);
    for n in 0..written / 2 {
        assert!(client.delete(&key(n)).await.unwrap());
    }
    // The leader learns of the free memory with the next messages from the other nodes.
    let began = Instant::now();
    while let Err(error) = client.put(b"after", &vec![1; VALUE_BYTES]).await {
        assert_eq!(error.kind, ErrorKind::TooLarge, "{error}");
        assert!(began.elapsed() < TIMEOUT, "{error}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub(crate) fn assert_is_full(nodes: &mut Nodes, id: u32, error: &Error) {
    assert_eq!((error.kind, error.outcome), (ErrorKind::TooLarge, Outcome::NotExecuted));
    assert!(error.message.contains("limits.state"), "{error}");
    nodes.await_condition(id, "memory is full");
    assert!(nodes.node(id).log().contains("is close to limits.state"), "a warning comes first");
}

#[test]
#[ignore = "slow: fills a node, with long election timeouts"]
fn the_node_with_the_least_memory_decides_for_its_groups() {
    let mut nodes = Nodes::plan(Plan::new(3).with_long_leases());
    nodes.node_mut(2).within = ["env", "KVSERVER_LIMITS__STATE=12MiB"].map(str::to_string).to_vec();
    nodes.start_all();
    nodes.await_serving(TIMEOUT);
    let runtime = super::runtime();
    let client = runtime.block_on(super::connect(&nodes));
    let (written, error) = runtime.block_on(fill(&client));
    // The leader learns of node 2's state with the next message from it. Until then it accepts a few more
    // values. `tests/system/small_limits.rs` limits their number, in virtual time.
    assert!(written >= 11, "{written} MB in 12 MiB, then: {error}");
    assert_is_full(&mut nodes, 2, &error);
    runtime.block_on(make_room(&client, written));
    // The other nodes have free memory, and a stopped node doesn't count.
    nodes.kill(&[2]);
    until("data that node 2 had no memory for", TIMEOUT, || {
        runtime.block_on(client.put(b"more", &vec![2; 4 * VALUE_BYTES])).ok()
    });
}
