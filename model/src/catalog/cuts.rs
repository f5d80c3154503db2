//! The models of cluster snapshots.

use crate::catalog::Named;
use crate::cut::bounds::Bounds;
use crate::cut::bounds::Operation::{Append, AppendBoth, Get};
use crate::kind::Kind;

pub(super) fn all() -> Vec<Named> {
    vec![
        Named {
            name: "cut",
            about: "a cut of two groups, with a write and a read at each; a group may open by itself",
            kind: Kind::Cut(cut()),
            states: 34_599,
        },
        Named {
            name: "cut-rivals",
            about: "two coordinators take a cut each, with a write at each group",
            kind: Kind::Cut(Bounds { cuts: 2, ..two_writes() }),
            states: 179_970,
        },
        Named {
            name: "cut-commit",
            about: "a cut during a transaction over both groups, a read and a write; a Prepare comes late",
            kind: Kind::Cut(Bounds { ops: &[AppendBoth, Get(0), Append(1)], late: 1, ..cut() }),
            states: 726_534,
        },
        Named {
            name: "cut-join",
            about: "a cut while the second group joins and gets a shard, with a write to each shard",
            kind: Kind::Cut(Bounds { joins: true, moves: Some(1), ..two_writes() }),
            states: 181_390,
        },
        Named {
            name: "cut-commit-move",
            about: "a cut during a transaction, while its other shard moves to the group of its home shard",
            kind: Kind::Cut(Bounds { ops: &[AppendBoth], moves: Some(1), timeouts: false, ..cut() }),
            states: 238_137,
        },
    ]
}

/// One cluster snapshot, and a write and a read at each group.
pub fn cut() -> Bounds {
    let ops = &[Append(0), Append(1), Get(0), Get(1)];
    Bounds { ops, cuts: 1, timeouts: true, late: 0, joins: false, moves: None }
}

/// [`cut()`] without the reads.
pub fn two_writes() -> Bounds {
    Bounds { ops: &[Append(0), Append(1)], ..cut() }
}
