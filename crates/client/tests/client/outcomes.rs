//! Random schedules of faults: whatever nodes and connections do, the outcome that the client reports is
//! true.

use std::time::Duration;

use client::{Client, ClientOptions, Error, ErrorKind, Number, Outcome};
use fakecluster::{Act, Fake, SHARDS, key_of};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use types::txn::Conflict;
use wire::v1::Code;

#[derive(Clone, Debug)]
enum Step {
    Write(u16),
    Cancel(Index),
    Run(u64),
    Kill(u32),
    Restart(u32),
    Cut(u32),
    Pause(u32),
    Resume(u32),
    Elect(u32),
    Give(u16, u64),
    /// Sets the reaction of a node to a later write.
    Script(u32, Act),
}

fn step() -> impl Strategy<Value = Step> {
    let acts = vec![
        Act::Serve,
        Act::Lose,
        Act::ExecuteOnly,
        Act::ExecuteAndBreak,
        Act::AnswerTwice,
        Act::AnswerAfter(Duration::from_millis(50)),
        Act::Refuse(Code::Busy),
        Act::RefuseUnknown(Code::Busy),
        Act::GiveWay(Conflict::Older),
        Act::GiveWay(Conflict::Moving),
    ];
    let node = || 1_u32..4;
    prop_oneof![
        8 => (0..SHARDS).prop_map(Step::Write),
        1 => any::<Index>().prop_map(Step::Cancel),
        4 => (0_u64..300).prop_map(Step::Run),
        // Short runs, which end in the middle of an exchange.
        4 => (0_u64..4).prop_map(Step::Run),
        1 => node().prop_map(Step::Kill),
        2 => node().prop_map(Step::Restart),
        1 => node().prop_map(Step::Cut),
        1 => node().prop_map(Step::Pause),
        2 => node().prop_map(Step::Resume),
        2 => (0_u32..4).prop_map(Step::Elect),
        2 => (0..SHARDS, 0_u64..100).prop_map(|(shard, takes)| Step::Give(shard, takes)),
        4 => (node(), select(acts)).prop_map(|(node, act)| Step::Script(node, act)),
    ]
}

/// An increment of a key that no other call changes, and the time of its result.
struct Write {
    key: Vec<u8>,
    call: JoinHandle<(Result<Number, Error>, Instant)>,
}

async fn run(steps: Vec<Step>, timeout: Duration, in_flight_max: usize) -> Result<(), TestCaseError> {
    let fake = Fake::in_memory(2);
    let options = ClientOptions { timeout, in_flight_max, ..fake.options() };
    let client = Client::connect(options).await.unwrap();
    let mut writes: Vec<Write> = Vec::new();
    for step in steps {
        match step {
            Step::Write(shard) => {
                let tag = String::from_utf8(key_of(shard)).unwrap();
                let key = format!("{{{tag}}}{}", writes.len()).into_bytes();
                let client = client.clone();
                let of = key.clone();
                let call = tokio::spawn(async move { (client.incr(&of, 1).await, Instant::now()) });
                writes.push(Write { key, call });
            }
            Step::Cancel(pick) if !writes.is_empty() => pick.get(&writes).call.abort(),
            Step::Cancel(_) => {}
            Step::Run(millis) => sleep(Duration::from_millis(millis)).await,
            Step::Kill(node) => fake.kill(node),
            Step::Restart(node) => fake.restart(node),
            Step::Cut(node) => fake.disconnect(node),
            Step::Pause(node) => fake.pause(node),
            Step::Resume(node) => fake.resume(node),
            Step::Elect(node) => fake.elect(node),
            Step::Give(shard, takes) => {
                let owner = fake.world.owners.lock()[usize::from(shard)];
                fake.give_slowly(shard, 3 - owner, Duration::from_millis(takes));
            }
            Step::Script(node, act) => fake.script(node, &[act]),
        }
    }
    fake.forget();
    for node in 1..=3 {
        fake.restart(node);
        fake.resume(node);
    }
    fake.elect(2);
    let healed = Instant::now();
    sleep(Duration::from_secs(6)).await;
    for Write { key, call } in writes {
        prop_assert!(call.is_finished(), "a call has no end");
        let result = call.await;
        let found = client.get(&key).await.unwrap().map(|found| found.value);
        prop_assert!(matches!(found.as_deref(), None | Some(b"1")), "executed more than once");
        match result {
            Err(cancelled) => prop_assert!(cancelled.is_cancelled()),
            Ok((Ok(_), _)) => prop_assert!(found.is_some()),
            Ok((Err(error), ended)) => {
                prop_assert!(error.outcome == Outcome::Unknown || found.is_none(), "{error:?}");
                // All attempts are the same bytes, and no unanswered write is acknowledged.
                let is_told =
                    [ErrorKind::SequenceReused, ErrorKind::AlreadyAcknowledged].contains(&error.kind);
                let is_late = ended > healed + Duration::from_millis(2600);
                prop_assert!(!is_told && !is_late, "{error:?}");
            }
        }
    }
    prop_assert_eq!(client.in_flight(), 0);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// For any behaviour of nodes and streams: every call ends by its deadline, an answer means that the
    /// write was executed once, "not executed" means that it never is, and once all faults are over every
    /// call is answered.
    #[test]
    fn the_outcome_is_true(
        steps in prop::collection::vec(step(), 1..80), has_short_timeout: bool, in_flight_max in 1_usize..20
    ) {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let timeout = Duration::from_millis(if has_short_timeout { 300 } else { 5000 });
        runtime.block_on(run(steps, timeout, in_flight_max))?;
    }
}
