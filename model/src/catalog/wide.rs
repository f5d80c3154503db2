//! The [wide] models. Together they must deliver every kind of message to every role, except for
//! [`EXEMPTIONS`].

use paxos::ids::Slot;
use paxos::io::Timer;

use crate::catalog::{self, Named};
use crate::coverage::{Exemption, Role};
use crate::kind::Kind;
use crate::replicas::bounds::{Bounds, Changes, FIXED};
use crate::wide;

/// The answers to a pre-candidate, a candidate or a leader.
const ANSWERS: &[&str] =
    &["PreVoteResponse", "PreVoteNo", "Promise", "Accepted", "Preempted", "AlreadyChosen", "HeartbeatAck"];

/// The messages that a role receives in no wide model. A real group can deliver all of them.
pub const EXEMPTIONS: &[Exemption] = &[
    Exemption {
        role: Role::Standby,
        kinds: ANSWERS,
        reason: "only voters campaign, and no wide model removes a voter and then adds it again",
    },
    Exemption {
        role: Role::Stateless,
        kinds: ANSWERS,
        reason: "no model loses a checkpoint, so only a new node lacks its state, and it has never campaigned",
    },
    Exemption {
        role: Role::Stateless,
        kinds: &["Transfer"],
        reason: "a leader hands over to its most advanced voter, and no model loses that voter's checkpoint",
    },
    Exemption {
        role: Role::Removed,
        kinds: &["Transfer"],
        reason: "a leader hands over only to a voter, and no wide model removes that voter afterwards",
    },
];

const FIVE: Changes = Changes { voters: &[1, 2, 3, 4, 5], ..FIXED };

/// The wide models, which are part of `check all`.
pub fn all() -> Vec<Named> {
    [of_fixed_members(), of_changes()].concat()
}

fn of_fixed_members() -> Vec<Named> {
    let compacting = Bounds { checkpoints: 1, ..four_nodes() };
    let crashing = Bounds { crashes: 1, crashing: [true, false, false], ..compacting.clone() };
    // Without pre-votes, replacing a leader takes no timeouts.
    let three_ballots =
        Bounds { campaigns: [1, 2, 0], proposals: [1, 2, 0], pre_vote: false, ..four_nodes() };
    vec![
        named(
            "wide-five",
            "five voters and two leaders; every kind of message arrives",
            with_faults(Bounds { changes: FIVE, ..compacting.clone() }),
        ),
        named(
            "wide-standby",
            "three voters and a standby; a node campaigns twice; every kind of message arrives",
            with_faults(Bounds { campaigns: [2, 1, 0], proposals: [1, 0, 0], ..compacting }),
        ),
        named(
            "wide-crash",
            "three voters and a standby; one of two leaders trims its log and crashes; every kind of message arrives",
            with_faults(crashing.clone()),
        ),
        named(
            "wide-timers",
            "as wide-crash with two timeouts and two partitions, but no delay",
            wide::Bounds { partitions: &[&[1, 4], &[2]], timeouts: 2, delays: 0, replicas: crashing },
        ),
        named(
            "wide-leaders",
            "five voters, three ballots and three values; a leader that is behind fetches entries",
            wide::Bounds { timeouts: 0, ..with_faults(Bounds { changes: FIVE, ..three_ballots.clone() }) },
        ),
        named(
            "wide-snapshot",
            "as wide-leaders with three voters and a standby, and with snapshots",
            wide::Bounds { timeouts: 0, ..with_faults(Bounds { checkpoints: 1, ..three_ballots }) },
        ),
    ]
}

fn of_changes() -> Vec<Named> {
    let joining = Bounds {
        campaigns: [3, 0, 0],
        proposals: [1, 0, 0],
        last_slot: Slot(3),
        changes: Changes { requests: [&[&[1, 2, 3, 4], &[1, 2, 3, 4]], &[], &[]], moves: 1, ..FIXED },
        ..four_nodes()
    };
    let removing = Bounds {
        campaigns: [2, 0, 1],
        proposals: [1, 0, 0],
        changes: Changes { voters: &[1, 2, 3, 4], requests: [&[&[1, 2, 4]], &[], &[]], ..FIXED },
        ..four_nodes()
    };
    vec![
        named(
            "wide-join",
            "a fourth node joins without a state, gets a snapshot, and becomes a voter",
            wide::Bounds { partitions: &[], ..with_faults(joining.clone()) },
        ),
        named(
            "wide-join-rivals",
            "as wide-join with a second leader and a partition, but no delay",
            wide::Bounds {
                partitions: &[&[1]],
                delays: 0,
                ..with_faults(Bounds { campaigns: [3, 1, 0], ..joining })
            },
        ),
        named(
            "wide-remove",
            "one of four voters is removed, and campaigns; every kind of message arrives",
            wide::Bounds { partitions: &[&[3]], timeouts: 0, ..with_faults(removing) },
        ),
    ]
}

/// Three voters and a standby. Two candidates have one value each.
pub fn four_nodes() -> Bounds {
    Bounds {
        changes: Changes { standbys: &[4], ..FIXED },
        crashing: [false; 3],
        pre_vote: true,
        timers: &[
            Timer::Heartbeat,
            Timer::CatchUp,
            Timer::Resend,
            Timer::CheckQuorum,
            Timer::DiskStall,
            Timer::Transfer,
        ],
        lost: &[],
        ..catalog::consensus()
    }
}

/// One timeout, one delay, and a partition with a candidate on each side.
pub fn with_faults(replicas: Bounds) -> wide::Bounds {
    wide::Bounds { replicas, partitions: &[&[1, 4]], timeouts: 1, delays: 1 }
}

fn named(name: &'static str, about: &'static str, bounds: wide::Bounds) -> Named {
    Named { name, about, kind: Kind::Wide(bounds) }
}
