//! Runs a job of simple commands as one operation or transaction, without reading first. So it never conflicts.
//!
//! If anything about a job is unusual, a round runs it and finds the right errors: Synod undoes a whole transaction, while
//! Redis fails only one command.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use client::{KeyExpiry, Txn, TxnOp, TxnResult};

use super::job::{Job, Unit, Verdict};
use crate::abort::Abort;
use crate::commands::Command;
use crate::commands::expiry::Time;
use crate::commands::strings::{SetOptions, step};
use crate::extra_time::KEY_BYTES;
use crate::layout;
use crate::limits::{KEYS_MAX, LARGE_TXN_BYTES_MAX};
use crate::resp::Reply;
use crate::user::User;
use crate::view::Expiry;

/// Makes the reply of a command from the results of its operations.
type Decoder = fn(Vec<TxnResult>) -> Reply;

#[derive(Default)]
pub(super) struct Plan {
    ops: Vec<TxnOp>,
    /// They apply after all operations.
    ttls: BTreeMap<Vec<u8>, Duration>,
    /// For each command, the number of its operations and their decoder.
    decoders: Vec<(usize, Decoder)>,
}

impl Plan {
    pub(super) fn of(user: &User, job: &Job) -> Option<Plan> {
        let is_too_large = job.commands().flat_map(Command::names).count() > KEYS_MAX
            || job.commands().map(Command::bytes).sum::<usize>() > LARGE_TXN_BYTES_MAX;
        if job.watched.is_some() || is_too_large {
            return None;
        }
        let now_ms = SystemTime::UNIX_EPOCH.elapsed().ok()?.as_millis().try_into().ok()?;
        let mut plan = Plan::default();
        for command in job.commands() {
            let before = plan.ops.len();
            let decoder = plan.add(command, &|name| user.key(job.database, name), now_ms)?;
            plan.decoders.push((plan.ops.len() - before, decoder));
        }
        (!plan.ops.is_empty()).then_some(plan)
    }

    pub(super) fn is_one_operation(&self) -> bool {
        self.ops.len() == 1
    }

    /// Returns `None` if nothing has happened, and a round must run the job.
    pub(super) async fn run(mut self, user: &User, job: &Job) -> Option<Verdict> {
        // The plan and its encoding are two more copies of the commands.
        let mut memory = user.gateway.budget.reserve();
        let bytes = job.commands().map(Command::bytes).sum::<usize>() + self.ops.len() * KEY_BYTES;
        memory.resize(2 * bytes).ok()?;
        job.allow_extra_time(bytes);
        if !job.begin_commit() {
            return Some(Verdict::Failed(Abort::timeout()));
        }
        let to_abort = |error: client::Error| {
            // A round may do without a large transaction, because it compares versions instead of returning values.
            if error.is_old_release() { Abort::Refused(error.message) } else { user.on_error(error) }
        };
        let sent = client::resolve_writes(job.retry_time(user), self.send(user, job.requests() == 1));
        match sent.await.map_err(to_abort) {
            Ok(results) => Some(Verdict::Done(self.replies(job, results), job.database)),
            Err(Abort::Refused(_)) => {
                job.undo_commit();
                None
            }
            Err(abort) => Some(Verdict::Failed(abort)),
        }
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

    async fn send(&mut self, user: &User, may_be_large: bool) -> Result<Vec<TxnResult>, client::Error> {
        let client = &user.client;
        let written = |written: client::Written| TxnResult::Written { length: written.length };
        let result = match (&self.ops[..], self.ttls.values().next()) {
            ([TxnOp::Get { key }], None) => TxnResult::Value(
                client.get(key, user.consistency).await?.map(|found| (found.value, found.version)),
            ),
            // A single `EXPIRE` needs to know only whether the key exists.
            ([TxnOp::Get { key }], Some(ttl)) => {
                TxnResult::Value(client.expire(key, *ttl).await?.then(Default::default))
            }
            ([TxnOp::Put { key, value }], None) => written(client.put(key, value).await?),
            ([TxnOp::Put { key, value }], Some(ttl)) => written(client.put_for(key, value, *ttl).await?),
            ([TxnOp::Delete { key }], _) => TxnResult::Deleted { existed: client.delete(key).await? },
            ([TxnOp::Incr { key, by }], _) => TxnResult::Number { value: client.incr(key, *by).await?.value },
            _ => {
                let expiries: Vec<_> =
                    self.ttls.iter().map(|(key, ttl)| KeyExpiry::new(key, Some(*ttl))).collect();
                let txn = Txn { then: std::mem::take(&mut self.ops), ..Txn::default() };
                return Ok(Box::pin(user.transact(expiries, txn, may_be_large)).await?.results);
            }
        };
        Ok(vec![result])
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
