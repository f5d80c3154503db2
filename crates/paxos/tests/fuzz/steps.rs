//! Fuzz tests for replicas with forged messages, such as numbers at the ends of their range, and votes and
//! promises that no replica gave.
//!
//! Forged messages of a voter can break the guarantees of Paxos. A replica that detects this panics with the
//! id of the violated property. It must not panic for any other reason, and no message may cause large
//! allocations.

use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use fuzz::mutate::mutate;
use fuzz::rng::Rng;
use fuzz::sequence;
use paxos::codec;
use paxos::ids::{Incarnation, MonotonicTime, NodeId, Slot};
use paxos::io::{Input, Output, Reply, Timer};
use paxos::limits::Limits;
use paxos::message::{Entry, Envelope, Known, Message, Payload};
use paxos::quorum::{DesiredMembers, Voters};
use paxos::replica::{Config, FIRST_SLOT, Replica, RoleKind};

const TIMERS: [Timer; 10] = [
    Timer::Election,
    Timer::LeaderSilent,
    Timer::Heartbeat,
    Timer::CheckQuorum,
    Timer::Resend,
    Timer::CatchUp,
    Timer::RestartWait,
    Timer::GrantWait,
    Timer::DiskStall,
    Timer::Transfer,
];
/// Maximum memory that one step may allocate, in bytes. A new leader fills up to `accept_ahead_slots` holes
/// at once.
const STEP_BYTES_MAX: u64 = 256 << 20;

/// Whether a panic message names one of the properties P0 to P9.
fn names_a_property(why: &str) -> bool {
    (0..10).any(|number| why.contains(&format!("P{number}: ")))
}

struct World {
    replicas: Vec<Replica<Payload>>,
    net: Vec<Envelope<Payload>>,
    now: MonotonicTime,
}

impl World {
    fn new() -> World {
        let voters = Voters::new([1, 2, 3].map(NodeId));
        let config = |me| Config { me, voters: voters.clone(), limits: Limits::default() };
        let replicas = [1, 2, 3].map(|node| Replica::new(Arc::new(config(NodeId(node))))).to_vec();
        let mut world = World { replicas, net: Vec::new(), now: MonotonicTime(1) };
        for at in 0..3 {
            assert!(world.step(at, Input::Start));
        }
        world
    }

    /// Returns false if the replica panicked with the id of a property. The history then ends.
    fn step(&mut self, at: usize, input: Input<Payload>) -> bool {
        let shown = format!("{input:?}");
        let replica = &mut self.replicas[at];
        let now = self.now;
        let (bytes, done) = fuzz::memory(|| catch_unwind(AssertUnwindSafe(|| replica.step(now, input))));
        assert!(bytes <= STEP_BYTES_MAX, "{bytes} bytes of memory for {shown}");
        let out: Output<Payload> = match done {
            Ok(out) => out,
            Err(panic) => {
                let why = panic.downcast_ref::<String>().cloned().unwrap_or_default();
                assert!(names_a_property(&why), "{why}: {shown}");
                return false;
            }
        };
        self.net.extend(out.sends);
        self.net.extend(out.after_sync);
        out.replies.into_iter().all(|reply| match reply {
            Reply::FetchSnapshot { at_least, .. } if at_least.0 < 1 << 40 => {
                let membership = Some(self.replicas[at].membership().clone());
                self.step(at, Input::Installed(at_least.max(self.replicas[at].chosen_end()), membership))
            }
            _ => true,
        })
    }
}

fn history(mut rng: Rng) -> u64 {
    let mut world = World::new();
    let hostile = rng.below(40);
    let steps = 100 + rng.below(400) as u64;
    for step in 0..steps {
        world.now = world.now.plus(rng.below(5000) as u64);
        let at = rng.below(3);
        let input = match rng.below(20) {
            0 => Input::Expired(*rng.pick(&TIMERS)),
            1 => Input::Propose(Payload(Bytes::from(step.to_string().into_bytes()))),
            2 if rng.chance(10) => Input::Transfer(None),
            2 if rng.chance(30) => Input::ChangeMembers(members(&mut rng, step)),
            _ if world.net.is_empty() => Input::Expired(Timer::Election),
            _ => {
                let n = rng.below(world.net.len());
                let envelope = world.net[n].clone();
                if rng.chance(80) {
                    world.net.swap_remove(n);
                }
                Input::Receive(changed(&mut rng, envelope, hostile))
            }
        };
        let at = match &input {
            Input::Receive(envelope) => envelope.to.0 as usize - 1,
            _ => at,
        };
        if !world.step(at, input) {
            return step;
        }
        while world.net.len() > 100 {
            world.net.swap_remove(rng.below(world.net.len()));
        }
    }
    steps
}

/// A request for some of the nodes.
fn members(rng: &mut Rng, number: u64) -> DesiredMembers {
    let first = rng.below(3) as u32 + 1;
    let nodes = (1..=3).filter(|node| *node == first || rng.chance(50));
    let members = nodes.map(|node| (NodeId(node), Incarnation(u64::from(node))));
    DesiredMembers::new(number + 1, members).expect("one to three members")
}

/// Mutates the message, if the changed bytes can be decoded. Messages from a node to itself aren't changed.
fn changed(rng: &mut Rng, envelope: Envelope<Payload>, hostile: usize) -> Envelope<Payload> {
    if !rng.chance(hostile) || envelope.from == envelope.to {
        return envelope;
    }
    let bytes = codec::encode(&envelope.message);
    let message =
        (0..5).find_map(|_| codec::decode::<Message<Payload>>(&mutate(rng, &bytes, &bytes, &[], 4096)).ok());
    Envelope { message: message.unwrap_or(envelope.message), ..envelope }
}

#[test]
fn fuzz_steps() {
    let shown = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if !info.payload_as_str().is_some_and(names_a_property) {
            shown(info);
        }
    }));
    sequence::run("paxos_steps", 10_000, history);
}

/// The sender has voted after a snapshot, and has lost this snapshot in a crash.
#[test]
fn a_promise_counts_if_its_votes_are_near_the_candidates_end() {
    let end = Slot(50_000_000);
    let limits = Limits { pre_vote: false, leases: false, ..Limits::default() };
    let config = Config { me: NodeId(1), voters: Voters::new([1, 2, 3].map(NodeId)), limits };
    let mut replica = Replica::<Payload>::new(Arc::new(config));
    let now = MonotonicTime(0);
    let _installed = replica.step(now, Input::Installed(end, None));
    let own = replica.step(now, Input::Expired(Timer::Election)).after_sync.pop().expect("its own promise");
    let ballot = replica.promised();
    let message = Message::Promise {
        ballot,
        chosen_end: FIRST_SLOT,
        compacted_end: FIRST_SLOT,
        known: vec![(end, Known::Chosen(Entry::Noop))],
        chunk: 0,
        chunks: 1,
    };
    for envelope in [own, Envelope { from: NodeId(2), to: NodeId(1), message }] {
        let _sent = replica.step(now, Input::Receive(envelope));
    }
    assert_eq!(replica.role_kind(), RoleKind::Leader);
}

/// A slot far ahead would make the new leader fill all slots below it with Noops, which could take gigabytes
/// of memory.
#[test]
fn a_promise_that_reports_a_slot_far_ahead_is_not_taken() {
    let mut world = World::new();
    world.step(0, Input::Expired(Timer::Election));
    let others = |envelope: &Envelope<Payload>| envelope.from != envelope.to;
    let asks =
        |world: &mut World| -> Vec<Envelope<Payload>> { world.net.extract_if(.., |e| others(e)).collect() };
    let pre_vote = asks(&mut world).into_iter().find(|e| e.to == NodeId(2)).expect("n2 is pre_vote");
    assert!(world.step(1, Input::Receive(pre_vote)));
    let granted = asks(&mut world).remove(0);
    assert!(world.step(0, Input::Receive(granted)));
    while let Some(own) = world.net.iter().position(|envelope| !others(envelope)) {
        let own = world.net.swap_remove(own);
        assert!(world.step(0, Input::Receive(own)));
    }
    let ballot = world.replicas[0].promised();
    let promise = |slot| Message::Promise {
        ballot,
        chosen_end: FIRST_SLOT,
        compacted_end: FIRST_SLOT,
        known: vec![(Slot(slot), Known::Accepted(ballot, Entry::Noop))],
        chunk: 0,
        chunks: 1,
    };
    let receive = |slot| Input::Receive(Envelope { from: NodeId(2), to: NodeId(1), message: promise(slot) });
    for slot in [50_331_639, u64::MAX] {
        assert!(world.step(0, receive(slot)));
        assert_eq!(world.replicas[0].role_kind(), RoleKind::Candidate);
    }
    assert!(world.step(0, receive(1000)));
    assert_eq!(world.replicas[0].role_kind(), RoleKind::Leader);
}
