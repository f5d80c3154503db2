//! The models by name, with their bounds. `model/catalog.md` describes them.

use kvstore::command::{Op, Request, ShardId};
use paxos::ids::{Sequence, Slot};
use paxos::io::Timer;

use crate::groups::{append, request};
use crate::kind::Kind;
use crate::lease::bounds::{FAST, SLOW};
use crate::replicas::bounds::{Before, Bounds, Changes, FIXED};
use crate::txn::bounds::{Rules, append_to, get, single, transaction};
use crate::{claims, expiry, handoff, lease, once, pair, txn, watch};

pub mod bundles;
pub mod cluster_snapshots;
pub mod deep;
pub mod members;
pub mod mirrors;
pub mod quotas;
pub mod ranges;
pub mod wide;

/// The names of removed models, each with the name of its successor.
const ALIASES: &[(&str, &str)] = &[("replaced-leader", "wide-leaders")];

/// A model of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    /// The name on the command line.
    pub name: &'static str,
    /// Describes the model in one line.
    pub about: &'static str,
    /// The kind of the model, with its bounds.
    pub kind: Kind,
}

impl Named {
    /// Whether the model belongs to `check deep`.
    pub fn is_deep(&self) -> bool {
        deep::all().contains(self)
    }
}

/// Messages that have no effect if each node prepares one ballot. Refusals only raise the next ballot.
/// Heartbeats say which entries are chosen, but Accepts do so too. Acknowledgements of heartbeats only serve
/// reads, check-quorum and compaction.
const UNHEEDED: &[&str] = &["Heartbeat", "HeartbeatAck", "Preempted"];

/// The models of `check all`, which take seconds each.
pub fn all() -> Vec<Named> {
    [
        basic(),
        members::all(),
        wide::all(),
        bundles::all(),
        cluster_snapshots::all(),
        mirrors::all(),
        quotas::all(),
        ranges::all(),
    ]
    .concat()
}

/// The models of `check all`, and then those of `check deep`.
pub fn with_deep() -> Vec<Named> {
    [all(), deep::all()].concat()
}

/// The models that have no module of their own.
fn basic() -> Vec<Named> {
    let two_values = consensus();
    vec![
        Named {
            name: "consensus",
            about: "two candidates, a value each, two slots; messages are lost, repeated, reordered",
            kind: Kind::Replicas(two_values.clone()),
        },
        Named {
            name: "five-replicas",
            about: "as consensus for one slot, with five replicas",
            kind: Kind::Reduced(five_replicas()),
        },
        Named {
            name: "learning",
            about: "two candidates, one value; followers learn from heartbeats and catch up",
            kind: Kind::Replicas(Bounds {
                proposals: [1, 0, 0],
                last_slot: Slot(1),
                timers: &[Timer::Heartbeat, Timer::CatchUp],
                lost: &["HeartbeatAck", "Preempted"],
                ..two_values.clone()
            }),
        },
        Named {
            name: "leader-change",
            about: "two slots in flight when the leader changes: the next one adopts, and fills holes",
            kind: Kind::Replicas(leader_change()),
        },
        Named {
            name: "leader-change-back",
            about: "a leader comes back at a third ballot; two values for one slot",
            kind: Kind::Replicas(Bounds { campaigns: [2, 1, 0], last_slot: Slot(1), ..two_values.clone() }),
        },
        Named {
            name: "canvass",
            about: "as consensus for one slot, with pre-votes and stickiness",
            kind: Kind::Replicas(pre_vote()),
        },
        Named {
            name: "recovery",
            about: "as consensus for one slot, and three crashes that lose what isn't synced",
            kind: Kind::Replicas(recovery()),
        },
        Named {
            name: "recovery-ballot",
            about: "a candidate that crashes comes back at a new ballot with another value",
            kind: Kind::Replicas(Bounds {
                campaigns: [2, 0, 0],
                proposals: [2, 0, 0],
                crashes: 2,
                ..recovery()
            }),
        },
        Named {
            name: "recovery-learning",
            about: "one leader, two slots, a crash; followers learn and catch up",
            kind: Kind::Replicas(Bounds {
                campaigns: [1, 0, 0],
                proposals: [2, 0, 0],
                last_slot: Slot(2),
                crashes: 1,
                timers: &[Timer::CatchUp],
                ..recovery()
            }),
        },
        Named {
            name: "recovery-queue",
            about: "as recovery-ballot with one value and one crash, and two steps may wait for the disk",
            kind: Kind::Replicas(Bounds {
                campaigns: [2, 0, 0],
                proposals: [1, 0, 0],
                crashes: 1,
                queue: 2,
                ..recovery()
            }),
        },
        Named {
            name: "snapshot",
            about: "a vote that isn't chosen, then two slots by the next leader; checkpoints, trims, snapshots, a crash",
            kind: Kind::Replicas(snapshot()),
        },
        Named {
            name: "lease",
            about: "a leader that is cut off or paused, and the next one; it counts slowly or fast, the others fast",
            kind: Kind::Lease(lease()),
        },
        Named {
            name: "lease-clocks",
            about: "as lease, for a shorter time; any clock may be slow or fast in any tick",
            kind: Kind::Lease(lease::bounds::Bounds { ticks: 2, rates: [&[SLOW, FAST]; 3], ..lease() }),
        },
        Named {
            name: "lease-reads",
            about: "two leaders write, and reads wait for rounds of heartbeats at both",
            kind: Kind::Lease(lease::bounds::Bounds {
                ticks: 0,
                proposals: [1, 1, 0],
                heartbeats: [0; 3],
                reads: [1, 1, 0],
                ..lease()
            }),
        },
        Named {
            name: "follower-reads",
            about: "the next leader writes, and the third node reads as the follower of either leader",
            kind: Kind::Lease(follower_reads()),
        },
        Named {
            name: "follower-reads-barrier",
            about: "as follower-reads, but the first leader writes",
            kind: Kind::Lease(lease::bounds::Bounds { proposals: [1, 0, 0], ..follower_reads() }),
        },
        Named {
            name: "lease-restart",
            about: "each node crashes once, and comes back within a lease that it granted or held",
            kind: Kind::Lease(lease::bounds::Bounds {
                ticks: 2,
                rates: worst(),
                heartbeats: [0; 3],
                crashes: [1; 3],
                ..lease()
            }),
        },
        Named {
            name: "lease-transfer",
            about: "the leader gives its lease up for a successor; what it said comes at any time",
            kind: Kind::Lease(lease::bounds::Bounds {
                ticks: 2,
                rates: worst(),
                heartbeats: [0; 3],
                transfers: 1,
                ..lease()
            }),
        },
        Named {
            name: "exactly-once",
            about: "two clients, three requests; retries, duplicates, lost answers, failover, time, requests given up",
            kind: Kind::Once(exactly_once()),
        },
        Named {
            name: "expiry",
            about: "a key is written, renewed and locked; leaders change, and batches of deposed ones come late",
            kind: Kind::Expiry(expiry()),
        },
        Named {
            name: "expiry-move",
            about: "as expiry without locks, and the shard moves to a group that has counted for longer",
            kind: Kind::Expiry(expiry::bounds::Bounds {
                elections: 1,
                locks: false,
                moves: true,
                ahead: 5,
                ..expiry()
            }),
        },
        Named {
            name: "expiry-bundle",
            about: "as expiry with one election, and two transactions of a bundle append to the locked key",
            kind: Kind::Expiry(expiry::bounds::Bounds { elections: 1, commits: true, ..expiry() }),
        },
        Named {
            name: "claims",
            about: "two clients want one lock, renew and release it; they are paused, a leader's clock jumps",
            kind: Kind::Claims(claims()),
        },
        Named {
            name: "watch",
            about: "two keys change four times, two changes are kept, the shard moves; a watcher reads any past state",
            kind: Kind::Watch(watch()),
        },
        Named {
            name: "handoff",
            about: "a shard goes from A to B and back; appends and a delete are retried at both, and acknowledged",
            kind: Kind::Handoff(handoff()),
        },
        Named {
            name: "handoff-again",
            about: "as handoff with two operations, and the shard goes to B once more",
            kind: Kind::Handoff(handoff::bounds::Bounds { moves: vec![1, 0, 1], ..handoff_of_two() }),
        },
        Named {
            name: "handoff-lag",
            about: "as handoff, but a change may be left at the freeze",
            kind: Kind::Handoff(handoff::bounds::Bounds { freeze_lag: 1, ..handoff() }),
        },
        Named {
            name: "handoff-age",
            about: "as handoff with two operations, and time passes at either group until clients are too late",
            kind: Kind::Handoff(handoff::bounds::Bounds {
                ages: true,
                before: Vec::new(),
                ..handoff_of_two()
            }),
        },
        Named {
            name: "two-phase-commit",
            about: "two transactions append to the same two keys, each from its side, two tries each",
            kind: Kind::Commit(two_phase_commit()),
        },
        Named {
            name: "two-phase-commit-readers",
            about: "the same, but each reads what the other one writes",
            kind: Kind::Commit(txn::bounds::Bounds {
                ops: vec![
                    transaction(2, vec![append_to("a", b'1'), get("d")]),
                    transaction(3, vec![append_to("d", b'2'), get("a")]),
                ],
                ..two_phase_commit()
            }),
        },
        Named {
            name: "two-phase-commit-side",
            about: "as two-phase-commit, but both have the same home shard",
            kind: Kind::Commit(same_home()),
        },
        Named {
            name: "two-phase-commit-slow",
            about: "as two-phase-commit with one try each, and either may take too long",
            kind: Kind::Commit(txn::bounds::Bounds {
                tries: [1; 3],
                expires: 2,
                late: 2,
                ..two_phase_commit()
            }),
        },
        Named {
            name: "two-phase-commit-single",
            about: "a transaction that may take too long, a write of one of its keys, a read of both",
            kind: Kind::Commit(txn::bounds::Bounds { expires: 1, ..with_single() }),
        },
        Named {
            name: "two-phase-commit-legacy",
            about: "as two-phase-commit-side, in groups that have no bundles yet",
            kind: Kind::Commit(txn::bounds::Bounds { rules: Rules::Legacy, ..same_home() }),
        },
        Named {
            name: "move-during-commit",
            about: "a transaction with two tries, while either shard moves or stays after all; maps are old",
            kind: Kind::Commit(move_during_commit()),
        },
        Named {
            name: "move-during-commit-two",
            about: "the two transactions of two-phase-commit, one try each, while either shard moves",
            kind: Kind::Commit(txn::bounds::Bounds {
                ops: two_phase_commit().ops,
                tries: [1; 3],
                expires: 1,
                late: 1,
                cancels: false,
                ..move_during_commit()
            }),
        },
        Named {
            name: "move-during-commit-single",
            about: "the operations of two-phase-commit-single, while either shard moves",
            kind: Kind::Commit(txn::bounds::Bounds {
                late: 0,
                moves: move_during_commit().moves,
                ..with_single()
            }),
        },
        Named {
            name: "naive-replication",
            about: "a server answers and then copies: after a crash, an acknowledged write is lost",
            kind: Kind::Naive(replication()),
        },
        Named {
            name: "primary-and-backup",
            about: "numbered views of three servers, which crash or are taken for dead; messages come late",
            kind: Kind::Backup(replication()),
        },
    ]
}

/// Finds a model by its name, or by that of a model that it has replaced.
pub fn named(name: &str) -> Option<Named> {
    let name = ALIASES.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| new);
    with_deep().into_iter().find(|model| model.name == name)
}

/// Two candidates, one value each, two slots, no crashes.
pub fn consensus() -> Bounds {
    Bounds {
        campaigns: [1, 1, 0],
        proposals: [1, 1, 0],
        last_slot: Slot(2),
        crashes: 0,
        checkpoints: 0,
        changes: FIXED,
        before: &[],
        queue: 0,
        crashing: [true; 3],
        prompt: false,
        fetching: &[],
        pre_vote: false,
        timers: &[],
        lost: UNHEEDED,
        bug: None,
        compares_bugs: false,
    }
}

/// Two candidates and one slot. A quorum needs the answers of two other nodes.
pub fn five_replicas() -> Bounds {
    Bounds { changes: Changes { voters: &[1, 2, 3, 4, 5], ..FIXED }, last_slot: Slot(1), ..consensus() }
}

/// One slot, and a pre-vote before each ballot.
pub fn pre_vote() -> Bounds {
    Bounds {
        last_slot: Slot(1),
        pre_vote: true,
        timers: &[Timer::LeaderSilent],
        lost: &["PreVoteNo", "Heartbeat", "HeartbeatAck", "Preempted"],
        ..consensus()
    }
}

/// One slot, and crashes between a step and its sync.
pub fn recovery() -> Bounds {
    Bounds { last_slot: Slot(1), crashes: 3, queue: 1, ..consensus() }
}

/// Node 1 leads; node 2 is the next leader, and writes. The clocks of nodes 2 and 3 are as fast as possible.
pub fn lease() -> lease::bounds::Bounds {
    lease::bounds::Bounds {
        ticks: 3,
        rates: [&[SLOW, FAST], &[FAST], &[FAST]],
        campaigns: [1, 1, 0],
        proposals: [0, 1, 0],
        heartbeats: [1, 0, 0],
        reads: [0; 3],
        follower_reads: [0; 3],
        crashes: [0; 3],
        timers: &[],
        transfers: 0,
        changes: FIXED,
        bug: None,
    }
}

/// Node 2 is the next leader and writes, and node 3 reads. The only tick is as long as a lease.
pub fn follower_reads() -> lease::bounds::Bounds {
    lease::bounds::Bounds {
        ticks: 1,
        rates: [&[2 * SLOW], &[2 * FAST], &[2 * FAST]],
        heartbeats: [0; 3],
        follower_reads: [0, 0, 1],
        ..lease()
    }
}

/// The slowest clock for node 1, the fastest for the others.
pub fn worst() -> [&'static [u64]; 3] {
    [&[SLOW], &[FAST], &[FAST]]
}

/// Node 1 alone has voted for an entry in slot 1 that wasn't chosen. Node 2 leads at the next ballot, has had
/// another value chosen in slot 1, and has dropped it from memory. So node 1 may need a snapshot.
pub fn snapshot() -> Bounds {
    Bounds {
        campaigns: [1, 1, 0],
        proposals: [1, 2, 0],
        crashes: 1,
        checkpoints: 1,
        queue: 0,
        before: &[
            (0, Before::Expired(Timer::Election)),
            (1, Before::Deliver("Prepare")),
            (0, Before::Deliver("Promise")),
            (0, Before::Propose),
            (0, Before::Lose),
            (1, Before::Expired(Timer::Election)),
            (2, Before::Deliver("Prepare")),
            (1, Before::Deliver("Promise")),
            (1, Before::Lose),
            (1, Before::Propose),
            (2, Before::Deliver("Accept")),
            (1, Before::Deliver("Accepted")),
        ],
        timers: &[Timer::CatchUp],
        ..consensus()
    }
}

/// Node 1 leads, elected by itself and node 2, and proposes for two slots at a time.
pub fn leader_change() -> Bounds {
    Bounds {
        proposals: [2, 0, 0],
        before: &[
            (0, Before::Expired(Timer::Election)),
            (1, Before::Deliver("Prepare")),
            (0, Before::Deliver("Promise")),
            (0, Before::Lose),
        ],
        ..consensus()
    }
}

/// Two requests of one client and one of another; all log times from 0 to 3.
pub fn exactly_once() -> once::bounds::Bounds {
    once::bounds::Bounds {
        ops: vec![append(2, 1, "a", b'1'), append(2, 2, "a", b'2'), append(3, 1, "a", b'4')],
        last_time: 3,
        clients: 2,
        window: 3,
        gives_up: true,
        bug: None,
    }
}

/// A key that lives for 2 ms is written and renewed.
pub fn expiry() -> expiry::bounds::Bounds {
    let key = || expiry::bounds::KEY.into();
    let ttl_ms = expiry::bounds::TTL;
    let put = Op::PutFor { key: key(), value: vec![b'1'], ttl_ms };
    let renew = Op::Expire { key: key(), ttl_ms: Some(ttl_ms) };
    expiry::bounds::Bounds {
        requests: vec![request(2, 1, put), request(3, 1, renew)],
        last_time: 6,
        elections: 3,
        locks: true,
        moves: false,
        ahead: 0,
        commits: false,
    }
}

/// Two clients that want the same lock. There is time for the lock to expire.
pub fn claims() -> claims::bounds::Bounds {
    claims::bounds::Bounds { requests: [2, 2], last_time: 4, pauses: true, jump: 1, bug: None }
}

/// Each of two keys is written and deleted, while their shard moves.
pub fn watch() -> watch::bounds::Bounds {
    use watch::bounds::Write::{Delete, Put};
    watch::bounds::Bounds { writes: [&[Delete, Put], &[Put, Delete]], kept: 2, moves: true }
}

/// [`watch()`] with three writes.
pub fn watch_of_three() -> watch::bounds::Bounds {
    use watch::bounds::Write::{Delete, Put};
    watch::bounds::Bounds { writes: [&[Put], &[Put, Delete]], ..watch() }
}

/// Two clients with three operations on two keys. The shard moves to the other group and back.
pub fn handoff() -> handoff::bounds::Bounds {
    let delete = request(3, 1, Op::Delete { key: "b".into() });
    let last = Request { ack_through: Sequence(1), ..append(2, 2, "a", b'2') };
    handoff::bounds::Bounds {
        before: vec![append(1, 1, "b", b'0')],
        ops: vec![append(2, 1, "a", b'1'), delete, last],
        moves: vec![1, 0],
        freeze_lag: 0,
        ages: false,
        bug: None,
    }
}

/// [`handoff()`] without the last operation.
pub fn handoff_of_two() -> handoff::bounds::Bounds {
    let mut bounds = handoff();
    bounds.ops.truncate(2);
    bounds
}

/// Two transactions that append to the same two keys, in opposite order; the first is the older one.
pub fn two_phase_commit() -> txn::bounds::Bounds {
    txn::bounds::Bounds {
        ops: vec![
            transaction(2, vec![append_to("a", b'1'), append_to("d", b'1')]),
            transaction(3, vec![append_to("d", b'2'), append_to("a", b'2')]),
        ],
        tries: [2; 3],
        expires: 0,
        forgets: false,
        late: 1,
        moves: &[],
        cancels: false,
        rules: Rules::Bundles,
        bug: None,
    }
}

/// Two transactions that append to the same two keys in the same order, and so have one coordinator.
pub fn same_home() -> txn::bounds::Bounds {
    txn::bounds::Bounds {
        ops: vec![
            transaction(2, vec![append_to("a", b'1'), append_to("d", b'1')]),
            transaction(3, vec![append_to("a", b'2'), append_to("d", b'2')]),
        ],
        ..two_phase_commit()
    }
}

/// One transaction, a write of one of its keys, and a transaction that only reads; one try each.
pub fn with_single() -> txn::bounds::Bounds {
    let mut bounds = txn::bounds::Bounds { tries: [1; 3], ..two_phase_commit() };
    bounds.ops.truncate(1);
    bounds.ops.push(single(3, "d", b'2'));
    bounds.ops.push(transaction(4, vec![get("a"), get("d")]));
    bounds
}

/// One transaction, while either shard moves. Everything that is sent may arrive at either group.
pub fn move_during_commit() -> txn::bounds::Bounds {
    txn::bounds::Bounds {
        ops: two_phase_commit().ops[..1].to_vec(),
        expires: 2,
        late: 2,
        moves: &[ShardId(0), ShardId(1)],
        cancels: true,
        ..two_phase_commit()
    }
}

/// One client with two requests, for both protocols of the crate `replication`.
pub fn replication() -> pair::Bounds {
    pair::Bounds { requests: 2, crashes: 2, views: 3, bug: None }
}
