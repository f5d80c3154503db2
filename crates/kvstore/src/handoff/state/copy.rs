//! The copy of a shard in a group, and the access through which it is changed.

use std::sync::Arc;

use paxos::mutants::{self, Mutant};
use shardmaster::ids::{Epoch, ShardId};

use super::{Moving, Phase};
use crate::command::Reply;
use crate::digest::StateDigest;
use crate::extensions::types::{MirrorState, Mirrored, Role, Staged};
use crate::handoff::DirtyItem;
use crate::key::Key;
use crate::session::{Context, Head};
use crate::shard::Shard;
use crate::txn::{ChangesView, Record, Txns};

/// A copy of the shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShardCopy {
    /// Epoch from which the copy serves, or will serve if it is still staging.
    pub(crate) epoch: Epoch,
    pub(crate) shard: Arc<Shard>,
    pub(crate) phase: Phase,
    /// `None` if the shard was never mirrored to or from another cluster.
    pub(crate) mirror: Option<Arc<Mirrored>>,
}

impl ShardCopy {
    /// An empty copy.
    pub(super) fn new(shard: ShardId, epoch: Epoch, phase: Phase) -> ShardCopy {
        ShardCopy { epoch, shard: Arc::new(Shard::new(shard)), phase, mirror: None }
    }

    pub(crate) fn open(&mut self) -> Open<'_> {
        let moving = match &mut self.phase {
            Phase::Moving(moving) => Some(Arc::make_mut(moving)),
            Phase::Serving | Phase::Frozen(_) | Phase::Staging(_) => None,
        };
        Open { shard: Arc::make_mut(&mut self.shard), moving }
    }

    /// Whether nothing is in progress that can't move with the shard.
    pub(super) fn may_freeze(&self) -> bool {
        self.shard.txns().may_freeze()
            && (self.staged().is_none() || mutants::is_on(Mutant::StagedRoundLeftBehind))
    }

    /// Whether the copy freezes as soon as its destination has caught up.
    pub(crate) fn is_about_to_freeze(&self) -> bool {
        matches!(&self.phase, Phase::Moving(moving) if moving.ceiling.is_some()) && self.may_freeze()
    }

    /// Whether a mirror keeps the copy from serving (P15).
    #[inline]
    pub(super) fn is_stopped(&self) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| match mirror.state.role {
            Role::Unpaired | Role::Primary => false,
            Role::Paused(_) => !mutants::is_on(Mutant::ServesWhilePaused),
            Role::Secondary | Role::Deposed => !mutants::is_on(Mutant::SecondaryServes),
        })
    }

    /// The led time at which the pause of a switchover ends, in ms.
    pub(crate) fn paused_until(&self) -> Option<u64> {
        let Role::Paused(until_ms) = self.mirror.as_ref()?.state.role else { return None };
        Some(until_ms.saturating_add_signed(self.shard.offset_ms().saturating_neg()))
    }

    pub(crate) fn mirror_state(&self) -> MirrorState {
        self.mirror.as_ref().map(|mirror| mirror.state).unwrap_or_default()
    }

    /// Number of rounds that a mirror has installed.
    pub(crate) fn rounds(&self) -> u64 {
        self.mirror.as_ref().map_or(0, |mirror| mirror.state.rounds)
    }

    /// The round of a mirror that is being staged.
    pub(crate) fn staged(&self) -> Option<&Staged> {
        self.mirror.as_ref()?.staged.as_ref()
    }
}

/// A copy, open for changes. While the copy moves, each change is added to the dirty index.
pub(crate) struct Open<'a> {
    shard: &'a mut Shard,
    moving: Option<&'a mut Moving>,
}

impl Open<'_> {
    pub(crate) fn shard(&self) -> &Shard {
        self.shard
    }

    /// Whether changes also go to the dirty index of a move.
    pub(crate) fn is_moving(&self) -> bool {
        self.moving.is_some()
    }

    /// Whether the copy waits for its transactions to end before it freezes.
    pub(crate) fn is_draining(&self) -> bool {
        self.moving.as_ref().is_some_and(|moving| moving.draining.is_some())
    }

    /// Whether this many more changes are allowed now.
    pub(crate) fn has_room(&self, changes: u64) -> bool {
        self.moving.as_ref().is_none_or(|moving| moving.has_room(changes))
    }

    /// Makes the changes of a transaction. `led_ms` is the group's led time.
    pub(crate) fn install(&mut self, changes: ChangesView<'_>, led_ms: u64) {
        for (key, value, expiry) in changes.writes() {
            if self.shard.install_write(key, value, expiry, led_ms) {
                self.touch(|| DirtyItem::Key(Key::from(key)));
            }
        }
        for (key, expiry) in changes.other_expiries() {
            if self.shard.expire(key, expiry, led_ms) {
                self.touch(|| DirtyItem::Key(Key::from(key)));
            }
        }
    }

    /// Removes a key that has expired.
    pub(crate) fn remove_expired(&mut self, key: &[u8]) {
        self.shard.remove_expired(key);
        self.touch(|| DirtyItem::Key(Key::from(key)));
    }

    /// Drops expired session rows until it has done this much work, and returns the work. Each checked row counts as one,
    /// and so does each freed KiB.
    pub(crate) fn sweep_sessions(&mut self, context: &Context<'_>, work_max: u64) -> u64 {
        let mut work = 0;
        while work < work_max && self.has_room(1) && self.shard.sessions().may_have_expired(context) {
            let bytes_before = self.shard.digest().bytes;
            if let Some(client) = self.shard.sweep_session(context) {
                self.touch(|| DirtyItem::Row(client));
            }
            work += 1 + (bytes_before - self.shard.digest().bytes) / 1024;
        }
        work
    }

    /// Records the changes of the shard until a led time.
    pub(crate) fn watch(&mut self, until_ms: u64, previous: bool) {
        self.shard.watch(until_ms, previous);
    }

    /// Records the reply to a transaction. Without a reply, it only updates the floor and the newest stamp of
    /// the client's row.
    pub(crate) fn record(&mut self, head: &Head, context: &Context<'_>, reply: Option<&Reply>) {
        self.shard.record(head, context, reply);
        self.touch(|| DirtyItem::Row(head.client));
    }

    /// Replaces the transaction record with this number, or removes it.
    pub(crate) fn set_record(&mut self, number: u64, record: Option<Record>) {
        // An undecided record doesn't move with the shard.
        let moves = record.as_ref().is_none_or(|record| !record.is_undecided());
        self.shard.change_txns(|shard, txns, digest| txns.set_record(shard, number, record, digest));
        if moves {
            self.touch(|| DirtyItem::Record(number));
        }
    }

    /// Changes locks or waiting requests, which don't move with the shard.
    pub(crate) fn change_txns<T>(
        &mut self,
        change: impl FnOnce(ShardId, &mut Txns, &mut StateDigest) -> T,
    ) -> T {
        self.shard.change_txns(change)
    }

    pub(crate) fn touch(&mut self, item: impl FnOnce() -> DirtyItem) {
        if let Some(moving) = &mut self.moving {
            moving.dirty.touch(self.shard.id(), item());
        }
    }
}
