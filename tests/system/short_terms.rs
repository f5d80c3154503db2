//! Time goes on for an idle group whose leader changes all the time, and never runs ahead (P12).

use std::time::Duration;

use testcluster::{Mode, TestCluster};
use tokio::time::{Instant, sleep};
use wire::v1;

const TTL: Duration = Duration::from_secs(3);

async fn transfer(cluster: &TestCluster) {
    let leader = cluster.wait().leader(1).await.unwrap();
    let mut admin =
        client::admin(&cluster.endpoints()[leader as usize - 1], TTL, cluster.access()).await.unwrap();
    admin.transfer_leader(v1::TransferLeaderRequest { group: 1, to: leader % 3 + 1 }).await.unwrap();
}

/// Returns the lifetime of a key if the leader changes after each `term`.
async fn life_of_a_key(term: Duration, change: impl AsyncFn(&TestCluster)) -> Duration {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(12).groups(1).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let began = Instant::now();
    client.put_for(b"k", b"v", TTL).await.unwrap();
    while client.get(b"k").await.unwrap().is_some() {
        assert!(began.elapsed() < 20 * TTL, "the key doesn't expire");
        change(&cluster).await;
        sleep(term).await;
    }
    began.elapsed()
}

#[tokio::test]
async fn a_key_expires_in_time_while_the_leadership_is_transferred_again_and_again() {
    let life = life_of_a_key(Duration::from_millis(300), transfer).await;
    assert!((TTL..TTL * 3 / 2).contains(&life), "{life:?}");
}

#[tokio::test]
#[ignore = "slow: simulates many elections"]
async fn a_key_expires_although_no_leader_lasts_a_second() {
    let depose = async |cluster: &TestCluster| {
        let old = cluster.wait().leader(1).await.unwrap();
        let crashed = cluster.crash(old).await.unwrap();
        cluster.wait().leader(1).await.unwrap();
        crashed.heal().await.unwrap();
    };
    assert!(life_of_a_key(Duration::from_millis(500), depose).await >= TTL);
}
