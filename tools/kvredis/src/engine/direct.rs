//! Runs a job of simple commands as one operation or transaction, without reading first. So it never conflicts.
//!
//! If anything about a job is unusual, a round runs it and finds the right errors: Synod undoes a whole transaction, while
//! Redis fails only one command. So does a job that meets an overdue key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use client::{Compare, Condition, KeyExpiry, Txn, TxnOp, TxnResult};

use super::job::{Job, Unit, Verdict};
use crate::abort::Abort;
use crate::commands::Command;
use crate::commands::expiry::Time;
use crate::commands::strings::{SetOptions, step};
use crate::extra_time::KEY_BYTES;
use crate::limits::{KEYS_MAX, LARGE_TXN_BYTES_MAX, TXN_KEYS_MAX};
use crate::reader::{self, Reader};
use crate::resp::Reply;
use crate::user::User;
use crate::view::Expiry;
use crate::{dates, layout};

/// Makes the reply of a command from the results of its operations.
type Decoder = fn(Vec<TxnResult>) -> Reply;

#[derive(Default)]
pub(super) struct Plan {
    ops: Vec<TxnOp>,
    /// Times to live, which apply after all operations.
    ttls: BTreeMap<Vec<u8>, Duration>,
    /// That the keys of `EXPIRE` exist. An absent one would get a date record.
    compares: Vec<Compare<Condition>>,
    /// For each command, the number of its operations and their decoder.
    decoders: Vec<(usize, Decoder)>,
    /// The time since 1970 from which the times to live count.
    now_ms: i64,
}

impl Plan {
    pub(super) fn of(user: &User, job: &Job) -> Option<Plan> {
        let is_too_large = job.commands().flat_map(Command::names).count() > KEYS_MAX
            || job.commands().map(Command::bytes).sum::<usize>() > LARGE_TXN_BYTES_MAX;
        if job.watched.is_some() || is_too_large {
            return None;
        }
        let now_ms = dates::now_ms();
        let mut plan = Plan { now_ms, ..Plan::default() };
        for command in job.commands() {
            let before = plan.ops.len();
            let decoder = plan.add(command, &|name| user.key(job.database, name), now_ms)?;
            plan.decoders.push((plan.ops.len() - before, decoder));
        }
        plan.compares = plan.presence_compares()?;
        (!plan.ops.is_empty()).then_some(plan)
    }

    /// Requires each key that gets a time to live without a write. Returns `None` if the plan has deleted such a key.
    fn presence_compares(&self) -> Option<Vec<Compare<Condition>>> {
        let mut unwritten = BTreeSet::from_iter(self.ttls.keys());
        for op in self.ops.iter().rev() {
            match op {
                TxnOp::Put { key, .. } | TxnOp::Incr { key, .. } => _ = unwritten.remove(key),
                TxnOp::Delete { key } if unwritten.contains(key) => return None,
                _ => {}
            }
        }
        let compare = |key: &Vec<u8>| Compare { key: key.clone(), condition: Condition::Present(true) };
        Some(unwritten.into_iter().map(compare).collect())
    }

    pub(super) fn is_one_operation(&self) -> bool {
        self.ops.len() == 1
    }

    /// Returns `None` if nothing has happened, and a round must run the job.
    pub(super) async fn run(self, user: &User, job: &Job) -> Option<Verdict> {
        // The plan, its transaction and the encoding of that are three more copies of the commands.
        let mut memory = user.gateway.budget.reserve();
        let bytes = job.commands().map(Command::bytes).sum::<usize>() + self.ops.len() * KEY_BYTES;
        memory.resize(3 * bytes).ok()?;
        job.allow_extra_time(bytes);
        match self.execute(user, job).await {
            Ok(results) => Some(Verdict::Done(self.replies(job, results), job.database)),
            Err(Abort::Refused(_) | Abort::Conflict) => {
                job.undo_commit();
                None
            }
            Err(abort) => Some(Verdict::Failed(abort)),
        }
    }

    /// Fails with a conflict if a key may be overdue, or a compare fails.
    async fn execute(&self, user: &User, job: &Job) -> Result<Vec<TxnResult>, Abort> {
        if let ([TxnOp::Get { key }], true) = (&self.ops[..], self.ttls.is_empty()) {
            return Ok(vec![get(user, key).await?]);
        }
        let observed = self.observed_keys();
        // Guards need a usual transaction.
        if 2 * self.ops.len() <= TXN_KEYS_MAX || observed.is_empty() {
            match self.send(user, job, &observed).await {
                // A single delete also works on a full disk, and for a value that is too large for a usual transaction.
                Err(Abort::Refused(_)) if matches!(self.ops[..], [TxnOp::Delete { .. }]) => {
                    job.undo_commit();
                }
                result => return result,
            }
        }
        if !Box::pin(reader::find_overdue(user, &observed)).await?.is_empty() {
            return Err(Abort::Conflict);
        }
        Box::pin(self.send(user, job, &[])).await
    }

    /// The keys on whose earlier state a reply depends.
    fn observed_keys(&self) -> Vec<Vec<u8>> {
        let keys = self.ops.iter().filter_map(|op| match op {
            TxnOp::Get { key } | TxnOp::Delete { key } | TxnOp::Incr { key, .. } => Some(key),
            _ => None,
        });
        BTreeSet::from_iter(keys).into_iter().cloned().collect()
    }

    fn add(&mut self, command: &Command, key: &dyn Fn(&[u8]) -> Vec<u8>, now_ms: i64) -> Option<Decoder> {
        let name = command.spec.name;
        let unit = if matches!(name, "psetex" | "pexpire") { Time::Milliseconds } else { Time::Seconds };
        match (name, &command.args[..]) {
            ("get", names) => self.get(names, key, value),
            ("mget", names) => self.get(names, key, values),
            ("exists" | "touch", names) => self.get(names, key, count),
            ("set", [name, value, options @ ..]) => {
                let options = SetOptions::parse(options, now_ms).ok().filter(SetOptions::only_overwrites)?;
                self.put(key(name), value, options.expiry)
            }
            ("setex" | "psetex", [name, time, value]) => {
                self.put(key(name), value, unit.parse(time, now_ms, "").ok()?)
            }
            ("mset", args) if let (pairs, []) = args.as_chunks() => {
                for [name, value] in pairs {
                    self.put(key(name), value, Expiry::Never)?;
                }
                Some(|_| Reply::ok())
            }
            ("del" | "unlink", names) => {
                for key in names.iter().map(|name| key(name)) {
                    self.ttls.remove(&key);
                    self.ops.push(TxnOp::Delete { key });
                }
                Some(count)
            }
            ("incr" | "incrby", args) => self.increment(key(&args[0]), step(args).ok()?),
            ("decr" | "decrby", args) => self.increment(key(&args[0]), step(args).ok()?.checked_neg()?),
            ("expire" | "pexpire", [name, time]) => {
                self.ttls.insert(key(name), unit.parse(time, now_ms, "").ok()?.duration()?);
                self.get(&command.args[..1], key, count)
            }
            _ => None,
        }
    }

    fn get(&mut self, names: &[Bytes], key: &dyn Fn(&[u8]) -> Vec<u8>, decoder: Decoder) -> Option<Decoder> {
        self.ops.extend(names.iter().map(|name| TxnOp::Get { key: key(name) }));
        Some(decoder)
    }

    fn put(&mut self, key: Vec<u8>, value: &Bytes, expiry: Expiry) -> Option<Decoder> {
        match expiry {
            Expiry::Keep | Expiry::In(..=0) => return None,
            Expiry::In(_) => self.ttls.insert(key.clone(), expiry.duration()?),
            Expiry::Never => self.ttls.remove(&key),
        };
        self.ops.push(TxnOp::Put { key, value: layout::encode_string(value.clone()).into() });
        Some(|_| Reply::ok())
    }

    fn increment(&mut self, key: Vec<u8>, by: i64) -> Option<Decoder> {
        // An earlier `EXPIRE` must not apply to a key that this command creates.
        if self.ttls.contains_key(&key) {
            return None;
        }
        self.ops.push(TxnOp::Incr { key, by });
        Some(value)
    }

    /// Commits the plan unless one of the `guarded` keys is overdue.
    async fn send(&self, user: &User, job: &Job, guarded: &[Vec<u8>]) -> Result<Vec<TxnResult>, Abort> {
        if !job.begin_commit() {
            return Err(Abort::timeout());
        }
        let sent = async {
            let client = &user.client;
            let result = match (&self.ops[..], self.ttls.is_empty() && guarded.is_empty()) {
                ([TxnOp::Put { key, value }], true) => {
                    TxnResult::Written { length: client.put(key, value).await?.length }
                }
                ([TxnOp::Delete { key }], true) => TxnResult::Deleted { existed: client.delete(key).await? },
                _ => return Box::pin(self.transact(user, guarded, job.requests() == 1)).await,
            };
            Ok(Some(vec![result]))
        };
        let results = client::resolve_writes(job.retry_time(user), sent).await;
        results.map_err(|error| user.on_error(error))?.ok_or(Abort::Conflict)
    }

    /// Returns `None` if a guard or compare has failed. The operations on date records come last, so no decoder gets their results.
    async fn transact(
        &self,
        user: &User,
        guarded: &[Vec<u8>],
        may_be_large: bool,
    ) -> Result<Option<Vec<TxnResult>>, client::Error> {
        let dates = &user.dates;
        let mut ops = self.ops.clone();
        if !guarded.is_empty() && dates.are_in_use() {
            for op in &self.ops {
                if let TxnOp::Delete { key } = op {
                    ops.push(TxnOp::Delete { key: dates.record_key(key) });
                }
            }
        }
        let mut expiries = Vec::new();
        for (key, ttl) in &self.ttls {
            let (put, expiry) = dates.write(key, self.now_ms, *ttl);
            ops.push(put);
            expiries.extend([KeyExpiry::new(key, Some(*ttl)), expiry]);
        }
        let guards = guarded.iter().map(|key| dates.guard(key)).collect();
        let txn = Txn { compares: self.compares.clone(), then: ops, ..Txn::default() };
        let reply = user.transact(guards, expiries, txn.into(), may_be_large).await?;
        Ok(reply.held.then_some(reply.results))
    }

    fn replies(&self, job: &Job, results: Vec<TxnResult>) -> Vec<Reply> {
        let mut results = results.into_iter();
        let mut replies =
            self.decoders.iter().map(|(count, decode)| decode(results.by_ref().take(*count).collect()));
        let reply = |unit: &Unit| match unit {
            Unit::Answered(reply) => reply.clone(),
            Unit::Single(_) => replies.next().expect("each command has a decoder"),
            Unit::Exec(commands) => Reply::Array(replies.by_ref().take(commands.len()).collect()),
        };
        job.units.iter().map(reply).collect()
    }
}

async fn get(user: &User, key: &[u8]) -> Result<TxnResult, Abort> {
    let keys = [key];
    let mut part = Reader::new(user, &keys).with_dates().next().await?.expect("there is a key to read");
    let state = part.states.remove(0).filter(|_| !part.is_overdue(0));
    Ok(TxnResult::Value(state.map(|state| (state.value, state.version))))
}

fn value(mut results: Vec<TxnResult>) -> Reply {
    results.pop().map_or(Ok(Reply::Null), decode).unwrap_or_else(Reply::error)
}

fn values(results: Vec<TxnResult>) -> Reply {
    Reply::Array(results.into_iter().map(|result| decode(result).unwrap_or(Reply::Null)).collect())
}

fn count(results: Vec<TxnResult>) -> Reply {
    let existed = |result: &TxnResult| {
        matches!(result, TxnResult::Value(Some(_)) | TxnResult::Deleted { existed: true })
    };
    Reply::count(results.into_iter().filter(existed).count())
}

fn decode(result: TxnResult) -> Result<Reply, &'static str> {
    match result {
        TxnResult::Value(Some((stored, _))) => layout::decode_string(stored.into()).map(Reply::Bulk),
        TxnResult::Number { value } => Ok(Reply::Integer(value)),
        _ => Ok(Reply::Null),
    }
}
