//! Nodes whose addresses change, in virtual time.

use std::time::Duration;

use paxos::ids::NodeId;
use runtime::hosting::Peer;
use runtime::options::Bounds;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;

const N2: NodeId = NodeId(2);

/// Gives n1 a routing table with this address of n2.
async fn report_address(cluster: &Cluster, address: &str) {
    let (node, incarnation) = cluster.handle(2).identity();
    cluster.handle(1).set_peers(vec![Peer { node, incarnation, address: address.to_string() }]);
    sleep(Duration::from_secs(1)).await;
}

#[tokio::test]
async fn an_outdated_table_does_not_replace_an_address_that_has_answered() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    let present = &cluster.nodes[1].peer;
    for outdated in ["10.0.9.2:7002", &cluster.nodes[2].peer] {
        report_address(&cluster, outdated).await;
        assert_eq!(cluster.handle(1).address_of(N2).as_ref(), Some(present));
        assert_eq!(&cluster.handle(1).connect(N2).await.unwrap().0, present);
    }
    cluster.finish().await;
}

#[tokio::test]
async fn nodes_find_each_other_after_two_have_swapped_their_addresses() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    let old = cluster.nodes[1].peer.clone();
    cluster.stop_node(2).await;
    cluster.stop_node(3).await;
    cluster.nodes[1].peer = std::mem::replace(&mut cluster.nodes[2].peer, old.clone());
    cluster.start_node(2).await;
    cluster.start_node(3).await;
    cluster.write(2, 10).await;
    cluster.settle().await;
    report_address(&cluster, &old).await;
    assert_eq!(cluster.handle(1).address_of(N2).as_ref(), Some(&cluster.nodes[1].peer));
    cluster.finish().await;
}

#[tokio::test]
async fn a_silent_address_does_not_delay_the_others() {
    let mut cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    cluster.stop_node(2).await;
    // A machine that drops all packets now has the address at which n2 has answered.
    let stranger = cluster.world().machine(9).boot();
    let _port = stranger.platform().unwrap().listen(&cluster.nodes[1].peer, Default::default()).unwrap();
    cluster.world().clog(1, 9, true);
    sleep(Duration::from_secs(30)).await;
    cluster.nodes[1].peer = "10.0.9.2:7002".to_string();
    cluster.start_node(2).await;
    let began = Instant::now();
    let is_found = async || cluster.handle(1).address_of(N2).as_ref() == Some(&cluster.nodes[1].peer);
    cluster.until("n1 finds n2", is_found).await;
    assert!(began.elapsed() < Duration::from_millis(500), "{:?}", began.elapsed());
    cluster.finish().await;
}
