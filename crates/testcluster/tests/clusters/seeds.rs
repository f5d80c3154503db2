//! Tests the runner of many seeds.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use client::ClaimOptions;
use testcluster::{Builder, Mode, TestCluster};
use wire::v1::StatusRequest;
use wire::v1::admin_client::AdminClient;

fn small() -> Builder {
    TestCluster::builder().replicas(1).groups(1).shards(1)
}

#[test]
fn the_first_failing_seed_is_named_with_its_replay() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let record = seen.clone();
    let result = small().seeds(0..100).run(async move |cluster| {
        let seed = cluster.replay().seed;
        record.lock().unwrap().push(seed);
        if seed == 6 { Err("six is wrong".into()) } else { Ok(()) }
    });
    let message = result.unwrap_err().to_string();
    assert!(message.starts_with("six is wrong\nseed 6; replay with: SYNOD_SEED=6 "), "{message}");
    assert!(
        message.contains("cargo test seeds::the_first_failing_seed_is_named_with_its_replay -- --exact"),
        "{message}"
    );
    assert_eq!(*seen.lock().unwrap(), [0, 0, 1, 1, 2, 2, 3, 3, 4, 4, 5, 6, 6]);
}

#[test]
fn a_panic_is_a_failure_of_its_seed() {
    let error = small().seeds([7]).run(async |_| panic!("on purpose")).unwrap_err();
    assert_eq!(error.message, "the test panicked: on purpose");
    assert_eq!(error.replay.seed, 7);
}

#[test]
fn a_test_that_isnt_deterministic_is_noticed() {
    let runs = AtomicU64::new(0);
    let result = small().seeds(0..1).run(async move |cluster| {
        let run = runs.fetch_add(1, Ordering::Relaxed);
        cluster.client().await?.put(b"run", run.to_string().as_bytes()).await?;
        Ok(())
    });
    let message = result.unwrap_err().message;
    assert!(message.starts_with("the test isn't deterministic"), "{message}");
    assert!(message.contains("the call of client 1 on \"run\""), "{message}");
}

#[test]
fn the_memory_of_the_process_doesnt_reach_the_simulation() {
    let result = small().seeds(0..1).run(async |cluster| {
        let channel = cluster.access().channel(&cluster.endpoints()[0], Duration::from_secs(1)).await?;
        let status = AdminClient::new(channel).status(StatusRequest {}).await?.into_inner();
        assert_eq!((status.node, status.memory_bytes), (1, 0));
        Ok(())
    });
    result.unwrap();
}

#[test]
fn a_deadlock_ends_with_the_lock_that_a_client_waits_for() {
    let result = small().seeds(0..1).time_limit(Duration::from_secs(20)).run(async |cluster| {
        let _held = cluster.client().await?.lock(b"report", ClaimOptions::default()).await?;
        let _second = cluster.client().await?.lock(b"report", ClaimOptions::default()).await?;
        Ok(())
    });
    let message = result.unwrap_err().message;
    assert!(message.starts_with("deadlock: the test didn't end within 20s of simulated time"), "{message}");
    assert!(
        message.contains("client 2 didn't get the lock \"report\", which client 1 took last\n"),
        "{message}"
    );
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow: waits until a thread counts as blocked"]
fn a_blocked_thread_ends_with_a_message() {
    let (_release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let result = small().seeds(0..1).run(async move |_| Ok(released.lock().unwrap().recv()?));
    let message = result.unwrap_err().message;
    assert!(message.starts_with("deadlock: the test has blocked its thread"), "{message}");
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow: waits until a thread counts as spinning"]
fn a_busy_wait_ends_with_a_message() {
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    let result = small().seeds(0..1).time_limit(Duration::from_secs(1)).run(async |_| {
        while !IS_OVER.load(Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
        Ok(())
    });
    IS_OVER.store(true, Ordering::Relaxed);
    let message = result.unwrap_err().message;
    assert!(message.starts_with("deadlock: simulated time has stood still"), "{message}");
}

#[test]
fn no_seed_and_another_mode_are_errors() {
    let message = small().seeds([]).run(async |_| Ok(())).unwrap_err().message;
    assert!(message.contains("there is no seed"), "{message}");
    let message = small().mode(Mode::Live).seeds(0..1).run(async |_| Ok(())).unwrap_err().message;
    assert!(message.contains("only mode Sim repeats a run"), "{message}");
}
