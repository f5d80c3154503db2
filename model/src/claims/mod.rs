//! Locks: one group and two clients that claim the same key, as the client library does. Requests are retried,
//! duplicated and late, answers get lost, and clients are paused.
//!
//! There is a true time, which both clients read. The led time of the group follows it, but may lose any part of it, as
//! it does without a leader. It runs ahead only if the clock of a leader jumps.
//!
//! A lock lives for 3 ms, a holder stops 2 ms after it first sent its last renewal, and a clock jumps once by
//! 1 ms. So the bound is met exactly, and a jump of 2 ms violates P13.

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

use kvstore::command::{Op, Reply, Request};
use kvstore::query::{Answer, Query};
use kvstore::store::Store;
use kvstore::txn::{Compare, Condition, Relation, Txn, TxnOp, TxnReply};
use paxos::codec;
use paxos::ids::Sequence;
use paxos::rsm::concerns::Time;
use paxos::rsm::state_machine::StateMachine;
use stateright::Property;

use crate::bugs::Bug;
use crate::claims::bounds::{Bounds, HOLDERS, LOCK, LOST, REPORT, SHARD, TTL};
use crate::groups::{check, enter_at, hash_of_store, is_answer, request, tick_of};
use crate::hashed::Shared;
use crate::memo::Memo;
use crate::search::{Search, World};
use crate::steps::{Checked, Steps};

pub mod bounds;
pub mod properties;

/// A request of a client. The numbers are tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// To have the lock.
    Claim,
    /// To keep it.
    Renew(u64),
    /// To give it back.
    Release(u64),
    /// To write the report, if it still has the lock.
    Write(u64),
}

/// An action of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A client sends a request for the first time, and waits for no earlier one.
    Send {
        /// Index of the client.
        by: usize,
        /// The request.
        call: Call,
    },
    /// A request is chosen and applied: the first try, a retry or a duplicate.
    Arrive {
        /// Index of the client.
        by: usize,
        /// Index of the request.
        call: usize,
        /// Whether the answer reaches the client.
        received: bool,
    },
    /// A millisecond passes, and the leader counts this many.
    Pass(u64),
}

/// A claim, as its holder sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Claim {
    /// The version of the key.
    pub token: u64,
    /// When the last renewal that was answered was first sent.
    pub since: u64,
}

/// A client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Client {
    /// Its requests, each with the time when it was first sent.
    pub sent: Vec<(Call, u64)>,
    /// Whether it waits for the answer to the last one.
    pub waits: bool,
    /// The claim that it has, or had before it was paused.
    pub claim: Option<Claim>,
}

impl Client {
    /// The claim, if a client that looks at the clock relies on it.
    pub fn held(&self, now: u64) -> Option<Claim> {
        self.claim.filter(|claim| now < claim.since + LOST)
    }
}

/// The state of the group, with values derived from it.
#[derive(Debug)]
pub struct Group {
    store: Store,
    /// The version of the lock's key.
    pub token: Option<u64>,
    /// The token of the last holder that wrote the report.
    pub report: u64,
    /// A rule that the state breaks by itself.
    pub fault: Option<Arc<str>>,
}

/// A state.
#[derive(Clone, PartialEq, Hash)]
pub struct State {
    /// The group.
    pub group: Shared<Group>,
    /// The clients.
    pub clients: [Client; HOLDERS],
    /// The true time, in ms.
    pub now: u64,
    /// Whether the clock of a leader has jumped.
    pub jumped: bool,
}

/// The group after a step, and the reply.
type Done = Arc<(Shared<Group>, Reply)>;

/// The model.
pub struct Claims {
    /// The bounds.
    pub bounds: Bounds,
    steps: Steps<Done>,
    groups: Memo<Shared<Group>>,
}

fn get(store: &Store, key: &str) -> Option<(Vec<u8>, u64)> {
    match store.query(&Query::Get { shard: SHARD, key: key.into() }) {
        Answer::Value(found) => found,
        _ => None,
    }
}

impl Claims {
    fn group(&self, store: Store) -> Shared<Group> {
        let report = |store: &Store| String::from_utf8(get(store, REPORT)?.0).ok()?.parse().ok();
        self.groups.share(hash_of_store(0, &store), || Group {
            token: get(&store, LOCK).map(|(_, version)| version),
            report: report(&store).unwrap_or_default(),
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

    /// The request that the client library sends.
    fn op(&self, by: usize, call: Call) -> Op {
        let key = || LOCK.as_bytes().to_vec();
        let is_bug = |bug| self.bounds.bug == Some(bug);
        let (token, condition, then) = match call {
            Call::Claim => return Op::Claim { key: key(), value: vec![b'1' + by as u8], ttl_ms: TTL },
            Call::Renew(_) if is_bug(Bug::RenewsAnyClaim) => {
                return Op::Expire { key: key(), ttl_ms: Some(TTL) };
            }
            Call::Release(_) if is_bug(Bug::ReleasesAnyClaim) => return Op::Delete { key: key() },
            Call::Renew(token) => {
                (token, Some(Condition::ThenExpires { held: true, ttl_ms: Some(TTL) }), Vec::new())
            }
            Call::Release(token) => (token, None, vec![TxnOp::Delete { key: key() }]),
            Call::Write(token) => {
                (token, None, vec![TxnOp::Put { key: REPORT.into(), value: token.to_string().into_bytes() }])
            }
        };
        let is_held = (!is_bug(Bug::WritesUnchecked)).then_some(Condition::Version(Relation::Equal, token));
        let conditions = is_held.into_iter().chain(condition);
        let compares = conditions.map(|condition| Compare { key: key(), condition }).collect();
        Op::Txn(Box::new(Txn { compares, then, otherwise: Vec::new() }))
    }

    /// A request of a client arrives.
    fn arrive(&self, group: &Shared<Group>, by: usize, n: usize, call: Call) -> Checked<Done> {
        self.step(group, (by, n, call), |store| {
            let sequence = n as u64 + 1;
            // The client has the answers to its earlier requests, or has given them up.
            let ack_through = Sequence(sequence - 1);
            let request = Request { ack_through, ..request(by as u128 + 2, sequence, self.op(by, call)) };
            enter_at(store, tick_of(1, Some(0)), Some(&codec::encode(&request))).unwrap_or(Reply::Acked)
        })
    }

    fn pass(&self, group: &Shared<Group>, ms: u64) -> Checked<Shared<Group>> {
        let done = self
            .step(group, ms, |store| enter_at(store, tick_of(1, Some(ms)), None).unwrap_or(Reply::Acked))?;
        Ok(done.0.clone())
    }

    /// Updates a client after an answer.
    fn on_answer(&self, client: &mut Client, call: Call, sent: u64, now: u64, reply: &Reply) {
        let since = if self.bounds.bug == Some(Bug::CountsFromAnswer) { now } else { sent };
        client.waits = false;
        match (call, reply) {
            (Call::Claim, Reply::Written { version, .. }) => {
                client.claim = Some(Claim { token: *version, since });
            }
            (Call::Renew(token), Reply::Txn(reply)) => {
                // A renewal that is answered too late is of no use, since the holder has already stopped.
                let is_kept = reply.held && client.held(now).is_some();
                client.claim = is_kept.then_some(Claim { token, since });
            }
            (Call::Renew(token), Reply::Expires { exists: true }) => {
                client.claim = Some(Claim { token, since });
            }
            (Call::Claim | Call::Renew(_), _) => client.claim = None,
            (Call::Release(_) | Call::Write(_), _) => {}
        }
    }
}

impl World for Claims {
    type Bounds = Bounds;
    type State = State;
    type Action = Action;

    fn new(bounds: Bounds) -> Claims {
        Claims { bounds, steps: Steps::default(), groups: Memo::default() }
    }

    fn start(&self) -> State {
        let mut store = self.bounds.store();
        enter_at(&mut store, tick_of(1, None), None);
        State { group: self.group(store), clients: Default::default(), now: 0, jumped: false }
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (by, client) in state.clients.iter().enumerate() {
            if client.sent.len() < self.bounds.requests[by] {
                let mut send = |call| actions.push(Action::Send { by, call });
                match client.claim.filter(|_| self.bounds.pauses || client.held(state.now).is_some()) {
                    None => send(Call::Claim),
                    Some(Claim { token, .. }) => {
                        send(Call::Renew(token));
                        send(Call::Release(token));
                        send(Call::Write(token));
                    }
                }
            }
            for call in 0..client.sent.len() {
                actions.push(Action::Arrive { by, call, received: false });
                if client.waits && call + 1 == client.sent.len() {
                    actions.push(Action::Arrive { by, call, received: true });
                }
            }
        }
        if state.now < self.bounds.last_time {
            actions.extend([0, 1].map(Action::Pass));
            let jumps = self.bounds.jump > 0 && !state.jumped;
            actions.extend(jumps.then_some(Action::Pass(1 + self.bounds.jump)));
        }
    }

    fn after(&self, state: &State, action: &Action) -> Checked<Option<State>> {
        let mut next = state.clone();
        match *action {
            Action::Send { by, call } => {
                let client = &mut next.clients[by];
                client.sent.push((call, state.now));
                client.waits = true;
                if matches!(call, Call::Release(_)) {
                    client.claim = None;
                }
            }
            Action::Arrive { by, call: n, received } => {
                let (call, sent) = state.clients[by].sent[n];
                let done = self.arrive(&state.group, by, n, call)?;
                next.group = done.0.clone();
                if next.group.report < state.group.report {
                    return Err(format!("P13: token {} writes after a higher one", next.group.report).into());
                }
                if received && is_answer(&done.1) {
                    self.on_answer(&mut next.clients[by], call, sent, state.now, &done.1);
                }
            }
            Action::Pass(ms) => {
                next.now += 1;
                next.jumped |= ms > 1;
                next.group = self.pass(&state.group, ms)?;
            }
        }
        Ok(Some(next))
    }

    /// If nobody renews the lock, it ends by itself.
    fn completes(&self, state: &State) -> Checked<()> {
        let mut group = state.group.clone();
        for _ in 0..TTL {
            group = self.pass(&group, 1)?;
        }
        match (group.token, group.store.wakes_in_ms()) {
            (None, None) => Ok(()),
            (token, wakes) => {
                Err(format!("token {token:?} is left, and the group wakes in {wakes:?} ms").into())
            }
        }
    }

    fn describe(&self, action: &Action) -> String {
        match action {
            Action::Send { by, call } => format!("c{} sends {call:?}", by + 2),
            Action::Arrive { by, call, received } => {
                let lost = if *received { "" } else { ", and its answer is lost" };
                format!("c{} #{} arrives{lost}", by + 2, call + 1)
            }
            Action::Pass(ms) => format!("1 ms passes, and the leader counts {ms}"),
        }
    }

    fn properties(&self) -> Vec<Property<Search<Claims>>> {
        properties::all(&self.bounds)
    }

    fn steps_taken(&self) -> usize {
        self.steps.count()
    }
}

/// Whether the conditions of a transaction held.
fn held(reply: &Reply) -> bool {
    matches!(reply, Reply::Txn(reply) if matches!(**reply, TxnReply { held: true, .. }))
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Group { token, report, .. } = &self.group.value;
        writeln!(f, "at {} ms: the lock has token {token:?}, the report is of {report}", self.now)?;
        for (client, number) in self.clients.iter().zip(2..) {
            let text = match (client.claim, client.held(self.now)) {
                (None, _) => "has no lock".to_string(),
                (Some(claim), Some(_)) => {
                    format!("has the lock, token {}, since {}", claim.token, claim.since)
                }
                (Some(claim), None) => format!("had the lock, token {}", claim.token),
            };
            writeln!(f, "c{number} {text}")?;
        }
        Ok(())
    }
}
