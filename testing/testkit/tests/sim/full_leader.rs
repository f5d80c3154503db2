//! A cluster in which one node's disk is full, in virtual time.

use std::time::Duration;

use anyhow::Result;
use testcluster::{Mode, TestCluster};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_full_node_leads_no_group_until_it_has_space_again() -> Result<()> {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(1).groups(2).shards(4).start().await?;
    let client = cluster.client().await?;
    sleep(15 * SECOND).await;
    let node = cluster.wait().leader(1).await?;
    let full = cluster.full_disk(node, 0).await?;
    for number in 0..20 {
        let began = Instant::now();
        client.put(format!("key{number}").as_bytes(), &[7; 10_000]).await?;
        assert!(began.elapsed() < 3 * SECOND);
        sleep(SECOND / 5).await;
    }
    let leaders = cluster.wait().leaders().await?;
    assert!(leaders.values().all(|leader| *leader != node), "{leaders:?}");
    // Leaders are spread after ten calm seconds.
    for _ in 0..15 {
        sleep(SECOND).await;
        assert_eq!(cluster.wait().leaders().await?, leaders);
    }
    full.heal().await?;
    sleep(20 * SECOND).await;
    assert!(cluster.wait().leaders().await?.values().any(|leader| *leader == node));
    cluster.check().all().await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_shardmaster_leaves_a_full_node() -> Result<()> {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(1).groups(1).shards(4).start().await?;
    let node = cluster.wait().leader(0).await?;
    let _full = cluster.full_disk(node, 0).await?;
    sleep(3 * SECOND).await;
    assert_ne!(cluster.wait().leader(0).await?, node);
    Ok(())
}
