//! Tests the faults that the nodes of a test cluster share.

use std::time::Duration;

use wire::client_faults::{Active, ClientFaults};

fn count_dropped(nodes: &[ClientFaults]) -> usize {
    std::thread::scope(|scope| {
        let writers: Vec<_> =
            nodes.iter().map(|node| scope.spawn(|| (0..500).filter(|_| node.take_reply()).count())).collect();
        writers.into_iter().map(|writer| writer.join().expect("a writer doesn't panic")).sum()
    })
}

#[test]
fn all_nodes_together_drop_exactly_the_count() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let created = ClientFaults::create(file.path()).unwrap();
    let opened = || ClientFaults::open(file.path()).unwrap();
    for nodes in [vec![created.clone(), created, opened(), opened()], vec![ClientFaults::in_memory(); 4]] {
        for count in [0, 1, 1500, 3] {
            nodes[0].drop_replies(count).unwrap();
            assert_eq!(nodes[3].replies_to_drop().unwrap(), u64::from(count));
            assert_eq!(count_dropped(&nodes), count as usize);
        }
        nodes[0].drop_replies(u32::MAX).unwrap();
        nodes[0].delay_requests(Duration::from_secs(1)).unwrap();
        assert_eq!(nodes[3].active().delay, Duration::from_secs(1));
        nodes[0].heal().unwrap();
        assert_eq!(count_dropped(&nodes), 0);
        assert_eq!(nodes[3].active(), Active::default());
    }
}
