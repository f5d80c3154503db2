//! Transactions as functions, in simulated clusters with two groups.

use std::cell::Cell;
use std::time::Duration;

use client::{ClaimOptions, Client, Error, ErrorKind, Transaction, Ttl, Tx};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::ranges::{keys_of, scan, two_groups};

const MINUTE: Duration = Duration::from_secs(60);

async fn text(client: &Client, key: &str) -> Option<String> {
    let found = client.get(key.as_bytes()).await.unwrap();
    found.map(|found| String::from_utf8(found.value).unwrap())
}

/// Takes a seat if fewer than three are taken.
async fn book(client: Client, guest: String) -> Result<bool, Error> {
    let guest = guest.as_str();
    client
        .run(async |tx| {
            let has_room = tx.scan("seats/").all().await?.len() < 3;
            if has_room {
                tx.put(format!("seats/{guest}"), guest);
            }
            Ok(has_room)
        })
        .await
}

/// The tasks also show that a function can be sent to another thread.
#[tokio::test(start_paused = true)]
async fn concurrent_functions_admit_no_phantom() {
    for groups in [1, 2] {
        let cluster = two_groups().groups(groups).start().await.unwrap();
        let mut bookings = JoinSet::new();
        for guest in 0..8 {
            bookings.spawn(book(cluster.client().await.unwrap(), guest.to_string()));
        }
        let booked = bookings.join_all().await.into_iter().filter(|result| *result.as_ref().unwrap()).count();
        assert_eq!(booked, 3);
        assert_eq!(scan(&cluster.client().await.unwrap(), "seats/").count().await.unwrap(), 3);
        cluster.check().all().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_function_pauses_in_proportion_to_a_slow_commit_that_has_failed() {
    const DELAY: Duration = Duration::from_secs(1);
    let cluster = two_groups().start().await.unwrap();
    let [client, rival] = [cluster.client().await.unwrap(), cluster.client().await.unwrap()];
    let slow_since = Cell::new(None::<Instant>);
    let function = async |tx: &mut Tx| {
        if let Some(since) = slow_since.get() {
            return Ok(since.elapsed());
        }
        tx.get("seat").await?;
        rival.put(b"seat", b"taken").await?;
        tx.put("seat", "mine");
        cluster.delay_requests(&client, DELAY).await.unwrap().keep();
        slow_since.set(Some(Instant::now()));
        Ok::<_, Error>(Duration::ZERO)
    };
    let until_next_run = client.run(function).await.unwrap();
    assert!((DELAY * 3 / 2..DELAY * 4).contains(&until_next_run), "{until_next_run:?}");
}

#[tokio::test(start_paused = true)]
async fn concurrent_functions_admit_no_write_skew() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    client.multi_put(&[("ann", "on call"), ("bob", "on call")]).await.unwrap();
    let leave = async |own: &str, other: &str| {
        let function = async |tx: &mut Tx| {
            let may_leave = tx.get(other).await?.is_some();
            if may_leave {
                tx.delete(own);
            }
            Ok::<_, Error>(may_leave)
        };
        client.run(function).await.unwrap()
    };
    let (ann, bob) = tokio::join!(leave("ann", "bob"), leave("bob", "ann"));
    assert_ne!(ann, bob);
    cluster.check().all().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_function_reads_its_own_writes() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    client.multi_put(&[("k/1", "1"), ("k/2", "2"), ("k/3", "3"), ("k/5", "5")]).await.unwrap();
    let function = async |tx: &mut Tx| {
        tx.put("empty/1", "");
        assert_eq!(keys_of(&tx.scan("empty/").all().await?), ["empty/1"]);
        tx.delete("k/1");
        assert_eq!(tx.get("k/1").await?, None);
        tx.incr("k/2", 40);
        tx.append("k/4", "x");
        tx.put("k/6", "6");
        assert_eq!(tx.get("k/2").await?.unwrap().value, b"42");
        assert_eq!(keys_of(&tx.scan("k/").limit(3).all().await?), ["k/2", "k/3", "k/4"]);
        assert_eq!(keys_of(&tx.scan("k/").reverse().limit(2).all().await?), ["k/6", "k/5"]);
        tx.scan("k/").all().await
    };
    let seen = client.run(function).await.unwrap();
    let stored = scan(&client, "k/").all().await.unwrap();
    assert!(seen.iter().map(|it| (&it.key, &it.value)).eq(stored.iter().map(|it| (&it.key, &it.value))));
    cluster.check().all().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_function_never_sees_half_a_transaction_even_if_it_swallows_the_conflict() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    client.multi_put(&[("ann", "0"), ("bob", "0")]).await.unwrap();
    let runs = Cell::new(0);
    let function = async |tx: &mut Tx| {
        runs.update(|runs| runs + 1);
        let ann = tx.get("ann").await?;
        if runs.get() == 1 {
            assert!(client.transact(Transaction::new().incr("ann", 1).incr("bob", 1)).await?.held);
        }
        let bob = tx.get("bob").await.unwrap_or_default();
        Ok::<_, Error>([ann, bob].map(|found| found.map(|found| found.value)))
    };
    assert_eq!(client.run(function).await.unwrap(), [Some(b"1".to_vec()), Some(b"1".to_vec())]);
    assert_eq!(runs.get(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_change_beyond_the_limit_of_a_scan_causes_no_second_run() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    client.multi_put(&[("jobs/1", ""), ("jobs/2", "")]).await.unwrap();
    let runs = Cell::new(0);
    let function = async |tx: &mut Tx| {
        runs.update(|runs| runs + 1);
        let first = tx.scan("jobs/").limit(1).all().await?.remove(0);
        client.put(b"jobs/3", b"").await?;
        tx.delete(first.key);
        Ok::<_, Error>(())
    };
    client.run(function).await.unwrap();
    assert_eq!(runs.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_error_of_the_function_or_of_a_write_leaves_nothing() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    client.put(b"stock", b"0").await.unwrap();
    let sold_out = async |tx: &mut Tx| {
        tx.delete("stock");
        tx.put("order", "1");
        Err::<(), Box<dyn std::error::Error>>("sold out".into())
    };
    assert_eq!(client.run(sold_out).await.unwrap_err().to_string(), "sold out");
    let invalid = async |tx: &mut Tx| {
        tx.put_for("order", "1", Duration::ZERO);
        Ok::<(), Error>(())
    };
    assert_eq!(client.run(invalid).await.unwrap_err().kind, ErrorKind::Invalid);
    assert_eq!(keys_of(&scan(&client, "").all().await.unwrap()), ["stock"]);
}

#[tokio::test(start_paused = true)]
async fn a_commit_whose_reply_is_lost_takes_effect_once() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let runs = Cell::new(0);
    let function = async |tx: &mut Tx| {
        runs.update(|runs| runs + 1);
        tx.scan("seats/").all().await?;
        tx.put("seats/ann", "");
        tx.incr("booked", 1);
        Ok::<(), Error>(())
    };
    let loss = cluster.drop_replies(&client).await.unwrap();
    let heal = async {
        sleep(Duration::from_millis(500)).await;
        loss.heal().await.unwrap();
    };
    tokio::join!(client.run(function), heal).0.unwrap();
    assert_eq!(runs.get(), 1);
    assert_eq!(text(&client, "booked").await.as_deref(), Some("1"));
}

#[tokio::test(start_paused = true)]
async fn a_function_sets_keeps_and_removes_times_to_live() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    for key in ["kept", "persisted", "replaced"] {
        client.put_for(key.as_bytes(), b"", MINUTE).await.unwrap();
    }
    let function = async |tx: &mut Tx| {
        tx.put_for("new", "", MINUTE);
        tx.put("kept", "2");
        tx.keep_ttl("kept");
        tx.persist("persisted");
        tx.expire("replaced", MINUTE);
        tx.put("replaced", "2");
        Ok::<(), Error>(())
    };
    client.run(function).await.unwrap();
    for (key, expires) in [("new", true), ("kept", true), ("persisted", false), ("replaced", false)] {
        let ttl = client.ttl(key.as_bytes()).await.unwrap();
        assert_eq!(ttl != Ttl::Never, expires, "{key}: {ttl:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_function_under_a_lost_lock_writes_nothing() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let claim = client.lock(b"nightly", ClaimOptions::default()).await.unwrap();
    let count = async |tx: &mut Tx| {
        tx.incr("runs", 1);
        Ok::<(), Error>(())
    };
    claim.run(count).await.unwrap();
    client.delete(b"nightly").await.unwrap();
    assert_eq!(claim.run(count).await.unwrap_err().kind, ErrorKind::LockLost);
    assert_eq!(text(&client, "runs").await.as_deref(), Some("1"));
}

#[tokio::test(start_paused = true)]
async fn a_function_with_a_quiet_range_can_read_a_key_that_keeps_changing() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    client.put(b"seats/ann", b"").await.unwrap();
    let writes = async || loop {
        client.incr(b"visits", 1).await.unwrap();
    };
    let function = async |tx: &mut Tx| {
        let seats = tx.scan("seats/").all().await?.len();
        Ok::<_, Error>((seats, tx.get("visits").await?.is_some()))
    };
    let read = async {
        sleep(Duration::from_millis(100)).await;
        client.run(function).await.unwrap()
    };
    tokio::select! {
        found = read => assert_eq!(found, (1, true)),
        _ = async { tokio::join!(writes(), writes(), writes()) } => unreachable!(),
    }
}

#[tokio::test(start_paused = true)]
async fn too_many_keys_or_scans_are_refused() {
    let cluster = two_groups().start().await.unwrap();
    let client = cluster.client().await.unwrap();
    let puts = (0..4100).fold(Transaction::new(), |txn, number| txn.put(format!("k/{number}"), ""));
    assert!(client.transact(puts.large()).await.unwrap().held);
    let wide = client.run(async |tx| tx.scan("k/").all().await).await;
    assert_eq!(wide.unwrap_err().kind, ErrorKind::TooLarge);
    let many = async |tx: &mut Tx| {
        for number in 0..65 {
            tx.scan(format!("{{tag}}{number}/")).all().await?;
        }
        Ok::<(), Error>(())
    };
    assert_eq!(client.run(many).await.unwrap_err().kind, ErrorKind::TooLarge);
}
