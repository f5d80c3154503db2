//! Offers a cluster five times its capacity, and prints its goodput and its latency afterwards:
//! `SYNOD_PROGRAMS=$PWD/target/dist cargo run --release -p measurements --example overload`.
//!
//! `CLIENTS` clients send puts of `VALUE_BYTES` on a schedule, for `DURATION_S` seconds. The values are large, so that
//! the clients need little of the machine.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::{Client, ClientOptions, Error};
use tests::Demo;
use tests::work::env_or;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// Duration of a measurement of the capacity, in seconds.
const PEAK_S: u64 = 8;
/// Number of successful puts.
static COMPLETED: AtomicU64 = AtomicU64::new(0);

fn main() -> Result<(), Error> {
    let demo = Demo::start(&[]);
    // With one thread, a put begins when it is scheduled, and no backlog of tasks outlasts the load.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .expect("a runtime can be made")
        .block_on(measure(ClientOptions { endpoints: demo.endpoints(), ..ClientOptions::default() }))
}

async fn measure(options: ClientOptions) -> Result<(), Error> {
    let value: &[u8] = vec![7; env_or("VALUE_BYTES", 16_384) as usize].leak();
    let mut clients = Vec::new();
    for _ in 0..env_or("CLIENTS", 4).max(1) {
        clients.push(Client::connect(options.clone()).await?);
    }
    // Afterwards the nodes reuse their log files instead of creating them.
    capacity(&clients[0], value).await;
    let peak = capacity(&clients[0], value).await;
    println!("before: {peak} puts/s; a single put takes {:.1?}", latency(&clients[0]).await);

    let began = Instant::now();
    let rate = 5 * peak;
    for (number, client) in (0..rate * env_or("DURATION_S", 60)).zip(clients.iter().cycle()) {
        sleep_until(began + Duration::from_millis(number * 1000 / rate)).await;
        tokio::spawn(put(client.clone(), number, value));
    }
    let end = Instant::now();
    let took = began.elapsed();
    let goodput = COMPLETED.load(Ordering::Relaxed) as f64 / took.as_secs_f64();
    println!(
        "offered {rate} puts/s for {took:.0?}: {goodput:.0} completed, {:.2} of the peak",
        goodput / peak as f64
    );
    for second in 1..=6 {
        sleep_until(end + Duration::from_secs(second)).await;
        println!("after {:.1?}: a single put takes {:.1?}", end.elapsed(), latency(&clients[0]).await);
    }
    println!("afterwards: {} puts/s", capacity(&clients[0], value).await);
    Ok(())
}

/// The puts per second of 256 callers.
async fn capacity(client: &Client, value: &'static [u8]) -> u64 {
    COMPLETED.store(0, Ordering::Relaxed);
    let mut callers = JoinSet::new();
    for first in 0..256 {
        let client = client.clone();
        callers.spawn(async move {
            for number in first.. {
                put(client.clone(), number, value).await;
            }
        });
    }
    sleep(Duration::from_secs(PEAK_S)).await;
    callers.shutdown().await;
    sleep(Duration::from_secs(1)).await;
    COMPLETED.swap(0, Ordering::Relaxed) / PEAK_S
}

async fn put(client: Client, number: u64, value: &[u8]) {
    if client.put(&(number % 1000).to_be_bytes(), value).await.is_ok() {
        COMPLETED.fetch_add(1, Ordering::Relaxed);
    }
}

async fn latency(client: &Client) -> Duration {
    let began = Instant::now();
    put(client.clone(), 0, b"1").await;
    began.elapsed()
}
