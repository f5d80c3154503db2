//! Performs the duties of the groups that this node leads: orders of the shardmaster, copies of shards that
//! move to these groups, and messages about transactions. A state machine can't send anything, so its state
//! lists the duties that are due.
//!
//! The loop reads the duties from the applied state, performs them, and reads them again: at once after a
//! step of a move, otherwise on a timer. If there are no duties, it waits until the state or a leader
//! changes. It keeps no essential state, only the age of each duty and data that avoids unnecessary messages.
//! So every step may be repeated, a new leader finds the same duties as the old one, and lost messages, lost
//! answers and failed leaders do no harm.
//!
//! The node reports new duties of transactions immediately, and their messages are sent at once: no timer
//! runs between the apply of an entry and the message that it requires.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use daemon::config::Serving;
use daemon::lifecycle::Phase;
use kvstore::limits::TXN_KEYS_MAX;
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, Query};
use kvstore::txn::{Attempt, Conflict, TxnAnswer, TxnCommand, TxnDuty};
use parking_lot::Mutex;
use paxos::ids::GroupId;
use runtime::api::{Call, CallResult, ReadConsistency, Sink};
use shardmaster::ids::{Epoch, GroupRef, SHARDMASTER, ShardId};
use shardmaster::orders::Order;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::groups::bundles::{entry_of, join};
use crate::groups::client::{GroupClient, TakeAnswers};
use crate::groups::failpoints::{Crash, Point};
use crate::groups::moves::Moves;
use crate::groups::outbox::OutboundMessage;
use crate::groups::responses::{HOLD_MAX, Responses, RoundId};
use crate::groups::votes::take_large;
use crate::node::context::NodeContext;

/// Minimum time between two reads of a group's duties, unless a move continues.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A message without an answer, or with the answer of a wrong group, is sent again after this time. The time
/// doubles with each retry, up to [`LATER`].
const RETRY: Duration = Duration::from_millis(60);
/// How long it may take until an answer is applied from the group's own log. If the duty still exists
/// afterwards, the answer was lost.
const LOGGED: Duration = Duration::from_millis(250);
// A held answer must have time to reach the log, or its message would be sent again.
const _: () = assert!(2 * (HOLD_MAX.as_millis() + POLL_INTERVAL.as_millis()) <= LOGGED.as_millis());
/// Maximum time for which acknowledgements wait to share a batch with other commands. No client or lock waits for them.
const ACK_DELAY: Duration = Duration::from_millis(5);
/// Delay before a duty that isn't urgent is performed, and before a group that got the answer `Waiting` sends its
/// message again.
const LATER: Duration = Duration::from_millis(500);
/// The time that a large transaction gets for each key, beyond the usual limits.
const TIME_PER_KEY: Duration = Duration::from_micros(100);
/// The duties of a large transaction are read at most this many times in its extra time, because each read copies all keys.
const READS_PER_EXTRA_TIME: u32 = 5;

/// A duty of a group that this node leads.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Task {
    /// An order of the shardmaster.
    Order(GroupRef, Order),
    /// The next chunk of a shard that moves to the group.
    Pull(GroupId, ShardId, Epoch),
    /// A message about a transaction. `shard` is the participant.
    Message { by: GroupId, step: Step, home: ShardId, number: u64, shard: ShardId },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Step {
    Prepare,
    /// The vote that the coordinator waits for.
    Vote,
    /// A participant's query for the decision.
    Question,
    Decide,
}

/// When a task is due, and the results of its earlier tries.
struct RetryState {
    since: Instant,
    seen: Instant,
    /// `None` while the task is in progress.
    due: Option<Instant>,
    /// Number of tries without an answer since the last answer.
    failed: u32,
    /// When the attempt of the transaction was last aborted.
    expired: Option<Instant>,
    /// The time that its transaction gets beyond the usual limits, because it is large.
    extra_time: Duration,
}

/// Performs the duties of the groups that this node leads.
pub(crate) struct Duties {
    context: Arc<NodeContext>,
    groups: Arc<GroupClient>,
    crash: Arc<Crash>,
    moves: Moves,
    /// Maximum time that an attempt of a transaction waits for its votes.
    prepare_timeout: Duration,
    tasks: Mutex<HashMap<Task, RetryState>>,
    /// Votes and acknowledgements that wait for those of the other participants.
    responses: Mutex<Responses>,
    /// Acknowledgements that aren't submitted yet. A group is listed while a timer runs for it.
    acks: Mutex<BTreeMap<GroupRef, Vec<TxnCommand>>>,
    /// Notified when a move can continue.
    wake: Notify,
    nobody: Arc<dyn Sink<Machine>>,
}

/// Ignores the results of commands in a group's own log. If a command is lost, its duty remains.
struct NullSink;

impl Sink<Machine> for NullSink {
    fn answer(&self, _call: u64, _result: CallResult<Machine>, _log_time: u64) {}
}

impl Duties {
    pub(crate) fn new(groups: Arc<GroupClient>, crash: Arc<Crash>, serving: &Serving) -> Arc<Duties> {
        Arc::new(Duties {
            context: groups.context.clone(),
            crash,
            moves: Moves::new(groups.clone(), serving.copy_bytes_per_s),
            prepare_timeout: Duration::from_micros(serving.prepare_timeout_us),
            groups,
            tasks: Mutex::default(),
            responses: Mutex::default(),
            acks: Mutex::default(),
            wake: Notify::new(),
            nobody: Arc::new(NullSink),
        })
    }

    /// Sends the messages for new duties of transactions, until the process stops.
    pub(crate) async fn send_new(self: Arc<Duties>) {
        while self.context.lifecycle.phase() == Phase::Serving {
            self.context.node.due().await;
            self.send_due(self.context.node.take_due(), Instant::now());
        }
    }

    /// Performs all duties, until the process stops.
    pub(crate) async fn run(self: Arc<Duties>) {
        let mut updates = self.context.node.updates();
        let mut next = HashMap::new();
        while self.context.lifecycle.phase() == Phase::Serving {
            updates.mark_unchanged();
            let is_idle = self.poll(&mut next).await;
            // After a notification and after the timeout, the duties are read again.
            let _woken = timeout(POLL_INTERVAL, self.wake.notified()).await;
            if is_idle && updates.changed().await.is_err() {
                return;
            }
        }
    }

    /// Starts all tasks that are due. Returns whether there are no duties.
    ///
    /// `next` contains the time at which the transaction duties of each group are read again. Reading copies
    /// all of them, so it is postponed until a message has to be sent again.
    async fn poll(self: &Arc<Duties>, next: &mut HashMap<GroupId, Instant>) -> bool {
        let began = Instant::now();
        let led = self.context.led();
        next.retain(|group, _| led.contains(group));
        // The duties follow from the state of each group that this node leads, so a new leader finds them, too.
        let mut queries = Vec::new();
        for group in &led {
            if *group == SHARDMASTER {
                queries.push((*group, machine::Query::Master(shardmaster::query::Query::Duties)));
                continue;
            }
            queries.push((*group, machine::Query::Store(Query::Duties)));
            if next.get(group).is_none_or(|next| *next <= began) {
                queries.push((*group, machine::Query::Store(Query::TxnDuties)));
            }
        }
        let asked: Vec<GroupId> = queries.iter().map(|(group, _)| *group).collect();
        // A stale read is enough, because a duty that is performed late or twice does no harm.
        let call = |(group, query)| (group, Call::Read { query, consistency: ReadConsistency::Stale });
        let found = self.context.node.ask_all(queries.into_iter().map(call).collect()).await;
        let now = Instant::now();
        let mut messages = Vec::new();
        let mut read = Vec::new();
        let mut is_complete = found.is_some();
        for (group, found) in asked.into_iter().zip(found.into_iter().flatten()) {
            match found {
                CallResult::Found(machine::Answer::Master(shardmaster::query::Answer::Duties(duties))) => {
                    for duty in duties {
                        let duties = self.clone();
                        let work = async move { duties.moves.give(duty.to, duty.order).await };
                        self.begin(Task::Order(duty.to, duty.order), now, work);
                    }
                }
                CallResult::Found(machine::Answer::Store(Answer::Duties(duties))) => {
                    self.pull(group, duties, now);
                }
                CallResult::Found(machine::Answer::Store(Answer::TxnDuties(duties))) => {
                    read.push(group);
                    messages.extend(duties.into_iter().map(|duty| (group, duty)));
                }
                _ => is_complete = false,
            }
        }
        let expired = self.expired(&messages, now);
        let mut commands = self.responses.lock().release(&expired, now);
        commands.extend(expired);
        // The aborts go first. Otherwise the queries for their decisions could take the last place in the queue each time.
        self.log(commands);
        self.send_due(messages, now);
        self.forget(began, &led, &read, next);
        let stores = led.iter().filter(|group| **group != SHARDMASTER).count();
        is_complete && read.len() == stores && self.tasks.lock().is_empty()
    }

    /// Copies the next chunks of shards to a group that this node leads.
    fn pull(self: &Arc<Duties>, group: GroupId, duties: Vec<kvstore::handoff::Duty>, now: Instant) {
        self.moves.retain(group, &duties);
        let Some(generation) = self.context.node.generation(group) else { return };
        let own = GroupRef { group, generation };
        for duty in duties {
            let task = Task::Pull(group, duty.shard, duty.epoch);
            let this = self.clone();
            self.begin(task, now, async move { this.moves.pull(own, duty).await });
        }
    }

    /// Starts a step of a move if it is due. The step returns the delay until the next one.
    fn begin(
        self: &Arc<Duties>,
        task: Task,
        now: Instant,
        step: impl Future<Output = Duration> + Send + 'static,
    ) {
        if !start_if_due(&mut self.tasks.lock(), task, now, now) {
            return;
        }
        let duties = self.clone();
        self.context.env.spawn(async move {
            let pause = step.await;
            if let Some(state) = duties.tasks.lock().get_mut(&task) {
                state.due = Some(Instant::now() + pause);
            }
            if pause.is_zero() {
                duties.wake.notify_one();
            }
        });
    }

    /// Sends the messages that are due.
    fn send_due(self: &Arc<Duties>, pending: Vec<(GroupId, TxnDuty)>, now: Instant) {
        let extra_times = extra_times(&pending);
        let mut tasks = self.tasks.lock();
        let mut messages = Vec::new();
        for (by, duty) in pending {
            let first = if duty.urgent { now } else { now + LATER };
            let task = task_of(by, &duty);
            let is_due = start_if_due(&mut tasks, task, first, now);
            let Some(state) = tasks.get_mut(&task) else { continue };
            if let Some(extra_time) = extra_times.get(&duty.command.attempt()) {
                state.extra_time = state.extra_time.max(*extra_time);
            }
            // A group with a full disk can't log the abort. Each Prepare would renew the lock of a pin that has lapsed (P24).
            let is_over =
                duty.expire().is_some() && now - state.since >= self.prepare_timeout + state.extra_time;
            if is_due && is_over {
                state.due = Some(now + LOGGED);
            } else if is_due {
                messages.push(OutboundMessage { by, duty });
            }
        }
        drop(tasks);
        if messages.is_empty() {
            return;
        }
        for message in &messages {
            self.crash.reached(Point::before_send(&message.duty.command));
        }
        let rounds = messages.iter().filter_map(|it| RoundId::of_message(it.by, &it.duty.command));
        self.responses.lock().on_sent(rounds);
        let duties = self.clone();
        let take: TakeAnswers = Arc::new(move |answered| duties.take_answers(answered));
        self.groups.send(messages, &take);
    }

    /// Converts answers into commands, and logs them in the groups that sent the messages. A message without
    /// an answer is sent again soon.
    fn take_answers(self: &Arc<Duties>, answered: Vec<(OutboundMessage, Option<TxnAnswer>)>) {
        let now = Instant::now();
        let mut commands = Vec::new();
        let mut ended = Vec::new();
        let mut tasks = self.tasks.lock();
        for (OutboundMessage { by, duty }, answer) in answered {
            if let Some(state) = tasks.get_mut(&task_of(by, &duty)) {
                let pause = state.pause_after(answer.as_ref());
                state.due = Some(now + pause);
            }
            ended.extend(RoundId::of_message(by, &duty.command));
            let Some(answer) = answer else { continue };
            self.crash.reached(Point::after_response(&duty.command, &answer));
            commands.extend(duty.take(answer).map(|command| (by, command)));
        }
        drop(tasks);
        for votes in take_large(&mut commands) {
            let duties = self.clone();
            self.context.env.spawn(async move { duties.log(votes.checked(&duties.context).await) });
        }
        let ready = self.responses.lock().on_answers(&ended, commands, now);
        self.log(ready);
    }

    /// Submits commands to the groups' own logs.
    fn log(self: &Arc<Duties>, commands: Vec<(GroupId, TxnCommand)>) {
        let mut by_group = BTreeMap::<_, Vec<_>>::new();
        for (group, command) in commands {
            by_group.entry(group).or_default().push(command);
        }
        for (group, mut commands) in by_group {
            let Some(generation) = self.context.node.generation(group) else { continue };
            let own = GroupRef { group, generation };
            if commands.iter().all(|it| matches!(it, TxnCommand::Acked { .. })) {
                self.delay_acks(own, commands);
            } else {
                commands.extend(self.acks.lock().get_mut(&own).map(std::mem::take).unwrap_or_default());
                self.submit(own, commands);
            }
        }
    }

    fn delay_acks(self: &Arc<Duties>, own: GroupRef, acks: Vec<TxnCommand>) {
        let mut delayed = self.acks.lock();
        if !delayed.contains_key(&own) {
            let duties = self.clone();
            self.context.env.spawn(async move {
                sleep(ACK_DELAY).await;
                let acks = duties.acks.lock().remove(&own);
                duties.submit(own, acks.unwrap_or_default());
            });
        }
        delayed.entry(own).or_default().extend(acks);
    }

    fn submit(&self, own: GroupRef, commands: Vec<TxnCommand>) {
        if !commands.is_empty() {
            let entries = join(commands, |command| command);
            let call = |commands| (own.group, self.groups.write_call(entry_of(commands)), 0);
            self.context.node.submit(&mut entries.into_iter().map(call).collect(), &self.nobody);
        }
    }

    /// Returns commands that abort attempts whose votes take too long, and commands that drop aborted
    /// attempts whose participants can't be notified. If a participant's group is down, they are returned
    /// without waiting for the timeout.
    fn expired(&self, pending: &[(GroupId, TxnDuty)], now: Instant) -> Vec<(GroupId, TxnCommand)> {
        let directory = &self.context.directory;
        let is_down = |duty: &TxnDuty| {
            directory.owner(duty.to).is_some_and(|owner| self.groups.is_down(owner.group, now))
        };
        let mut tasks = self.tasks.lock();
        let mut aborted = BTreeSet::new();
        let mut expired = Vec::new();
        for (by, duty) in pending {
            let Some(state) = tasks.get_mut(&task_of(*by, duty)) else { continue };
            let lately = state.expired.is_some_and(|last| now - last < LOGGED);
            let has_time = now - state.since < self.prepare_timeout + state.extra_time;
            // A group that applies a large transaction may seem to be down.
            if lately || (has_time && (!is_down(duty) || !state.extra_time.is_zero())) {
                continue;
            }
            if has_time && let Some(refusal) = duty.take(TxnAnswer::Refused(Conflict::TimedOut)) {
                // Other members of a bundle may still get the votes of other groups.
                state.expired = Some(now);
                expired.push((*by, refusal));
            } else if let Some(command) = duty.expire() {
                state.expired = Some(now);
                // One command aborts an attempt, regardless of the number of participants.
                if aborted.insert((*by, command.attempt())) {
                    expired.push((*by, command));
                }
            } else if let Some(command) = duty.forget() {
                state.expired = Some(now);
                expired.push((*by, command));
            }
        }
        expired
    }

    /// Drops the tasks whose duties no longer exist, and schedules the next read of the transaction duties of
    /// the groups in `read`.
    fn forget(
        &self,
        began: Instant,
        led: &[GroupId],
        read: &[GroupId],
        next: &mut HashMap<GroupId, Instant>,
    ) {
        let soon = began + POLL_INTERVAL;
        let late = began + LOGGED;
        let mut due: HashMap<GroupId, Instant> = HashMap::new();
        let mut pauses: HashMap<GroupId, Duration> = HashMap::new();
        self.tasks.lock().retain(|task, state| {
            let is_pending = state.seen >= began;
            let (by, was_read) = match task {
                Task::Order(..) => (SHARDMASTER, true),
                Task::Pull(by, ..) => (*by, true),
                Task::Message { by, .. } => (*by, read.contains(by)),
            };
            if is_pending && read.contains(&by) && matches!(task, Task::Message { .. }) {
                let due = due.entry(by).or_insert(late);
                *due = (*due).min(state.due.unwrap_or(late));
                // A participant that stays down must not delay the other transactions for good.
                if began.duration_since(state.since) < state.extra_time {
                    let pause = pauses.entry(by).or_default();
                    *pause = (*pause).max(state.extra_time / READS_PER_EXTRA_TIME);
                }
            }
            state.due.is_none() || (led.contains(&by) && (is_pending || !was_read))
        });
        for group in read {
            let earliest = soon.max(began + pauses.get(group).copied().unwrap_or_default());
            next.insert(*group, due.get(group).map_or(soon, |due| earliest.max(*due)));
        }
    }
}

/// The extra time of each of the large transactions among these duties.
fn extra_times(duties: &[(GroupId, TxnDuty)]) -> BTreeMap<Attempt, Duration> {
    let mut keys = BTreeMap::<Attempt, u64>::new();
    for (_, TxnDuty { command, .. }) in duties {
        *keys.entry(command.attempt()).or_default() += command.keys();
    }
    let large = keys.into_iter().filter(|(_, keys)| *keys > TXN_KEYS_MAX);
    large.map(|(attempt, keys)| (attempt, TIME_PER_KEY * u32::try_from(keys).unwrap_or(u32::MAX))).collect()
}

/// Marks a task as in progress if it is due. Returns whether it is. A new task is due at `first`.
fn start_if_due(tasks: &mut HashMap<Task, RetryState>, task: Task, first: Instant, now: Instant) -> bool {
    let new = RetryState {
        since: now,
        seen: now,
        due: Some(first),
        failed: 0,
        expired: None,
        extra_time: Duration::ZERO,
    };
    let state = tasks.entry(task).or_insert(new);
    state.seen = now;
    let is_due = state.due.is_some_and(|due| due <= now);
    if is_due {
        state.due = None;
    }
    is_due
}

impl RetryState {
    /// Returns the time after which a message is sent again if its duty still exists after this answer.
    fn pause_after(&mut self, answer: Option<&TxnAnswer>) -> Duration {
        let failed = std::mem::take(&mut self.failed);
        match answer {
            None | Some(TxnAnswer::WrongGroup(_) | TxnAnswer::Later) => {
                self.failed = failed.saturating_add(1);
                RETRY.saturating_mul(1 << failed.min(4)).min(LATER)
            }
            Some(TxnAnswer::Waiting | TxnAnswer::Undecided) => LATER,
            Some(TxnAnswer::Granted(_) | TxnAnswer::Refused(_) | TxnAnswer::Decided(_) | TxnAnswer::Done) => {
                LOGGED
            }
        }
    }
}

fn task_of(by: GroupId, duty: &TxnDuty) -> Task {
    let attempt = duty.command.attempt();
    let (step, shard) = match &duty.command {
        TxnCommand::Prepare { shard, .. } | TxnCommand::Refuse { shard, .. } => (Step::Prepare, *shard),
        TxnCommand::Vote { shard, .. } if duty.urgent => (Step::Vote, *shard),
        TxnCommand::Vote { shard, .. } => (Step::Question, *shard),
        TxnCommand::Decide { shard, .. } | TxnCommand::Acked { shard, .. } => (Step::Decide, *shard),
        TxnCommand::Expire { .. } => (Step::Prepare, attempt.home),
    };
    Task::Message { by, step, home: attempt.home, number: attempt.number, shard }
}

#[cfg(test)]
#[path = "duties_tests.rs"]
mod tests;
