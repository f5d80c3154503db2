//! Measures the latency of a quiet tenant beside one that sends ten times its rate:
//! `SYNOD_PROGRAMS=$PWD/target/dist cargo run --release -p measurements --example neighbours`.
//!
//! Both send puts on a schedule, whether or not earlier ones were answered. `RATE` is the limit of the noisy tenant, and
//! `ROUNDS` the number of rounds.

use std::time::Duration;

use client::{Client, ClientOptions, Error};
use tests::Demo;
use tests::work::{env_or, runtime};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Puts per second of the quiet tenant.
const QUIET_RATE: u64 = 500;
/// Seconds at the start of a run that don't count, because the burst is still available.
const WARM_UP_S: u64 = 2;
const MEASURED_S: u64 = 6;
/// The noisy tenant gives up before the pause that a refusal asks for, so it sends no more than its schedule.
const NOISY_TIMEOUT: Duration = Duration::from_millis(100);

fn main() -> Result<(), Error> {
    let demo = Demo::start(&[]);
    let rate = env_or("RATE", 2000);
    // Afterwards the nodes reuse their log files instead of creating them.
    demo.ok(&["bench", "--seconds", "10", "--clients", "1024"]);
    demo.ok(&["tenant", "set", "quiet", "--prefix", "quiet/"]);
    demo.ok(&["tenant", "set", "noisy", "--prefix", "noisy/", "--write-rate", &rate.to_string()]);
    let quiet = ClientOptions { endpoints: demo.endpoints(), ..ClientOptions::default() };
    let noisy = ClientOptions { timeout: NOISY_TIMEOUT, in_flight_max: 100_000, ..quiet.clone() };
    let run = |quiet_rate, noisy_rate| {
        std::thread::scope(|scope| {
            let noise = scope.spawn(|| {
                // A real tenant has processors of its own. On Linux, this affects only this thread and its runtime.
                rustix::process::nice(19).expect("a priority can be lowered");
                runtime().block_on(send(noisy.clone(), "noisy", noisy_rate))
            });
            let latencies = runtime().block_on(send(quiet.clone(), "quiet", quiet_rate))?;
            assert_eq!(latencies.len() as u64, quiet_rate * MEASURED_S, "puts of the quiet tenant failed");
            let executed = noise.join().expect("the load doesn't panic")?.len() as f64;
            Ok::<_, Error>((
                latencies[latencies.len() * 99 / 100].as_secs_f64() * 1e3,
                executed / MEASURED_S as f64,
            ))
        })
    };
    let mut rounds = Vec::new();
    for _ in 0..env_or("ROUNDS", 7).max(1) {
        let (alone, _) = run(QUIET_RATE, 0)?;
        let (control, _) = run(QUIET_RATE + rate * 9 / 10, 0)?;
        let (within, _) = run(QUIET_RATE, rate * 9 / 10)?;
        let (beside, executed) = run(QUIET_RATE, 10 * rate)?;
        rounds.push([
            alone,
            control,
            within,
            beside,
            beside / alone,
            beside / within,
            executed / rate as f64,
        ]);
    }
    for (column, name) in [
        "p99 alone, ms",
        "p99 alone at the rate of both, ms",
        "p99 beside a tenant within its rate, ms",
        "p99 beside the noisy tenant, ms",
        "noisy against alone",
        "noisy against within its rate",
        "noisy puts per limit",
    ]
    .iter()
    .enumerate()
    {
        let mut all: Vec<f64> = rounds.iter().map(|round| round[column]).collect();
        all.sort_by(f64::total_cmp);
        println!("| {name} | {:.2} ({:.2} to {:.2}) |", all[all.len() / 2], all[0], all[all.len() - 1]);
    }
    Ok(())
}

/// Returns the sorted latencies of the puts that succeeded.
async fn send(options: ClientOptions, tenant: &'static str, rate: u64) -> Result<Vec<Duration>, Error> {
    let client = Client::connect(options).await?;
    let began = Instant::now();
    let mut puts = JoinSet::new();
    for number in 0..rate * (WARM_UP_S + MEASURED_S) {
        sleep_until(began + Duration::from_millis(number * 1000 / rate)).await;
        let client = client.clone();
        let sent = Instant::now();
        puts.spawn(async move {
            let result = client.put(format!("{tenant}/{}", number % 10_000).as_bytes(), &[0; 100]).await;
            (result.is_ok() && number >= rate * WARM_UP_S).then(|| sent.elapsed())
        });
    }
    let mut latencies: Vec<Duration> = puts.join_all().await.into_iter().flatten().collect();
    latencies.sort();
    Ok(latencies)
}
