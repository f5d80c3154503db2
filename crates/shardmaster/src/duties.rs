//! The orders that the shardmaster's leader sends to groups. They are computed from applied state alone (the
//! [rule](crate#rules) "derived duties"), so a new leader computes the same ones. An order is repeated until the
//! corresponding report has been applied.

use std::iter;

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
    /// All open orders: for the moves in progress, the orphaned copies, and the groups that join or retire.
    /// Linear in their number and in the number of groups.
    pub fn duties(&self) -> Vec<Duty> {
        let groups = self.groups.values().filter_map(|group| match group.state {
            GroupState::Joining => {
                self.tenancy.admits(group).then_some(Duty { to: group.group_ref, order: Order::Greet })
            }
            GroupState::Retiring => Some(Duty { to: group.group_ref, order: Order::Retire }),
            GroupState::Active | GroupState::Leaving | GroupState::Suspended => None,
        });
        let moves = self.moves.values().flat_map(Move::duties);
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
    fn duties(&self) -> impl Iterator<Item = Duty> {
        let Move { shard, epoch, from, to, phase } = *self;
        let stage = Duty { to, order: Order::Stage { shard, epoch, from } };
        let duty = match phase {
            Phase::Ordered => stage,
            Phase::Cancelling | Phase::Recalling => Duty { to: from, order: Order::Cancel { shard, epoch } },
            Phase::Abandoning => Duty { to, order: Order::Abandon { shard, epoch } },
            Phase::Thawing => Duty { to: from, order: Order::Thaw { shard, epoch } },
        };
        // The destination may serve already. If the source is lost, only its `Moved` can end the move (P25). It reports
        // that in answer to its first order, which could arrive late anyway.
        iter::once(duty).chain((phase == Phase::Cancelling).then_some(stage))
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
