//! The loss of one reply, and the timeline of a test that fails.

use std::time::Duration;

use client::{ClaimOptions, Client, Error, Outcome, Transaction, TxnOp, TxnReply, TxnResult};
use testcluster::{TestCluster, TestResult, history};
use tokio::time::sleep;

use crate::ranges::connected;

async fn count(db: &Client) -> Result<(), Error> {
    db.run(async |tx| {
        tx.get_many(&["a", "b", "c"]).await?;
        let visits = tx.get_json("visits").await?.unwrap_or(0);
        tx.put_json("visits", &(visits + 1));
        Ok(())
    })
    .await
}

/// Returns the message of a failing seed without its times and its replay.
fn failure(test: impl AsyncFn(&TestCluster) -> TestResult + Send + Sync + 'static) -> Vec<String> {
    let error = TestCluster::builder().shards(4).seeds([7]).run(test).unwrap_err();
    assert!(error.to_string().contains("replay with: SYNOD_SEED=7 "), "{error}");
    let without_times = |line: &str| {
        let text = line.split_once(" s  ").map_or(line, |(_, text)| text);
        text.split_once(", at ").map_or(text.trim().to_string(), |(text, _)| format!("{text}, later"))
    };
    error.message.lines().map(without_times).collect()
}

#[tokio::test]
async fn the_next_write_of_one_client_loses_its_reply_and_nothing_else_does() -> TestResult {
    let (cluster, db) = connected().await;
    let other = cluster.client().await?;
    cluster.lose_next_reply(&db)?;
    let claim = db.lock("lock", ClaimOptions::default()).await?;
    other.put("other", "").await?;
    assert!(db.transact(Transaction::new().get("a").get("b")).await?.held);

    let later = async {
        sleep(Duration::from_secs(1)).await;
        db.incr("later", 1).await
    };
    let (lost, later) = tokio::join!(count(&db), later);
    assert_eq!(lost.unwrap_err().outcome, Outcome::Unknown);
    assert_eq!(later?.value, 1);
    assert_eq!(db.get_json("visits").await?, Some(1));
    assert!(claim.release().await?);
    count(&db).await?;
    assert_eq!(cluster.faults(), [""; 0]);
    cluster.check().all().await?;
    Ok(())
}

#[test]
fn a_failed_assertion_shows_the_faults_and_calls_that_led_to_it() {
    let lines = failure(async |cluster| {
        let db = cluster.client().await?;
        db.lock("lock", ClaimOptions::default()).await?.release().await?;
        cluster.crash(3).await?.heal().await?;
        cluster.lose_next_reply(&db)?;
        while db.incr("visits", 1).await.is_err() {}
        for _ in 0..3 {
            db.scan("vis").all().await?;
        }
        assert!(db.get_json("visits").await? == Some(1), "counted twice");
        Ok(())
    });
    let expected = [
        "the test panicked: counted twice",
        "faults and calls until the end of the test:",
        "client 1: lock lock",
        "client 1: release lock",
        "FAULT node 3 is down",
        "HEALED node 3 is down",
        "FAULT a client loses the reply to its next write (client 1)",
        "client 1: incr visits +1 -> outcome unknown, later",
        "client 1: incr visits +1 -> 2",
        "client 1: scan \"vis\" -> 1 found (3 times)",
        "client 1: get visits -> \"2\"",
    ];
    assert_eq!(lines, expected);
}

#[test]
#[ignore = "slow: simulates many calls"]
fn the_timeline_of_a_violation_ends_with_it_and_is_short() {
    let lines = failure(async |cluster| {
        let db = cluster.client().await?;
        cluster.slow(1, 2, Duration::from_millis(1)).await?.heal().await?;
        cluster.lose_next_reply(&db)?;
        while db.incr("visits", 1).await.is_err() {}
        for number in 0..200 {
            db.put(format!("key/{number}"), "x".repeat(100_000)).await?;
            if number == 100 {
                let absent = TxnReply { held: true, results: vec![TxnResult::Value(None)] };
                let get = history::alone(TxnOp::Get { key: b"key/100".to_vec() });
                let recorder = cluster.recorder();
                recorder
                    .record(recorder.new_client(), get, async {}, |()| history::Outcome::Replied(absent))
                    .await;
            }
        }
        cluster.check().all().await?;
        Ok(())
    });
    let start = lines.iter().position(|line| line == "faults and calls until the violation:").unwrap();
    let timeline = &lines[start + 1..];
    assert!(timeline[0].starts_with("FAULT 1ms of delay"), "{timeline:#?}");
    assert_eq!(
        timeline[3..5],
        ["client 1: incr visits +1 -> outcome unknown, later", "client 1: incr visits +1 -> 2"]
    );
    assert!(timeline[5].ends_with("SYNOD_TIMELINE=1000 shows more)"), "{timeline:#?}");
    assert_eq!(timeline.last().unwrap(), "client 2: get key/100 -> absent");
    assert_eq!(timeline.len(), 36);
    assert!(timeline.iter().all(|line| line.len() < 250));
}
