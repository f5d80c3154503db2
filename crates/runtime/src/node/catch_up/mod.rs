//! The state of catch-ups in one group: [`own`] if this replica lags, and [`laggards`] if its peers do.
//!
//! For example, n3 returns after an hour, and the others have compacted the entries that it lacks:
//!
//! 1. n3 fetches a snapshot (`node::fetching`), and reports its progress to all peers ten times a second.
//! 2. n1 and n2 list n3 as a *laggard*. They keep the entries that are chosen meanwhile, within a budget.
//! 3. The leader sends n3 no new Accepts ([`CatchUp::filter`]). If writers would use up the budget before n3 is done, it
//!    slows them down (`node::flow_control`).
//! 4. n3 installs the snapshot, and replays the kept entries. [`supply`] sees to it that each entry travels only once.
//! 5. n3 reports that it is done. It gets Accepts again, and the limit on writes ends.

pub(super) mod laggards;
pub(super) mod own;
mod supply;

use paxos::ids::{MonotonicTime, Slot};
use paxos::limits::Limits;
use paxos::message::{Envelope, Message, Payload};
use paxos::replica::Replica;
use wire::v1;

use self::laggards::Laggards;
use self::own::{OwnCatchUp, Stage};
use self::supply::Supplier;
use crate::env::Env;
use crate::node::links::Links;
use crate::record::GroupInstance;

/// The cause of a step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StepKind {
    /// The leader proposes a new batch.
    Proposal,
    Other,
}

/// Everything that one replica knows about catch-ups.
#[derive(Default)]
pub(crate) struct CatchUp {
    pub(crate) own: OwnCatchUp,
    pub(crate) laggards: Laggards,
    pub(crate) supplier: Supplier,
    /// The last [`paxos::io::Input::HoldBytes`].
    pub(crate) hold_bytes: u64,
    /// Size of all entries that were applied since the start, in bytes.
    pub(crate) applied_bytes: u64,
    /// The slot for whose entry the disk last had no room, and since when.
    no_room: Option<(Slot, MonotonicTime)>,
}

/// The result of dropping an entry for which the disk has no room.
#[derive(PartialEq, Eq)]
pub(crate) enum Blockage {
    /// The entry may still fit after a checkpoint.
    Brief,
    /// Nothing has been applied for a long time. Only a snapshot gets the replica past this entry.
    Lasting,
}

impl CatchUp {
    /// Removes the messages of a step that would only take bandwidth from a catch-up.
    pub(crate) fn filter(
        &self,
        sends: &mut Vec<Envelope<Payload>>,
        step: StepKind,
        replica: &Replica<Payload>,
        limits: &Limits,
        now: MonotonicTime,
    ) {
        if step == StepKind::Proposal && !self.laggards.is_empty() {
            // A laggard gets the entry in its replay, or with a repeated Accept if the others fail to choose it.
            let is_laggard = |peer| self.laggards.contains(peer, now);
            let reachable = replica.reachable_members();
            let others = reachable.iter().filter(|peer| !is_laggard(*peer));
            if replica.membership().is_quorum(&others.chain([replica.node()]).collect()) {
                sends.retain(|send| !(matches!(send.message, Message::Accept { .. }) && is_laggard(send.to)));
            }
        }
        if matches!(self.own.stage, Stage::Fetching { .. }) && replica.state_lost() {
            // Only a voter needs entries before its snapshot, and only as many as it can hold.
            let has_room = replica.log().bytes() <= limits.keep_bytes_max;
            let is_voter = replica.voters().contains(replica.node());
            if !(has_room && is_voter) {
                sends.retain(|send| !matches!(send.message, Message::CatchUp { .. }));
            }
        }
    }

    /// Adapts a request for entries, or a response, to the entries that are on their way. Unlike [`CatchUp::filter`], this
    /// happens when the message leaves, which may be after a sync.
    pub(crate) fn on_send(
        &mut self,
        envelope: &mut Envelope<Payload>,
        instance: GroupInstance,
        replica: &Replica<Payload>,
        links: &Links,
        env: &Env,
    ) {
        // The leader sends no Accepts during the replay after a snapshot, so any peer may supply all of it.
        let gets_accepts = matches!(self.own.stage, Stage::Idle);
        let leader = replica.leader_hint().filter(|leader| gets_accepts && *leader != replica.node());
        self.supplier.redirect(envelope, replica, leader, || env.now());
        supply::trim_response(envelope, instance, replica.promised(), links);
    }

    /// Records that the disk has no room for an entry. Returns `Lasting` once in `wait_us` while nothing is applied.
    pub(crate) fn record_no_room(&mut self, applied_end: Slot, now: MonotonicTime, wait_us: u64) -> Blockage {
        self.no_room.take_if(|(slot, _)| *slot != applied_end);
        let (_, since) = *self.no_room.get_or_insert((applied_end, now));
        if now < since.plus(wait_us) {
            return Blockage::Brief;
        }
        self.no_room = None;
        Blockage::Lasting
    }

    /// Begins to replay the entries after a snapshot.
    pub(crate) fn begin_replay(&mut self) {
        self.own.stage = Stage::Replaying { applied_before: self.applied_bytes };
    }

    /// The progress of this replica for peers and operators. `None` if it doesn't catch up.
    pub(crate) fn report(&self, (group, generation): GroupInstance) -> Option<v1::CatchUp> {
        let report = self.own.report(self.applied_bytes)?;
        Some(v1::CatchUp { group: group.0, generation: generation.0, ..report })
    }
}
