//! Generates the plan of a run from its seed: group, limits, network, disks, clients and faults.

use paxos::limits::Limits;

use crate::prng::Prng;

/// The plan of a run.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) nodes: u32,
    /// Number of nodes that are members at the beginning.
    pub(super) voters: u32,
    /// Probability that a request for other members names a node, per mille. A low one moves the whole group.
    pub(super) members_per_mille: u64,
    /// Whether a request for other members waits until the last one is carried out. Otherwise few are.
    pub(super) awaits_members: bool,
    pub(super) limits: Limits,
    /// Duration of the faults, in µs.
    pub(super) faults_us: u64,
    pub(super) loss_per_mille: u64,
    pub(super) duplicates_per_mille: u64,
    /// Share of messages that arrive once more after the faults, per mille.
    pub(super) late_per_mille: u64,
    pub(super) delay_us: (u64, u64),
    pub(super) sync_us: (u64, u64),
    /// Minimum and maximum duration of a checkpoint, in µs.
    pub(super) checkpoint_us: (u64, u64),
    pub(super) client_us: u64,
    pub(super) fault_us: u64,
    pub(super) faults: Vec<Fault>,
    pub(super) ending: Ending,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Crash,
    CrashAll,
    /// All nodes that are writing a checkpoint crash.
    CrashInCheckpoint,
    Isolate,
    Split,
    CutOneWay,
    Heal,
    StallDisk,
    Pause,
    Checkpoint,
    Trim,
    LoseState,
    Transfer,
    /// The group is to get other members.
    Members,
}

/// The faults that are still in force when P10 is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Whole,
    MinorityDown,
    OneWayCut,
    /// Random links are cut, for example to a chain, star or ring. At least one node still reaches a quorum.
    Partial,
}

impl Plan {
    pub(super) fn draw(prng: &mut Prng) -> Plan {
        let pre_vote = prng.chance(850);
        let limits = Limits {
            window_slots: *prng.pick(&[1, 2, 4, 16]),
            window_bytes: *prng.pick(&[10, 100, 10_000]),
            accept_ahead_slots: *prng.pick(&[16, 24, 64]),
            chunk_bytes: *prng.pick(&[5, 50, 1_000]),
            chunk_slots: *prng.pick(&[1, 3, 20]),
            keep_bytes_min: *prng.pick(&[0, 20, 200]),
            keep_bytes_max: *prng.pick(&[200, 300, 600]),
            pre_vote,
            leases: pre_vote && prng.chance(800),
            drift_ppm: *prng.pick(&[0, 10_000, 100_000, 300_000]),
            lease_us: *prng.pick(&[260_000, 300_000]),
            ..Limits::default()
        };
        let all = [
            Fault::Crash,
            Fault::Crash,
            Fault::CrashAll,
            Fault::CrashInCheckpoint,
            Fault::Isolate,
            Fault::Split,
            Fault::CutOneWay,
            Fault::CutOneWay,
            Fault::StallDisk,
            Fault::Pause,
            Fault::Checkpoint,
            Fault::Trim,
            Fault::LoseState,
            Fault::Transfer,
        ];
        let endings = [Ending::Whole, Ending::MinorityDown, Ending::OneWayCut, Ending::Partial];
        let mut faults: Vec<Fault> = all.into_iter().filter(|_| prng.chance(500)).collect();
        faults.extend([Fault::Heal, Fault::Heal]);
        let nodes = *prng.pick(&[3, 3, 5]);
        Plan {
            nodes,
            voters: nodes,
            members_per_mille: 0,
            awaits_members: false,
            limits,
            faults_us: prng.between(2_000_000, 8_000_000),
            loss_per_mille: *prng.pick(&[0, 0, 20, 100, 300]),
            duplicates_per_mille: *prng.pick(&[0, 0, 50, 500]),
            // Without pre-votes, a late copy of a Prepare message can depose the leader.
            late_per_mille: *prng.pick(if pre_vote { &[0, 20, 200] } else { &[0] }),
            delay_us: *prng.pick(&[(50, 500), (500, 20_000), (1_000, 100_000)]),
            sync_us: *prng.pick(&[(50, 200), (500, 10_000), (5_000, 80_000)]),
            client_us: *prng.pick(&[5_000, 20_000, 60_000]),
            fault_us: *prng.pick(&[50_000, 200_000, 800_000]),
            faults,
            // Without pre-votes, a node that receives nothing from the leader keeps disturbing the others.
            ending: *prng.pick(&endings[..if pre_vote { 4 } else { 3 }]),
            checkpoint_us: *prng.pick(&[(0, 1_000), (10_000, 500_000), (1_000_000, 6_000_000)]),
        }
    }

    /// Lets the members change among five nodes. At the end all nodes run, because the group may have any
    /// members by then.
    pub(super) fn change_members(&mut self, prng: &mut Prng) {
        self.nodes = 5;
        self.voters = *prng.pick(&[1, 2, 3, 3, 4, 5]);
        self.members_per_mille = *prng.pick(&[200, 600]);
        self.awaits_members = prng.chance(500);
        if self.awaits_members {
            self.faults_us *= 2;
        }
        self.faults.extend([Fault::Members, Fault::Members]);
        self.ending = Ending::Whole;
    }
}
