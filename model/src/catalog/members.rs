//! The models in which the members of a group change. Each change takes a ballot, so they have more ballots than the
//! other models of replicas. To make up for it, they begin late, and some of their messages arrive at once.
//!
//! A node catches up in one event, and only where the bounds allow it. The two models with clocks also lose
//! most messages of a ballot once their receiver has promised a higher one. A node may learn at any later
//! time that it was dismissed, or that it is a member again. It drops its replica only when a quorum of the
//! other members knows that it is out. A leader has received an answer from all new members before it is
//! asked for them, so it may propose any change.

use paxos::ids::Slot;
use paxos::io::Timer;

use crate::catalog::{self, Named};
use crate::kind::Kind;
use crate::lease;
use crate::lease::bounds::{FAST, SLOW};
use crate::replicas::bounds::Before::{Change, Deliver, Expired, Lose, LoseAllBut, Propose};
use crate::replicas::bounds::{Bounds, Changes, FIXED};

pub(super) fn all() -> Vec<Named> {
    vec![
        Named {
            name: "members-grow",
            about: "a leader that is alone gets two more voters, one after the other; one of them campaigns",
            kind: Kind::Replicas(grow()),
        },
        Named {
            name: "members-grow-crash",
            about: "as members-grow with one leader, which crashes and loses what isn't synced",
            kind: Kind::Replicas(grow_crash()),
        },
        Named {
            name: "members-shrink",
            about: "a leader takes a node out, and an earlier leader has proposed to take out this leader",
            kind: Kind::Replicas(shrink()),
        },
        Named {
            name: "members-shrink-twice",
            about: "a leader takes the two others out, one after the other; they are a quorum of the first members",
            kind: Kind::Replicas(shrink_twice()),
        },
        Named {
            name: "members-return",
            about: "a node leaves, drops its replica, and joins again; what an old leader proposed comes late",
            kind: Kind::Replicas(returning()),
        },
        Named {
            name: "members-lease",
            about: "as lease, and the next leader takes the first one out of the group",
            kind: Kind::Lease(lease()),
        },
        Named {
            name: "members-reads",
            about: "a leader takes a node out and writes; that node is elected by the old members, and gets a read",
            kind: Kind::Lease(reads()),
        },
    ]
}

/// Nodes catch up only as [`Bounds::fetching`] allows. Their own requests, and the hints that cause these, are lost.
fn changing() -> Bounds {
    let lost = &["Heartbeat", "HeartbeatAck", "Preempted", "CatchUp", "AlreadyChosen"];
    Bounds { prompt: true, lost, last_slot: Slot(3), ..catalog::consensus() }
}

/// Node 1 leads alone, and makes voters of its two standbys. Node 2 may lead, too.
pub fn grow() -> Bounds {
    Bounds {
        campaigns: [3, 1, 0],
        fetching: &[1],
        proposals: [1, 0, 0],
        changes: Changes {
            voters: &[1],
            standbys: &[2, 3],
            requests: [&[&[1, 2, 3], &[1, 2, 3]], &[], &[]],
            moves: 0,
        },
        before: &[(0, Expired(Timer::Election)), (0, Lose)],
        ..changing()
    }
}

/// As [`grow`], but only node 1 leads, and it crashes once.
pub fn grow_crash() -> Bounds {
    Bounds {
        campaigns: [4, 0, 0],
        fetching: &[],
        crashes: 1,
        queue: 1,
        crashing: [true, false, false],
        ..grow()
    }
}

/// Node 2 has led, and it alone has voted for a value in slot 1 and for the removal of node 1 in slot 2. Node 1 leads
/// now, elected by itself and node 3, and may take out node 3.
pub fn shrink() -> Bounds {
    Bounds {
        campaigns: [3, 2, 0],
        proposals: [1, 1, 0],
        changes: Changes { requests: [&[&[1, 2]], &[&[2, 3]], &[]], ..FIXED },
        before: &[
            (1, Expired(Timer::Election)),
            (0, Deliver("Prepare")),
            (1, Deliver("Promise")),
            (1, Propose),
            (1, Change),
            (1, Lose),
            (0, Expired(Timer::Election)),
            (2, Deliver("Prepare")),
            (0, Deliver("Promise")),
            (0, Lose),
        ],
        ..changing()
    }
}

/// Node 1 has taken out node 2, and nobody else knows that this is chosen. It may take out node 3, and take node 2 in
/// again as a standby. Node 2 may lead.
pub fn shrink_twice() -> Bounds {
    Bounds {
        campaigns: [4, 1, 0],
        proposals: [1, 1, 0],
        last_slot: Slot(4),
        changes: Changes { requests: [&[&[1], &[1], &[1, 2]], &[], &[]], ..FIXED },
        fetching: &[2],
        before: &[
            (0, Expired(Timer::Election)),
            (1, Deliver("Prepare")),
            (0, Deliver("Promise")),
            (0, Lose),
            (0, Change),
            (2, Deliver("Accept")),
            (0, Deliver("Accepted")),
        ],
        ..changing()
    }
}

/// Node 1 leads at an old ballot, and only its Accepts for slot 4 are still on their way. Node 2 leads now, and
/// has taken both others out. Node 3 may join again.
pub fn returning() -> Bounds {
    Bounds {
        campaigns: [1, 5, 0],
        fetching: &[0, 1, 2],
        proposals: [4, 1, 0],
        last_slot: Slot(5),
        changes: Changes { requests: [&[], &[&[2], &[2], &[2, 3], &[2, 3]], &[]], moves: 2, ..FIXED },
        before: &[
            (0, Expired(Timer::Election)),
            (1, Deliver("Prepare")),
            (0, Deliver("Promise")),
            (0, Propose),
            (0, Propose),
            (0, Propose),
            (0, Propose),
            (0, LoseAllBut(Slot(4))),
            (1, Expired(Timer::Election)),
            (2, Deliver("Prepare")),
            (1, Deliver("Promise")),
            (1, Change),
            (2, Deliver("Accept")),
            (1, Deliver("Accepted")),
        ],
        ..changing()
    }
}

/// Node 2 is the next leader, takes out node 1, and writes.
pub fn lease() -> lease::bounds::Bounds {
    lease::bounds::Bounds {
        rates: catalog::worst(),
        campaigns: [1, 2, 0],
        changes: Changes { requests: [&[], &[&[2, 3]], &[]], ..FIXED },
        ..catalog::lease()
    }
}

/// Node 1 takes out node 2, and writes. Node 2 may lead, and gets a read. The only tick is as long as a lease.
pub fn reads() -> lease::bounds::Bounds {
    lease::bounds::Bounds {
        ticks: 1,
        rates: [&[2 * SLOW], &[2 * FAST], &[2 * FAST]],
        campaigns: [2, 1, 0],
        proposals: [1, 0, 0],
        heartbeats: [0; 3],
        reads: [0, 1, 0],
        changes: Changes { requests: [&[&[1, 3]], &[], &[]], ..FIXED },
        ..catalog::lease()
    }
}
