//! Checks the keys of a call against its user's roles, before anything is read, queued or forwarded. So a refusal
//! reveals nothing about the data. `apply` never checks: replicas with different access files would diverge (P5).

pub(super) mod stamps;

use daemon::ports::access::restricted_caller;
use daemon::refusal::status_denied;
use kvstore::command::{Op, Request};
use kvstore::machine::{self, Machine};
use kvstore::query::{Query, ShardCursor};
use runtime::api::Call;
use security::caller::{Caller, Denied};
use security::policy::Right;
use tonic::{Extensions, Status};

/// Checks a right of the user of a unary call.
pub(crate) fn require(call: &Extensions, right: Right<'_>, operation: &str) -> Result<(), Status> {
    restricted_caller(call).map_or(Ok(()), |caller| caller.require(right, operation).map_err(status_denied))
}

/// Checks a write. A transaction needs the rights for its comparisons and for both of its branches.
pub(crate) fn check_write<B: AsRef<[u8]>>(caller: &Caller, op: &Op<B>) -> Result<(), Denied> {
    let (operation, key) = match op {
        Op::Put { key, .. } | Op::PutFor { key, .. } => ("put", key),
        Op::Append { key, .. } => ("append", key),
        Op::Delete { key } => ("delete", key),
        Op::Cas { key, .. } => ("cas", key),
        Op::Incr { key, .. } => ("incr", key),
        Op::Expire { key, .. } => ("expire", key),
        Op::Claim { key, .. } => ("claim", key),
        Op::Ack => return caller.require(Right::SomeKeys, "ack"),
        Op::Txn(txn) | Op::TxnSince(_, txn) => {
            // Only a node pins a range, so that the pin counts for its user.
            for (locked, ..) in txn.ranges() {
                let right =
                    if locked.pin.is_some() { Right::Admin } else { Right::Read(locked.range.prefix()) };
                caller.require(right, "txn")?;
            }
            return txn.accesses().into_iter().try_for_each(|(key, access)| {
                caller.require(if access.writes { Right::Write(key) } else { Right::Read(key) }, "txn")
            });
        }
    };
    caller.require(Right::Write(key.as_ref()), operation)
}

/// Checks a validated call on a stream. A probe only looks for a leader.
pub(crate) fn check_call(caller: &Caller, is_probe: bool, call: &mut Call<Machine>) -> Result<(), Denied> {
    let unknown = || caller.require(Right::Admin, "call");
    let query = match call {
        Call::Write { request, .. } => {
            return Request::read(request).map_or_else(|_| unknown(), |write| check_write(caller, &write.op));
        }
        Call::Read { query, .. } => query,
    };
    let (machine::Query::SizeLimited(read) | machine::Query::Store(read)) = &*query else { return unknown() };
    match read {
        // Every user must find leaders. So a probe becomes a scan that begins after the end of its prefix.
        Query::Get { shard, .. } if is_probe => {
            let shards = vec![ShardCursor { shard: *shard, after: Some(vec![1]) }];
            *query =
                machine::Query::Store(Query::Scan { shards, prefix: vec![0], limit: 1, keys_only: true });
            Ok(())
        }
        Query::Get { key, .. } => caller.require(Right::Read(key), "get"),
        Query::Ttl { key, .. } => caller.require(Right::Read(key), "ttl"),
        Query::Keys(keys) | Query::KeysAndRevisions(keys, _) => {
            keys.iter().try_for_each(|(_, key)| caller.require(Right::Read(key), "get"))
        }
        // A cursor can't lead outside the prefix.
        Query::Scan { prefix, .. } | Query::ScanTtls { prefix, .. } => {
            caller.require(Right::Read(prefix), "scan")
        }
        Query::Range(query) => caller.require(Right::Read(query.range.prefix()), "scan"),
        Query::Changed(query) => {
            query.subject.names().try_for_each(|name| caller.require(Right::Read(name), "get"))
        }
        _ => unknown(),
    }
}
