//! Runs each public method of the client in a cluster without faults, which the check must accept. `tests/tidy/client.rs`
//! checks that none is missing.

use std::time::Duration;

use client::{
    ClaimOptions, Client, ClientId, Consistency, Error, ErrorKind, KeyParts, Sequence, SnapshotOptions,
    Transaction, WatchOptions,
};
use testcluster::{TestCluster, TestResult};
use tokio::time::sleep;

use crate::ranges::connected;

const HOUR: Duration = Duration::from_secs(3600);

/// The check falls back to a smaller history if it has doubts, so this also counts the operations.
async fn check(cluster: &TestCluster, operations_min: usize) -> TestResult {
    let operations = cluster.check().all().await?.history.operations;
    assert!(operations >= operations_min, "the check saw {operations} operations");
    Ok(())
}

#[tokio::test]
async fn single_keys() -> TestResult {
    let (cluster, db) = connected().await;
    db.put("a", "1").await?;
    db.append("a", "0").await?;
    db.incr("a", 1).await?;
    db.cas("a", Some(b"11"), "12").await?;
    db.cas("a", None, "13").await.unwrap_err();
    db.put_json("b", &[1]).await?;
    db.put_for("c", "", Duration::from_secs(1)).await?;
    db.expire("a", HOUR).await?;
    db.ttl("a").await?;
    db.persist("a").await?;
    sleep(Duration::from_secs(5)).await;
    for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Stale] {
        let db = db.with_consistency(consistency);
        assert_eq!(db.get_json("b").await?, Some([1]));
        assert_eq!(db.get("c").await?, None);
    }
    db.delete("a").await?;
    check(&cluster, 14).await
}

#[tokio::test]
async fn many_keys() -> TestResult {
    let (cluster, db) = connected().await;
    let keys = ["k/a", "k/b", "k/c", "k/d"];
    let mut watch = db.watch("k/", WatchOptions::default()).await?;
    let mut cache = db.cache("k/").await?;
    db.multi_put(&keys.map(|key| (key, key))).await?;
    db.swap("k/a", "k/b").await?;
    db.multi_get(&keys).await?;
    for parts in [KeyParts::Values, KeyParts::ValuesAndRevisions, KeyParts::Revisions] {
        db.read_keys(&keys, parts).await?;
    }
    watch.next().await?;
    watch.cursor().unwrap();
    drop(watch.into_stream());
    cache.changed().await?;
    cache.entries()?;

    let scan = || db.scan("k/");
    scan().from("k/b").before("k/d").reverse().all().await?;
    scan().after("k/a").keys_only().limit(1).next().await?;
    scan().paged().count().await?;
    drop(scan().into_stream());
    let mut scan = scan().with_ttls().page_size(1);
    scan.next_page().await?;
    assert_eq!(scan.take_ttl(b"k/a"), None);
    assert!(scan.has_ttls_of_one_moment());
    scan.skip_through(b"k/b");
    assert!(!scan.is_finished());
    scan.close().await;
    assert_eq!(db.delete_prefix("k/").await?, 4);
    check(&cluster, 8).await
}

#[tokio::test]
async fn transactions() -> TestResult {
    let (cluster, db) = connected().await;
    let txn =
        Transaction::new().when_number("n", ..1).incr("n", 1).expire("n", HOUR).otherwise().put("n", "7");
    assert!(db.transact(txn.clone()).await?.held);
    assert!(!db.transact(txn.large()).await?.held);
    db.run(async |tx| {
        tx.get("n").await?;
        tx.get_json::<u8>("n").await?;
        tx.get_many(&["a", "b"]).await?;
        tx.scan("").all().await?;
        tx.put("a", "");
        tx.keep_ttl("a");
        tx.put_json("b", &1);
        tx.expire("b", HOUR);
        tx.put_for("c", "", HOUR);
        tx.persist("c");
        tx.append("d", "x");
        tx.incr("e", 1);
        tx.delete("n");
        Ok::<_, Error>(())
    })
    .await?;
    assert_eq!(db.scan("").all().await?.len(), 5);
    check(&cluster, 6).await
}

#[tokio::test]
async fn locks_and_elections() -> TestResult {
    let (cluster, db) = connected().await;
    let claim = db.campaign("chief", "me", ClaimOptions::default()).await?;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(db.leader(claim.name()).await?.unwrap().version, claim.token());
    assert!(claim.confirm().await?);
    assert!(claim.is_held());
    assert!(!claim.time_left().is_zero());
    assert_eq!(claim.error(), None);
    let guarded = claim.guard(Transaction::new().when_present("a").otherwise().put("a", ""));
    assert!(!db.transact(guarded).await?.held);
    claim.run(async |tx| tx.get("a").await).await?;
    db.delete("chief").await?;
    claim.at_risk().await;
    claim.lost().await;
    claim.release().await?;

    db.lock("chief", ClaimOptions::default()).await?.abandon();
    db.lead("chief", "next", async |_| db.leader("chief").await).await?;
    drop(db.lock("chief", ClaimOptions::default()).await?);
    db.close().await;
    check(&cluster, 20).await
}

#[tokio::test]
async fn administration_and_sessions() -> TestResult {
    let (cluster, _) = connected().await;
    let db = Client::connect(cluster.client_options()).await?;
    let mut attempts = db.attempts();
    db.put("a", "1").await?;
    attempts.try_recv()?;
    let snapshot = db.snapshot(SnapshotOptions::default()).await?;
    db.put("a", "2").await?;
    let header = snapshot.header(0);
    assert_eq!(
        db.reopen_snapshot(&header).await?.scan(b"", false).next_page().await?.unwrap()[0].value,
        b"1"
    );
    assert_eq!(db.restore(&header, 0).await.err().unwrap().kind, ErrorKind::Precondition);
    snapshot.release().await;

    assert_eq!(db.shardmaster().query(0).await?.desired.len(), usize::from(db.routing().await.shards));
    assert!(db.cluster().is_some());
    assert!(!db.timeout().is_zero());
    assert_eq!(db.in_flight(), 0);
    let _others = db.contention();
    db.set_session(ClientId(7), Sequence(1))?;
    db.incr("a", 1).await?;
    assert_eq!(db.session(), (ClientId(7), Sequence(2)));
    check(&cluster, 3).await
}
