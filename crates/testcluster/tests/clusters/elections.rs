//! `lead`, and the release of dropped locks.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use client::{Claim, ClaimOptions, Error, ErrorKind, Outcome};
use testcluster::TestResult;
use tokio::time::{Instant, sleep, timeout};

use crate::ranges::connected;

const SECOND: Duration = Duration::from_secs(1);
const ONCE: ClaimOptions = ClaimOptions { ttl: Duration::from_secs(12), wait: Duration::ZERO };

#[tokio::test]
async fn the_work_of_a_leader_that_is_cut_off_ends_before_that_of_its_rival_begins() -> TestResult {
    let (cluster, one) = connected().await;
    let other = cluster.client().await?;
    // The work of the first leader holds a clone for as long as it exists.
    let working = Arc::new(());
    let first = tokio::spawn({
        let (one, working) = (one.clone(), working.clone());
        async move {
            let work = async move |_: &Claim| {
                let _working = working;
                pending::<Result<(), Error>>().await
            };
            one.lead("chief", "one", work).await
        }
    });
    sleep(60 * SECOND).await;
    assert_eq!(other.leader("chief").await?.unwrap().text()?, "one");
    let cut = cluster.cut_off(&one).await?;
    let clones = other.lead("chief", "other", async |_| Ok::<_, Error>(Arc::strong_count(&working))).await?;
    assert_eq!(clones, 1);
    let error = first.await?.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::LockLost, Outcome::Unknown));
    cut.heal().await?;
    assert_eq!(other.leader("chief").await?, None);
    cluster.check().all().await?;
    Ok(())
}

#[tokio::test]
async fn a_leader_resigns_when_its_work_fails_or_its_caller_gives_up() -> TestResult {
    let (_cluster, db) = connected().await;
    let failed = db.lead("chief", "", async |_| Err::<(), Box<dyn std::error::Error>>("own error".into()));
    assert_eq!(failed.await.unwrap_err().to_string(), "own error");
    assert_eq!(db.leader("chief").await?, None);

    assert!(
        timeout(SECOND, db.lead("chief", "", async |_| pending::<Result<(), Error>>().await)).await.is_err()
    );
    sleep(SECOND).await;
    assert_eq!(db.leader("chief").await?, None);
    Ok(())
}

#[tokio::test]
async fn work_that_ends_just_after_the_loss_of_its_lock_fails() -> TestResult {
    let (_cluster, db) = connected().await;
    let result = db.lead("chief", "", async |_| db.delete("chief").await).await;
    assert_eq!(result.unwrap_err().kind, ErrorKind::LockLost);
    Ok(())
}

#[tokio::test]
async fn retry_stands_for_election_again_but_gives_up_on_a_lost_claim() -> TestResult {
    let (_cluster, db) = connected().await;
    let lost = db.lock("lost", ONCE).await?;
    db.delete("lost").await?;
    let error = client::retry(|| lost.run(async |tx| tx.get("k").await)).await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::LockLost);

    let terms = tokio::spawn(async move {
        let work = async |claim: &Claim| {
            let term = db.incr("terms", 1).await?.value;
            if term < 3 {
                db.delete("chief").await?;
            }
            claim.run(async |tx| tx.get("k").await).await?;
            Ok(term)
        };
        client::retry(|| db.lead("chief", "", work)).await
    });
    assert_eq!(terms.await??, 3);
    Ok(())
}

#[tokio::test]
async fn run_and_lead_work_in_spawned_tasks() -> TestResult {
    let (_cluster, db) = connected().await;
    let key = "count".to_string();
    let task = tokio::spawn(async move {
        db.lead("chief", &key, async |claim| {
            let count = claim.run(async |tx| {
                let count = tx.get_json(&key).await?.unwrap_or(0) + tx.scan(&key).all().await?.len() + 1;
                tx.put_json(&key, &count);
                Ok::<_, Error>(count)
            });
            count.await
        })
        .await
    });
    assert_eq!(task.await??, 1);
    Ok(())
}

#[tokio::test]
async fn a_dropped_lock_is_free_at_once_and_an_abandoned_one_is_not() -> TestResult {
    let (cluster, db) = connected().await;
    let other = cluster.client().await?;
    let claim = db.lock("lock", ONCE).await?;
    let refused = other.lock("lock", ONCE).await.unwrap_err();
    assert!(refused.is_lock_held());
    assert_eq!(refused.code(), "MISMATCH");
    assert!(!other.cas("lock", None, "").await.unwrap_err().is_lock_held());

    // Neither the thread nor the end of all other handles matters.
    std::thread::spawn(move || drop((db, claim))).join().unwrap();
    let began = Instant::now();
    other.lock("lock", ClaimOptions::default()).await?.abandon();
    assert!(began.elapsed() < SECOND);
    sleep(8 * SECOND).await;
    assert!(other.lock("lock", ONCE).await.unwrap_err().is_lock_held());
    Ok(())
}

#[tokio::test]
async fn closing_a_client_finishes_the_release_of_a_dropped_lock() -> TestResult {
    let (cluster, db) = connected().await;
    drop(db.lock("lock", ONCE).await?);
    tokio::join!(db.clone().close(), db.close());
    assert_eq!(cluster.client().await?.leader("lock").await?, None);
    Ok(())
}

#[tokio::test]
async fn dropping_a_lost_lock_spares_its_next_holder() -> TestResult {
    let (_cluster, db) = connected().await;
    let lost = db.lock("lock", ONCE).await?;
    db.delete("lock").await?;
    let next = db.lock("lock", ONCE).await?;
    drop(lost);
    sleep(SECOND).await;
    assert!(next.confirm().await?);
    Ok(())
}
