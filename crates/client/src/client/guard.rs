//! Runs a transaction that only the holder of a lock may run. After the loss of the lock, neither branch runs (P13).
//!
//! The cluster knows no guards, and runs `otherwise` whichever comparison has failed. So the client never sends a write
//! in that branch:
//!
//! 1. The first request has the guards, the comparisons and the first branch. If they hold, it is the only request.
//! 2. If they don't, the client reads the lock. A version never returns, so a lock that is still held was held during
//!    step 1, and one of the caller's comparisons has failed.
//! 3. If `otherwise` writes, the client reads the compared keys, and finds a comparison that fails. A second request runs
//!    the writes on the condition that the guards hold and that this comparison still fails.
//! 4. If the keys have changed in between, nothing was written yet, and the client starts again.

use tokio::time::{Instant, sleep, timeout_at};
use types::command::Op;
use types::limits::{KEY_BYTES_MAX, TXN_BYTES_MAX};
use types::txn::{
    AsClause as _, Branch, Clause, Compare, Condition, ExpiryChange, Predicate, Relation, Txn, TxnOp,
    TxnReply,
};

use super::Client;
use crate::backoff;
use crate::error::{Error, ErrorKind, Outcome};
use crate::options::Consistency;
use crate::read_keys::{KeyParts, KeyState, KeysReader};
use crate::transaction::{self, GUARD_MARK, Limits};

/// Maximum number of keys in one read, so that even the longest keys fit into it.
const READ_KEYS_MAX: usize = TXN_BYTES_MAX as usize / KEY_BYTES_MAX / 2;

/// Runs any transaction, with or without guards.
pub(super) async fn run(client: &Client, txn: Txn, limits: Limits) -> Result<TxnReply, Error> {
    if !transaction::is_guarded(&txn) {
        return send(client, txn, limits).await;
    }
    // The box keeps the future of an ordinary transaction small.
    Box::pin(Guarded::new(client, txn, limits).run()).await
}

/// Runs a transaction without guards.
pub(super) async fn send(client: &Client, txn: Txn, limits: Limits) -> Result<TxnReply, Error> {
    let mut op = Op::Txn(Box::new(txn));
    // All releases can run the usual form, and it has no effect if it is too large.
    match client.read_or_run(&op).await {
        Err(error) if limits == Limits::Large && transaction::exceeds_usual_limits(&error) => {
            transaction::make_large(&mut op);
        }
        result => return result,
    }
    client.run_op(&op, None).await
}

/// A guarded transaction, divided into its requests.
struct Guarded<'a> {
    client: &'a Client,
    limits: Limits,
    deadline: Instant,
    /// The name and the token of each lock.
    guards: Vec<(Vec<u8>, u64)>,
    /// The caller's own comparisons.
    comparisons: Vec<Compare>,
    /// The request of step 1.
    first: Txn,
    /// The request of step 3 without its comparisons, if `otherwise` writes.
    second: Option<Txn>,
}

impl<'a> Guarded<'a> {
    fn new(client: &'a Client, txn: Txn, limits: Limits) -> Guarded<'a> {
        let mut guards = Vec::new();
        let mut comparisons = Vec::new();
        let mut first = Txn { then: txn.then, ..Txn::default() };
        let mut second = Txn { then: txn.otherwise, ..Txn::default() };
        let mut clauses = txn.compares.into_iter().peekable();
        while let Some(compare) = clauses.next() {
            let is_mark =
                |next: &Compare| next.key == compare.key && next.condition.as_clause() == GUARD_MARK;
            match compare.condition.as_clause() {
                Clause::Compare(Predicate::Version(Relation::Equal, token))
                    if clauses.next_if(is_mark).is_some() =>
                {
                    guards.push((compare.key.clone(), token));
                }
                Clause::Compare(_) => comparisons.push(compare.clone()),
                Clause::Expiry(change) if change.branch == Branch::Otherwise => {
                    second.add_expiry(compare.key, ExpiryChange { branch: Branch::Then, ..change });
                    continue;
                }
                Clause::Expiry(_) | Clause::LargeMarker | Clause::Range { .. } => {}
            }
            first.compares.push(compare);
        }
        let only_reads = second.then.iter().all(|op| matches!(op, TxnOp::Get { .. }));
        let second = if only_reads && second.compares.is_empty() {
            first.otherwise = second.then;
            None
        } else {
            Some(second)
        };
        let deadline = Instant::now() + client.timeout();
        Guarded { client, limits, deadline, guards, comparisons, first, second }
    }

    async fn run(self) -> Result<TxnReply, Error> {
        let mut reply = send(self.client, self.first.clone(), self.limits).await?;
        let mut rounds = 0;
        while !reply.held {
            self.in_time(Outcome::NotExecuted, self.check_guards()).await?;
            let Some(second) = &self.second else { break };
            if let Some(failure) = self.in_time(Outcome::NotExecuted, self.find_failure()).await? {
                let written = self.send_in_time(self.on_condition(second, failure)).await?;
                if written.held {
                    return Ok(TxnReply { held: false, ..written });
                }
            }
            let pause =
                self.client.shared().with(|engine| engine.pause_after(backoff::CONFLICT, &mut rounds));
            if Instant::now() + pause >= self.deadline {
                let message = "the compared keys kept changing until the deadline";
                return Err(Error::not_executed(ErrorKind::Conflict, message));
            }
            sleep(pause).await;
            reply = self.send_in_time(self.first.clone()).await?;
        }
        Ok(reply)
    }

    /// Fails if a lock is lost. The first request must not have held.
    async fn check_guards(&self) -> Result<(), Error> {
        if let ([(name, _)], []) = (&self.guards[..], &self.comparisons[..]) {
            return Err(lock_lost(name));
        }
        for (name, token) in &self.guards {
            let found = self.client.read(name, Consistency::Linearizable).await?;
            if found.map_or(0, |found| found.version) != *token {
                return Err(lock_lost(name));
            }
        }
        Ok(())
    }

    /// Returns a condition under which one of the caller's comparisons fails, or `None` if they all hold by now.
    async fn find_failure(&self) -> Result<Option<Compare>, Error> {
        let predicates = self.comparisons.iter().filter_map(|compare| match compare.condition.as_clause() {
            Clause::Compare(predicate) => Some((&compare.key[..], predicate)),
            Clause::Expiry(_) | Clause::LargeMarker | Clause::Range { .. } => None,
        });
        // Only the values that the transaction itself reads are known to fit into a response.
        let (of_values, others): (Vec<_>, Vec<_>) = predicates.partition(|(_, it)| needs_value(*it));
        for chunk in others.chunks(READ_KEYS_MAX).chain(of_values.chunks(READ_KEYS_MAX)) {
            let mut keys: Vec<&[u8]> = chunk.iter().map(|(key, _)| *key).collect();
            keys.sort_unstable();
            keys.dedup();
            let parts = if needs_value(chunk[0].1) { KeyParts::Values } else { KeyParts::Revisions };
            let read = KeysReader::new(self.client.shared(), &keys, parts, Consistency::Linearizable)?
                .read_all()
                .await?;
            for (key, predicate) in chunk {
                let state = &read.states[keys.partition_point(|other| other < key)];
                if let Some(condition) = failure_of(*predicate, state.as_ref()) {
                    return Ok(Some(Compare { key: key.to_vec(), condition }));
                }
            }
        }
        Ok(None)
    }

    /// Adds the guards and the failure of a comparison to the second request.
    fn on_condition(&self, second: &Txn, failure: Compare) -> Txn {
        let guard = |(name, token): &(Vec<u8>, u64)| Compare {
            key: name.clone(),
            condition: Condition::Version(Relation::Equal, *token),
        };
        let mut txn = second.clone();
        txn.compares.splice(..0, self.guards.iter().map(guard).chain([failure]));
        txn
    }

    async fn send_in_time(&self, txn: Txn) -> Result<TxnReply, Error> {
        let outcome = if txn.is_read_only() { Outcome::NotExecuted } else { Outcome::Unknown };
        self.in_time(outcome, send(self.client, txn, self.limits)).await
    }

    /// Ends a step at the deadline of the whole transaction, with this outcome.
    async fn in_time<T>(
        &self,
        outcome: Outcome,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        timeout_at(self.deadline, step).await.unwrap_or_else(|_| {
            let message = "the guarded transaction didn't end in time".to_owned();
            Err(Error::new(ErrorKind::Timeout, outcome, message))
        })
    }
}

fn needs_value(predicate: Predicate<'_>) -> bool {
    matches!(predicate, Predicate::Value(..) | Predicate::Number(..))
}

/// If a predicate fails in this state of its key, returns a condition that holds in that state and implies the failure.
/// That is the predicate's opposite where one exists, so that other writes of the key cause no needless round.
fn failure_of(predicate: Predicate<'_>, state: Option<&KeyState>) -> Option<Condition> {
    let deadline = state.and_then(|state| state.deadline).map(u64::from);
    if predicate.holds(state.map(|state| (&state.value[..], state.version)), deadline) {
        return None;
    }
    Some(match predicate {
        Predicate::Present(present) => Condition::Present(!present),
        Predicate::Value(Relation::Equal, value) => Condition::Value(Relation::NotEqual, value.to_vec()),
        Predicate::Value(Relation::NotEqual, value) => Condition::Value(Relation::Equal, value.to_vec()),
        Predicate::Version(Relation::Equal, version) => Condition::Version(Relation::NotEqual, version),
        Predicate::Deadline(_) => Condition::Deadline(deadline),
        Predicate::Value(..) | Predicate::Version(..) | Predicate::Number(..) => {
            Condition::Version(Relation::Equal, state.map_or(0, |state| state.version))
        }
    })
}

pub(super) fn lock_lost(name: &[u8]) -> Error {
    Error::not_executed(ErrorKind::LockLost, format!("the lock \"{}\" was lost", name.escape_ascii()))
}
