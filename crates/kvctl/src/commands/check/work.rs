//! A client of the check. It runs one operation after the other on the keys of the round, and records the
//! time of the call, the time of the response and the outcome of each.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use client::{Client, Consistency, Error, Transaction, Txn, TxnOp, TxnReply, TxnResult};
use history::{History, Operation, Outcome, alone};
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::index::sample;
use tokio::sync::mpsc;

use super::ranges;
use super::rounds::{Closed, KEYS, KeyKind, Keys, Rounds, TEAM};

/// How long a client waits after a failed operation, so that it doesn't send requests in a tight loop while
/// the cluster is down.
const AFTER_ERROR: Duration = Duration::from_millis(10);
/// One in this many operations is abandoned.
const ABANDONED_OF: u32 = 40;
/// One in this many operations is a scan or a function.
const RANGES_OF: u32 = 25;
/// Maximum time before such an operation is abandoned, in µs.
const ABANDONED_WITHIN_US: u64 = 4_000;
/// Maximum number of attempts at the final read of a round's keys.
const LOOKS: u32 = 3;

/// State shared by all clients.
pub(super) struct Shared {
    /// The rounds of each team.
    pub(super) rounds: Vec<Rounds>,
    pub(super) consistency: Consistency,
    /// Start of the run. The times of all calls and responses are relative to it.
    pub(super) began: Instant,
    pub(super) stop: AtomicBool,
    /// Number of rounds whose final read failed.
    pub(super) unread: AtomicU64,
}

impl Shared {
    /// Returns the rounds of a client's team.
    fn rounds(&self, who: u64) -> &Rounds {
        let team = usize::try_from(who / TEAM).unwrap_or(0);
        &self.rounds[team]
    }

    /// Returns the time since the start of the run, in µs.
    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

/// A client with its own session.
pub(super) struct Caller {
    pub(super) who: u64,
    pub(super) client: Client,
    pub(super) random: SmallRng,
    pub(super) shared: Arc<Shared>,
    pub(super) checker: mpsc::Sender<History>,
    memory: Memory,
}

/// The values that a client last saw in the keys of a round, so that some of its compares succeed.
#[derive(Debug, Default)]
struct Memory {
    round: u64,
    seen: HashMap<Vec<u8>, Option<Vec<u8>>>,
    /// Number of values written so far. It makes each value unique.
    written: u64,
}

impl Caller {
    pub(super) fn new(
        who: u64,
        client: Client,
        random: SmallRng,
        shared: Arc<Shared>,
        checker: mpsc::Sender<History>,
    ) -> Caller {
        Caller { who, client, random, shared, checker, memory: Memory::default() }
    }

    /// Runs operations until the run is stopped.
    pub(super) async fn work(mut self) -> Caller {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let keys = self.shared.rounds(self.who).call();
            if keys.round != self.memory.round {
                self.memory = Memory { round: keys.round, seen: HashMap::new(), ..self.memory };
            }
            let (operation, failed) = if self.random.random_ratio(1, RANGES_OF) {
                self.with_range(&keys).await
            } else {
                let txn = self.draw(&keys);
                self.once(txn).await
            };
            if let Some(closed) = self.shared.rounds(self.who).note(&keys, operation)
                && let Some(unread) = self.look_again(closed).await
            {
                self.shared.rounds(self.who).hold(unread);
            }
            if failed {
                tokio::time::sleep(AFTER_ERROR).await;
            }
        }
        self
    }

    /// Runs one operation. Returns what to record, and whether to wait before the next operation.
    async fn once(&mut self, txn: Txn) -> (Option<Operation>, bool) {
        let time_limit = match self.random.random_range(0..ABANDONED_OF) {
            0 => Duration::from_micros(self.random.random_range(0..ABANDONED_WITHIN_US)),
            _ => Duration::MAX,
        };
        let invoked = self.shared.now();
        // A timeout drops the call. Its response is lost, but the request may still take effect.
        let asked = ask(&self.client, &txn, self.shared.consistency);
        let answer = tokio::time::timeout(time_limit, asked).await.ok();
        let returned = self.shared.now();
        if let Some(Ok(reply)) = &answer {
            self.memory.learn(&txn, reply);
        }
        let failed = matches!(&answer, Some(Err(error)) if error.failed_step().is_none());
        let outcome = match answer {
            Some(Ok(reply)) => Outcome::Replied(reply),
            Some(Err(error)) => {
                Outcome::of_error(error.failed_step(), error.outcome == client::Outcome::NotExecuted)
            }
            // A read without a response provides no information.
            None if txn.is_read_only() => return (None, failed),
            None => Outcome::Unknown,
        };
        (Some(Operation { client: self.who, invoked, returned, txn, outcome }), failed)
    }

    /// Like [`Caller::once`], for a scan or a function.
    async fn with_range(&mut self, keys: &Keys) -> (Option<Operation>, bool) {
        let invoked = self.shared.now();
        let result = if self.random.random() {
            ranges::scan(&self.client, keys, self.shared.consistency).await
        } else {
            self.memory.written += 1;
            let value = format!("{}.{}", self.who, self.memory.written);
            ranges::run(&self.client, keys, self.random.random_range(0..KEYS), value.as_bytes()).await
        };
        let returned = self.shared.now();
        let operation =
            result.map(|(txn, outcome)| Operation { client: self.who, invoked, returned, txn, outcome });
        let failed = operation.is_none();
        (operation, failed)
    }

    /// Reads all keys of a round once more and passes the round on to be checked. Returns the round if the
    /// read fails.
    pub(super) async fn look_again(&mut self, mut closed: Closed) -> Option<Closed> {
        let names = closed.keys.names.clone();
        let look = names.iter().fold(Transaction::new(), Transaction::get).into_txn();
        let invoked = self.shared.now();
        let reply = loop {
            match self.client.transact(look.clone()).await {
                Ok(reply) => break reply,
                // Without this read, the run would be inconclusive.
                Err(error) if error.is_throttled() => {}
                Err(_) => return Some(closed),
            }
        };
        let returned = self.shared.now();
        let outcome = Outcome::Replied(reply);
        let operation = Operation { client: self.who, invoked, returned, txn: look, outcome };
        closed.history.operations.push(operation);
        self.hand_in(closed).await;
        // If this fails, the keys are deleted at the end of the run.
        let _ = self.client.transact(names.iter().fold(Transaction::new(), Transaction::delete)).await;
        None
    }

    /// Performs the final read of all remaining rounds, after all faults are healed.
    pub(super) async fn look_at_rest(&mut self, rest: Vec<Closed>) {
        for closed in rest {
            let mut left = Some(closed);
            for _ in 0..LOOKS {
                if let Some(closed) = left {
                    left = self.look_again(closed).await;
                }
            }
            if let Some(unread) = left {
                self.shared.unread.fetch_add(1, Ordering::Relaxed);
                self.hand_in(unread).await;
            }
        }
    }

    async fn hand_in(&self, closed: Closed) {
        // The receiver is gone if the run was cancelled.
        let _ = self.checker.send(closed.history).await;
    }

    /// Returns the next random operation.
    fn draw(&mut self, keys: &Keys) -> Txn {
        let Caller { random, memory, who, .. } = self;
        let any = |random: &mut SmallRng| keys.names[random.random_range(0..KEYS)].clone();
        let of = |random: &mut SmallRng, sort: KeyKind, count: usize| -> Vec<Vec<u8>> {
            let numbers: Vec<usize> = sort.numbers().collect();
            let drawn = sample(random, numbers.len(), count);
            drawn.into_iter().map(|at| keys.names[numbers[at]].clone()).collect()
        };
        let one = |random: &mut SmallRng, sort: KeyKind| of(random, sort, 1).swap_remove(0);
        memory.written += 1;
        let value = format!("{who}.{}", memory.written).into_bytes();
        let item = [&value[..], b";"].concat();
        match random.random_range(0..20) {
            0..=5 => alone(TxnOp::Get { key: any(random) }),
            6..=7 => alone(TxnOp::Put { key: one(random, KeyKind::Register), value }),
            8 => alone(TxnOp::Delete { key: one(random, KeyKind::Register) }),
            9..=10 => {
                let key = one(random, KeyKind::Register);
                let expected = memory.last(&key);
                alone(TxnOp::Cas { key, expected, value })
            }
            11..=12 => alone(TxnOp::Append { key: one(random, KeyKind::List), value: item }),
            13..=14 => {
                let by = random.random_range(1..=9);
                alone(TxnOp::Incr { key: one(random, KeyKind::Counter), by })
            }
            15..=16 => {
                let two = of(random, KeyKind::Counter, 2);
                let amount = random.random_range(1..=9);
                Transaction::new().incr(&two[0], -amount).incr(&two[1], amount).into_txn()
            }
            17 => {
                let two = of(random, KeyKind::Register, 2);
                Transaction::new().copy(&two[0], &two[1]).copy(&two[1], &two[0]).into_txn()
            }
            18 => {
                let count = random.random_range(2..=KEYS / 2);
                let some = sample(random, KEYS, count).into_iter().map(|at| &keys.names[at]);
                some.fold(Transaction::new(), Transaction::get).into_txn()
            }
            _ => {
                let register = one(random, KeyKind::Register);
                let list = one(random, KeyKind::List);
                let begun = match memory.last(&register) {
                    Some(seen) => Transaction::new().when_value(&register, seen),
                    None => Transaction::new().when_absent(&register),
                };
                begun.put(&register, value).append(list, item).otherwise().get(register).into_txn()
            }
        }
    }
}

impl Memory {
    fn last(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.seen.get(key).cloned().flatten()
    }

    fn learn(&mut self, txn: &Txn, reply: &TxnReply) {
        let steps = if reply.held { &txn.then } else { &txn.otherwise };
        for (step, result) in steps.iter().zip(&reply.results) {
            let now = match (step, result) {
                (TxnOp::Get { .. }, TxnResult::Value(found)) => {
                    found.as_ref().map(|(value, _)| value.clone())
                }
                (TxnOp::Put { value, .. } | TxnOp::Cas { value, .. }, _) => Some(value.clone()),
                (TxnOp::Delete { .. }, _) => None,
                _ => continue,
            };
            self.seen.insert(step.key().to_vec(), now);
        }
    }
}

/// Runs a transaction with a single step as the corresponding plain operation, and any other as a
/// transaction.
async fn ask(client: &Client, txn: &Txn, consistency: Consistency) -> Result<TxnReply, Error> {
    let single = match &txn.then[..] {
        [step] if txn.compares.is_empty() => step,
        _ => return client.transact(txn.clone()).await,
    };
    let length = |written: client::Written| TxnResult::Written { length: written.length };
    let result = match single {
        TxnOp::Get { key } => {
            let found = client.with_consistency(consistency).get(key).await?;
            TxnResult::Value(found.map(|found| (found.value, found.version)))
        }
        TxnOp::Put { key, value } => length(client.put(key, value).await?),
        TxnOp::Append { key, value } => length(client.append(key, value).await?),
        TxnOp::Delete { key } => TxnResult::Deleted { existed: client.delete(key).await? },
        TxnOp::Incr { key, by } => TxnResult::Number { value: client.incr(key, *by).await?.value },
        TxnOp::Cas { key, expected, value } => length(client.cas(key, expected.as_deref(), value).await?),
        TxnOp::Copy { .. } => return client.transact(txn.clone()).await,
    };
    Ok(TxnReply { held: true, results: vec![result] })
}
