//! One move of a shard from its actual to its desired group: its phases, and the effect of each report (P8).
//! `reconcile` decides which moves there are.
//!
//! The destination of a move never changes. If a shard should no longer go to that destination, the
//! shardmaster asks the source to cancel the move, and acts on the source's report. Only the destination's
//! `Moved` completes a move.

use bincode::{Decode, Encode};

use crate::ids::{Epoch, GroupRef, ShardId};
use crate::orders::Report;

/// The phase of a move, as far as the shardmaster knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Phase {
    /// The destination has the order to copy the shard, until it reports `Moved`.
    Ordered,
    /// The source is asked to cancel. It may be too late.
    Cancelling,
    /// The destination has given up by itself. The source is asked to continue serving.
    Recalling,
    /// The source has frozen its copy. The destination is asked to give up, but may already have activated
    /// its copy.
    Abandoning,
    /// The destination has given up after the source froze its copy. The source is ordered to serve again.
    Thawing,
}

/// A move in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Move {
    /// The shard.
    pub shard: ShardId,
    /// Identifies the move and the copy that it creates.
    pub epoch: Epoch,
    /// The source. It serves the shard until `Moved`.
    pub from: GroupRef,
    /// The destination.
    pub to: GroupRef,
    /// The current phase.
    pub phase: Phase,
}

/// The kind of an orphaned copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum RemnantKind {
    /// The source's frozen copy, after `Moved`.
    Frozen,
    /// The destination's staging copy, after the source reported `Cancelled`.
    Staged,
}

/// A copy that its group must drop. Kept until the group reports that it did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct OrphanedCopy {
    /// The shard.
    pub shard: ShardId,
    /// The group with the copy.
    pub group_ref: GroupRef,
    /// The epoch of the move that left the copy.
    pub epoch: Epoch,
    /// The kind of the copy.
    pub kind: RemnantKind,
}

/// The effect of a report on a move.
pub(crate) enum Step {
    /// None.
    Stay,
    /// The move continues in this phase.
    Enter(Phase),
    /// The destination serves the shard.
    Complete,
    /// The source continues to serve the shard.
    End {
        /// Whether the destination still has a staging copy.
        staged: bool,
    },
}

impl Move {
    /// The effect of a report with this move's shard and epoch. `wanted` tells whether the destination is
    /// still the desired group.
    pub(crate) fn on(&self, from: GroupRef, report: &Report, wanted: bool) -> Step {
        use Phase::{Abandoning, Cancelling, Ordered, Recalling, Thawing};
        let source = from == self.from;
        let destination = from == self.to;
        match (report, self.phase) {
            // A destination that serves has won the race against any cancellation.
            (Report::Moved { .. }, Ordered | Cancelling | Abandoning) if destination => Step::Complete,
            // The destination will never serve this copy, so the source may continue, even after a freeze
            // (P8).
            (Report::Abandoned { .. }, Ordered | Cancelling) if destination => Step::Enter(Recalling),
            (Report::Abandoned { .. }, Abandoning) if destination => Step::Enter(Thawing),
            // The source serves, and will never freeze for this move.
            (Report::Cancelled { .. }, Ordered | Cancelling) if source => Step::End { staged: true },
            (Report::Cancelled { .. }, Recalling | Thawing) if source => Step::End { staged: false },
            // The source has frozen its copy, and the destination is desired again. Nothing was abandoned, so
            // the move can continue.
            (Report::Frozen { .. }, Cancelling) if source && wanted => Step::Enter(Ordered),
            (Report::Frozen { .. }, Cancelling) if source => Step::Enter(Abandoning),
            (Report::Frozen { .. }, Recalling) if source => Step::Enter(Thawing),
            // The report is late, repeated, or from another group.
            (
                Report::Moved { .. }
                | Report::Abandoned { .. }
                | Report::Cancelled { .. }
                | Report::Frozen { .. }
                | Report::Active
                | Report::Released { .. }
                | Report::Retired,
                Ordered | Cancelling | Recalling | Abandoning | Thawing,
            ) => Step::Stay,
        }
    }
}
