//! A cluster that is offered more than it can take stays useful, and recovers at once. In virtual time.

use std::time::Duration;

use client::{Client, ClientOptions};
use testcluster::{Mode, TestCluster};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use wire::v1;

const SECOND: Duration = Duration::from_secs(1);
static VALUE: [u8; 1000] = [7; 1000];

/// A group that takes a few hundred puts a second, because its batches are small.
async fn small_cluster() -> TestCluster {
    let builder = TestCluster::builder().mode(Mode::Sim).groups(1).delay(SECOND / 50, SECOND / 50);
    let builder = builder.configure(|config| {
        (config.bounds.pipeline, config.bounds.batch_bytes, config.bounds.piece_bytes) =
            (1, 16 << 10, 4 << 10);
    });
    builder.start().await.unwrap()
}

/// Sends puts on a schedule. Each task returns the time of its answer, if it succeeds.
async fn offer(clients: &[Client], rate: u32, seconds: u32) -> JoinSet<Option<Instant>> {
    let began = Instant::now();
    let mut puts = JoinSet::new();
    for (number, client) in (0..rate * seconds).zip(clients.iter().cycle().cloned()) {
        sleep_until(began + SECOND * number / rate).await;
        puts.spawn(async move { client.put(&[number as u8], &VALUE).await.ok().map(|_| Instant::now()) });
    }
    puts
}

async fn latency(client: &Client) -> Duration {
    let began = Instant::now();
    client.put(b"probe", b"1").await.unwrap();
    began.elapsed()
}

async fn survives_five_times_its_capacity(cluster: TestCluster, client_count: usize, in_flight_max: usize) {
    let seconds = 60;
    let mut clients = Vec::new();
    for _ in 0..client_count {
        clients
            .push(cluster.client_with(ClientOptions { in_flight_max, ..Default::default() }).await.unwrap());
    }
    latency(&clients[0]).await;
    let normal = latency(&clients[0]).await;

    let began = Instant::now();
    let burst = offer(&clients, 1000, 1).await.join_all().await;
    assert!(burst.iter().all(Option::is_some), "a burst that meets its deadlines isn't refused");
    let peak = 1000.0 / (began.elapsed() - normal).as_secs_f64();

    let puts = offer(&clients, 5 * peak as u32, seconds).await;
    let end = Instant::now();
    sleep(2 * SECOND).await;
    let afterwards = latency(&clients[0]).await;
    let completed = puts.join_all().await.into_iter().flatten().filter(|at| *at <= end).count();
    let share = completed as f64 / f64::from(seconds) / peak;
    println!(
        "{client_count} clients: {share:.2} of {peak:.0} puts/s; {normal:?} before, {afterwards:?} afterwards"
    );
    assert!(share >= 0.8);
    assert!(afterwards < 2 * normal);
}

#[tokio::test]
#[ignore = "slow: simulates three minutes of overload"]
async fn overload_keeps_the_goodput_whether_calls_wait_in_the_leader_or_in_the_client() {
    survives_five_times_its_capacity(small_cluster().await, 1, 4096).await;
    survives_five_times_its_capacity(small_cluster().await, 1, 128).await;
    survives_five_times_its_capacity(small_cluster().await, 20, 4096).await;
}

#[tokio::test]
#[ignore = "slow: simulates two minutes of overload"]
async fn saturated_links_from_clients_or_between_nodes_keep_the_goodput() {
    for senders in [0..=0, 1..=3] {
        let builder = TestCluster::builder().mode(Mode::Sim).groups(1).delay(SECOND / 50, SECOND / 50);
        let cluster = builder.seed(1).start().await.unwrap();
        for from in senders {
            for to in 1..=3 {
                cluster.world().unwrap().set_bandwidth(from, to, Some(500_000));
            }
        }
        survives_five_times_its_capacity(cluster, 2, 4096).await;
    }
}

#[tokio::test]
async fn a_write_that_expires_in_the_queue_is_never_executed() {
    let cluster = small_cluster().await;
    let patient = cluster.client().await.unwrap();
    let hasty =
        cluster.client_with(ClientOptions { timeout: SECOND / 2, ..Default::default() }).await.unwrap();
    latency(&patient).await;
    latency(&hasty).await;
    let backlog = offer(std::slice::from_ref(&patient), 800, 1).await;
    hasty.put(b"expired", b"1").await.unwrap_err();
    assert!(backlog.join_all().await.iter().all(Option::is_some));
    latency(&patient).await;
    assert_eq!(patient.get(b"expired").await.unwrap(), None);
}

#[tokio::test]
async fn forwarded_puts_keep_their_places_in_a_long_queue() {
    let cluster = small_cluster().await;
    let follower = &cluster.endpoints()[cluster.wait().leader(1).await.unwrap() as usize % 3];
    let outside = cluster.world().unwrap().outside();
    let channel = client::Dial::dial(&outside, follower, Default::default()).await.unwrap();
    let mut puts = JoinSet::new();
    for mut kv in vec![v1::kv_client::KvClient::new(channel); 250] {
        let put = v1::PutRequest { key: "k".into(), value: vec![7; 5000].into(), ..Default::default() };
        puts.spawn(async move { kv.put(put).await.unwrap() });
        sleep(SECOND / 1000).await;
    }
    let began = Instant::now();
    puts.join_all().await;
    assert!(began.elapsed() > 2 * SECOND, "the follower has retried");
}

#[tokio::test]
async fn a_fixed_number_of_callers_gets_no_errors_soon_after_a_stall() {
    let cluster = small_cluster().await;
    let client = cluster.client_with(ClientOptions { in_flight_max: 8, ..Default::default() }).await.unwrap();
    let began = Instant::now();
    let mut callers = JoinSet::new();
    for client in vec![client; 100] {
        callers.spawn(async move {
            let mut last_error = None;
            while began.elapsed() < 14 * SECOND {
                if client.put(b"k", b"v").await.is_err() {
                    last_error = Some(began.elapsed());
                }
            }
            last_error
        });
    }
    let stall = |is_stalled| [1, 2, 3].map(|node| cluster.world().unwrap().clog(0, node, is_stalled));
    stall(true);
    sleep(SECOND * 11 / 2).await;
    stall(false);
    let last_error = callers.join_all().await.into_iter().flatten().max().unwrap();
    assert!(last_error < 9 * SECOND, "{last_error:?}");
}

#[tokio::test]
#[ignore = "slow: simulates many calls"]
async fn a_leader_reports_an_overload_for_as_long_as_it_sheds_writes() {
    let cluster = small_cluster().await;
    let options = ClientOptions { timeout: 2 * SECOND, ..ClientOptions::default() };
    let mut clients = Vec::new();
    for _ in 0..10 {
        clients.push(cluster.client_with(options.clone()).await.unwrap());
    }
    let leader = cluster.wait().leader(1).await.unwrap();
    let channel = cluster.access().channel(&cluster.endpoints()[leader as usize - 1], SECOND).await.unwrap();
    let is_overloaded = async || {
        let mut admin = wire::v2::admin_client::AdminClient::new(channel.clone());
        !admin.status(wire::v2::StatusRequest::default()).await.unwrap().into_inner().overloads.is_empty()
    };
    assert!(!is_overloaded().await);
    let look = async {
        sleep(3 * SECOND).await;
        for look in 0..20 {
            assert!(is_overloaded().await, "look {look}");
            sleep(SECOND / 5).await;
        }
    };
    let (puts, ()) = tokio::join!(offer(&clients, 1_000, 8), look);
    puts.join_all().await;
    sleep(5 * SECOND).await;
    assert!(!is_overloaded().await);
}
