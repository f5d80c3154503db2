//! The deep models, which take minutes each. Their bounds lie where those of the other models end.

use paxos::ids::Slot;
use paxos::io::Timer;
use paxos::mutants::Mutant;

use super::bundles::{appends, plain};
use super::{Named, members};
use crate::bundle::bounds::{Faults, Situation};
use crate::kind::Kind;
use crate::replicas::bounds::Before::{Change, Deliver, Expired, Lose, Propose, Sync};
use crate::replicas::bounds::Bounds;
use crate::{bundle, catalog, lease};

/// The models of `check deep`.
pub fn all() -> Vec<Named> {
    vec![
        Named {
            name: "deep-five",
            about: "five replicas; two leaders compete for two slots",
            kind: Kind::Reduced(five()),
        },
        Named {
            name: "deep-candidates",
            about: "three candidates with a value each, and two slots; a crash loses what isn't synced",
            kind: Kind::Reduced(candidates()),
        },
        Named {
            name: "deep-members",
            about: "two leaders propose different changes of the members; one crashes and loses what isn't synced",
            kind: Kind::Reduced(members()),
        },
        Named {
            name: "deep-groups",
            about: "transactions and bundles over three groups, while a shard moves",
            kind: Kind::Bundles(groups()),
        },
        Named {
            name: "deep-follower-reads",
            about: "as members-reads, but the third node reads, as the follower of either leader",
            kind: Kind::Lease(lease::bounds::Bounds {
                reads: [0; 3],
                follower_reads: [0, 0, 1],
                ..members::reads()
            }),
        },
    ]
}

/// The seeded bugs that need large bounds, each with the part of a model that finds it within seconds.
pub fn excerpts() -> [(Mutant, Named); 5] {
    let excerpt = |name, kind| Named { name, about: "an excerpt", kind };
    let one_leader = Bounds { campaigns: [1, 0, 0], proposals: [2, 0, 0], ..five() };
    let no_crash = Bounds { last_slot: Slot(1), crashes: 0, queue: 0, ..candidates() };
    let synced = Bounds { campaigns: [3, 1, 0], queue: 0, ..members() };
    let no_faults = bundle::bounds::Bounds { faults: Faults::default(), ..groups() };
    [
        (Mutant::DuplicatePromises, excerpt("five-replicas", Kind::Reduced(catalog::five_replicas()))),
        (Mutant::VotesOfOtherSlots, excerpt("deep-five", Kind::Reduced(one_leader))),
        (Mutant::RoundsCompared, excerpt("deep-candidates", Kind::Reduced(no_crash))),
        (Mutant::FirstVoteDecides, excerpt("deep-groups", Kind::Bundles(no_faults))),
        (Mutant::LastChangeRecovered, excerpt("deep-members", Kind::Reduced(synced))),
    ]
}

fn five() -> Bounds {
    Bounds { proposals: [2, 2, 0], last_slot: Slot(2), ..catalog::five_replicas() }
}

fn candidates() -> Bounds {
    Bounds { campaigns: [1; 3], proposals: [1; 3], last_slot: Slot(2), crashes: 1, ..catalog::recovery() }
}

/// Begins in the situation of [`members::shrink`]. Here, node 1 may crash, and no message arrives at once.
fn members() -> Bounds {
    Bounds {
        prompt: false,
        crashes: 1,
        crashing: [true, false, false],
        queue: 1,
        before: &[
            (1, Expired(Timer::Election)),
            (0, Deliver("Prepare")),
            (0, Sync),
            (1, Deliver("Promise")),
            (1, Propose),
            (1, Change),
            (1, Lose),
            (0, Expired(Timer::Election)),
            (0, Sync),
            (2, Deliver("Prepare")),
            (0, Deliver("Promise")),
            (0, Lose),
        ],
        ..members::shrink()
    }
}

/// The first transaction uses all three groups, and may share a bundle with the last one. The third group coordinates
/// their rival. The shard of `c` moves from the second group to the third.
fn groups() -> bundle::bounds::Bounds {
    bundle::bounds::Bounds {
        groups: 3,
        moves: Some('c'),
        faults: Faults { retries: 0, delays: 1, timeouts: 1, overlaps: 1 },
        ..plain(Situation::Shared, vec![appends("acd", '0'), appends("dc", '1'), appends("bd", '2')])
    }
}
