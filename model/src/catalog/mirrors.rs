//! The models of a mirror.

use kvmirror::plan::Goal::{self, Failover, Rejoin, Remove, Settle, Start};
use kvstore::mirror::Side::{Source, Target};

use super::Named;
use crate::cluster_snapshot::bounds::Operation::{Append, AppendBoth};
use crate::kind::Kind;
use crate::mirror::bounds::{Bounds, PAUSE_MS};

const FORTH: Goal = Goal::Switchover(Target, PAUSE_MS);
const BACK: Goal = Goal::Switchover(Source, PAUSE_MS);

pub(super) fn all() -> Vec<Named> {
    let named = |name, about, bounds| Named { name, about, kind: Kind::Mirror(bounds) };
    let one_write = |processes| Bounds { ops: &[Append(1)], ..two_writes(processes) };
    let transaction = |processes| Bounds { ops: &[AppendBoth], ..two_writes(processes) };
    vec![
        named(
            "mirror",
            "a switchover and a rival rollback, with two writes and their retries; a pause ends early",
            Bounds { processes: &[FORTH, BACK], ..switchover() },
        ),
        named(
            "mirror-rounds",
            "two processes take a round each, and a third one fails over",
            two_writes(&[Settle, Settle, Failover(Target)]),
        ),
        named(
            "mirror-failovers",
            "a switchover, and a failover to each cluster",
            one_write(&[FORTH, Failover(Target), Failover(Source)]),
        ),
        named(
            "mirror-rejoin",
            "a failover, a rejoin, and a failover back, while both clusters take writes",
            two_writes(&[Failover(Target), Rejoin, Failover(Source)]),
        ),
        named(
            "mirror-commit",
            "a switchover and a rollback during a transaction; a Prepare comes late",
            transaction(&[FORTH, BACK]),
        ),
        named(
            "mirror-bundle",
            "a switchover during a bundle of two transactions; a pause ends early",
            Bounds { ops: &[AppendBoth; 2], ..switchover() },
        ),
        named(
            "mirror-move-source",
            "a switchover during a transaction, while a shard of the source moves",
            Bounds { moves: Some(Source), ..transaction(&[FORTH]) },
        ),
        named(
            "mirror-move-target",
            "a switchover during a transaction, while a shard of the target moves",
            Bounds { moves: Some(Target), ..transaction(&[FORTH]) },
        ),
        named(
            "mirror-pairing",
            "a process pairs the clusters and another one unpairs them, while either gets a write",
            Bounds { paired: false, ..one_write(&[Start, Remove]) },
        ),
        named(
            "mirror-remove",
            "a removal during a switchover",
            Bounds { processes: &[FORTH, Remove], ..switchover() },
        ),
    ]
}

/// These processes, and a write to each shard.
pub fn two_writes(processes: &'static [Goal]) -> Bounds {
    Bounds { paired: true, processes, ops: &[Append(0), Append(1)], timeouts: 0, moves: None }
}

/// One switchover, whose pause may end early.
pub fn switchover() -> Bounds {
    Bounds { timeouts: 1, ..two_writes(&[FORTH]) }
}

/// Small models that together reach every rule, with their names.
pub fn small() -> [(&'static str, Bounds); 4] {
    [
        ("switchover", switchover()),
        ("failovers", two_writes(&[Failover(Target), Rejoin])),
        ("rivals", Bounds { ops: &[Append(1)], ..two_writes(&[FORTH, Failover(Source), Failover(Target)]) }),
        ("move", Bounds { ops: &[AppendBoth], moves: Some(Target), ..two_writes(&[FORTH]) }),
    ]
}
