//! A node: the replicas of one process with their log, peer connections and checkpoints. One thread runs it, in turns.
//!
//! Read `Node::turn` first. It passes messages, calls and timers to the `driver`, which steps the replicas and carries out
//! their output. No turn waits for the network or for the log, so a put takes several:
//!
//! 1. In one turn, the leader queues the put, proposes it, sends the Accepts, and submits its own vote to the log.
//! 2. Each follower votes in a turn of its own. When its log has synced the vote, its next turn sends Accepted.
//! 3. A later turn of the leader counts the vote that completes a quorum. That step applies the put, and answers it.
//!
//! Each part owns its state, and calls only parts of its own row or of later ones. All use the types of [`api`], and background
//! work reports to the node through its inbox. ARCHITECTURE.md lists the properties that comments name, from P0 on.
//!
//! | modules | job |
//! |---|---|
//! | [`api::Handle`], `startup`, `reporting` | the interface for other threads |
//! | `intake` | answers, queues or refuses each call |
//! | `flow_control`, `admin` | slow writers down, and move leaders and members |
//! | `divergence` | compares state hashes: replicas that differ have a *dispute*, until a majority's *verdict* stops one |
//! | `write_path` | admits a write, and proposes it |
//! | `group_lifecycle`, `installing`, `checkpointing` | add and remove replicas, replace their states, and save them |
//! | `driver` | steps a replica: sends, writes and applies |
//! | `following`, `fetching`, `capacity`, `peer_knowledge`, `trace` | follower reads, snapshots, room, the peers' records, and traces |
//! | `storage`, `marking`, `verdicts`, `disputes` | the log, and the small files of the data directory |
//! | `replicas`, `group_replica` | the replicas, each with its `calls`, `overload`, `catch_up`, `digests`, `succession`, `clock` and `timers` |
//! | `links` | the connections to peers |

mod admin;
pub mod api;
mod calls;
mod capacity;
mod catch_up;
mod checkpointing;
mod clock;
mod digests;
pub(crate) mod disputes;
mod divergence;
mod driver;
mod fetching;
mod flow_control;
mod following;
mod group_lifecycle;
mod group_replica;
mod installing;
mod intake;
mod links;
mod marking;
mod overload;
mod peer_knowledge;
mod replicas;
mod reporting;
pub(crate) mod startup;
mod storage;
mod succession;
mod timers;
mod trace;
pub(crate) mod verdicts;
mod write_path;

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use paxos::ids::{NodeId, Slot};
use paxos::io::{Input, Timer};
use paxos::message::{Envelope, Message, Payload};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::concerns::NodeMachine;
use tokio::sync::oneshot;
use tokio::time::Instant;

pub use self::startup::{StartError, start, start_with};
use crate::node::api::{Counters, InboxGuard, RefusedReason};
use crate::node::capacity::Remedy;
use crate::node::catch_up::own::Wanted;
use crate::node::checkpointing::Checkpoints;
use crate::node::divergence::Comparisons;
use crate::node::driver::Driver;
use crate::node::flow_control::FlowControl;
use crate::node::group_lifecycle::Lifecycle;
use crate::node::group_replica::GroupReplica;
use crate::node::installing::Fetched;
use crate::node::intake::Intake;
use crate::peers::durable_votes_in;
use crate::peers::inbound::Arrival;
use crate::peers::memory::DurableVotes;
use crate::record::GroupInstance;

/// How long a node waits before it tries again to propose an empty batch, in µs. Timers have no finer resolution.
const EMPTY_BATCH_RETRY_US: u64 = 1_000;
/// Maximum time between two turns, in µs. Even an idle node measures its disk once a second.
const IDLE_US: u64 = 1_000_000;
/// The same while the node stops, in µs. No message announces that a stop has reached its time limit.
const STOPPING_IDLE_US: u64 = 5_000;
/// How long a stopping node waits for a new leader to take over, in µs. That is twice the default time limit of a transfer.
const STOP_US: u64 = 1_000_000;

/// The parts of a node. They belong to the thread that steps the replicas.
pub(crate) struct Node<S: NodeMachine> {
    driver: Driver<S>,
    lifecycle: Lifecycle,
    intake: Intake<S>,
    checkpoints: Checkpoints<S>,
    comparisons: Comparisons,
    flow_control: FlowControl,
    /// Notified when the node has stopped.
    stop_waiters: Vec<oneshot::Sender<()>>,
    /// The last field, so that callers who wait for the end return only after the log is closed.
    inbox: InboxGuard<S>,
}

impl<S: NodeMachine> Node<S> {
    /// Runs turns until the node is stopped.
    async fn live(mut self) {
        let inbox = self.inbox.0.clone();
        // The timer is reused, although it may expire too early. Creating a new one each turn would wake this
        // thread.
        let mut timer = pin!(tokio::time::sleep(self.next_due()));
        loop {
            let due = Instant::now() + self.next_due();
            if timer.is_elapsed() || due < timer.deadline() {
                timer.as_mut().reset(due);
            }
            let mut woken = pin!(inbox.wake.notified());
            if woken.as_mut().enable() || timer.is_elapsed() {
                // The next turn is already due. Connections send their replies first, and calls that arrive meanwhile
                // are handled in that turn, too. Yielding costs a system call, so a node that waits anyway doesn't.
                tokio::task::yield_now().await;
                // Their notifications needn't cause another turn.
                pin!(inbox.wake.notified()).enable();
            }
            // In both cases a turn follows.
            tokio::select! {
                biased;
                () = woken => {}
                () = &mut timer => {}
            }
            self.turn();
            if self.has_stopped() {
                break;
            }
        }
        self.end();
    }

    /// Runs one turn. It waits for the disk only on rare events, such as the cluster's creation or an upgrade.
    fn turn(&mut self) {
        Counters::add(&self.driver.shared.counters.turns, 1);
        // From now on, the end of a sync causes a turn again.
        self.inbox.0.skips_wake_after_sync.swap(false, Ordering::AcqRel);
        // First comes the work that other threads have left, such as the end of a checkpoint.
        self.run_tasks();
        if let Err(error) = self.driver.storage.directory.save_upgrade() {
            // The next turn tries again.
            tracing::debug!(%error, "failed to save the state of the upgrade");
        }
        // Check whether peers have shown that this node has lost votes, or that the state of a replica differs.
        stop_if_disk_is_old_copy(&mut self.driver);
        self.compare_states();

        // Handle the messages of peers, and send those that have waited for the disk. A vote that completes a quorum
        // applies its entry and answers the callers.
        let driver = &mut self.driver;
        take_arrivals(driver);
        driver.send_durable();
        // Start the new replicas whose log records are durable now.
        self.lifecycle.complete(driver);
        // Measure memory, disk and lag, which decide how many writes the node admits.
        flow_control::check_room(driver, &mut self.checkpoints);
        self.flow_control.set_rates(driver);
        // Answer or queue new calls, and refuse the writes that have waited too long.
        self.intake.take_calls(driver, &self.inbox.0);
        write_path::shed(driver);
        // Start new work: heartbeats and elections, a round for the queued reads, a batch of the queued writes.
        fire_timers(driver);
        begin_read_rounds(driver);
        if write_path::propose(driver) {
            // No message may arrive to cause the next turn.
            self.inbox.0.wake.notify_one();
        }
        if self.lifecycle.is_idle() && awaits_only_own_vote(driver) {
            self.inbox.0.skips_wake_after_sync.store(true, Ordering::Release);
        }
        // Hand all records of this turn to the log thread together.
        driver.submit_to_log();

        // Last, report new votes and leaders, and start a checkpoint if one is due.
        driver.peer_knowledge.report_votes(&driver.links);
        self.checkpoints.begin_if_due(driver);
        let identity = &driver.storage.directory.identity;
        driver.peer_knowledge.write_peer_memory(&driver.options, identity, driver.shared.started);
        reporting::publish_leaders(driver);
        if driver.storage.can_release() {
            // These messages needed no new writes, so the log won't wake this thread.
            self.inbox.0.wake.notify_one();
        }
    }

    /// The time until a turn is needed even if nothing arrives.
    fn next_due(&self) -> Duration {
        let driver = &self.driver;
        let now = driver.env().now();
        let timers = driver.hosted.iter().filter_map(|h| h.timers.next());
        // If a batch can't be proposed when it is due, the next turn tries again soon.
        let soon = now.plus(EMPTY_BATCH_RETRY_US);
        let empty_batches = driver.hosted.iter().filter_map(|h| h.empty_batch_at()).map(|at| at.max(soon));
        let pauses = driver.hosted.iter().filter_map(|h| h.overload.next_due(h.writes.queue.len()));
        let empty_batches = empty_batches.filter(|_| write_path::may_propose_empty(driver));
        let follower_reads = driver.hosted.iter().filter_map(|h| h.follower_reads.deadline());
        let must_compare = divergence::is_urgent(driver, now) || self.intake.has_delayed_calls();
        let comparison = must_compare.then_some(self.comparisons.due);
        let due = timers.chain(follower_reads).chain(pauses).chain(empty_batches).chain(comparison).min();
        let idle = if driver.stop_deadline.is_some() { STOPPING_IDLE_US } else { IDLE_US };
        driver.env().until(due.map_or(idle, |due| due.0.saturating_sub(now.0).min(idle)))
    }

    fn run_tasks(&mut self) {
        loop {
            let task = self.inbox.0.tasks.lock().as_mut().and_then(VecDeque::pop_front);
            let Some(task) = task else { return };
            task(self);
        }
    }

    /// Compares the state hashes if that is due, and then takes the calls that have waited for it.
    fn compare_states(&mut self) {
        let now = self.driver.env().now();
        if now >= self.comparisons.due {
            self.comparisons.compare(&mut self.driver, &self.lifecycle, now);
            self.intake.take_delayed_calls(&mut self.driver, now);
        }
    }

    /// A snapshot up to `end` is on the disk. Returns the state that it replaces, to free its memory first.
    fn on_spooled(
        &mut self,
        instance: GroupInstance,
        end: Slot,
        empty: BatchedStateMachine<S>,
    ) -> Option<BatchedStateMachine<S>> {
        installing::unload(&mut self.driver, instance, end, empty)
    }

    fn on_fetched(&mut self, instance: GroupInstance, outcome: Fetched<S>) {
        installing::finish(&mut self.driver, &mut self.checkpoints, instance, outcome);
        // The leader must know of the new state before it can promote this replica.
        self.comparisons.hasten();
        self.checkpoints.resume(&mut self.driver);
        self.driver.fetcher().start_next();
    }

    fn begin_stop(&mut self, answer: oneshot::Sender<()>) {
        self.stop_waiters.push(answer);
        if self.driver.stop_deadline.is_none() {
            self.driver.stop_deadline = Some(self.driver.env().now().plus(STOP_US));
            admin::hand_over_all(&mut self.driver);
        }
    }

    /// Whether leadership is transferred and all data is durable, or the time limit has been reached.
    fn has_stopped(&self) -> bool {
        let driver = &self.driver;
        let Some(deadline) = driver.stop_deadline else { return false };
        let leads = driver.hosted.iter().any(GroupReplica::can_hand_over);
        let waits = driver.storage.holds_messages() || !self.lifecycle.is_idle();
        let busy = leads || waits || driver.hosted.iter().any(GroupReplica::has_callers);
        !busy || driver.env().now() >= deadline
    }

    /// Shuts down: answers all waiting callers, ends the streams, and closes the log.
    fn end(mut self) {
        let driver = &mut self.driver;
        driver.network.write_memory(&driver.options.data_dir);
        let now = driver.env().now();
        self.intake.take_delayed_calls(driver, now);
        let calls = self.inbox.0.calls.lock().take();
        for call in calls.into_iter().flatten() {
            self.intake.take_call(driver, call, now);
        }
        for hosted in driver.hosted.iter_mut() {
            hosted.dismiss(RefusedReason::Stopping);
        }
        driver.network.stopping.send_replace(true);
        driver.links.close();
        let waiting = std::mem::take(&mut self.stop_waiters);
        // The log and the directory lock are released once everything is dropped and a running checkpoint has
        // ended.
        drop(self);
        for answer in waiting {
            let _gone = answer.send(());
        }
    }
}

fn take_arrivals<S: NodeMachine>(driver: &mut Driver<S>) {
    for arrival in driver.network.arrivals.take() {
        Counters::add(&driver.shared.counters.received, 1);
        match arrival {
            Arrival::Envelope { instance, envelope } => {
                // Dropping a message is always safe, because Paxos expects the network to lose some.
                let Some(index) = driver.hosted.index_of_running(instance) else { continue };
                // Remember the sender's votes, to notice if it ever returns with an older copy of its disk (P1).
                if let Some(claim) = durable_votes_in(&envelope.message) {
                    driver.network.memory.lock().record_live_votes(envelope.from, instance, claim);
                }
                if driver.capacity.has_no_room_for(
                    &driver.storage.log,
                    &driver.hosted,
                    index,
                    &envelope.message,
                ) {
                    drop_for_lack_of_room(driver, index, envelope.from);
                    continue;
                }
                driver.step(index, Input::Receive(envelope));
            }
            Arrival::Hashes { from, report } => divergence::on_hash_report(driver, from, report),
            Arrival::Supply { from, group } => {
                let Some(index) = driver.hosted.index_of(group) else { continue };
                let now = driver.env().now();
                driver.hosted[index].catch_up.supplier.on_report(from, now, driver.options.limits.resend_us);
            }
            Arrival::Holds { from, instance, claim, votes } => {
                if driver.storage.instances.is_hosted(instance) {
                    driver.peer_knowledge.on_votes(from, instance, claim, votes);
                }
            }
            Arrival::CatchUp { from, report } => flow_control::on_peer_catch_up(driver, from, report),
            Arrival::Remembered { from, instance, claim } => {
                on_remembered_votes(driver, from, instance, claim)
            }
            Arrival::Grants { from, boot, held_us } => {
                driver.peer_knowledge.on_lease(&mut driver.hosted, from, boot, held_us)
            }
        }
    }
}

fn drop_for_lack_of_room<S: NodeMachine>(driver: &mut Driver<S>, index: usize, from: NodeId) {
    Counters::add(&driver.shared.counters.dropped, 1);
    if driver.capacity.on_dropped(&driver.storage.log, &mut driver.hosted[index]) == Remedy::Snapshot {
        let at_least = driver.hosted[index].replica.applied_end().next();
        driver.fetcher().request(index, Wanted { from, at_least, saves_space: true });
    }
}

fn on_remembered_votes<S: NodeMachine>(
    driver: &mut Driver<S>,
    from: NodeId,
    instance: GroupInstance,
    claim: DurableVotes,
) {
    let replica = driver.hosted.index_of_instance(instance).map(|index| &driver.hosted[index].replica);
    if driver.hosted.is_voting()
        && let Some(proof) =
            peer_knowledge::proof_of_copy(&driver.storage.instances, instance, replica, from, claim)
    {
        driver.network.report_copy(&proof);
        stop_if_disk_is_old_copy(driver);
    }
}

fn stop_if_disk_is_old_copy<S: NodeMachine>(driver: &mut Driver<S>) {
    let forgot = driver.network.forgot.lock().take();
    if let Some(reason) = forgot.filter(|_| driver.hosted.is_voting()) {
        driver.hosted.stop_voting(reason);
        // Peers must not take this start for one of the original data directory.
        driver.links.close();
    }
}

fn fire_timers<S: NodeMachine>(driver: &mut Driver<S>) {
    let now = driver.env().now();
    // When one group's heartbeats are due, those of other groups are sent as well, up to half an interval
    // early. Each peer then gets one message for all groups, and sends one answer.
    if driver.hosted.iter().any(|hosted| hosted.timers.fires_by(Timer::Heartbeat, now)) {
        let soon = now.plus(driver.options.limits.heartbeat_us / 2);
        for hosted in driver.hosted.iter_mut() {
            hosted.timers.hasten(Timer::Heartbeat, soon, now);
        }
    }
    for index in 0..driver.hosted.len() {
        driver.hosted[index].timers.patience_us = driver.pauses.patience_us(now);
        while let Some(timer) = driver.hosted[index].timers.expired(now) {
            driver.step(index, Input::Expired(timer));
            if !driver.hosted.is_voting() {
                return;
            }
        }
    }
}

fn begin_read_rounds<S: NodeMachine>(driver: &mut Driver<S>) {
    for index in 0..driver.hosted.len() {
        if let Some(id) = driver.hosted[index].begin_round() {
            driver.step(index, Input::Read(id));
        }
        if let Some(id) = following::begin_question(&mut driver.hosted, &driver.options, index) {
            driver.step(index, Input::FollowerRead(id));
        }
    }
}

/// Whether nothing waits for the next sync except a leader's vote for its new proposal. That vote decides nothing before
/// a follower's vote arrives, which causes a turn anyway. A trace must show the vote at its real time.
fn awaits_only_own_vote<S: NodeMachine>(driver: &Driver<S>) -> bool {
    let is_own_vote = |envelope: &Envelope<Payload>| {
        envelope.to == driver.options.node && matches!(envelope.message, Message::Accepted { .. })
    };
    let needs_follower = |instance| {
        driver
            .hosted
            .index_of_instance(instance)
            .is_some_and(|at| driver.hosted[at].replica.voters().len() > 1)
    };
    let Some((replica, items)) = driver.storage.only_held_step() else { return false };
    items.iter().all(is_own_vote)
        && needs_follower(replica)
        && driver.hosted.iter().all(|hosted| hosted.writes.queue.is_empty())
        && !driver.shared.trace.is_read()
}
