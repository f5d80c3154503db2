//! The cache of a prefix.

use std::time::Duration;

use client::{Cache, ErrorKind};
use testcluster::TestResult;
use tokio::time::{Instant, sleep, timeout};

use crate::ranges::connected;

const MINUTE: Duration = Duration::from_secs(60);

fn keys(cache: &Cache) -> Vec<String> {
    cache.entries().unwrap().iter().map(|entry| entry.key_text().unwrap().to_string()).collect()
}

#[tokio::test]
async fn it_has_the_keys_at_once_and_follows_each_kind_of_change() -> TestResult {
    let (_cluster, db) = connected().await;
    db.multi_put(&[("price/tea", "3"), ("price/jam", "5"), ("other", "0")]).await?;
    let mut cache = db.cache("price/").await?;
    assert_eq!(keys(&cache), ["price/jam", "price/tea"]);
    assert!(timeout(MINUTE, cache.changed()).await.is_err(), "nothing has changed");

    db.put_for("price/tea", "4", MINUTE).await?;
    cache.changed().await?;
    assert_eq!(cache.get("price/tea")?, db.get("price/tea").await?);
    db.delete("price/jam").await?;
    cache.changed().await?;
    assert_eq!(cache.get_json::<u32>("price/jam")?, None);
    cache.changed().await?;
    assert_eq!(keys(&cache), [""; 0], "the tea has expired");
    assert_eq!(cache.get("other").unwrap_err().kind, ErrorKind::Invalid);
    Ok(())
}

#[tokio::test]
#[ignore = "slow: simulates minutes"]
async fn it_fails_during_an_outage_and_recovers_even_if_nothing_changes() -> TestResult {
    let (cluster, db) = connected().await;
    let writer = cluster.client().await?;
    writer.multi_put(&[("a", ""), ("b", "")]).await?;
    let mut cache = db.cache("").await?;
    for (deleted, left) in [("absent", &["a", "b"][..]), ("a", &["b"])] {
        let cut = cluster.cut_off(&db).await?;
        let began = Instant::now();
        writer.delete(deleted).await?;
        cache.changed().await?;
        assert!(began.elapsed() < db.timeout() + Duration::from_secs(15), "{:?}", began.elapsed());
        assert_eq!(cache.get("b").unwrap_err().kind, ErrorKind::Unavailable);
        assert!(timeout(2 * MINUTE, cache.changed()).await.is_err(), "an outage is one change");
        cut.heal().await?;
        cache.changed().await?;
        assert_eq!(keys(&cache), left);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "slow: simulates minutes"]
async fn it_never_shows_a_part_of_its_keys_as_all() -> TestResult {
    let builder = testcluster::TestCluster::builder().mode(testcluster::Mode::Sim).seed(3);
    let cluster = builder.nodes(6).groups(2).replicas(3).shards(4).start().await?;
    let db = cluster.client().await?;
    db.multi_put(&Vec::from_iter((0..20).map(|number| (number.to_string(), "")))).await?;
    let cache = db.cache("").await?;
    let down = [cluster.crash(4).await?, cluster.crash(5).await?];
    assert_eq!(db.cache("").await.unwrap_err().kind, ErrorKind::Unavailable);
    sleep(MINUTE).await;
    assert_eq!(cache.entries().unwrap_err().kind, ErrorKind::Unavailable);
    drop(down);
    while cache.entries().is_err() {
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(keys(&cache).len(), 20);
    Ok(())
}

#[tokio::test]
async fn it_fails_after_its_client_was_closed() -> TestResult {
    let (_cluster, db) = connected().await;
    let mut cache = db.cache("").await?;
    db.close().await;
    assert_eq!(cache.get("k").unwrap_err().kind, ErrorKind::Cancelled);
    while cache.changed().await.is_ok() {}
    Ok(())
}
