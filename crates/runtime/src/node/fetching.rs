//! Fetches snapshots, one at a time. `installing` puts them in place.
//!
//! A small state is replaced by one that was built beside it. For a large one, the node writes the snapshot to disk,
//! *unloads* the old state, and then builds the new one. That keeps P5 and P6:
//!
//! - No checkpoint is written meanwhile, so the disk still has the old state, and a crash changes nothing.
//! - An unloaded replica takes no entries and doesn't run for leader. To the protocol, messages are lost and a timer is
//!   late. It still answers heartbeats and candidates.
//! - Its log has a hole below the snapshot's end, so the snapshot contains every entry that it fails to apply.

use std::sync::Arc;
use std::time::Duration;

use paxos::ids::{MonotonicTime, NodeId};
use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::state_machine::StateMachine;
use tokio::sync::oneshot;
use wire::v1::CatchUpPhase;

use crate::node::api::Inbox;
use crate::node::capacity::{Capacity, Remedy};
use crate::node::catch_up::own::{Stage, Wanted};
use crate::node::links::Links;
use crate::node::replicas::Replicas;
use crate::node::storage::Storage;
use crate::options::NodeOptions;
use crate::peers::snapshot::{Download, Progress};

/// Time without progress after which a replay or a transfer gives way to another snapshot, and the pause after an unloaded replica
/// has failed to get one, in µs. A follower has asked each peer several times by then.
pub(super) const RETRY_US: u64 = 1_000_000;

/// The node's current fetch.
pub(super) struct Fetches<S: NodeMachine> {
    inbox: Arc<Inbox<S>>,
    running: Option<Arc<Progress>>,
    /// Whether it uses the disk space that is reserved for the next checkpoint.
    is_spooling: bool,
}

impl<S: NodeMachine> Fetches<S> {
    pub(super) fn new(inbox: Arc<Inbox<S>>) -> Self {
        Fetches { inbox, running: None, is_spooling: false }
    }

    /// Whether checkpoints have to wait. The present one is the only copy of an unloaded state (P6).
    pub(super) fn postpones_checkpoints(&self, hosted: &Replicas<S>) -> bool {
        self.is_spooling || hosted.iter().any(|hosted| hosted.catch_up.own.unloaded.is_some())
    }

    /// Ends the running fetch, and returns its disk space.
    pub(super) fn end(&mut self, capacity: &mut Capacity) {
        self.running = None;
        if std::mem::take(&mut self.is_spooling) {
            capacity.end_spool();
        }
    }
}

/// Borrows the current fetch, and the parts that it needs to start the next one.
pub(super) struct Fetcher<'a, S: NodeMachine> {
    pub(super) fetches: &'a mut Fetches<S>,
    pub(super) options: &'a NodeOptions,
    pub(super) hosted: &'a mut Replicas<S>,
    pub(super) capacity: &'a mut Capacity,
    pub(super) storage: &'a Storage,
    pub(super) links: &'a Links,
}

impl<S: NodeMachine> Fetcher<'_, S> {
    /// Handles a replica's request for a snapshot. The replica repeats it until it has one.
    pub(super) fn request(&mut self, index: usize, wanted: Wanted) {
        let now = self.options.env.now();
        // A node that can't save a snapshot would fall behind again at once.
        let is_new =
            !matches!(self.hosted[index].catch_up.own.stage, Stage::Fetching { .. } | Stage::Waiting(_));
        if is_new
            && !wanted.saves_space
            && !self.capacity.fits_checkpoint()
            && self.capacity.take_fetch() == Remedy::Wait
        {
            return;
        }
        let replaces_source = self.silent_source(index, now).is_some_and(|source| source != wanted.from);
        let hosted = &mut self.hosted[index];
        let is_from_leader = hosted.replica.leader_hint() == Some(wanted.from);
        let catch_up = &mut hosted.catch_up.own;
        match catch_up.stage {
            Stage::Fetching { .. } if replaces_source => {}
            Stage::Fetching { .. } => return catch_up.on_repeated_request(wanted),
            // Another follower may lack entries that the leader has kept.
            Stage::Replaying { .. } if !is_from_leader && now < catch_up.advanced_at.plus(RETRY_US) => return,
            Stage::Waiting(_) if catch_up.unloaded.is_some() => return,
            Stage::Waiting(replaced) => catch_up.on_replaced_request(replaced),
            Stage::Idle | Stage::Replaying { .. } | Stage::Done => catch_up.since = now,
        }
        catch_up.stage = Stage::Waiting(wanted);
        self.start_next();
    }

    /// The source of a replica's transfer, if it has been silent for too long (P24). The patience grows with the duration of
    /// the transfer, because another one begins from zero.
    fn silent_source(&self, index: usize, now: MonotonicTime) -> Option<NodeId> {
        let catch_up = &self.hosted[index].catch_up.own;
        let Stage::Fetching { wanted, progress, .. } = &catch_up.stage else { return None };
        let is_receiving = progress.lock().phase() == CatchUpPhase::Receiving;
        let patience = Duration::from_micros(RETRY_US.max(now.0.saturating_sub(catch_up.since.0) / 2));
        (is_receiving && self.links.get(wanted.from)?.silence() >= patience).then_some(wanted.from)
    }

    /// Starts the fetch that has waited longest, unless one is running.
    pub(super) fn start_next(&mut self) {
        if self.fetches.running.is_some() || !self.hosted.is_voting() {
            return;
        }
        let now = self.options.env.now();
        let ready = self.hosted.iter().enumerate().filter_map(|(index, hosted)| {
            let Stage::Waiting(wanted) = hosted.catch_up.own.stage else { return None };
            // A checkpoint that is being written would keep the old state in memory.
            let waits =
                hosted.catch_up.own.since > now || self.storage.is_checkpointing && self.spools(index);
            (!waits).then_some((index, wanted))
        });
        if let Some((index, wanted)) = ready.min_by_key(|(index, _)| self.hosted[*index].catch_up.own.since) {
            self.begin_fetch(index, wanted, now);
        }
    }

    /// Whether the snapshot for a replica goes to disk first.
    fn spools(&self, index: usize) -> bool {
        let hosted = &self.hosted[index];
        let is_large = hosted.has_state() && hosted.machine.state_bytes() >= self.options.bounds.spool_bytes;
        is_large && !hosted.catch_up.own.spool_failed && self.capacity.fits_checkpoint()
    }

    fn begin_fetch(&mut self, index: usize, wanted: Wanted, now: MonotonicTime) {
        let Some(genesis) = &self.storage.genesis else { return };
        let instance = self.hosted[index].instance;
        let Wanted { from, at_least, .. } = wanted;
        debug_assert!(self.fetches.running.is_none(), "a node fetches one snapshot at a time");
        tracing::info!(group = %instance.0, %from, %at_least, "fetching a snapshot");
        let fresh = self.hosted.initial_state(genesis, instance);
        let (cancel, cancelled) = oneshot::channel();
        let download = Download::new(self.links.network.clone(), from, instance, at_least, cancelled);
        let progress = download.progress.clone();
        // An estimate, until the first chunk announces the size.
        progress.lock().total_bytes = self.hosted[index].machine.state_bytes();
        // A large snapshot goes to disk first, so that the old and the new state needn't be in memory together.
        let spool = self.spools(index).then(|| {
            (
                self.options.data_dir.clone(),
                self.capacity.expect_spool(),
                self.storage.directory.identity.lock(),
            )
        });
        self.fetches.is_spooling = spool.is_some();
        self.fetches.running = Some(progress.clone());
        self.hosted[index].catch_up.own.stage = Stage::Fetching { wanted, progress, _cancel: cancel };
        self.hosted[index].catch_up.own.since = now;
        // The peers must keep their entries from the snapshot's end on.
        self.report(index);
        let inbox = self.fetches.inbox.clone();
        // The download runs beside the turns, and checks the hash of the new state. A later turn installs it.
        self.options.env.spawn(async move {
            let outcome = match spool {
                None => download.restore(fresh).await,
                Some((dir, room_bytes, _lock)) => {
                    let empty = fresh.clone();
                    let unload = |end| inbox.ask(move |node| node.on_spooled(instance, end, empty));
                    download.restore_from_disk(fresh, dir, room_bytes, unload).await
                }
            };
            inbox.run(move |node| node.on_fetched(instance, outcome));
        });
    }

    /// Ends the stages that a replica has overtaken, and reports the progress.
    pub(super) fn review(&mut self, index: usize, now: MonotonicTime) {
        let fetched_bytes = self.fetches.running.as_ref().map_or(0, |progress| progress.lock().done_bytes);
        let hosted = &mut self.hosted[index];
        let applied_end = hosted.replica.applied_end();
        hosted.catch_up.own.measure(now, applied_end, fetched_bytes);
        if hosted.catch_up.own.has_got_entries(applied_end) && hosted.has_state() {
            hosted.catch_up.begin_replay();
        }
        if hosted.replica.leading().is_some() {
            hosted.catch_up.own.end_replay();
        }
        self.report(index);
    }

    fn report(&mut self, index: usize) {
        let hosted = &mut self.hosted[index];
        let Some(report) = hosted.catch_up.report(hosted.instance) else { return };
        if matches!(hosted.catch_up.own.stage, Stage::Done) {
            hosted.catch_up.own.stage = Stage::Idle;
        }
        // Slower writes wouldn't help a node that has no room for them.
        if self.hosted.is_voting() && !self.capacity.disk_is_full(&self.storage.log) {
            self.links.report_catch_up(report);
        }
    }
}
