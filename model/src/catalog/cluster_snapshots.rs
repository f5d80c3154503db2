//! The models of cluster snapshots.

use crate::catalog::Named;
use crate::cluster_snapshot::bounds::Bounds;
use crate::cluster_snapshot::bounds::Operation::{Append, AppendBoth, Get};
use crate::kind::Kind;

pub(super) fn all() -> Vec<Named> {
    vec![
        Named {
            name: "cut",
            about: "a snapshot of two groups, with a write and a read at each; a group may open by itself",
            kind: Kind::ClusterSnapshot(writes_and_reads()),
        },
        Named {
            name: "cut-rivals",
            about: "two coordinators take a snapshot each, with a write at each group",
            kind: Kind::ClusterSnapshot(Bounds { coordinators: 2, ..two_writes() }),
        },
        Named {
            name: "cut-commit",
            about: "a snapshot during a transaction over both groups, a read and a write; a Prepare comes late",
            kind: Kind::ClusterSnapshot(Bounds {
                ops: &[AppendBoth, Get(0), Append(1)],
                late: 1,
                ..writes_and_reads()
            }),
        },
        Named {
            name: "cut-bundle",
            about: "a snapshot during a bundle of two transactions and a read; a Prepare comes late",
            kind: Kind::ClusterSnapshot(Bounds {
                ops: &[AppendBoth, AppendBoth, Get(1)],
                late: 1,
                ..writes_and_reads()
            }),
        },
        Named {
            name: "cut-join",
            about: "a snapshot while the second group joins and gets a shard, with a write to each shard",
            kind: Kind::ClusterSnapshot(Bounds { joins: true, moves: Some(1), ..two_writes() }),
        },
        Named {
            name: "cut-commit-move",
            about: "a snapshot during a transaction, while its other shard moves to the group of its home shard",
            kind: Kind::ClusterSnapshot(Bounds {
                ops: &[AppendBoth],
                moves: Some(1),
                timeouts: false,
                ..writes_and_reads()
            }),
        },
    ]
}

/// One cluster snapshot, and a write and a read at each group.
pub fn writes_and_reads() -> Bounds {
    let ops = &[Append(0), Append(1), Get(0), Get(1)];
    Bounds { ops, coordinators: 1, timeouts: true, late: 0, joins: false, moves: None }
}

/// [`writes_and_reads()`] without the reads.
pub fn two_writes() -> Bounds {
    Bounds { ops: &[Append(0), Append(1)], ..writes_and_reads() }
}
