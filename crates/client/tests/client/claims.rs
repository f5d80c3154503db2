//! Tests of locks and elections: one holder at a time, what a holder notices, and what others see of it.

use std::time::Duration;

use client::{
    Cause, Claim, ClaimOptions, Client, ClientOptions, Consistency, ErrorKind, Outcome, Transaction, Ttl,
};
use fakecluster::{Act, Fake};
use tokio::time::{Instant, sleep, timeout};
use types::command::Op;
use types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use wire::v1::Code;

const NAME: &[u8] = b"nightly";
const ONCE: ClaimOptions = ClaimOptions { ttl: Duration::from_secs(12), wait: Duration::ZERO };

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

async fn lock(client: &Client) -> Claim {
    client.lock(NAME, ClaimOptions::default()).await.unwrap()
}

async fn is_free(client: &Client) -> bool {
    client.ttl(NAME).await.unwrap() == Ttl::Absent
}

#[tokio::test(start_paused = true)]
async fn one_client_has_a_lock_until_it_releases_it() {
    let fake = Fake::in_memory(2);
    let one = fake.client().await;
    let other = fake.client().await;
    let held = lock(&one).await;
    let refused = other.lock(NAME, ONCE).await.unwrap_err();
    assert_eq!(refused.kind, ErrorKind::Mismatch { version: held.token() });
    assert_eq!(refused.outcome, Outcome::Executed);
    // Renewals don't change the token, and outlive the time to live.
    sleep(seconds(60)).await;
    assert!(held.is_held());
    assert!(other.lock(NAME, ONCE).await.is_err());
    let waiting = tokio::spawn(async move { (lock(&other).await, Instant::now()) });
    sleep(seconds(10)).await;
    assert!(!waiting.is_finished());
    let token = held.token();
    let released = Instant::now();
    assert_eq!(held.release().await, Ok(true));
    let (next, got) = waiting.await.unwrap();
    assert!(next.token() > token, "{:?}", got - released);
    assert!(got - released < seconds(2), "{:?}", got - released);
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_vanishes_is_waited_out() {
    let fake = Fake::in_memory(1);
    let one = fake.client().await;
    let other = fake.client().await;
    lock(&one).await.abandon();
    let began = Instant::now();
    let short = ClaimOptions { wait: seconds(5), ..ONCE };
    assert!(matches!(other.lock(NAME, short).await.unwrap_err().kind, ErrorKind::Mismatch { .. }));
    assert_eq!(began.elapsed().as_secs(), 5);
    drop(lock(&other).await);
    assert!((12..15).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_client_outside_the_queue_names_a_permanent_key() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    let version = client.put(NAME, b"ordinary").await.unwrap().version;
    for wait in [Duration::ZERO, seconds(5)] {
        let error = client.lock(NAME, ClaimOptions { wait, ..ONCE }).await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::Mismatch { version });
        assert_eq!(error.cause, Some(Cause::PermanentKey));
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_holder_renews_releases_and_writes_in_vain() {
    let fake = Fake::in_memory(2);
    let one = fake.client().await;
    let other = fake.client().await;
    let late = lock(&one).await;
    // Somebody removes the key, and another client takes the lock.
    other.delete(NAME).await.unwrap();
    let next = lock(&other).await;
    let write = |claim: &Claim| claim.guard(Transaction::new().put("report", claim.token().to_string()));
    assert_eq!(one.transact(write(&late)).await.unwrap_err().kind, ErrorKind::LockLost);
    assert!(other.transact(write(&next)).await.unwrap().held);
    timeout(seconds(4), late.lost()).await.unwrap();
    timeout(seconds(1), late.at_risk()).await.unwrap();
    assert!(!late.is_held());
    assert_eq!(late.release().await, Ok(false));
    assert!(next.is_held());
    assert!(!is_free(&one).await);
}

/// The holder stops before the cluster gives the lock to another client.
#[tokio::test(start_paused = true)]
async fn a_holder_without_a_majority_stops_in_time() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    let held = lock(&client).await;
    sleep(seconds(20)).await;
    fake.elect(0);
    let cut = Instant::now();
    held.at_risk().await;
    let at_risk = cut.elapsed();
    // The last renewal was sent up to three seconds before.
    assert!((seconds(3)..=seconds(6)).contains(&at_risk), "{at_risk:?}");
    assert!(held.is_held());
    held.lost().await;
    assert_eq!((cut.elapsed() - at_risk).as_millis(), 3_000);
    // It stays lost, even if the key is still there.
    fake.elect(1);
    sleep(seconds(1)).await;
    assert!(!held.is_held());
    held.lost().await;
}

#[tokio::test(start_paused = true)]
async fn a_renewal_after_an_outage_keeps_the_lock() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    let held = lock(&client).await;
    fake.elect(0);
    held.at_risk().await;
    fake.elect(1);
    sleep(seconds(1)).await;
    assert!(timeout(seconds(60), held.at_risk()).await.is_err());
    assert!(held.is_held());
}

#[tokio::test(start_paused = true)]
async fn a_holder_learns_that_its_checks_fail_long_before_its_next_renewal() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    let held = client.lock(NAME, ClaimOptions { ttl: seconds(600), ..ONCE }).await.unwrap();
    fake.elect(0);
    sleep(client.timeout() + seconds(1)).await;
    assert_eq!(held.error().map(|error| error.kind), Some(ErrorKind::NoLeader));
    fake.elect(1);
    sleep(seconds(1)).await;
    assert_eq!((held.error(), held.is_held()), (None, true));
}

/// The lock is counted from the first attempt, since the others are answered from the session table.
#[tokio::test(start_paused = true)]
async fn a_lock_whose_answer_comes_late_is_renewed_before_it_is_used() {
    let fake = Fake::in_memory(1);
    let options = ClientOptions { timeout: seconds(60), ..fake.options() };
    let client = Client::connect(options).await.unwrap();
    fake.script(1, &[Act::ExecuteOnly]);
    fake.script(1, &[Act::Lose; 9]);
    let began = Instant::now();
    let held = lock(&client).await;
    let took = began.elapsed();
    assert!(took > seconds(3), "{took:?}");
    assert!(timeout(seconds(30), held.at_risk()).await.is_err());
    assert_eq!(held.release().await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_waiter_leaves_no_lock() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    fake.script(1, &[Act::AnswerAfter(Duration::from_millis(300))]);
    assert!(timeout(Duration::from_millis(100), lock(&client)).await.is_err());
    sleep(seconds(1)).await;
    assert!(is_free(&client).await);
}

#[tokio::test(start_paused = true)]
async fn the_election_key_names_the_leader() {
    let fake = Fake::in_memory(1);
    let one = fake.client().await;
    let other = fake.client().await;
    let leads = one.campaign(b"scheduler", b"one", ClaimOptions::default()).await.unwrap();
    assert!(other.campaign(b"scheduler", b"other", ONCE).await.is_err());
    let found = other.with_consistency(Consistency::Lease).get(b"scheduler").await.unwrap().unwrap();
    assert_eq!((found.value, found.version), (b"one".to_vec(), leads.token()));
}

#[tokio::test(start_paused = true)]
async fn a_waiter_survives_an_outage_but_rejects_an_invalid_ttl() {
    let fake = Fake::in_memory(1);
    let one = fake.client().await;
    let other = fake.client().await;
    let held = lock(&one).await;
    let waiting = tokio::spawn(async move { lock(&other).await });
    sleep(seconds(2)).await;
    fake.elect(0);
    sleep(seconds(30)).await;
    fake.elect(1);
    held.abandon();
    drop(timeout(seconds(20), waiting).await.unwrap().unwrap());
    let short = ClaimOptions { ttl: seconds(8), ..ClaimOptions::default() };
    assert_eq!(one.lock(b"other", short).await.unwrap_err().kind, ErrorKind::Invalid);
    let long = ClaimOptions { ttl: Duration::MAX, ..ClaimOptions::default() };
    assert_eq!(one.lock(b"other", long).await.unwrap_err().kind, ErrorKind::Invalid);
}

#[tokio::test(start_paused = true)]
async fn a_holder_notices_a_removed_key_long_before_its_next_renewal() {
    let fake = Fake::in_memory(1);
    let one = fake.client().await;
    let other = fake.client().await;
    let held = one.lock(NAME, ClaimOptions { ttl: seconds(600), ..ONCE }).await.unwrap();
    assert_eq!(held.confirm().await, Ok(true));
    assert!(held.time_left() > seconds(449));
    other.put(NAME, b"mine").await.unwrap();
    timeout(Duration::from_millis(500), held.lost()).await.unwrap();
    assert_eq!((held.confirm().await, held.time_left()), (Ok(false), Duration::ZERO));
}

/// Takes a lock of 12 s. The answers to the claim and to its renewals take these times, and then none comes. Returns
/// when the holder gives up, counted from the sending of the claim. All times are in tenths of a second, which hides
/// the milliseconds that the requests travel.
async fn lost_at(delays: &[u64]) -> u64 {
    let fake = Fake::in_memory(1);
    // The client sends each request once, so each delay belongs to another request.
    let long = seconds(60);
    let options = ClientOptions { timeout: long, attempt_timeout: long, silence: long, ..fake.options() };
    let client = Client::connect(options).await.unwrap();
    for delay in delays {
        fake.script(1, &[Act::AnswerAfter(Duration::from_millis(delay * 100))]);
    }
    fake.script(1, &[Act::Lose; 9]);
    let sent = Instant::now();
    let held = client.lock(NAME, ONCE).await.unwrap();
    timeout(long, held.lost()).await.unwrap();
    u64::try_from(sent.elapsed().as_millis() / 100).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_holder_counts_from_the_sending_of_its_claim() {
    for delay in 0..30 {
        assert_eq!(lost_at(&[delay]).await, 90, "delay {delay}");
    }
}

/// A claim whose answer takes more than 3 s is renewed at once, before the caller gets it.
#[tokio::test(start_paused = true)]
async fn a_holder_counts_from_the_sending_of_the_renewal_that_follows_a_late_claim() {
    for claim in [31, 60, 110] {
        for renewal in [0, 1, 15, 29] {
            assert_eq!(lost_at(&[claim, renewal]).await, claim + 90, "delays {claim}, {renewal}");
        }
    }
}

/// The first renewal is sent at 3 s, and must be answered before 9 s.
#[tokio::test(start_paused = true)]
async fn a_holder_counts_from_the_sending_of_a_renewal_however_late_it_is_answered() {
    for delay in 0..60 {
        assert_eq!(lost_at(&[0, delay]).await, 30 + 90, "delay {delay}");
    }
}

#[tokio::test(start_paused = true)]
async fn late_answers_to_several_renewals_do_not_add_up() {
    for delay in [1, 15, 29, 31, 44] {
        // A renewal is sent 3 s after the one before, or when that one is answered.
        let third_sent = 30 + 2 * delay.max(30);
        assert_eq!(lost_at(&[20, delay, delay, delay]).await, third_sent + 90, "delay {delay}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_does_not_wait_for_a_renewal_that_is_answered_too_late() {
    for delay in [60, 61, 90, 200] {
        assert_eq!(lost_at(&[0, delay]).await, 90, "delay {delay}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_of_the_maximum_size_waits_for_free_space() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    fake.script(1, &[Act::Refuse(Code::TooLarge)]);
    let name = vec![b'n'; KEY_BYTES_MAX];
    let value = vec![b'v'; VALUE_BYTES_MAX];
    let claim = client.campaign(&name, &value, ClaimOptions::default()).await.unwrap();
    assert!(claim.is_held());
}

#[tokio::test(start_paused = true)]
async fn an_oversized_claim_fails_without_waiting() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    for (name_bytes, value_bytes) in [(KEY_BYTES_MAX + 1, 1), (1, VALUE_BYTES_MAX + 1)] {
        let name = vec![b'n'; name_bytes];
        let value = vec![b'v'; value_bytes];
        let campaign = client.campaign(&name, &value, ClaimOptions::default());
        let error = timeout(seconds(1), campaign).await.unwrap().unwrap_err();
        assert_eq!(error.kind, ErrorKind::TooLarge);
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_sends_no_further_claim_while_the_lock_is_held() {
    let fake = Fake::in_memory(1);
    let holder = fake.client().await;
    let waiter = fake.client().await;
    let _held = lock(&holder).await;
    fake.forget();
    timeout(seconds(5), lock(&waiter)).await.unwrap_err();
    let claims = fake.writes().into_iter().filter(|seen| matches!(seen.request.op, Op::Claim { .. }));
    assert_eq!(claims.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_holder_reports_a_failed_renewal_until_the_next_one_succeeds() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    let held = lock(&client).await;
    // The first renewal is sent at 3 s, and is retried ten times a second.
    fake.script(1, &[Act::Refuse(Code::NotAllowed); 20]);
    sleep(seconds(4)).await;
    assert_eq!(held.error().map(|error| error.kind), Some(ErrorKind::NotAllowed));
    sleep(seconds(2)).await;
    assert_eq!(held.error(), None);
}

/// A renewal would keep the lock from other clients, although nobody uses it.
#[tokio::test(start_paused = true)]
async fn a_holder_stops_renewing_a_lost_claim() {
    let fake = Fake::in_memory(1);
    let client = fake.client().await;
    let held = lock(&client).await;
    fake.script(1, &[Act::Refuse(Code::NotAllowed); 100]);
    held.lost().await;
    sleep(seconds(1)).await;
    fake.forget();
    sleep(seconds(1)).await;
    assert!(fake.writes().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_release_does_not_wait_for_an_unanswered_renewal() {
    let fake = Fake::in_memory(1);
    let long = seconds(60);
    let options = ClientOptions { timeout: long, attempt_timeout: long, silence: long, ..fake.options() };
    let client = Client::connect(options).await.unwrap();
    let held = lock(&client).await;
    fake.script(1, &[Act::Lose]);
    sleep(seconds(4)).await;
    assert_eq!(timeout(seconds(1), held.release()).await, Ok(Ok(true)));
}
