//! The crate `client`, as the tutorial, its examples and the reference pages use it.

use std::time::Duration;

use client::{
    Access, ClaimOptions, Client, ClientOptions, Consistency, Error, ErrorKind, KeyExpiry, KeyParts,
    NumberCompare, Outcome, Relation, SnapshotOptions, TraceParent, Transaction, Ttl, WatchFrom, WatchKind,
    WatchOptions, WatchedKeys,
};
use testcluster::{Mode, TestCluster, TestResult};

const HOUR: Duration = Duration::from_secs(3600);

async fn start() -> Result<(TestCluster, Client), testcluster::Error> {
    let cluster = TestCluster::builder().mode(Mode::Sim).seed(1).shards(4).start().await?;
    let client = cluster.client().await?;
    Ok((cluster, client))
}

#[tokio::test]
async fn the_first_client() -> TestResult {
    let cluster = TestCluster::builder().mode(Mode::Live).replicas(1).groups(1).start().await?;
    let address = cluster.endpoints()[0].clone();
    let options = ClientOptions { endpoints: vec![address], timeout: HOUR, ..ClientOptions::default() };
    let client = Client::connect(options).await?;

    client.put(b"fruit/apple", b"red").await?;
    client.put(b"fruit/banana", b"yellow").await?;
    for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Stale] {
        let apple = client.with_consistency(consistency).get(b"fruit/apple").await?.unwrap();
        assert_eq!(apple.value, b"red");
        assert!(apple.version > 0);
    }
    assert_eq!(client.incr(b"runs", 1).await?.value, 1);

    let error = client.cas(b"fruit/apple", Some(b"green"), b"eaten").await.unwrap_err();
    assert!(matches!(error, Error { kind: ErrorKind::Mismatch { .. }, .. }));
    assert_eq!(error.code(), "MISMATCH");
    assert_eq!(error.outcome, Outcome::Executed);
    assert!(!error.is_temporary());

    let mut keys = Vec::new();
    let mut scan = client.scan(b"fruit/");
    while let Some(page) = scan.next_page().await? {
        for pair in page {
            keys.push(format!("{} = {}", pair.key.escape_ascii(), pair.value.escape_ascii()));
        }
    }
    assert_eq!(keys, ["fruit/apple = red", "fruit/banana = yellow"]);
    client.close().await;
    Ok(())
}

#[tokio::test]
async fn transactions_and_expiry() -> TestResult {
    let (_cluster, client) = start().await?;
    client.multi_put(&[("ann", "100"), ("max", "50")]).await?;
    let has_enough = NumberCompare::new("ann", Relation::Greater, 69);
    let transfer = Transaction::new().incr("ann", -70).incr("max", 70);
    assert!(client.transact(transfer.with_numbers([has_enough])).await?.held);
    assert_eq!(client.multi_get(&["ann", "max"]).await?[1].as_ref().unwrap().value, b"120");

    client.put_for(b"a", b"1", HOUR).await?;
    assert!(client.expire(b"a", 2 * HOUR).await?);
    let read = client.read_keys(&["a"], KeyParts::Values).await?;
    let deadline = read.states[0].as_ref().unwrap().deadline;
    let expiries = [KeyExpiry::when_deadline("a", deadline), KeyExpiry::keep("a")];
    assert!(client.transact(Transaction::new().put("a", "2").with_expiries(expiries)).await?.held);
    assert!(matches!(client.ttl(b"a").await?, Ttl::In(left) if left > HOUR));
    assert!(client.persist(b"a").await?);

    let expiries = [KeyExpiry::new("b", Some(HOUR))];
    assert!(client.transact(Transaction::new().put("b", "1").with_expiries(expiries).large()).await?.held);
    Ok(())
}

#[tokio::test]
async fn locks_and_elections() -> TestResult {
    let (_cluster, client) = start().await?;
    let claim = client.lock(b"nightly", ClaimOptions::default()).await?;
    assert!(claim.token() > 0);
    assert!(claim.is_held());
    assert!(claim.time_left() > Duration::ZERO);
    assert!(claim.confirm().await?);
    assert!(claim.error().is_none());
    assert!(client.transact(claim.guard(Transaction::new().put("report", "done"))).await?.held);
    assert!(claim.release().await?);

    let options = ClaimOptions { ttl: Duration::from_secs(10), ..ClaimOptions::default() };
    let office = client.campaign(b"chief", b"me", options).await?;
    client.delete(b"chief").await?;
    office.at_risk().await;
    office.lost().await;
    assert!(!office.is_held());
    Ok(())
}

#[tokio::test]
async fn watches_and_snapshots() -> TestResult {
    let (_cluster, client) = start().await?;
    let prefix = || WatchedKeys::Prefix(b"online/".to_vec());
    client.put(b"online/ann", b"laptop").await?;

    let options = WatchOptions { from: WatchFrom::Start, ..WatchOptions::default() };
    let mut watch = client.watch(WatchedKeys::Key(b"online/ann".to_vec()), options).await?;
    for kind in [WatchKind::Resync, WatchKind::Exists, WatchKind::Synced] {
        assert_eq!(watch.next().await?.kind, kind);
    }

    let mut watch =
        client.watch(prefix(), WatchOptions { previous: true, ..WatchOptions::default() }).await?;
    let snapshot = client.snapshot(SnapshotOptions { watch: true }).await?;
    client.put_for(b"online/ann", b"phone", Duration::from_secs(1)).await?;
    let event = watch.next().await?;
    assert_eq!(event.kind, WatchKind::Put);
    assert_eq!(event.key, b"online/ann");
    assert_eq!(event.value, b"phone");
    assert_eq!(event.previous.unwrap().value, b"laptop");
    assert_eq!(watch.next().await?.kind, WatchKind::Expired);
    assert_eq!(snapshot.scan(b"online/", false).next_page().await?.unwrap()[0].value, b"laptop");

    let options = WatchOptions { from: WatchFrom::Cursor(snapshot.cursor()), ..WatchOptions::default() };
    assert_eq!(client.watch(prefix(), options).await?.next().await?.value, b"phone");
    Ok(())
}

#[tokio::test]
async fn traces_and_renewed_credentials() -> TestResult {
    let (cluster, _) = start().await?;
    let mut options = cluster.client_options();
    options.access = options.access.renewed_by(|| None::<Access>);
    let client = Client::connect(options).await?;
    assert_eq!(client::traced(TraceParent::sampled(1, 2), client.incr(b"n", 1)).await?.value, 1);
    Ok(())
}
