//! Tests that a client reports each time that it sends a write.

use base::ids::{NodeId, Sequence};
use fakecluster::{Act, Fake};

#[tokio::test(start_paused = true)]
async fn each_attempt_is_reported_with_its_node_and_number() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    let mut attempts = client.attempts();
    client.put(b"k", b"1").await.unwrap();
    fake.script(1, &[Act::ExecuteAndBreak]);
    client.clone().put(b"k", b"2").await.unwrap();
    fake.kill(1);
    fake.elect(2);
    client.put(b"k", b"3").await.unwrap();
    client.get(b"k").await.unwrap();

    let mut reported = Vec::new();
    while let Ok(attempt) = attempts.try_recv() {
        assert_eq!(attempt.client, client.session().0);
        reported.push((attempt.node.unwrap(), attempt.sequence, attempt.number));
    }
    let received: Vec<_> =
        fake.writes().iter().map(|seen| (NodeId(seen.node), seen.request.sequence)).collect();
    assert!(
        received
            .iter()
            .all(|(node, sequence)| { reported.iter().any(|(to, of, _)| (to, of) == (node, sequence)) })
    );
    assert_eq!(
        reported[..3],
        [(NodeId(1), Sequence(1), 1), (NodeId(1), Sequence(2), 1), (NodeId(1), Sequence(2), 2)]
    );
    let last = reported.last().unwrap();
    assert_eq!((last.0, last.1), (NodeId(2), Sequence(3)));
}

#[tokio::test(start_paused = true)]
async fn a_slow_receiver_loses_attempts_and_holds_up_no_write() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    let mut slow = client.attempts();
    let gone = client.attempts();
    drop(gone);
    for _ in 0..5000 {
        client.put(b"k", b"v").await.unwrap();
    }
    let mut received = 0;
    while let Ok(attempt) = slow.try_recv() {
        received += 1;
        assert_eq!(attempt.sequence, Sequence(received));
    }
    assert_eq!(received, 4096);
    client.put(b"k", b"v").await.unwrap();
    assert_eq!(slow.recv().await.unwrap().sequence, Sequence(5001));
    drop(client);
    assert_eq!(slow.recv().await, None, "it ends with the client");
}
