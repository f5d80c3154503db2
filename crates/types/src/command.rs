//! Write requests of clients and the replies to them. The client library uses the same types.
//!
//! The client encodes a request once (`base::codec`). The same bytes are sent over the network, written to
//! the log and passed to `apply`.
//!
//! An entry in the log of a shard group is such a request or, if its first byte is 0, a
//! request with a [`GroupCommand`](crate::entry::GroupCommand). The two can't be confused, because a request begins with the
//! client's id, which is never 0.

use base::codec;
use base::formats::Formats;
use base::ids::RequestId;
use base::ids::{ClientId, LogTime, Sequence};
use base::room::Shortage;
use bincode::{Decode, Encode};

use crate::cluster_snapshot::ClusterSnapshotReply;
use crate::ids::Owner;
use crate::key::shard_of;
use crate::limits::{Limits, TTL_MS_MAX};
use crate::mirror::MirrorReply;
use crate::orders::Report;
use crate::quota::QuotaRefusal;
use crate::txn::{Conflict, Txn, TxnAnswer, TxnError, TxnReply, TxnResult};

pub use crate::ids::ShardId;

/// First byte of a request between groups. No client has the id 0, so no client request begins with it.
pub const MARK: u8 = 0;
/// Maximum length of a decimal i64, in bytes. Longer values aren't parsed.
const NUMBER_BYTES_MAX: usize = 20;
/// Maximum memory of a reply that isn't worth an acknowledgement of its own, in bytes. Replies without values fit,
/// unless they have several hundred results.
const SMALL_REPLY_BYTES_MAX: usize = 12 << 10;
/// Variant indexes of [`Op::Ack`] and of transactions. All other operations begin with their key.
const WITHOUT_KEY: [u32; 3] = [5, 6, 7];

/// Request id in the reply to an unreadable request. Sequences begin at 1, so no request has this id.
pub const NOBODY: RequestId = RequestId { client: ClientId(0), sequence: Sequence(0) };

/// Whether the bytes of an entry claim to be a request between groups. Such bytes are refused if they come
/// from a client.
pub fn is_group_request(bytes: &[u8]) -> bool {
    bytes.first() == Some(&MARK)
}

/// A write request of one client. All retries send identical bytes. Keys and values are owned, or borrowed
/// from the bytes that are sent or applied.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Request<B = Vec<u8>> {
    /// The client's id, which identifies its session. Never 0.
    pub client: ClientId,
    /// Position in the session, from 1. Unique per client over all shards.
    pub sequence: Sequence,
    /// The client's lowest unanswered sequence with this shard, minus one, at the time it first sent this
    /// request.
    pub ack_through: Sequence,
    /// The highest log time that the client had seen when it first sent this request.
    pub sent_at: LogTime,
    /// Home shard of the request: the shard of its key, or of the first key of a transaction. It is chosen
    /// once, and holds the client's session row for this request.
    pub shard: ShardId,
    /// The operation.
    pub op: Op<B>,
}

impl<'a> Request<&'a [u8]> {
    /// Decodes a request. If that fails, returns the id that the bytes begin with, so that the waiting client
    /// can be answered. Bytes that begin with client id 0 aren't a client's request.
    pub fn read(bytes: &'a [u8]) -> Result<Request<&'a [u8]>, RequestId> {
        if is_group_request(bytes) {
            return Err(NOBODY);
        }
        codec::decode_borrowed(bytes).map_err(|_| match codec::decode_prefix(bytes) {
            Ok((client, sequence)) => RequestId { client, sequence },
            Err(_) => NOBODY,
        })
    }

    /// Whether the request is within the cluster's limits and addressed to the shard of its key.
    pub fn is_valid(&self, limits: &Limits, shards: u16) -> bool {
        if let Op::Txn(txn) | Op::TxnSince(_, txn) = &self.op {
            let ttls_fit = txn.ttls().all(|ttl_ms| (1..=TTL_MS_MAX).contains(&ttl_ms));
            let fits = txn.check(limits.txn_keys_max(), limits.txn_bytes).is_ok() && ttls_fit;
            let small = || txn.uses().all(|(key, _)| key.len() as u64 <= limits.key_bytes_max);
            let home = || txn.first_key().map(|key| shard_of(key, shards));
            // The locks of a transaction that only reads would stop all writes to its ranges while its coordinator is down.
            let has_valid_ranges =
                txn.check_ranges(shards).is_ok() && !(txn.has_ranges() && txn.is_read_only());
            return fits
                && has_valid_ranges
                && small()
                && home() == Some(self.shard)
                && self.ack_through < self.sequence;
        }
        if self.op.ttl_ms().is_some_and(|ttl_ms| !(1..=TTL_MS_MAX).contains(&ttl_ms)) {
            return false;
        }
        let key_fits = self.op.key().is_none_or(|key| {
            key.len() as u64 <= limits.key_bytes_max && shard_of(key, shards) == self.shard
        });
        self.ack_through < self.sequence && self.shard.0 < shards && key_fits
    }

    /// Identifies the request. All retries have the same id.
    pub fn id(&self) -> RequestId {
        RequestId { client: self.client, sequence: self.sequence }
    }

    /// The shard and the key of an encoded request on one key. The rest isn't decoded or checked.
    pub fn peek_key(bytes: &'a [u8]) -> Option<(ShardId, &'a [u8])> {
        type Start = (ClientId, Sequence, Sequence, LogTime, ShardId, u32);
        if is_group_request(bytes) {
            return None;
        }
        let ((.., shard, variant), used) = codec::decode_next::<Start>(bytes).ok()?;
        if WITHOUT_KEY.contains(&variant) {
            return None;
        }
        codec::decode_next(&bytes[used..]).ok().map(|(key, _)| (shard, key))
    }
}

/// An operation on one key, or a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Op<B = Vec<u8>> {
    /// Sets the value.
    Put {
        /// The key.
        key: B,
        /// The value.
        value: B,
    },
    /// Appends to the value. An absent value counts as empty.
    Append {
        /// The key.
        key: B,
        /// The bytes to append.
        value: B,
    },
    /// Removes the key.
    Delete {
        /// The key.
        key: B,
    },
    /// Compare-and-swap: sets the value if the present one is as expected.
    Cas {
        /// The key.
        key: B,
        /// The expected value, or `None` if the key must be absent.
        expected: Option<B>,
        /// The new value.
        value: B,
    },
    /// Adds to a decimal number (i64). An absent value counts as 0.
    Incr {
        /// The key.
        key: B,
        /// The number to add.
        by: i64,
    },
    /// Changes no key. Tells the shard that the client has received all replies through `ack_through`. Like
    /// any request, it has a sequence above `ack_through`. It isn't recorded, and isn't refused when the
    /// session window is full, since it makes room there.
    Ack,
    /// Reads and changes many keys, in any shards, in one atomic step.
    Txn(Box<Txn>),
    /// Like [`Op::Txn`], with the log time at which a node first received the transaction. Transactions give
    /// way to older ones, and this time replaces `sent_at` in that comparison. It isn't part of the hash that
    /// identifies a retry. So a node can date a transaction whose client doesn't.
    TxnSince(LogTime, Box<Txn>),
    /// Sets a value that is removed after a while.
    PutFor {
        /// The key.
        key: B,
        /// The value.
        value: B,
        /// Time until the key expires, in ms, from 1 to [`TTL_MS_MAX`].
        ttl_ms: u64,
    },
    /// Changes when a key expires. Neither its value nor its version changes.
    Expire {
        /// The key.
        key: B,
        /// Time until the key expires, in ms, from 1 to [`TTL_MS_MAX`]. `None` if it no longer expires.
        ttl_ms: Option<u64>,
    },
    /// Sets an absent key that is removed after a while. This takes a lock, and the version in the reply
    /// identifies its holder (P13).
    Claim {
        /// The key.
        key: B,
        /// The value.
        value: B,
        /// Time until the key expires, in ms, from 1 to [`TTL_MS_MAX`].
        ttl_ms: u64,
    },
}

impl<B: AsRef<[u8]>> Op<B> {
    /// The key, if the operation has exactly one.
    pub fn key(&self) -> Option<&[u8]> {
        self.raw_key().map(AsRef::as_ref)
    }
}

impl<B> Op<B> {
    /// Whether the outcome is recorded in the session table. Acks and read-only transactions aren't: running
    /// them twice changes nothing.
    pub fn is_recorded(&self) -> bool {
        match self {
            Op::Ack => false,
            Op::Txn(txn) | Op::TxnSince(_, txn) => !txn.is_read_only(),
            Op::Put { .. } | Op::Append { .. } | Op::Delete { .. } | Op::Cas { .. } => true,
            Op::Incr { .. } | Op::PutFor { .. } | Op::Expire { .. } | Op::Claim { .. } => true,
        }
    }

    /// Time until the key expires, in ms, if the operation on one key sets it.
    pub fn ttl_ms(&self) -> Option<u64> {
        match self {
            Op::PutFor { ttl_ms, .. } | Op::Claim { ttl_ms, .. } => Some(*ttl_ms),
            Op::Expire { ttl_ms, .. } => *ttl_ms,
            Op::Put { .. } | Op::Append { .. } | Op::Delete { .. } | Op::Cas { .. } | Op::Incr { .. } => None,
            Op::Ack | Op::Txn(_) | Op::TxnSince(..) => None,
        }
    }

    /// The formats that a release must support to read the operation.
    pub fn formats(&self) -> Formats {
        match self {
            Op::Txn(txn) => txn.formats(),
            Op::TxnSince(_, txn) => txn.formats().max(Formats::DATED_TXNS),
            Op::Put { .. } | Op::Append { .. } | Op::Delete { .. } | Op::Cas { .. } => Formats::BASE,
            Op::Incr { .. } | Op::Ack => Formats::BASE,
            Op::PutFor { .. } | Op::Expire { .. } | Op::Claim { .. } => Formats::EXPIRY,
        }
    }

    /// Like [`Op::key`], but returns the key as it is stored. A slice can then outlive the operation.
    pub(crate) fn raw_key(&self) -> Option<&B> {
        match self {
            Op::Put { key, .. } | Op::Append { key, .. } | Op::Delete { key } => Some(key),
            Op::Cas { key, .. } | Op::Incr { key, .. } => Some(key),
            Op::PutFor { key, .. } | Op::Expire { key, .. } | Op::Claim { key, .. } => Some(key),
            Op::Ack | Op::Txn(_) | Op::TxnSince(..) => None,
        }
    }
}

/// The reply to a write. For operations on one key it is small, whatever the size of the value, since the
/// session table keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Reply {
    /// To a put, an append, a cas that matched, or a claim of an absent key.
    Written {
        /// New length of the value, in bytes.
        length: u64,
        /// New version of the value: the shard's revision at this write. Versions only grow.
        version: u64,
    },
    /// To a delete.
    Deleted {
        /// Whether the key existed.
        existed: bool,
    },
    /// To an incr.
    Number {
        /// The new number.
        value: i64,
        /// New version of the value.
        version: u64,
    },
    /// To an ack, and to commands about watches, quotas and bundles.
    Acked,
    /// To a cas whose value wasn't as expected, and to a claim of a key that exists. The request was executed
    /// without a change.
    Mismatch {
        /// Present version of the value, 0 if the key is absent.
        version: u64,
    },
    /// To an incr of a value that isn't a decimal i64 (at most 20 bytes, no spaces), or whose result would be
    /// out of range. The request was executed without a change.
    NotANumber,
    /// The value would be larger than `value_bytes_max`. The request was executed without a change.
    ValueTooLarge,
    /// The request had no effect and left no trace.
    Refused(Refusal),
    /// To a handoff command.
    Handoff(HandoffReply),
    /// To a transaction that ran. As large as the values that it read.
    Txn(Box<TxnReply>),
    /// To a transaction that had no effect, because one of its operations failed.
    TxnFailed {
        /// Index of the operation in the branch that ran, from 0.
        op: u32,
        /// Why it failed.
        error: TxnError,
    },
    /// To a command between groups about a transaction.
    CrossGroup(Box<TxnAnswer>),
    /// To an expire.
    Expires {
        /// Whether the key exists.
        exists: bool,
    },
    /// To a command about a cluster snapshot.
    ClusterSnapshot(ClusterSnapshotReply),
    /// To a command of a restore.
    Restore(Box<RestoreReply>),
    /// To a command of a mirror.
    Mirror(Box<MirrorReply>),
    /// To joined commands about transactions: the answer to each.
    CrossGroupEach(Vec<TxnAnswer>),
}

impl Reply {
    /// Whether a client should acknowledge this reply to a write at once. Otherwise the shard stores it until the
    /// client's next write there, and it counts towards the memory limit.
    pub fn is_large(&self) -> bool {
        self.heap_bytes() > SMALL_REPLY_BYTES_MAX
    }

    /// Memory that a recorded reply takes in addition to its own size, in bytes.
    pub fn heap_bytes(&self) -> usize {
        let Reply::Txn(reply) = self else { return 0 };
        let value = |result: &TxnResult| match result {
            TxnResult::Value(Some((value, _))) => value.len(),
            _ => 0,
        };
        size_of::<TxnReply>()
            + reply.results.iter().map(|result| size_of::<TxnResult>() + value(result)).sum::<usize>()
    }
}

/// The reply to a [`RestoreCommand`](crate::backup::RestoreCommand).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum RestoreReply {
    /// To `Begin`: the shards that still wait, each with the number of keys and session rows that it has.
    Waiting(Vec<(ShardId, u64)>),
    /// To `Load`.
    Loaded,
    /// The command had no effect.
    Refused(RestoreRefusal),
}

/// Why a group refused a command of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode, thiserror::Error)]
pub enum RestoreRefusal {
    /// The group never waited for a backup.
    #[error("the cluster isn't waiting for a backup")]
    NotWaiting,
    /// The group is bound to another backup.
    #[error("the cluster has already received another backup")]
    AnotherBackup,
    /// The part is invalid, or earlier parts are missing.
    #[error("the backup is invalid, or exceeds this cluster's limits")]
    Invalid,
}

/// The reply to a handoff command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct HandoffReply {
    /// Whether the state changed.
    pub applied: bool,
    /// The report for the shardmaster, valid from this slot on. Also set if nothing changed, because the
    /// shardmaster repeats an order until it receives the report.
    pub report: Option<Report>,
}

impl HandoffReply {
    /// Nothing changed, and there is nothing to report.
    pub const NOTHING: HandoffReply = HandoffReply { applied: false, report: None };

    /// The state changed.
    pub fn applied(report: Option<Report>) -> HandoffReply {
        HandoffReply { applied: true, report }
    }

    /// Nothing changed, because the state already is as reported.
    pub fn holds(report: Report) -> HandoffReply {
        HandoffReply { applied: false, report: Some(report) }
    }
}

/// Why a request had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode, thiserror::Error)]
pub enum Refusal {
    /// The client has already acknowledged the reply to this request. Whether the request ran is no longer
    /// known.
    #[error("already acknowledged")]
    AlreadyAcknowledged,
    /// The request is older than the time for which the session table remembers requests.
    #[error("session expired")]
    SessionExpired,
    /// `sent_at` is too far ahead of the group's log time.
    #[error("stamped in the future")]
    FromTheFuture,
    /// The client has already used the sequence for another request.
    #[error("sequence reused for another request")]
    SequenceReused,
    /// A limit of the shard was reached. Retry later.
    #[error("busy: {0}")]
    Busy(BusyReason),
    /// The group doesn't serve this shard.
    #[error("shard is served elsewhere")]
    WrongGroup {
        /// The owner that the shard went to, if this group ever served it. By now, another group may own it
        /// at a higher epoch.
        owner: Option<Owner>,
    },
    /// The shard is being moved to this group, or a mirror has stopped it. Retry soon.
    #[error("shard is on its way")]
    Awaiting,
    /// This attempt of a transaction was aborted. The next attempt has the same age.
    #[error("conflict: {0}")]
    Conflict(Conflict),
    /// The bytes aren't a valid request, or exceed a limit.
    #[error("invalid request")]
    Invalid,
    /// A tenant has met a limit. Nodes translate it for clients, because those of earlier releases can't decode it.
    #[error(transparent)]
    Quota(Box<QuotaRefusal>),
    /// A node has no room for the data that the request adds. The leader replaces this by a refusal of its own.
    #[error("no room")]
    NoRoom(Shortage),
}

/// The limit that was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode, thiserror::Error)]
pub enum BusyReason {
    /// The shard remembers the maximum number of clients. Clients that it already remembers aren't refused.
    #[error(
        "too many clients wrote to this shard in the last hour: let one client do many writes, or borrow a session from a node \
         (BorrowSession)"
    )]
    Sessions,
    /// The shard keeps the maximum number of outcomes that the client hasn't acknowledged. A retry carries
    /// the same `ack_through`, so only [`Op::Ack`] or a later request makes room.
    #[error("session window is full")]
    Window,
    /// The shard is being copied to another group, and writes are faster than the copy. Retry later.
    #[error("the shard is moving")]
    Moving,
    /// Too many requests wait for keys of the shard that transactions have locked, or this one has waited too
    /// long. Retry later.
    #[error("too many requests wait for locked keys")]
    Locked,
    /// The shard coordinates the maximum number of transactions. Retry later.
    #[error("too many transactions")]
    Transactions,
}

/// Parses a value as a decimal number. A sign and leading zeros are allowed, spaces aren't.
pub fn number(bytes: &[u8]) -> Option<i64> {
    if bytes.len() > NUMBER_BYTES_MAX {
        return None;
    }
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use base::ids::LogTime;

    use super::*;

    fn read(bytes: &[u8]) -> Option<Vec<u8>> {
        Request::read(bytes).ok().map(|request| codec::encode(&request))
    }

    fn decoded(bytes: &[u8]) -> Option<Vec<u8>> {
        let request: Option<Request> = codec::decode(bytes).ok().filter(|_| !is_group_request(bytes));
        request.map(|request| codec::encode(&request))
    }

    fn any_op() -> impl Strategy<Value = Op> {
        let bytes = || proptest::collection::vec(any::<u8>(), 0..40);
        prop_oneof![
            (bytes(), bytes()).prop_map(|(key, value)| Op::Put { key, value }),
            (bytes(), bytes()).prop_map(|(key, value)| Op::Append { key, value }),
            bytes().prop_map(|key| Op::Delete { key }),
            (bytes(), proptest::option::of(bytes()), bytes()).prop_map(|(key, expected, value)| Op::Cas {
                key,
                expected,
                value
            }),
            (bytes(), any::<i64>()).prop_map(|(key, by)| Op::Incr { key, by }),
            Just(Op::Ack),
        ]
    }

    fn any_request() -> impl Strategy<Value = Request> {
        (1..=u128::MAX, any::<u64>(), any::<u64>(), any::<u64>(), any::<u16>(), any_op()).prop_map(
            |(client, sequence, ack_through, sent_at, shard, op)| Request {
                client: ClientId(client),
                sequence: Sequence(sequence),
                ack_through: Sequence(ack_through),
                sent_at: LogTime(sent_at),
                shard: ShardId(shard),
                op,
            },
        )
    }

    proptest! {
        #[test]
        fn encoded_requests_round_trip(request in any_request()) {
            let bytes = codec::encode(&request);
            prop_assert_eq!(codec::encode(&Request::read(&bytes).unwrap()), bytes);
        }

        #[test]
        fn both_accept_the_same_damaged_bytes(
            request in any_request(),
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
            cut in any::<prop::sample::Index>(),
        ) {
            let mut bytes = codec::encode(&request);
            let at = at.index(bytes.len());
            bytes[at] = byte;
            bytes.truncate(cut.index(bytes.len()) + 1);
            prop_assert_eq!(read(&bytes), decoded(&bytes));
        }

        #[test]
        fn both_accept_the_same_random_bytes(bytes in proptest::collection::vec(0_u8..8, 0..40)) {
            prop_assert_eq!(read(&bytes), decoded(&bytes));
        }
    }

    #[test]
    fn peeking_finds_the_key_of_every_operation() {
        let key = &b"key"[..];
        let value = &b"value"[..];
        for op in [
            Op::Put { key, value },
            Op::Append { key, value },
            Op::Delete { key },
            Op::Cas { key, expected: None, value },
            Op::Incr { key, by: 1 },
            Op::Ack,
            Op::Txn(Box::default()),
            Op::TxnSince(LogTime(0), Box::default()),
            Op::PutFor { key, value, ttl_ms: 1 },
            Op::Expire { key, ttl_ms: None },
            Op::Claim { key, value, ttl_ms: 1 },
        ] {
            let client = ClientId(9);
            let shard = ShardId(300);
            let request = Request {
                client,
                sequence: Sequence(2),
                ack_through: Sequence(1),
                sent_at: LogTime(7),
                shard,
                op,
            };
            assert_eq!(Request::peek_key(&codec::encode(&request)), request.op.key().map(|key| (shard, key)));
        }
    }
}
