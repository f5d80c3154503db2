//! Text and JSON values, conditions on numbers, streams, and the consistency of a client.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, Consistency, Error, ErrorKind, Outcome, Transaction, Ttl, WatchKind, WatchOptions};
use futures_util::{StreamExt as _, TryStreamExt as _};
use testcluster::TestResult;

use crate::ranges::connected;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn json_survives_each_way_of_writing_and_reading() -> TestResult {
    let (_cluster, db) = connected().await;
    let value = (0.1 + 0.2, u64::MAX, "é\n".to_string());
    db.put_json("json/a", &value).await?;
    assert!(db.transact(Transaction::new().put_json("json/b", &value)).await?.held);
    let copy = db.run(async |tx| {
        let found: Option<(f64, u64, String)> = tx.get_json("json/a").await?;
        tx.put_json("json/c", &found);
        tx.get_json("json/c").await
    });
    assert_eq!(copy.await?, Some(value.clone()));
    assert_eq!(db.get_json("json/b").await?, Some(value.clone()));
    assert_eq!(db.get_json::<u8>("json/absent").await?, None);
    let entries = db.scan("json/").all().await?;
    assert_eq!(
        entries.iter().map(|entry| entry.json()).collect::<Result<Vec<(f64, u64, String)>, _>>()?,
        vec![value; 3]
    );
    Ok(())
}

#[tokio::test]
async fn a_value_of_another_form_is_an_error_that_names_its_key() -> TestResult {
    let (_cluster, db) = connected().await;
    db.put("item", b"\xff").await?;
    let entry = db.scan("item").all().await?.remove(0);
    let in_run = db.run(async |tx| tx.get_json::<u8>("item").await).await;
    let in_cache = db.cache("item").await?.get_json::<u8>("item");
    for error in [
        db.get_json::<u8>("item").await.err(),
        in_run.err(),
        in_cache.err(),
        entry.json::<u8>().err(),
        entry.text().err(),
    ] {
        let error = error.unwrap();
        assert_eq!((error.code(), error.outcome), ("DECODE", Outcome::NotExecuted));
        assert!(error.message.starts_with("the value of \"item\" isn't"), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn a_value_without_json_writes_nothing() -> TestResult {
    let (_cluster, db) = connected().await;
    let pairs_as_keys = BTreeMap::from([((1, 2), 3)]);
    let in_run = db.run(async |tx| {
        tx.put("other", "");
        tx.put_json("map", &pairs_as_keys);
        Ok::<_, Error>(())
    });
    let in_transaction = db.transact(Transaction::new().put_json("map", &pairs_as_keys).put("other", ""));
    for error in
        [db.put_json("map", &pairs_as_keys).await.err(), in_run.await.err(), in_transaction.await.err()]
    {
        assert_eq!(error.unwrap().kind, ErrorKind::Invalid);
    }
    assert_eq!(db.scan("").count().await?, 0);
    Ok(())
}

#[tokio::test]
async fn a_range_of_numbers_has_its_bounds() -> TestResult {
    use std::ops::Bound::{Excluded, Included, Unbounded};
    use std::ops::RangeBounds as _;
    let (_cluster, db) = connected().await;
    for stored in [i64::MIN, 69, 70, 71, i64::MAX] {
        db.put("n", stored.to_string()).await?;
        for range in [
            (Included(70), Unbounded),
            (Excluded(70), Unbounded),
            (Unbounded, Included(70)),
            (Unbounded, Excluded(70)),
            (Included(70), Included(70)),
            (Included(i64::MIN), Included(i64::MIN)),
            (Included(i64::MAX), Included(i64::MAX)),
        ] {
            let reply = db.transact(Transaction::new().when_number("n", range)).await?;
            assert_eq!(reply.held, range.contains(&stored), "{stored} in {range:?}");
        }
    }
    let all = db.transact(Transaction::new().when_number("n", i64::MIN..).put("a", "")).await;
    assert_eq!(all.unwrap_err().kind, ErrorKind::Invalid);
    Ok(())
}

#[tokio::test]
async fn an_expiry_belongs_to_its_branch() -> TestResult {
    let (_cluster, db) = connected().await;
    let txn = Transaction::new().when_absent("k").put("k", "").expire("k", HOUR).otherwise().persist("k");
    assert!(db.transact(txn.clone()).await?.held);
    assert!(db.transact(Transaction::new().put("k", "new").keep_ttl("k")).await?.held);
    assert!(matches!(db.ttl("k").await?, Ttl::In(_)));
    assert!(!db.transact(txn).await?.held);
    assert_eq!(db.ttl("k").await?, Ttl::Never);
    Ok(())
}

#[tokio::test]
async fn scans_and_watches_are_streams() -> TestResult {
    let (cluster, db) = connected().await;
    let mut events = db.watch("last", WatchOptions::default()).await?.into_stream();
    let keys: Vec<String> = (0..2500).map(|number| format!("key/{number:04}")).collect();
    db.multi_put(&Vec::from_iter(keys.iter().map(|key| (key, "")))).await?;
    let scanned: Vec<_> = tokio::spawn(db.scan("key/").into_stream().try_collect()).await??;
    assert_eq!(scanned.iter().map(|entry| entry.key_text().unwrap()).collect::<Vec<_>>(), keys);

    // A scan ends at its error, and a watch goes on.
    let cut = cluster.cut_off(&db).await?;
    assert_eq!(db.scan("key/").into_stream().map(|entry| entry.is_ok()).collect::<Vec<_>>().await, [false]);
    assert_eq!(events.next().await.unwrap().unwrap_err().kind, ErrorKind::Unavailable);
    cut.heal().await?;
    db.put("last", "").await?;
    assert_eq!(events.next().await.unwrap()?.kind, WatchKind::Put);
    Ok(())
}

#[tokio::test]
#[ignore = "slow: simulates minutes"]
async fn only_plain_reads_of_a_stale_client_work_without_a_quorum() -> TestResult {
    let (cluster, db) = connected().await;
    db.put("k", "v").await?;
    cluster.wait().quiescent().await?;
    let stale: Client = db.with_consistency(Consistency::Stale);
    let _cuts = [cluster.isolate(1).await?, cluster.isolate(2).await?];
    assert!(stale.get("k").await?.is_some());
    assert_eq!(stale.ttl("k").await?, Ttl::Never);
    assert_eq!(stale.scan("k").all().await?.len(), 1);
    assert!(db.get("k").await.is_err());
    assert!(stale.leader("k").await.is_err());
    assert!(stale.multi_get(&["k"]).await.is_err());
    assert!(stale.run(async |tx| tx.get("k").await).await.is_err());
    assert!(stale.run(async |tx| tx.scan("k").all().await).await.is_err());
    assert!(stale.delete_prefix("absent/").await.is_err());
    Ok(())
}
