//! Transactions hold two keys all the time. Other operations on one of these keys must still make progress.
//!
//! `TURN_SECONDS` sets the length of the test.

use std::time::Duration;

use client::{Consistency, ScanOptions, Transaction, Versioned};
use tests::nodes::TIMEOUT;
use tests::work::{Running, Worker, env_or};
use tests::{key_of_group, on_processes};

/// The operations of the first clients. All other clients swap the values of both keys.
const ALONE: [&str; 4] = ["reads", "appends", "scans", "transactions on one key"];
const SWAPPING: u64 = 20;

async fn step(worker: &Worker, a: &str, b: &str) -> Result<(), client::Error> {
    let (client, key) = (&worker.client, a.as_bytes());
    match worker.who {
        0 => client.get_by(key, Consistency::Lease).await.map(drop),
        1 => client.append(key, b".").await.map(drop),
        2 => {
            // No other key has this prefix, so the scan returns the same as a read.
            let scan = async {
                let page = client.client().scan(key, ScanOptions::default()).next_page().await?;
                let pair = page.and_then(|pairs| pairs.into_iter().next());
                Ok(pair.map(|pair| Versioned { value: pair.value, version: pair.version }))
            };
            client.read(key, scan).await.map(drop)
        }
        3 => client.transact(Transaction::new().append(a, "-").get(a)).await.map(drop),
        _ => client.transact(Transaction::new().copy(a, b).copy(b, a)).await.map(drop),
    }
}

#[tokio::test]
#[ignore = "slow: runs 24 clients"]
async fn whoever_holds_no_lock_gets_a_turn_at_a_hot_key() {
    let cluster = on_processes().start().await.unwrap();
    let routing = cluster.client().await.unwrap().routing().await;
    let [a, b] = [1, 2].map(|group| key_of_group(&routing, group, 0));
    let both = [&a, &b].map(|key| key.clone().into_bytes());
    let clients = ALONE.len() as u64 + SWAPPING;
    let running = Running::start(cluster.endpoints(), TIMEOUT, clients, both.to_vec(), move |worker| {
        let (a, b) = (a.clone(), b.clone());
        async move {
            while worker.goes_on() {
                let _recorded = step(&worker, &a, &b).await;
            }
        }
    });
    tokio::time::sleep(Duration::from_secs(env_or("TURN_SECONDS", 5))).await;
    let turns = running.answered();
    let seen = running.finish();
    let swaps: u64 = turns.iter().skip(ALONE.len()).sum();
    let told: Vec<_> = ALONE.iter().zip(&turns).collect();
    println!("{swaps} swaps; {told:?}; {}", seen.summary());
    seen.assert_right();
    let each = swaps / SWAPPING;
    assert!(each > 0 && turns.iter().all(|turns| *turns >= each / 2), "P10: {turns:?}");
}
