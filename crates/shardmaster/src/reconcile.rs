//! Reconciles the actual with the desired group of each shard (P8, and the [rules](crate#rules) "unique epochs" and
//! "one move").
//!
//! After each command the two are compared. A shard has at most one move in progress. Only a report of its
//! destination changes the actual owner. A report has no effect if it names another epoch, comes from a group
//! that isn't involved, or is late.
//!
//! A move may leave an orphaned copy: a frozen one at the source, or a staged one at a destination that isn't
//! needed any more. It is kept in `remnants` until its group reports that it was dropped. The next move of
//! the shard needn't wait for this, unless it goes to that group.
//!
//! Nothing waits for a group that owns no shard and doesn't answer (P25): see [`Master::suspend`]. The exception is a move
//! whose source has frozen its copy. The destination may serve already, so only its report ends that move.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use paxos::ids::GroupId;
use paxos::mutants::{self, Mutant};

use crate::group::{Group, GroupState};
use crate::ids::{Epoch, GroupRef, Owner, ShardId};
use crate::limits::SMALL_MOVES_PER_PAIR;
use crate::master::{Master, Row};
use crate::moves::{Move, OrphanedCopy, Phase, RemnantKind, Step};
use crate::orders::Report;

/// Why a shard that isn't at its desired group has no move yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    Paused,
    Joining(GroupId),
    NotActive(GroupId),
    Remnant { group: GroupId, epoch: Epoch },
    Pair { from: GroupId, to: GroupId, moves: u64 },
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wait::Paused => write!(f, "moves are paused"),
            Wait::Joining(group) => write!(f, "group {} is joining: no leader has reported yet", group.0),
            Wait::NotActive(group) => write!(f, "group {} isn't active", group.0),
            Wait::Remnant { group, epoch } => {
                write!(f, "group {} hasn't released its older copy {epoch}", group.0)
            }
            Wait::Pair { from, to, moves } => {
                write!(f, "{moves} moves from group {} to group {} go first", from.0, to.0)
            }
        }
    }
}

/// Number of moves in progress for each ordered pair of groups.
pub(crate) type Pairs = BTreeMap<(GroupId, GroupId), u64>;

impl Master {
    pub(crate) fn on_report(&mut self, from: GroupRef, report: &Report) {
        match *report {
            Report::Active => self.on_active(from),
            Report::Retired => self.on_retired(from),
            Report::Released { shard, epoch } => {
                self.drop_remnant(from, shard, epoch, RemnantKind::Frozen);
            }
            Report::Abandoned { shard, epoch } => {
                // The destination either cleans up after a move that has ended, or gives up one in progress.
                if !self.drop_remnant(from, shard, epoch, RemnantKind::Staged) {
                    self.step_move(shard, epoch, from, report);
                }
            }
            Report::Moved { shard, epoch }
            | Report::Cancelled { shard, epoch }
            | Report::Frozen { shard, epoch } => self.step_move(shard, epoch, from, report),
        }
    }

    fn on_active(&mut self, from: GroupRef) {
        if let Some(group) = self.groups.get_mut(&from.group)
            && group.group_ref == from
            && group.state == GroupState::Joining
            && self.tenancy.admits(group)
        {
            group.state = GroupState::Active;
            self.routing_version += 1;
        }
    }

    fn on_retired(&mut self, from: GroupRef) {
        let retiring = |group: &Group| group.group_ref == from && group.state == GroupState::Retiring;
        if self.groups.get(&from.group).is_some_and(retiring) {
            self.end_group(from);
        }
    }

    fn end_group(&mut self, group_ref: GroupRef) {
        self.tenancy.installed.remove(&group_ref);
        self.remove_group(group_ref.group);
        self.routing_version += 1;
    }

    /// Stops waiting for a group that doesn't answer, if it owns no shard. Safe even if the group is alive.
    pub(crate) fn suspend(&mut self, group_ref: GroupRef) {
        let id = group_ref.group;
        let Some(group) = self.groups.get(&id).filter(|group| group.group_ref == group_ref) else { return };
        if self.owns_shard(id) || mutants::is_on(Mutant::EmptyGroupAwaited) {
            return;
        }
        match group.state {
            GroupState::Active => {
                self.set_state(id, GroupState::Suspended);
                self.routing_version += 1;
            }
            GroupState::Leaving | GroupState::Retiring if !self.has_move_to(id) => self.end_group(group_ref),
            GroupState::Leaving | GroupState::Retiring | GroupState::Joining | GroupState::Suspended => {}
        }
    }

    fn drop_remnant(&mut self, group_ref: GroupRef, shard: ShardId, epoch: Epoch, kind: RemnantKind) -> bool {
        let place = (shard, group_ref);
        let there = self.remnants.get(&place).is_some_and(|r| r.epoch == epoch && r.kind == kind);
        if there {
            self.remnants.remove(&place);
        }
        there
    }

    fn step_move(&mut self, shard: ShardId, epoch: Epoch, from: GroupRef, report: &Report) {
        // Reports arrive late and twice. The epoch tells whether this one is about the present move (P8).
        let Some(moving) = self.moves.get(&shard).copied().filter(|moving| moving.epoch == epoch) else {
            return;
        };
        match moving.on(from, report, self.is_wanted(&moving)) {
            Step::Stay => {}
            Step::Enter(phase) => {
                self.moves.insert(shard, Move { phase, ..moving });
            }
            Step::Complete => {
                // The destination serves already. Record that for routing, and have the source drop its frozen copy.
                self.moves.remove(&shard);
                self.leave_behind(OrphanedCopy {
                    shard,
                    group_ref: moving.from,
                    epoch,
                    kind: RemnantKind::Frozen,
                });
                self.set_owner(shard, Owner { group: moving.to, epoch });
            }
            // The source keeps the shard, so the routing doesn't change.
            Step::End { staged } => {
                self.moves.remove(&shard);
                if staged {
                    self.leave_behind(OrphanedCopy {
                        shard,
                        group_ref: moving.to,
                        epoch,
                        kind: RemnantKind::Staged,
                    });
                }
            }
        }
    }

    /// Records an orphaned copy. A group has at most one of a shard, because the shard can't move to it again
    /// before that copy is dropped.
    fn leave_behind(&mut self, remnant: OrphanedCopy) {
        let before = self.remnants.insert((remnant.shard, remnant.group_ref), remnant);
        assert!(before.is_none(), "unique epochs: a group holds one copy of a shard that it is to drop");
    }

    fn set_owner(&mut self, shard: ShardId, owner: Owner) {
        if let Some(row) = self.rows.get_mut(usize::from(shard.0)) {
            assert!(row.owner.epoch < owner.epoch, "unique epochs: the epoch of a shard's owner grows");
            row.owner = owner;
            self.routing_version += 1;
        }
    }

    /// Updates moves and groups after a command.
    pub(crate) fn settle(&mut self) {
        // First decide which moves are still wanted. A group retires last, when no move can need it any more.
        self.end_suspensions();
        self.cancel_unwanted();
        self.start_moves();
        self.retire_idle();
    }

    fn end_suspensions(&mut self) {
        let suspended = self.groups.values().filter(|group| group.state == GroupState::Suspended);
        let suspended: Vec<GroupRef> = suspended.map(|group| group.group_ref).collect();
        for group_ref in suspended {
            if self.owns_shard(group_ref.group) {
                self.set_state(group_ref.group, GroupState::Active);
                self.routing_version += 1;
            } else if !self.has_move_to(group_ref.group) {
                self.rejoin(group_ref);
            }
        }
    }

    /// Whether the shard should still go to the destination of its move.
    fn is_wanted(&self, moving: &Move) -> bool {
        let to = moving.to.group;
        self.desired(moving.shard) == Some(to)
            && self.groups.get(&to).is_some_and(|group| group.state != GroupState::Suspended)
    }

    fn cancel_unwanted(&mut self) {
        // The move can't simply be removed, because its source may have frozen the shard already.
        let unwanted = |moving: &&Move| moving.phase == Phase::Ordered && !self.is_wanted(moving);
        let unwanted: Vec<Move> = self.moves.values().filter(unwanted).copied().collect();
        for moving in unwanted {
            self.moves.insert(moving.shard, Move { phase: Phase::Cancelling, ..moving });
        }
    }

    fn start_moves(&mut self) {
        let mut pairs = self.pairs();
        for (shard, row) in self.misplaced_shards() {
            if self.waits(shard, &row, &pairs).is_none() {
                *pairs.entry((row.owner.group.group, row.desired)).or_default() += 1;
                self.start_move(shard, &row);
            }
        }
    }

    /// Starts moves beyond the usual limit of their pairs of groups.
    pub(crate) fn start_small_moves(&mut self, shards: &[ShardId]) {
        let shards: BTreeSet<&ShardId> = shards.iter().collect();
        let mut pairs = self.pairs();
        for (shard, row) in self.misplaced_shards().into_iter().filter(|(shard, _)| shards.contains(shard)) {
            if let Some(Wait::Pair { from, to, moves }) = self.waits(shard, &row, &pairs)
                && moves < SMALL_MOVES_PER_PAIR
            {
                pairs.insert((from, to), moves + 1);
                self.start_move(shard, &row);
            }
        }
    }

    fn start_move(&mut self, shard: ShardId, row: &Row) {
        let Some(to) = self.groups.get(&row.desired).map(|group| group.group_ref) else { return };
        let moving = Move { shard, epoch: row.next_epoch, from: row.owner.group, to, phase: Phase::Ordered };
        self.moves.insert(shard, moving);
        // An epoch is used once, even if its move is cancelled. So groups can tell late commands from new ones (P8).
        if let Some(row) = self.rows.get_mut(usize::from(shard.0)) {
            row.next_epoch = Epoch(row.next_epoch.0 + 1);
        }
    }

    /// Shards that aren't at their desired group and have no move in progress, in ascending order.
    pub(crate) fn misplaced_shards(&self) -> Vec<(ShardId, Row)> {
        self.shard_rows()
            .filter(|(shard, row)| row.desired != row.owner.group.group && !self.moves.contains_key(shard))
            .collect()
    }

    /// Number of moves in progress for each ordered pair of groups.
    pub(crate) fn pairs(&self) -> Pairs {
        let mut pairs = Pairs::new();
        for moving in self.moves.values() {
            *pairs.entry((moving.from.group, moving.to.group)).or_default() += 1;
        }
        pairs
    }

    /// Why a shard can't start to move now; `None` if it can.
    pub(crate) fn waits(&self, shard: ShardId, row: &Row, pairs: &Pairs) -> Option<Wait> {
        if self.paused {
            return Some(Wait::Paused);
        }
        let Some(group) = self.groups.get(&row.desired) else { return Some(Wait::NotActive(row.desired)) };
        match group.state {
            GroupState::Joining => return Some(Wait::Joining(row.desired)),
            GroupState::Leaving | GroupState::Retiring | GroupState::Suspended => {
                return Some(Wait::NotActive(row.desired));
            }
            GroupState::Active => {}
        }
        // A group has room for only one copy of a shard.
        if let Some(remnant) = self.remnants.get(&(shard, group.group_ref)) {
            return Some(Wait::Remnant { group: row.desired, epoch: remnant.epoch });
        }
        let from = row.owner.group.group;
        let to = row.desired;
        let moves = pairs.get(&(from, to)).copied().unwrap_or_default();
        (moves >= self.limits.moves_per_pair).then_some(Wait::Pair { from, to, moves })
    }

    /// Retires leaving groups that have no shards and no copies left, and that no shard can move to.
    fn retire_idle(&mut self) {
        let leaving = |state: GroupState| state == GroupState::Leaving;
        if !self.groups.values().any(|group| leaving(group.state)) {
            return;
        }
        let mut busy: BTreeSet<GroupId> = BTreeSet::new();
        for (_, row) in self.shard_rows() {
            busy.extend([row.desired, row.owner.group.group]);
        }
        busy.extend(self.moves.values().flat_map(|moving| [moving.from.group, moving.to.group]));
        busy.extend(self.remnants.values().map(|remnant| remnant.group_ref.group));
        let idle =
            |(id, group): (&GroupId, &Group)| (leaving(group.state) && !busy.contains(id)).then_some(*id);
        let idle: Vec<GroupId> = self.groups.iter().filter_map(idle).collect();
        for id in idle {
            if let Some(group) = self.groups.get_mut(&id) {
                group.state = GroupState::Retiring;
                self.routing_version += 1;
            }
        }
    }
}
