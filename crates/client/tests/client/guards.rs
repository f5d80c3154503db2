//! Tests of guarded transactions: a lost lock is an error that writes nothing, and a failed comparison is none.

use std::time::Duration;

use client::{
    Claim, ClaimOptions, Client, Error, ErrorKind, KeyExpiry, NumberCompare, Outcome, Relation, Transaction,
    Ttl, TxnError, TxnReply, TxnResult,
};
use fakecluster::{Act, Fake};
use tokio::task::JoinSet;
use tokio::time::sleep;

const HOUR: Duration = Duration::from_secs(3600);

async fn holder(fake: &Fake) -> (Client, Claim) {
    let client = fake.client().await;
    client.put(b"k", b"old").await.unwrap();
    let claim = client.lock(b"lock", ClaimOptions::default()).await.unwrap();
    (client, claim)
}

async fn value(client: &Client, key: &str) -> Option<String> {
    let found = client.get(key.as_bytes()).await.unwrap();
    found.map(|found| String::from_utf8(found.value).unwrap())
}

fn create_or_update() -> Transaction {
    Transaction::new().when_absent("k").put("k", "created").otherwise().put("k", "updated")
}

#[track_caller]
fn assert_lost(result: Result<TxnReply, Error>) {
    let error = result.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::LockLost, Outcome::NotExecuted), "{error}");
}

#[tokio::test(start_paused = true)]
async fn no_way_to_run_a_transaction_writes_after_the_loss() {
    let fake = Fake::in_memory(2);
    let (client, claim) = holder(&fake).await;
    let kept = client.lock(b"kept", ClaimOptions::default()).await.unwrap();
    client.delete(b"lock").await.unwrap();
    let guarded = || claim.guard(create_or_update());
    let expiry = || [KeyExpiry::new("k", Some(HOUR)).otherwise()];
    assert_lost(client.transact(guarded()).await);
    assert_lost(client.transact(guarded().into_txn()).await);
    assert_lost(client.transact(guarded().with_numbers([NumberCompare::new("n", Relation::Equal, 0)])).await);
    assert_lost(client.transact(claim.guard(Transaction::new()).with_expiries(expiry())).await);
    assert_lost(client.transact(guarded().with_expiries(expiry()).large()).await);
    assert_lost(
        client.transact(claim.guard(Transaction::new()).when_absent("k").otherwise().delete("k")).await,
    );
    assert_lost(client.transact(claim.guard(Transaction::new().when_absent("k").otherwise().get("k"))).await);
    assert_lost(client.transact(kept.guard(guarded())).await);
    assert_lost(client.transact(claim.guard(kept.guard(Transaction::new().otherwise().delete("k")))).await);
    assert_lost(client.transact(create_or_update().guarded_by("lock", 0)).await);
    assert_eq!(value(&client, "k").await.unwrap(), "old");
    assert_eq!(client.ttl(b"k").await, Ok(Ttl::Never));
}

#[tokio::test(start_paused = true)]
async fn a_failed_comparison_of_a_holder_runs_the_other_branch() {
    let fake = Fake::in_memory(2);
    let (client, claim) = holder(&fake).await;
    let read =
        client.transact(claim.guard(Transaction::new().when_absent("k").otherwise().get("none"))).await;
    assert_eq!(read, Ok(TxnReply { held: false, results: vec![TxnResult::Value(None)] }));

    let count =
        || claim.guard(Transaction::new().when_present("k").put("k", "then").otherwise().incr("n", 1));
    let counted = |value| Ok(TxnReply { held: false, results: vec![TxnResult::Number { value }] });
    assert_eq!(client.transact(count().when_value("k", "other")).await, counted(1));
    assert_eq!(client.transact(count().when_version("k", 0)).await, counted(2));
    assert_eq!(
        client.transact(count().with_numbers([NumberCompare::new("k", Relation::Less, 5)])).await,
        counted(3)
    );
    let expiries = [KeyExpiry::when_deadline("lock", None), KeyExpiry::new("n", Some(HOUR)).otherwise()];
    assert_eq!(client.transact(count().with_expiries(expiries)).await, counted(4));
    assert!(matches!(client.ttl(b"n").await, Ok(Ttl::In(_))));

    let failed = client.transact(count().when_absent("k").incr("k", 1)).await.unwrap_err();
    assert_eq!(failed.failed_step(), Some((1, TxnError::NotANumber)));
    assert!(client.transact(count()).await.unwrap().held);
    assert_eq!(value(&client, "n").await.unwrap(), "4");
}

#[tokio::test(start_paused = true)]
async fn a_large_transaction_runs_its_other_branch() {
    let fake = Fake::in_memory(1);
    let (client, claim) = holder(&fake).await;
    let many = (0..5_000).fold(Transaction::new(), |txn, n| txn.when_absent(n.to_string()));
    let txn = claim.guard(many.when_absent("k").otherwise().put("k", "updated"));
    assert!(!client.transact(txn.large()).await.unwrap().held);
    assert_eq!(value(&client, "k").await.unwrap(), "updated");
}

/// Runs `create_or_update`, and deletes a key after its first request, or just before its second one.
async fn delete_meanwhile(key: &str, acts: &[Act]) -> (Result<TxnReply, Error>, Option<String>) {
    let fake = Fake::in_memory(1);
    let (client, claim) = holder(&fake).await;
    let other = fake.client().await;
    fake.script(1, acts);
    let delete = async {
        sleep(Duration::from_millis(100)).await;
        other.delete(key.as_bytes()).await.unwrap();
    };
    let (result, ()) = tokio::join!(client.transact(claim.guard(create_or_update())), delete);
    (result, value(&client, "k").await)
}

#[tokio::test(start_paused = true)]
async fn changes_between_the_requests_are_noticed() {
    for acts in [&[Act::AnswerAfter(Duration::from_millis(200))][..], &[Act::Serve, Act::Lose]] {
        let (result, value) = delete_meanwhile("lock", acts).await;
        assert_lost(result);
        assert_eq!(value.unwrap(), "old");

        let (result, value) = delete_meanwhile("k", acts).await;
        assert!(result.unwrap().held);
        assert_eq!(value.unwrap(), "created");
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_transactions_of_a_holder_each_run_once() {
    let fake = Fake::in_memory(2);
    let (client, claim) = holder(&fake).await;
    let count = claim.guard(Transaction::new().when_absent("n").put("n", "1").otherwise().incr("n", 1));
    let mut tasks = JoinSet::new();
    for (client, count) in std::iter::repeat_n((client.clone(), count), 100) {
        tasks.spawn(async move { client.transact(count).await.unwrap().held });
    }
    assert_eq!(tasks.join_all().await.into_iter().filter(|held| *held).count(), 1);
    assert_eq!(value(&client, "n").await.unwrap(), "100");
}
