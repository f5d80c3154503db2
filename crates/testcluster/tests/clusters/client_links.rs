//! Tests the faults between a simulated cluster and its clients.

use std::time::Duration;

use client::{ClientOptions, Outcome};
use testcluster::{Mode, TestCluster};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

async fn start(seed: u64) -> TestCluster {
    TestCluster::builder().mode(Mode::Sim).seed(seed).start().await.unwrap()
}

#[tokio::test]
async fn the_delays_of_concurrent_requests_overlap() {
    let cluster = start(1).await;
    let client = cluster.client().await.unwrap();
    cluster.client_links().delay_requests(SECOND / 5).unwrap();
    let timed = async |after: Duration| {
        sleep(after).await;
        let began = Instant::now();
        client.incr(b"k", 1).await.unwrap();
        began.elapsed().as_millis() / 100
    };
    timed(Duration::ZERO).await;
    assert_eq!(tokio::join!(timed(Duration::ZERO), timed(SECOND / 100), timed(SECOND / 50)), (2, 2, 2));
}

#[tokio::test]
async fn a_delayed_write_runs_after_its_client_has_left() {
    let cluster = start(1).await;
    let hasty = cluster.client_with(ClientOptions { timeout: SECOND, ..Default::default() }).await.unwrap();
    hasty.incr(b"k", 1).await.unwrap();
    cluster.client_links().delay_requests(10 * SECOND).unwrap();
    assert_eq!(hasty.incr(b"k", 1).await.unwrap_err().outcome, Outcome::Unknown);
    drop(hasty);
    cluster.heal().await.unwrap();

    let client = cluster.client().await.unwrap();
    let read = async || client.get(b"k").await.unwrap().unwrap().value;
    assert_eq!(read().await, b"1");
    sleep(12 * SECOND).await;
    assert_eq!(read().await, b"2");
}

#[tokio::test]
#[ignore = "slow: runs a workload under all faults of clients"]
async fn p7_the_history_is_right_under_all_faults_together() {
    for seed in 0..4 {
        let cluster = start(seed).await;
        let meanwhile = async {
            cluster.join(3).await?;
            let mut rng = cluster.rng("faults");
            let links = cluster.client_links();
            for _ in 0..4 {
                let _fault = cluster.any_fault(&mut rng).await?;
                links.drop_replies(*rng.pick(&[1, 10, u32::MAX]))?;
                links.delay_requests(*rng.pick(&[Duration::ZERO, SECOND / 20, 60 * SECOND]))?;
                sleep(SECOND / 2).await;
                links.disconnect().await?;
            }
            cluster.heal().await?;
            cluster.wait().settled().await
        };
        let ((), summary) = cluster.workload().clients(3).during(meanwhile).await.unwrap();
        assert!(summary.done > 0);
        // The delayed copies of earlier writes arrive meanwhile.
        sleep(60 * SECOND).await;
        cluster.workload().clients(1).during(async { cluster.wait().settled().await }).await.unwrap();
        cluster.check().all().await.unwrap();
    }
}
