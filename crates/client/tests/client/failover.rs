//! Tests with leaders that crash, hang or return, and with clusters that have no leader.

use std::sync::atomic::Ordering;
use std::time::Duration;

use client::{Client, ClientOptions, ErrorKind, Outcome};
use fakecluster::{Act, Fake};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use wire::v1::Code;

/// Starts callers that increment as fast as they can, at least once. Each returns the number of its
/// increments and its longest wait.
fn adders(client: &Client, callers: usize, until: Instant) -> Vec<JoinHandle<(u64, Duration)>> {
    let adder = |client: Client| async move {
        let mut done = 0;
        let mut longest = Duration::ZERO;
        while done == 0 || Instant::now() < until {
            let began = Instant::now();
            client.incr(b"count", 1).await.unwrap();
            longest = longest.max(began.elapsed());
            done += 1;
        }
        (done, longest)
    };
    (0..callers).map(|_| tokio::spawn(adder(client.clone()))).collect()
}

async fn assert_counted(client: &Client, adders: Vec<JoinHandle<(u64, Duration)>>) -> Duration {
    let mut total = 0;
    let mut longest = Duration::ZERO;
    for adder in adders {
        let (done, waited) = adder.await.unwrap();
        total += done;
        longest = longest.max(waited);
    }
    let found = client.get(b"count").await.unwrap().unwrap();
    assert_eq!(String::from_utf8(found.value).unwrap(), total.to_string(), "each addition took effect once");
    longest
}

#[tokio::test(start_paused = true)]
async fn a_dead_leader_costs_the_election_and_a_few_milliseconds_and_few_messages() {
    for seed in 0..10 {
        let fake = Fake::in_memory(2);
        let client = Client::connect(ClientOptions { seed: Some(seed), ..fake.options() }).await.unwrap();
        client.put(b"k", b"v").await.unwrap();
        fake.kill(1);
        let callers = adders(&client, 500, Instant::now());
        // At first the other nodes still name the dead leader, then none.
        fake.world.hints.lock().extend([(2, 1), (3, 1)]);
        sleep(Duration::from_millis(150)).await;
        fake.world.hints.lock().extend([(2, 0), (3, 0)]);
        sleep(Duration::from_millis(250)).await;
        let probes = fake.world.probes.load(Ordering::Relaxed);
        assert!(probes < 60, "seed {seed}: {probes} probes for 500 waiting calls");
        fake.world.hints.lock().clear();
        fake.elect(2);
        let gap = assert_counted(&client, callers).await;
        assert!(gap < Duration::from_millis(460), "seed {seed}: {gap:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_leader_is_left_after_half_a_second_and_its_late_answers_do_no_harm() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    let adders = adders(&client, 16, Instant::now() + Duration::from_millis(1500));
    sleep(Duration::from_millis(300)).await;
    fake.pause(1);
    sleep(Duration::from_millis(300)).await;
    fake.elect(2);
    sleep(Duration::from_millis(500)).await;
    fake.resume(1);
    let gap = assert_counted(&client, adders).await;
    assert!(gap > Duration::from_millis(490), "{gap:?}");
    assert!(gap < Duration::from_millis(550), "{gap:?}");
}

#[tokio::test(start_paused = true)]
async fn leaders_come_and_go() {
    let fake = Fake::in_memory(2);
    let client = fake.client().await;
    let adders = adders(&client, 8, Instant::now() + Duration::from_millis(2500));
    for round in 0..5_u32 {
        let old = round % 3 + 1;
        let new = (round + 1) % 3 + 1;
        sleep(Duration::from_millis(200)).await;
        fake.kill(old);
        fake.elect(new);
        sleep(Duration::from_millis(200)).await;
        fake.restart(old);
    }
    let gap = assert_counted(&client, adders).await;
    assert!(gap < Duration::from_millis(1200), "{gap:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_only_lost_one_call_is_asked_again() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    fake.script(1, &[Act::Lose]);
    let lost = client.clone();
    let lost = tokio::spawn(async move { lost.incr(b"lost", 1).await });
    let until = Instant::now() + Duration::from_millis(1300);
    while Instant::now() < until {
        client.put(b"k", b"v").await.unwrap();
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(lost.await.unwrap().unwrap().value, 1);
    assert!(fake.writes().iter().all(|seen| seen.node == 1));
}

#[tokio::test(start_paused = true)]
async fn a_read_never_has_an_effect() {
    let fake = Fake::in_memory(1);
    let client = Client::connect(short(&fake)).await.unwrap();
    (1..=3).for_each(|node| fake.pause(node));
    let error = client.get(b"k").await.unwrap_err();
    assert_eq!(error.outcome, Outcome::NotExecuted);
}

fn short(fake: &Fake) -> ClientOptions {
    ClientOptions { timeout: Duration::from_millis(400), ..fake.options() }
}

#[tokio::test(start_paused = true)]
async fn no_leader_until_the_deadline_is_not_executed() {
    let fake = Fake::in_memory(1);
    let client = Client::connect(short(&fake)).await.unwrap();
    fake.elect(0);
    let error = client.put(b"k", b"v").await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::NoLeader, Outcome::NotExecuted));
    assert_eq!(error.message, "group 1 has no leader (3 of 3 replicas reachable)");
    let error = client.get(b"k").await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::NoLeader, Outcome::NotExecuted));
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_cluster_is_unavailable() {
    let fake = Fake::in_memory(1);
    let client = Client::connect(short(&fake)).await.unwrap();
    (1..=3).for_each(|node| fake.kill(node));
    let error = client.put(b"k", b"v").await.unwrap_err();
    assert_eq!((error.kind, error.code()), (ErrorKind::Unavailable, "UNAVAILABLE"));
}

#[tokio::test(start_paused = true)]
async fn a_lost_attempt_stays_unknown_after_later_refusals() {
    let fake = Fake::in_memory(1);
    let options = ClientOptions { attempt_timeout: Duration::from_millis(100), ..short(&fake) };
    let client = Client::connect(options).await.unwrap();
    fake.script(1, &[Act::Lose]);
    fake.script(1, &[Act::Refuse(Code::Busy); 100]);
    let error = client.put(b"k", b"v").await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Busy, Outcome::Unknown));
}

#[tokio::test(start_paused = true)]
async fn refusals_until_the_deadline_are_not_executed_and_named() {
    for (code, kind) in [(Code::Busy, ErrorKind::Busy), (Code::DiskFull, ErrorKind::DiskFull)] {
        let fake = Fake::in_memory(1);
        let client = Client::connect(short(&fake)).await.unwrap();
        fake.script(1, &[Act::Refuse(code); 200]);
        let error = client.put(b"k", b"v").await.unwrap_err();
        assert_eq!((error.kind, error.outcome), (kind, Outcome::NotExecuted));
        assert!(fake.writes().len() < 30, "backoff");
    }
}

#[tokio::test(start_paused = true)]
async fn p9_a_throttled_write_outlasts_its_timeout_only_while_its_outcome_is_unknown() {
    let increment = async |first: Act, last: &[Act]| {
        let fake = Fake::in_memory(1);
        let timeout = Duration::from_secs(1);
        let attempt_timeout = Duration::from_millis(200);
        let client =
            Client::connect(ClientOptions { timeout, attempt_timeout, ..short(&fake) }).await.unwrap();
        fake.script(1, &[&[first][..], &[Act::ThrottleAfter(Duration::from_millis(170)); 30], last].concat());
        let result = client::resolve_throttled_writes(client.incr(b"k", 1)).await;
        result.map(|number| number.value).map_err(|error| error.outcome)
    };
    assert_eq!(increment(Act::Refuse(Code::Busy), &[]).await, Err(Outcome::NotExecuted));
    assert_eq!(increment(Act::ExecuteOnly, &[]).await, Ok(1));
    assert_eq!(increment(Act::ExecuteOnly, &[Act::Lose; 100]).await, Err(Outcome::Unknown));
}

#[tokio::test(start_paused = true)]
async fn a_refusal_that_may_have_run_leaves_the_outcome_unknown() {
    let fake = Fake::in_memory(1);
    let client = Client::connect(short(&fake)).await.unwrap();
    fake.script(1, &[Act::RefuseUnknown(Code::NotLeader), Act::Refuse(Code::Invalid)]);
    let error = client.put(b"k", b"v").await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Invalid, Outcome::Unknown));
    fake.script(1, &[Act::Refuse(Code::TooLarge)]);
    let error = client.put(b"k", b"v").await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::TooLarge, Outcome::NotExecuted));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_hands_over() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    client.put(b"k", b"v").await.unwrap();
    fake.elect(2);
    fake.script(1, &[Act::Refuse(Code::Stopping)]);
    let began = Instant::now();
    client.put(b"k", b"v").await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(200));
}

#[tokio::test(start_paused = true)]
async fn a_busy_group_gets_retries_only_within_the_budget() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    fake.script(1, &vec![Act::Refuse(Code::Busy); 5000]);
    let mut puts = tokio::task::JoinSet::new();
    for client in vec![client; 100] {
        puts.spawn(async move { client.put(b"k", b"v").await.unwrap_err() });
    }
    for error in puts.join_all().await {
        assert_eq!((error.kind, error.outcome), (ErrorKind::Busy, Outcome::NotExecuted));
    }
    assert!((300..=400).contains(&fake.writes().len()), "{}", fake.writes().len());
}

#[tokio::test(start_paused = true)]
async fn a_timeout_during_an_outage_fails_no_other_call() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    fake.elect(0);
    let mut puts = tokio::task::JoinSet::new();
    let others = async {
        sleep(Duration::from_secs(3)).await;
        for client in vec![client.clone(); 500] {
            puts.spawn(async move { client.put(b"k", b"v").await.unwrap() });
        }
    };
    let (first, ()) = tokio::join!(client.put(b"k", b"v"), others);
    assert_eq!(first.unwrap_err().kind, ErrorKind::NoLeader);
    fake.elect(2);
    assert_eq!(puts.join_all().await.len(), 500);
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_goes_to_another_member_if_its_node_is_loading_a_snapshot() {
    for loading in 1..=3 {
        let fake = Fake::in_memory(1);
        fake.elect(loading % 3 + 1);
        *fake.world.loading.lock() = Some(loading);
        let client = fake.client().await;
        client.put(b"a", b"1").await.unwrap();
        fake.elect(0);
        assert!(client.with_consistency(client::Consistency::Stale).get(b"a").await.unwrap().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_finds_no_leader_does_not_make_waiting_calls_give_up() {
    let fake = Fake::in_memory(1);
    let options = ClientOptions { in_flight_max: 1, timeout: Duration::from_secs(5), ..fake.options() };
    let client = Client::connect(options).await.unwrap();
    fake.elect(0);
    let put_after = async |seconds| {
        sleep(Duration::from_secs(seconds)).await;
        client.put(b"a", b"1").await.is_ok()
    };
    let election = async {
        sleep(Duration::from_secs(6)).await;
        fake.elect(1);
    };
    assert_eq!(tokio::join!(put_after(0), put_after(4), put_after(4), election), (false, true, true, ()));
}
