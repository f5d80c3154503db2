//! The orders that the shardmaster's leader sends to groups. They are computed from applied state alone (the
//! [rule](crate#rules) "derived duties"), so a new leader computes the same ones. An order is repeated until the
//! corresponding report has been applied.

use bincode::{Decode, Encode};
use paxos::mutants::{self, Mutant};

use crate::group::GroupState;
use crate::ids::GroupRef;
use crate::master::Master;
use crate::moves::{Move, OrphanedCopy, Phase, RemnantKind};
use crate::orders::Order;

/// An order and its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Duty {
    /// The group that gets the order through its log.
    pub to: GroupRef,
    /// The order.
    pub order: Order,
}

impl Master {
    /// All open orders: one for each move in progress, each orphaned copy, and each group that joins or
    /// retires. Linear in their number and in the number of groups.
    pub fn duties(&self) -> Vec<Duty> {
        let groups = self.groups.values().filter_map(|group| match group.state {
            GroupState::Joining => {
                self.tenancy.admits(group).then_some(Duty { to: group.group_ref, order: Order::Greet })
            }
            GroupState::Retiring => Some(Duty { to: group.group_ref, order: Order::Retire }),
            GroupState::Active | GroupState::Leaving | GroupState::Suspended => None,
        });
        let moves = self.moves.values().map(Move::duty);
        let too_early = self.moves.values().filter(|_| mutants::is_on(Mutant::ReleasedBeforeMoved));
        let too_early = too_early.map(|moving| {
            let Move { shard, epoch, from, .. } = *moving;
            Duty { to: from, order: Order::Release { shard, epoch } }
        });
        let remnants = self.remnants.values().map(OrphanedCopy::duty);
        groups.chain(moves).chain(too_early).chain(remnants).collect()
    }
}

impl Move {
    fn duty(&self) -> Duty {
        let Move { shard, epoch, from, to, phase } = *self;
        match phase {
            Phase::Ordered => Duty { to, order: Order::Stage { shard, epoch, from } },
            Phase::Cancelling | Phase::Recalling => Duty { to: from, order: Order::Cancel { shard, epoch } },
            Phase::Abandoning => Duty { to, order: Order::Abandon { shard, epoch } },
            Phase::Thawing => Duty { to: from, order: Order::Thaw { shard, epoch } },
        }
    }
}

impl OrphanedCopy {
    fn duty(&self) -> Duty {
        let OrphanedCopy { shard, group_ref, epoch, kind } = *self;
        match kind {
            RemnantKind::Frozen => Duty { to: group_ref, order: Order::Release { shard, epoch } },
            RemnantKind::Staged => Duty { to: group_ref, order: Order::Abandon { shard, epoch } },
        }
    }
}
