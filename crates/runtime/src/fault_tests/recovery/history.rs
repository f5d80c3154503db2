//! Draws a history from a seed. Any event is valid at any moment, so a history can be shrunk by removing events.
//!
//! A history has phases, each with its own random mix of events (Groce et al., "Swarm Testing"). So a checkpoint or a
//! catch-up can stay unfinished while much else happens.

use paxos::ids::{GroupId, NodeId};
use paxos::io::Timer;
use paxos::quorum::NodeSet;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::ME;
use crate::fs::sim::Loss;

/// Number of phases in a history.
const PHASES: usize = 16;
/// Maximum number of actions in a phase.
const ACTIONS_MAX: usize = 24;

#[derive(Clone)]
pub(super) struct History {
    pub(super) setup: Setup,
    pub(super) events: Vec<Event>,
}

/// The shape and the limits of the cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    /// Seed of the disk and of the node.
    pub(super) seed: u64,
    pub(super) nodes: u32,
    pub(super) groups: u32,
    pub(super) segment_bytes: u64,
    pub(super) checkpoint_log_bytes: u64,
    pub(super) spool_bytes: u64,
    pub(super) keep_bytes: u64,
    pub(super) peer_keep_bytes: u64,
}

#[derive(Clone, Debug)]
pub(super) enum Event {
    /// The node takes a turn.
    Turn,
    /// The log writes and syncs one frame or mark.
    Sync,
    /// The node's background threads finish their work, such as a checkpoint.
    Work,
    /// The download of a snapshot makes a step.
    Download,
    /// The node's clock advances by a second, and its timers expire.
    Wait,
    BeginCheckpoint,
    /// Each leader of the group proposes a request of this size, in bytes.
    Propose(GroupId, usize),
    /// A timer expires on all replicas of the group.
    Expire(GroupId, Timer),
    Campaign(GroupId, NodeId),
    /// From now on, the group's messages between these nodes and the others are lost.
    Partition(GroupId, NodeSet),
    /// A partition with the node and the present leaders on one side.
    CutLeaders(GroupId),
    /// The node is removed from the desired members, or added again.
    ToggleMember(GroupId),
    /// The next generation replaces the group.
    Recreate(GroupId),
    /// Leaders move towards the desired members, and the node is asked to create or drop its replica.
    Reconcile(GroupId),
    /// The fault waits for its disk operation.
    Arm(DiskFault),
    /// The node crashes, and starts again. The fault may interrupt that start.
    Crash(Loss, Option<DiskFault>),
    /// The node crashes, and starts again without its checkpoint.
    LoseCheckpoint,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum DiskFault {
    /// The power fails at the nth operation.
    PowerOff(u64),
    /// The nth sync fails.
    FailedSync(u64),
}

/// Draws the events of one action on a group.
type Action = fn(&mut SmallRng, Setup, GroupId) -> Vec<Event>;

/// The actions with their mean weights. Those that end a replica or a process are rare, so that a log can grow.
const ACTIONS: [(usize, Action); 14] = [
    (24, |rng, _, group| vec![Event::Propose(group, pick(rng, &[8, 8, 8, 8, 100, 3000]))]),
    (12, |_, _, group| vec![Event::Expire(group, Timer::Heartbeat), Event::Reconcile(group)]),
    (12, |rng, _, group| {
        vec![Event::Expire(group, pick(rng, &[Timer::CatchUp, Timer::CatchUp, Timer::Resend]))]
    }),
    (4, |rng, setup, group| vec![Event::Campaign(group, setup.pick_node(rng))]),
    (6, fail_over),
    (2, |rng, setup, group| vec![Event::Partition(group, setup.nodes().filter(|_| rng.random()).collect())]),
    (12, |_, _, group| vec![Event::Partition(group, NodeSet::default())]),
    (4, |_, _, _| vec![Event::BeginCheckpoint]),
    (1, |_, _, _| vec![Event::Wait]),
    (1, change_members),
    (1, |_, _, group| vec![Event::Recreate(group), Event::Reconcile(group)]),
    (1, |rng, _, _| vec![Event::Arm(disk_fault(rng))]),
    (1, |_, _, _| vec![Event::LoseCheckpoint]),
    (4, |rng, _, _| {
        let loss = pick(rng, &[Loss::Random, Loss::All, Loss::Nothing]);
        vec![Event::Crash(loss, rng.random_bool(0.3).then(|| disk_fault(rng)))]
    }),
];

impl History {
    pub(super) fn draw(seed: u64) -> History {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let setup = Setup {
            seed,
            nodes: pick(rng, &[3, 5]),
            groups: pick(rng, &[2, 3]),
            // In the smallest segments, every commit begins a new one.
            segment_bytes: pick(rng, &[4 << 10, 16 << 10, 24 << 10]),
            checkpoint_log_bytes: pick(rng, &[16 << 10, 1 << 20]),
            spool_bytes: pick(rng, &[0, 1 << 20]),
            keep_bytes: pick(rng, &[100, 1 << 20, 1 << 20]),
            peer_keep_bytes: pick(rng, &[0, 100, 4000]),
        };
        let mut events: Vec<Event> =
            setup.groups().map(|group| Event::Campaign(group, setup.pick_node(rng))).collect();
        // Each history omits some of the rare actions, which would cut the effects of the others short.
        let actions: Vec<_> = ACTIONS.into_iter().filter(|(weight, _)| *weight > 1 || rng.random()).collect();
        for _ in 0..PHASES {
            draw_phase(rng, setup, &actions, &mut events);
        }
        events.push(Event::Crash(Loss::Random, None));
        History { setup, events }
    }
}

impl Setup {
    pub(super) fn nodes(self) -> impl Iterator<Item = NodeId> {
        (1..=self.nodes).map(NodeId)
    }

    pub(super) fn groups(self) -> impl Iterator<Item = GroupId> {
        (0..self.groups).map(GroupId)
    }

    /// Picks the node under test as often as a peer.
    fn pick_node(self, rng: &mut SmallRng) -> NodeId {
        if rng.random() { ME } else { self.pick_peer(rng) }
    }

    fn pick_peer(self, rng: &mut SmallRng) -> NodeId {
        NodeId(rng.random_range(2..=self.nodes))
    }
}

fn draw_phase(rng: &mut SmallRng, setup: Setup, actions: &[(usize, Action)], events: &mut Vec<Event>) {
    let actions = mix(rng, actions.iter().copied());
    let groups = mix(rng, setup.groups().map(|group| (1, group)));
    let paces = [
        (Event::Turn, pick(rng, &[0.2, 0.6, 1.0])),
        (Event::Sync, pick(rng, &[0.1, 0.6, 1.0])),
        (Event::Download, pick(rng, &[0.0, 0.3, 1.0])),
        (Event::Work, pick(rng, &[0.0, 0.05, 0.5])),
    ];
    if actions.is_empty() || groups.is_empty() {
        return;
    }
    for _ in 0..rng.random_range(1..=ACTIONS_MAX) {
        let group = pick(rng, &groups);
        events.extend(pick(rng, &actions)(rng, setup, group));
        for (event, pace) in paces.iter().chain(&paces) {
            if rng.random_bool(*pace) {
                events.push(event.clone());
            }
        }
    }
}

/// Repeats each item by a random multiple of its weight, which may be 0.
fn mix<T: Clone>(rng: &mut SmallRng, items: impl IntoIterator<Item = (usize, T)>) -> Vec<T> {
    items.into_iter().flat_map(|(weight, item)| vec![item; weight * pick(rng, &[0, 1, 1, 4])]).collect()
}

/// Replaces a leader under load.
fn fail_over(rng: &mut SmallRng, setup: Setup, group: GroupId) -> Vec<Event> {
    let successor = setup.pick_peer(rng);
    vec![Event::CutLeaders(group), Event::Campaign(group, successor), Event::Propose(group, 8)]
}

/// Changes the desired members once or twice. A leader needs several rounds for each change.
fn change_members(rng: &mut SmallRng, setup: Setup, group: GroupId) -> Vec<Event> {
    let mut events =
        vec![Event::Partition(group, NodeSet::default()), Event::Campaign(group, setup.pick_peer(rng))];
    for _ in 0..pick(rng, &[1, 2, 2]) {
        events.push(Event::ToggleMember(group));
        for _ in 0..rng.random_range(2..=8) {
            events.extend(
                [Timer::Heartbeat, Timer::Resend, Timer::CatchUp].map(|timer| Event::Expire(group, timer)),
            );
            events.push(Event::Reconcile(group));
        }
    }
    events
}

fn disk_fault(rng: &mut SmallRng) -> DiskFault {
    if rng.random_bool(0.7) {
        DiskFault::PowerOff(rng.random_range(1..=32))
    } else {
        DiskFault::FailedSync(rng.random_range(1..=8))
    }
}

fn pick<T: Clone>(rng: &mut SmallRng, items: &[T]) -> T {
    items[rng.random_range(0..items.len())].clone()
}
