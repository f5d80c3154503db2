//! The public items that release 0.5.0 added to `client` and `testcluster`.

use std::time::Duration;

use client::Consistency;
use testcluster::{ClientLinks, Mode, TestCluster};

#[tokio::test]
async fn the_faults_of_clients_are_set_and_healed() -> Result<(), testcluster::Error> {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(1).groups(1).shards(4).start().await?;
    let links: ClientLinks<'_> = cluster.client_links();
    links.disconnect().await?;
    links.delay_requests(Duration::from_millis(10))?;
    links.drop_replies(2_u32)?;
    assert_eq!(links.replies_to_drop()?, 2_u64);
    links.heal()?;
    assert_eq!(links.replies_to_drop()?, 0);
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn keys_are_read_with_revisions() {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(1).groups(2).shards(4).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let large = vec![7; 100_000];
    let version = client.put(b"{a}1", &large).await.unwrap().version;
    let keys = ["{a}1", "{a}absent"];
    let read = client.read_keys_with_revisions(&keys, Consistency::Linearizable).await.unwrap();
    assert_eq!(read.revisions, [version; 2]);
    assert_eq!(read.states[0].as_ref().unwrap().value, large);
    let read = client.read_keys_without_values(&keys, Consistency::Linearizable).await.unwrap();
    assert_eq!(read.revisions, [version; 2]);
    assert_eq!(read.states[0].as_ref().unwrap().value, b"");
    cluster.stop().await;
}
