//! Exactly once: one group and its clients. Requests are retried, duplicated and late, answers get lost, time
//! passes, and the group continues from a snapshot of itself.
//!
//! A leader that fails leaves requests behind that are chosen later or never, and clients that ask again. The
//! next leader has the state that the log gives, or a snapshot of it. So a failover is a request that arrives
//! late, an answer that is lost, and a state that is restored from its pages.
//!
//! Times are small numbers, and all of them are tried. The stamp of a request is any log time that a client
//! may have seen, in this group or in another one that is ahead.
//!
//! A client's stamps never decrease. It doesn't wait for an answer before it sends the next request, as far
//! as the shard's window allows. It acknowledges the answers that it received, and may give requests up.
//!
//! A refusal must have one of three reasons: the request was acknowledged, it is older than the TTL, or its
//! stamp is too far ahead. It leaves no trace, except that expired rows may be removed in the same step.

use std::collections::BTreeSet;
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

use kvstore::command::{BusyReason, Op, Refusal, Reply, Request};
use kvstore::query::{Answer, Query};
use kvstore::store::{ShardStatus, Store};
use paxos::ids::{ClientId, LogTime, Sequence};
use paxos::rsm::state_machine::StateMachine;
use stateright::Property;

use crate::bugs::Bug;
use crate::groups::{ask, check, hash_of_store, is_answer, request, tick};
use crate::hashed::Shared;
use crate::memo::Memo;
use crate::once::bounds::{AHEAD, Bounds, KEY, OPS_MAX, SHARD, TTL};
use crate::search::{Search, World};
use crate::steps::{Checked, Steps};

pub mod bounds;
pub mod properties;

/// Above all sequences of the requests.
const LAST: u64 = 1_000;

/// An action of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A client sends a request for the first time, stamped with the highest log time that it has seen.
    Send {
        /// Index of the request.
        op: usize,
        /// The stamp.
        sent_at: LogTime,
    },
    /// A request is chosen and applied: the first try, a retry or a duplicate.
    Arrive {
        /// Index of the request.
        op: usize,
        /// Whether the answer reaches the client.
        received: bool,
    },
    /// A client stops waiting for an answer.
    GiveUp(usize),
    /// The log time advances.
    Tick,
    /// The next leader continues from a snapshot.
    Restore,
}

/// The fields of a request besides its operation. They are the same in every try.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Stamp {
    /// The highest log time that the client had seen.
    pub sent_at: LogTime,
    /// The client's lowest unanswered sequence, minus one.
    pub ack_through: Sequence,
}

/// A request that was sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Sent {
    /// Its stamp.
    pub stamp: Stamp,
    /// The answer that the client received.
    pub received: Option<Arc<Reply>>,
    /// The client no longer waits.
    pub given_up: bool,
    /// The answer of the first execution, whether or not the client received it.
    pub executed: Option<Arc<Reply>>,
}

impl Sent {
    fn waits(&self) -> bool {
        self.received.is_none() && !self.given_up
    }
}

/// The state of the group, with values derived from it.
#[derive(Debug)]
pub struct Group {
    store: Store,
    /// The value of the key.
    pub key_value: Vec<u8>,
    /// Rows and changes of the shard.
    pub status: Option<ShardStatus>,
    /// A rule that the state breaks by itself.
    pub fault: Option<Arc<str>>,
}

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    /// The group.
    pub group: Shared<Group>,
    /// The requests that were sent.
    pub sent: [Option<Sent>; OPS_MAX],
}

/// The group after a step, and the reply.
type Done = Arc<(Shared<Group>, Reply)>;

/// The model.
pub struct Once {
    /// The bounds.
    pub bounds: Bounds,
    steps: Steps<Done>,
    groups: Memo<Shared<Group>>,
}

impl Once {
    fn group(&self, store: Store) -> Shared<Group> {
        self.groups.share(hash_of_store(0, &store), || Group {
            key_value: value(&store),
            status: store.shard_status(SHARD),
            fault: check(self.bounds.store(), &store).err(),
            store,
        })
    }

    fn step(
        &self,
        group: &Shared<Group>,
        event: impl Hash,
        step: impl FnOnce(&mut Store) -> Reply,
    ) -> Checked<Done> {
        self.steps.take(&(group, event), || {
            let mut store = group.store.clone();
            let reply = step(&mut store);
            Ok(Arc::new((self.group(store), reply)))
        })
    }

    /// A request arrives.
    pub fn arrive(&self, group: &Shared<Group>, n: usize, stamp: Stamp) -> Checked<Done> {
        self.step(group, (n, stamp), |store| {
            let Stamp { sent_at, ack_through } = stamp;
            let mut request = Request { sent_at, ack_through, ..self.bounds.ops[n].clone() };
            let log_time = StateMachine::log_time(store);
            match self.bounds.bug {
                Some(Bug::StampedAnew) => request.sent_at = log_time,
                Some(Bug::NumberedAnew) => request.sequence.0 += 10 * log_time.0,
                Some(Bug::AcknowledgesUnheard) => request.ack_through.0 = request.sequence.0 - 1,
                _ => {}
            }
            ask(store, &request)
        })
    }

    /// The next leader has to fetch a snapshot.
    fn restore(&self, store: &mut Store) {
        if self.bounds.bug == Some(Bug::SessionsLost) {
            let time = StateMachine::log_time(store);
            let mut bare = self.bounds.store();
            tick(&mut bare, time);
            let put = Op::Put { key: KEY.into(), value: value(store) };
            ask(&mut bare, &Request { sent_at: time, ..request(u128::MAX, 1, put) });
            *store = bare;
            return;
        }
        let restored = self.bounds.store().restore(&mut store.pages());
        // A snapshot that is refused is a fault of the state itself.
        *store = restored.unwrap_or_else(|_| store.clone());
    }

    /// The requests of a client that were sent, with their sequences.
    fn of<'a>(
        &'a self,
        state: &'a State,
        client: ClientId,
    ) -> impl Iterator<Item = (Sequence, &'a Sent)> + 'a {
        let all = self.bounds.ops.iter().zip(&state.sent).filter(move |(op, _)| op.client == client);
        all.filter_map(|(op, sent)| Some((op.sequence, sent.as_ref()?)))
    }

    /// The `ack_through` of a request that is sent now.
    fn ack_through(&self, state: &State, client: ClientId, sequence: Sequence) -> Sequence {
        let open = self.of(state, client).filter(|(_, sent)| sent.waits());
        Sequence(open.map(|(sequence, _)| sequence).min().unwrap_or(sequence).0 - 1)
    }

    /// Whether a client may send one more request. The shard may have to remember all requests from the
    /// lowest unanswered one on.
    fn has_room(&self, state: &State, op: &Request) -> bool {
        let through = self.ack_through(state, op.client, op.sequence);
        let kept = self.of(state, op.client).filter(|(sequence, _)| *sequence > through).count() as u64;
        kept < self.bounds.window || self.bounds.bug == Some(Bug::IgnoresWindow)
    }

    /// Each client acknowledges the answers that it has received.
    fn acknowledge(&self, state: &mut State) {
        let clients: BTreeSet<ClientId> = self.bounds.ops.iter().map(|op| op.client).collect();
        for client in clients {
            let ack_through = self.ack_through(state, client, Sequence(LAST));
            let sent_at =
                self.of(state, client).map(|(_, sent)| sent.stamp.sent_at).max().unwrap_or_default();
            let ack = Request { ack_through, sent_at, ..request(client.0, LAST, Op::Ack) };
            let done = self.step(&state.group, (client, ack_through, sent_at), |store| ask(store, &ack));
            if let Ok(done) = done {
                state.group = done.0.clone();
            }
        }
    }

    /// Checks that this is the answer to give, and that the state is what it should be.
    fn check_answer(&self, before: &State, n: usize, (after, reply): &(Shared<Group>, Reply)) -> Checked<()> {
        let op = &self.bounds.ops[n];
        let group = &before.group;
        let Some(sent) = &before.sent[n] else { return Ok(()) };
        let changes = group.key_value != after.key_value;
        let broken = |rule: &str| Err(format!("P9: {rule}: operation {n} is answered {reply:?}").into());
        if !is_answer(reply) {
            // Rows that are old enough are removed in any step; nothing else may change.
            let expires = group.log_time().0 > TTL;
            let counts = |group: &Group| group.status.map(|status| (status.keys, status.revision));
            let traces = (after != group && !expires) || counts(group) != counts(after);
            if changes || traces {
                return broken("a refusal leaves a trace");
            }
            return if self.may_refuse(group, sent, reply) {
                Ok(())
            } else {
                broken("a refusal without reason")
            };
        }
        // Everything up to here was acknowledged by a request that took effect.
        let executed = self.of(before, op.client).filter(|(_, sent)| sent.executed.is_some());
        let floor = executed.map(|(_, sent)| sent.stamp.ack_through).max().unwrap_or_default();
        match &sent.executed {
            Some(first) if **first != *reply => broken("another answer than the first"),
            Some(_) if changes => broken("executed twice"),
            None if changes == (op.op == Op::Ack) => broken("executed, or not, against its answer"),
            None if op.sequence <= floor => broken("executed after it was acknowledged"),
            Some(_) | None => Ok(()),
        }
    }

    fn may_refuse(&self, group: &Group, sent: &Sent, reply: &Reply) -> bool {
        let now = group.log_time().0;
        let at = sent.stamp.sent_at.0;
        let expired = now > at + TTL;
        match reply {
            Reply::Refused(Refusal::AlreadyAcknowledged) => !sent.waits(),
            Reply::Refused(Refusal::SessionExpired) => expired,
            Reply::Refused(Refusal::FromTheFuture) => at > now + AHEAD,
            // A window is never full for a client that keeps its side of it.
            Reply::Refused(Refusal::Busy(BusyReason::Sessions)) => sent.executed.is_none() || expired,
            _ => false,
        }
    }
}

impl Group {
    fn log_time(&self) -> LogTime {
        StateMachine::log_time(&self.store)
    }
}

fn value(store: &Store) -> Vec<u8> {
    match store.query(&Query::Get { shard: SHARD, key: KEY.into() }) {
        Answer::Value(Some((value, _))) => value,
        _ => Vec::new(),
    }
}

impl World for Once {
    type Bounds = Bounds;
    type State = State;
    type Action = Action;

    fn new(bounds: Bounds) -> Once {
        assert!(bounds.ops.len() <= OPS_MAX, "a state has room for {OPS_MAX} operations");
        Once { bounds, steps: Steps::default(), groups: Memo::default() }
    }

    fn start(&self) -> State {
        State { group: self.group(self.bounds.store()), sent: [const { None }; OPS_MAX] }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (n, op) in self.bounds.ops.iter().enumerate() {
            if let Some(sent) = &state.sent[n] {
                actions.push(Action::Arrive { op: n, received: false });
                if sent.waits() {
                    actions.push(Action::Arrive { op: n, received: true });
                    actions.extend(self.bounds.gives_up.then_some(Action::GiveUp(n)));
                }
                continue;
            }
            let earlier = self.bounds.ops[..n].iter().filter(|other| other.client == op.client).count();
            let own: Vec<&Sent> = self.of(state, op.client).map(|(_, sent)| sent).collect();
            if own.len() == earlier && self.has_room(state, op) {
                // The highest log time that a client has seen only grows.
                let from = own.last().map_or(0, |sent| sent.stamp.sent_at.0);
                let times = (from..=self.bounds.last_time).map(LogTime);
                actions.extend(times.map(|sent_at| Action::Send { op: n, sent_at }));
            }
        }
        if state.group.log_time().0 < self.bounds.last_time {
            actions.push(Action::Tick);
        }
        actions.push(Action::Restore);
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        let mut next = state.clone();
        match action {
            Action::Send { op: n, sent_at } => {
                let op = &self.bounds.ops[*n];
                let ack_through = self.ack_through(state, op.client, op.sequence);
                let stamp = Stamp { sent_at: *sent_at, ack_through };
                next.sent[*n] = Some(Sent { stamp, received: None, given_up: false, executed: None });
            }
            Action::GiveUp(op) => {
                if let Some(sent) = &mut next.sent[*op] {
                    sent.given_up = true;
                }
            }
            Action::Tick | Action::Restore => {
                let ticks = *action == Action::Tick;
                let done = self.step(&state.group, ticks, |store| {
                    let later = LogTime(StateMachine::log_time(store).0 + 1);
                    if ticks {
                        tick(store, later);
                    } else {
                        self.restore(store);
                    }
                    Reply::Acked
                })?;
                next.group = done.0.clone();
            }
            Action::Arrive { op, received } => {
                let Some(sent) = &mut next.sent[*op] else { return Ok(None) };
                let done = self.arrive(&state.group, *op, sent.stamp)?;
                self.check_answer(state, *op, &done)?;
                let answer = is_answer(&done.1).then(|| Arc::new(done.1.clone()));
                sent.executed = sent.executed.take().or(answer.clone());
                if *received && !sent.given_up {
                    sent.received = sent.received.take().or(answer);
                }
                next.group = done.0.clone();
            }
        }
        Ok(Some(next))
    }

    /// Everyone who waits asks again and acknowledges the answers, twice.
    fn completes(&self, state: &State) -> Checked<()> {
        let mut state = state.clone();
        let waiting = |state: &State| -> Vec<usize> {
            let waits = |n: &usize| state.sent[*n].as_ref().is_some_and(Sent::waits);
            (0..self.bounds.ops.len()).filter(waits).collect()
        };
        for _ in 0..2 {
            for op in waiting(&state) {
                // A fault on the way is one of another property.
                let Ok(next) = self.after(&state, &Action::Arrive { op, received: true }) else {
                    return Ok(());
                };
                state = next.unwrap_or(state);
            }
            self.acknowledge(&mut state);
        }
        for n in waiting(&state) {
            let Some(sent) = &state.sent[n] else { continue };
            match &self.arrive(&state.group, n, sent.stamp)?.1 {
                Reply::Refused(
                    Refusal::SessionExpired | Refusal::FromTheFuture | Refusal::Busy(BusyReason::Sessions),
                ) => {}
                reply => return Err(format!("operation {n} is answered {reply:?}").into()),
            }
        }
        Ok(())
    }

    fn describe(&self, action: &Action) -> String {
        let name = |n: &usize| {
            let Request { client, sequence, .. } = &self.bounds.ops[*n];
            format!("c{} {sequence}", client.0)
        };
        match action {
            Action::Send { op, sent_at } => format!("{} is sent, stamped {sent_at}", name(op)),
            Action::Arrive { op, received: true } => format!("{} arrives", name(op)),
            Action::Arrive { op, received: false } => format!("{} arrives, and its answer is lost", name(op)),
            Action::GiveUp(op) => format!("{} is given up", name(op)),
            Action::Tick => "time passes".to_string(),
            Action::Restore => "the next leader continues from a snapshot".to_string(),
        }
    }

    fn properties(&self) -> Vec<Property<Search<Once>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.steps.count()
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = String::from_utf8_lossy(&self.group.key_value);
        let rows = self.group.status.map(|s| s.sessions);
        write!(f, "log time {}, value {value:?}, {} rows", self.group.log_time(), rows.unwrap_or_default())?;
        self.sent.iter().flatten().try_for_each(|sent| write!(f, "\n{sent:?}"))
    }
}
