//! Transactions hold two keys all the time. Other operations on one of these keys must still make progress.
//!
//! `TURN_ROUNDS` sets the number of operations that each client must finish.

use client::{Consistency, Transaction, Versioned};
use testcluster::Builder;
use tests::cluster::{on_processes, simulated};
use tests::key_of_group;
use tests::nodes::TIMEOUT;
use tests::work::{Running, Worker, env_or};

/// The operations of the first clients. All other clients swap the values of both keys.
const ALONE: [&str; 4] = ["reads", "appends", "scans", "transactions on one key"];
const SWAPPING: usize = 20;

async fn step(worker: &Worker, a: &str, b: &str) -> Result<(), client::Error> {
    let client = &worker.client;
    let key = a.as_bytes();
    match worker.index {
        0 => client.get_by(key, Consistency::Lease).await.map(drop),
        1 => client.append(key, b".").await.map(drop),
        2 => {
            // No other key has this prefix, so the scan returns the same as a read.
            let scan = async {
                let page = client.client().scan(key).next_page().await?;
                let pair = page.and_then(|pairs| pairs.into_iter().next());
                Ok(pair.map(|pair| Versioned { value: pair.value, version: pair.version }))
            };
            client.read(key, scan).await.map(drop)
        }
        3 => client.transact(Transaction::new().append(a, "-").get(a)).await.map(drop),
        _ => client.transact(Transaction::new().copy(a, b).copy(b, a)).await.map(drop),
    }
}

/// Runs until each client has had its turns. Returns the number of operations of each client.
async fn contend(builder: Builder) -> Vec<usize> {
    let cluster = builder.start().await.unwrap();
    let routing = cluster.client().await.unwrap().routing().await;
    let [a, b] = [1, 2].map(|group| key_of_group(&routing, group, 0));
    let both = [&a, &b].map(|key| key.clone().into_bytes());
    let work = |worker: Worker| {
        let a = a.clone();
        let b = b.clone();
        async move {
            while !worker.is_stopped() {
                let _recorded = step(&worker, &a, &b).await;
            }
        }
    };
    let running = Running::start(&cluster, TIMEOUT, ALONE.len() + SWAPPING, both.to_vec(), work).await;
    for _ in 0..env_or("TURN_ROUNDS", 8) {
        running.await_answers(1).await;
    }
    let turns = running.answered();
    let seen = running.finish(&cluster).await;
    println!("turns of {ALONE:?} and of the swaps: {turns:?}; {}", seen.summary());
    seen.assert_right();
    turns
}

#[tokio::test]
#[ignore = "slow: runs 24 clients"]
async fn clients_without_locks_get_a_turn_at_a_hot_key() {
    contend(on_processes()).await;
}

#[tokio::test]
#[ignore = "slow: simulates 24 clients"]
async fn each_client_gets_at_least_half_as_many_turns_as_a_swap() {
    let turns = contend(simulated()).await;
    let mean = turns[ALONE.len()..].iter().sum::<usize>() / SWAPPING;
    assert!(turns.iter().all(|turns| *turns >= mean / 2), "P10: {turns:?}");
}
