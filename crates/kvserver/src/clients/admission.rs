//! Validates a client's call before it is submitted to the node: its sizes, its encoding, and its shard. The
//! request isn't copied; the received bytes are passed on.

use std::collections::BTreeSet;

use bytes::Bytes;
use daemon::refusal::Rejected;
use kvstore::command::{Op, Request, ShardId, is_group_request};
use kvstore::limits::{
    KEY_BYTES_MAX, LARGE_TXN_BYTES_FACTOR, TTL_MS_MAX, TXN_BYTES_MAX, TXN_KEYS_MAX, VALUE_BYTES_MAX,
};
use kvstore::machine::{self, Machine};
use kvstore::query::{Query, Subject};
use kvstore::range::KeyRange;
use kvstore::txn::{InvalidTxn, Txn, TxnOp};
use paxos::codec;
use paxos::ids::Sequence;
use paxos::rsm::work::LARGE_VALUE_BYTES;
use runtime::api::{Call, ReadConsistency, WriteFlags};
use wire::v1;

use crate::stats::calls::Operation;
use crate::stats::cost::Cost;
use crate::stats::counters::Loads;
use crate::stats::lock_call::LockCall;

/// Maximum number of copies of the largest value that take much less than an election timeout.
const QUICK_COPIES_MAX: usize = 8;

/// Maximum size of an encoded request, in bytes: two values, a key, and the numbers around them. The keys and
/// values of a transaction together may be as large as one value.
const REQUEST_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + KEY_BYTES_MAX + 256;
/// Maximum size of an encoded query, in bytes: a cursor for each shard, each with a key.
const QUERY_BYTES_MAX: usize = 32 << 20;
/// Maximum memory of a pair beside the bytes in its request: its version, its deadline and a number, in bytes.
const PAIR_BYTES_MAX: u64 = 64;

const TOO_MANY_CURSORS: Rejected = Rejected::Invalid("the scan has more cursors than there are shards");
const TOO_MANY_KEYS: Rejected = Rejected::TooLarge("the read names more than 4,096 keys, or 8 MiB of keys");
/// To find a leader, clients read this key in a call whose id has this bit. They ignore the value.
const PROBE_KEY: [u8; 1] = [0];
const PROBE_BIT: u64 = 1 << 63;

/// A validated call.
pub(crate) struct Admitted {
    pub(crate) call: Call<Machine>,
    pub(crate) op: Operation,
    pub(crate) about: TargetShards,
    pub(crate) cost: Cost,
}

impl Admitted {
    /// Applies the token with which the holder of a lock has marked the call. 0 stands for none.
    pub(crate) fn with_lock_token(mut self, token: u64) -> Admitted {
        self.cost.lock = if token == 0 { None } else { LockCall::of(&self.call, token) };
        if let (Some(_), Call::Write { flags, .. }) = (self.cost.lock, &mut self.call) {
            flags.sheddable = false;
        }
        self
    }
}

/// The shards that a call reads or writes.
pub(crate) struct TargetShards {
    /// The shard, if there is only one; the home shard of a transaction.
    shard: Option<ShardId>,
    /// The other shards of a transaction, or of a read of several keys.
    others: Vec<ShardId>,
    writes: bool,
}

impl TargetShards {
    /// Counts the call for each of its shards.
    pub(crate) fn count(&self, loads: &Loads) {
        for shard in self.shard.iter().chain(&self.others) {
            loads.count(*shard, self.writes);
        }
    }
}

/// Validates a call. Whether the group serves the shard is checked later, by the group's state machine.
pub(crate) fn admit(shards: u16, call: v1::Call) -> Result<Admitted, Rejected> {
    let consistency = consistency(call.consistency)?;
    let admitted = match call.kind {
        Some(v1::call::Kind::Write(request)) => admit_write(shards, request),
        Some(v1::call::Kind::Read(query)) => admit_read(shards, &query, consistency),
        None => Err(Rejected::Invalid("neither a write nor a read")),
    };
    Ok(admitted?.with_lock_token(call.lock_token))
}

/// Whether the call with this id on a stream only looks for a leader.
pub(crate) fn is_probe(id: u64, call: &Call<Machine>) -> bool {
    id & PROBE_BIT != 0
        && matches!(call, Call::Read { query: machine::Query::SizeLimited(Query::Get { key, .. }), .. } if *key == PROBE_KEY)
}

/// Decodes the consistency of a read.
pub(crate) fn consistency(number: i32) -> Result<ReadConsistency, Rejected> {
    match v1::Consistency::try_from(number) {
        Ok(v1::Consistency::Linearizable) => Ok(ReadConsistency::Quorum),
        Ok(v1::Consistency::Lease) => Ok(ReadConsistency::Lease),
        Ok(v1::Consistency::Stale) => Ok(ReadConsistency::Stale),
        Err(_) => Err(Rejected::Invalid("unknown consistency")),
    }
}

/// Validates an encoded request.
pub(crate) fn admit_write(shards: u16, request: Bytes) -> Result<Admitted, Rejected> {
    check_known(shards)?;
    if request.len() > REQUEST_BYTES_MAX {
        return Err(Rejected::TooLarge("the request exceeds the size limit"));
    }
    if is_group_request(&request) {
        return Err(Rejected::Invalid("the session id must not be zero"));
    }
    let view = Request::read(&request).map_err(|_| {
        Rejected::Invalid("the node can't decode the request; it may be older than the client")
    })?;
    check_sizes(&view.op)?;
    if view.sequence == Sequence(0) {
        return Err(Rejected::Invalid("sequence numbers begin at 1"));
    }
    let shard = checked_shard(shards, view.shard)?;
    let (others, writes) = match &view.op {
        Op::Txn(txn) | Op::TxnSince(_, txn) => {
            (other_shards(shards, shard, txn)?, !txn.is_read_only() && !txn.is_pin())
        }
        _ => (Vec::new(), true),
    };
    let id = view.id();
    let sent_at = view.sent_at.0;
    let flags = WriteFlags {
        formats: view.op.formats(),
        grows: may_grow(&view.op),
        growth_max: growth_max(&view.op, request.len()),
        deletes: txn_ops(&view.op).any(|op| matches!(op, TxnOp::Delete { .. })),
        may_be_costly: may_be_costly(&view.op),
        is_slow: matches!(&view.op, Op::Txn(txn) | Op::TxnSince(_, txn) if txn.is_large())
            || repeats_copies(&view.op),
        sheddable: true,
        ..WriteFlags::default()
    };
    let about = TargetShards { shard: Some(shard), others, writes };
    let op = Operation::of_write(&view.op);
    let cost = Cost::of_write(&view);
    Ok(Admitted { call: Call::Write { id, request, sent_at, flags }, op, about, cost })
}

/// A node that joined its cluster has no shards after a start, until it has read the routing table. It must not call
/// a request invalid for that reason, since the client wouldn't retry it.
fn check_known(shards: u16) -> Result<(), Rejected> {
    if shards == 0 { Err(Rejected::UnknownGroup) } else { Ok(()) }
}

/// Whether the operation may increase the size of the state.
fn may_grow(op: &Op<&[u8]>) -> bool {
    match op {
        Op::Put { .. } | Op::Append { .. } | Op::Cas { .. } | Op::Incr { .. } => true,
        Op::PutFor { .. } | Op::Claim { .. } => true,
        // A lock must be renewable while the memory is full.
        Op::Delete { .. } | Op::Expire { .. } | Op::Ack => false,
        Op::Txn(txn) | Op::TxnSince(_, txn) => txn.may_grow(),
    }
}

/// The operations in both branches of a transaction.
fn txn_ops<'a>(op: &'a Op<&[u8]>) -> impl Iterator<Item = &'a TxnOp> {
    let txn = if let Op::Txn(txn) | Op::TxnSince(_, txn) = op { Some(txn) } else { None };
    txn.into_iter().flat_map(|txn| txn.then.iter().chain(&txn.otherwise))
}

/// Whether a transaction may copy more than its limit of writes, because it overwrites its own copies.
fn repeats_copies(op: &Op<&[u8]>) -> bool {
    let copies = txn_ops(op).filter(|op| matches!(op, TxnOp::Copy { .. })).count();
    copies > QUICK_COPIES_MAX
        && txn_ops(op).map(TxnOp::key).collect::<BTreeSet<_>>().len() < txn_ops(op).count()
}

/// Whether the operation may create a large value, or copies a stored one. A new deadline copies the value, too.
fn may_be_costly(op: &Op<&[u8]>) -> bool {
    let is_large = |value: &[u8]| value.len() as u64 >= LARGE_VALUE_BYTES;
    match op {
        Op::Append { .. } | Op::Expire { .. } => true,
        Op::Txn(txn) | Op::TxnSince(_, txn) if txn.clauses().any(|(_, clause)| clause.sets_ttl()) => true,
        Op::Put { value, .. }
        | Op::PutFor { value, .. }
        | Op::Cas { value, .. }
        | Op::Claim { value, .. } => is_large(value),
        Op::Delete { .. } | Op::Incr { .. } | Op::Ack => false,
        Op::Txn(_) | Op::TxnSince(..) => txn_ops(op).any(|op| match op {
            TxnOp::Get { .. } | TxnOp::Append { .. } | TxnOp::Copy { .. } => true,
            TxnOp::Put { value, .. } | TxnOp::Cas { value, .. } => is_large(value),
            TxnOp::Delete { .. } | TxnOp::Incr { .. } => false,
        }),
    }
}

/// Maximum growth of the state by a request of this size, in bytes.
fn growth_max(op: &Op<&[u8]>, request_bytes: usize) -> u64 {
    let (Op::Txn(txn) | Op::TxnSince(_, txn)) = op else {
        return if may_grow(op) { request_bytes as u64 + PAIR_BYTES_MAX } else { 0 };
    };
    let pairs = (txn.then.len() + txn.otherwise.len()) as u64;
    let own = if txn.may_grow() { request_bytes as u64 + pairs * PAIR_BYTES_MAX } else { 0 };
    // Its writes and its reply each have a limit.
    let factor = if txn.is_large() { LARGE_TXN_BYTES_FACTOR } else { 1 };
    own + if txn.stores_other_values() { (factor + 1) * TXN_BYTES_MAX } else { 0 }
}

/// Returns the shards of a transaction other than its home shard. Fails if no key is in the home shard.
fn other_shards(shards: u16, home: ShardId, txn: &Txn) -> Result<Vec<ShardId>, Rejected> {
    check_ranges(shards, txn)?;
    let mut of: Vec<ShardId> = txn.shards(shards).collect();
    of.sort_unstable();
    of.dedup();
    let at = of
        .binary_search(&home)
        .map_err(|_| Rejected::Invalid("no key of the transaction is in its shard"))?;
    of.remove(at);
    Ok(of)
}

fn check_ttl(ttl_ms: u64) -> Result<(), Rejected> {
    let fits = (1..=TTL_MS_MAX).contains(&ttl_ms);
    fits.then_some(()).ok_or(Rejected::Invalid("the time to live must be between 1 ms and 10 years"))
}

/// Checks the limits of a transaction.
pub(crate) fn check_txn(txn: &Txn) -> Result<(), Rejected> {
    txn.ttls().try_for_each(check_ttl)?;
    txn.check(TXN_KEYS_MAX, TXN_BYTES_MAX).map_err(|unfit| rejection_of(txn, unfit))
}

/// Checks the limits of a transaction's ranges.
pub(crate) fn check_ranges(shards: u16, txn: &Txn) -> Result<(), Rejected> {
    txn.check_ranges(shards).map_err(|unfit| rejection_of(txn, unfit))
}

fn rejection_of(txn: &Txn, unfit: InvalidTxn) -> Rejected {
    match unfit {
        InvalidTxn::MalformedRange => Rejected::Invalid("a range of the transaction is malformed"),
        InvalidTxn::Ranges => Rejected::TooLarge(
            "the transaction has more than 64 ranges, or their bounds have more than 8 MiB over all shards",
        ),
        InvalidTxn::NoKey => Rejected::Invalid("the transaction names no key"),
        InvalidTxn::Operations(..) | InvalidTxn::Keys(_) | InvalidTxn::Bytes(_) if txn.is_large() => {
            Rejected::TooLarge("a large transaction has at most 131,072 keys, and carries at most 16 MiB")
        }
        InvalidTxn::Operations(..) => Rejected::TooLarge(
            "the transaction has more than 12,288 comparisons, or 4,096 operations in a branch",
        ),
        InvalidTxn::Key => Rejected::TooLarge("the key is larger than 16 KiB"),
        InvalidTxn::Keys(_) => Rejected::TooLarge("the transaction names more than 4,096 keys"),
        InvalidTxn::Bytes(_) => Rejected::TooLarge("the transaction carries more than 8 MiB"),
    }
}

fn check_sizes(op: &Op<&[u8]>) -> Result<(), Rejected> {
    op.ttl_ms().map_or(Ok(()), check_ttl)?;
    let value = match op {
        Op::Put { value, .. } | Op::Append { value, .. } => value.len(),
        Op::Cas { value, expected, .. } => value.len().max(expected.map_or(0, <[u8]>::len)),
        Op::PutFor { value, .. } | Op::Claim { value, .. } => value.len(),
        Op::Delete { .. } | Op::Incr { .. } | Op::Expire { .. } | Op::Ack => 0,
        Op::Txn(txn) | Op::TxnSince(_, txn) => return check_txn(txn),
    };
    if value > VALUE_BYTES_MAX {
        return Err(Rejected::TooLarge("the value is larger than 8 MiB"));
    }
    check_key(op.key().unwrap_or_default())
}

pub(crate) fn check_key(key: &[u8]) -> Result<(), Rejected> {
    if key.len() > KEY_BYTES_MAX {
        return Err(Rejected::TooLarge("the key is larger than 16 KiB"));
    }
    Ok(())
}

/// Checks the limits of a read of several keys.
pub(crate) fn check_keys(keys: &[(ShardId, Vec<u8>)]) -> Result<(), Rejected> {
    if keys.is_empty() {
        return Err(Rejected::Invalid("the read names no key"));
    }
    let bytes: u64 = keys.iter().map(|(_, key)| key.len() as u64).sum();
    if keys.len() as u64 > TXN_KEYS_MAX || bytes > TXN_BYTES_MAX {
        return Err(TOO_MANY_KEYS);
    }
    keys.iter().try_for_each(|(_, key)| check_key(key))
}

/// Checks a range, and the shards in which it is read.
fn check_range(
    shards: u16,
    range: &KeyRange,
    mut read: impl ExactSizeIterator<Item = ShardId>,
) -> Result<(), Rejected> {
    if !range.has_valid_bounds() {
        return Err(Rejected::TooLarge("the key is larger than 16 KiB"));
    }
    if read.len() > usize::from(shards) {
        return Err(TOO_MANY_CURSORS);
    }
    read.try_for_each(|shard| checked_shard(shards, shard).map(drop))
}

fn checked_shard(shards: u16, shard: ShardId) -> Result<ShardId, Rejected> {
    if shard.0 < shards { Ok(shard) } else { Err(Rejected::Invalid("no such shard")) }
}

fn admit_read(shards: u16, query: &[u8], consistency: ReadConsistency) -> Result<Admitted, Rejected> {
    check_known(shards)?;
    if query.len() > QUERY_BYTES_MAX {
        return Err(Rejected::TooLarge("the query exceeds the size limit"));
    }
    // A decoded cursor or key takes more memory than its encoding, so their number is checked first.
    if Query::peek_cursor_count(query).is_some_and(|cursors| cursors > u64::from(shards)) {
        return Err(TOO_MANY_CURSORS);
    }
    if Query::peek_key_count(query).is_some_and(|keys| keys > TXN_KEYS_MAX) {
        return Err(TOO_MANY_KEYS);
    }
    let query: Query = codec::decode(query)
        .map_err(|_| Rejected::Invalid("the node can't decode the query; it may be older than the client"))?;
    admit_query(shards, query, consistency)
}

/// Validates a client's query.
pub(crate) fn admit_query(
    shards: u16,
    query: Query,
    consistency: ReadConsistency,
) -> Result<Admitted, Rejected> {
    check_known(shards)?;
    let mut others = Vec::new();
    let shard = match &query {
        Query::Keys(keys) | Query::KeysAndRevisions(keys, _) => {
            check_keys(keys)?;
            let first = checked_shard(shards, keys[0].0)?;
            for (shard, _) in keys.iter().filter(|(shard, _)| *shard != first) {
                others.push(checked_shard(shards, *shard)?);
            }
            others.sort_unstable();
            others.dedup();
            Some(first)
        }
        Query::Get { shard, key } | Query::Ttl { shard, key } => {
            check_key(key)?;
            Some(checked_shard(shards, *shard)?)
        }
        Query::Scan { shards: cursors, prefix, .. } | Query::ScanTtls { shards: cursors, prefix, .. } => {
            check_key(prefix)?;
            if cursors.is_empty() {
                return Err(Rejected::Invalid("the scan names no shard"));
            }
            for cursor in cursors {
                check_key(cursor.after.as_deref().unwrap_or_default())?;
                checked_shard(shards, cursor.shard)?;
            }
            None
        }
        Query::Range(query) => {
            check_range(shards, &query.range, query.source.shards().iter().copied())?;
            None
        }
        Query::Changed(query) => {
            let mut read = query.revisions.iter().map(|(shard, _)| *shard);
            match &query.subject {
                Subject::Keys(keys) if keys.len().max(read.len()) as u64 > TXN_KEYS_MAX => {
                    return Err(TOO_MANY_KEYS);
                }
                Subject::Keys(keys) => {
                    keys.iter().try_for_each(|key| check_key(key))?;
                    read.try_for_each(|shard| checked_shard(shards, shard).map(drop))?;
                }
                Subject::Pairs(range) | Subject::Count(range, _) => check_range(shards, range, read)?,
            }
            None
        }
        // Other queries are only sent between groups, through the peer port.
        _ => return Err(Rejected::Invalid("clients may not send this query")),
    };
    let cost = Cost::of_read(shard, &query);
    let (op, query) = match query {
        Query::Get { .. } | Query::Keys(_) | Query::KeysAndRevisions(..) => {
            (Operation::Get, machine::Query::SizeLimited(query))
        }
        Query::Changed(_) => (Operation::Get, machine::Query::Store(query)),
        Query::Ttl { .. } => (Operation::Ttl, machine::Query::Store(query)),
        _ => (Operation::Scan, machine::Query::Store(query)),
    };
    let call = Call::Read { query, consistency };
    Ok(Admitted { call, op, about: TargetShards { shard, others, writes: false }, cost })
}

#[cfg(test)]
mod tests {
    use kvstore::key::shard_of;
    use kvstore::query::ShardCursor;
    use paxos::ids::{ClientId, LogTime};
    use paxos::rsm::state_machine::RequestId;

    use super::*;

    const SHARDS: u16 = 4;

    fn request(shard: u16, op: Op) -> Request {
        Request {
            client: ClientId(7),
            sequence: Sequence(3),
            ack_through: Sequence(2),
            sent_at: LogTime(99),
            shard: ShardId(shard),
            op,
        }
    }

    fn put(key: usize, value: usize) -> Op {
        Op::Put { key: vec![b'k'; key], value: vec![b'v'; value] }
    }

    fn write(request: &Request) -> Result<Admitted, Rejected> {
        let kind = Some(v1::call::Kind::Write(codec::encode(request).into()));
        admit(SHARDS, v1::Call { id: 1, group: 1, kind, consistency: 0, lock_token: 0, timeout_ms: 0 })
    }

    #[test]
    fn a_transaction_that_overwrites_its_own_copies_is_slow() {
        let repeats = |targets: u8| {
            let copy = |number| TxnOp::Copy { key: vec![number % targets], from: b"large".to_vec() };
            repeats_copies(&Op::Txn(Box::new(Txn { then: (0..100).map(copy).collect(), ..Txn::default() })))
        };
        assert!(repeats(2));
        assert!(!repeats(100));
    }

    #[test]
    fn requests_that_copy_stored_values_are_always_estimated() {
        let in_txn = |op| Op::Txn(Box::new(Txn { then: vec![op], ..Txn::default() }));
        assert!(may_be_costly(&Op::Expire { key: b"k", ttl_ms: None }));
        assert!(may_be_costly(&in_txn(TxnOp::Get { key: vec![1] })));
        assert!(!may_be_costly(&in_txn(TxnOp::Incr { key: vec![1], by: 1 })));
        assert!(!may_be_costly(&Op::Put { key: b"k", value: b"small" }));
    }

    #[test]
    fn a_node_without_a_routing_table_calls_no_request_invalid() {
        let get = Query::Get { shard: ShardId(1), key: b"k".to_vec() };
        let refusals = [
            admit_write(0, codec::encode(&request(1, put(1, 1))).into()).err(),
            admit_read(0, &codec::encode(&(1_u32, 1_u64)), ReadConsistency::Quorum).err(),
            admit_query(0, get, ReadConsistency::Quorum).err(),
        ];
        assert_eq!(refusals, [const { Some(Rejected::UnknownGroup) }; 3]);
    }

    fn read(query: &Query) -> Result<Admitted, Rejected> {
        let kind = Some(v1::call::Kind::Read(codec::encode(query).into()));
        admit(SHARDS, v1::Call { id: 1, group: 1, kind, consistency: 1, lock_token: 0, timeout_ms: 0 })
    }

    fn error(result: Result<Admitted, Rejected>) -> Rejected {
        result.err().unwrap()
    }

    #[test]
    fn a_write_goes_on_with_its_header() {
        let Admitted { call, about, .. } = write(&request(3, put(1, 1))).ok().unwrap();
        let Call::Write { id, sent_at, request: bytes, .. } = call else { panic!("not a write") };
        assert_eq!((about.shard, sent_at), (Some(ShardId(3)), 99));
        assert_eq!(id, RequestId { client: ClientId(7), sequence: Sequence(3) });
        assert_eq!(bytes, codec::encode(&request(3, put(1, 1))));
    }

    #[test]
    fn sizes_are_checked_before_anything_else() {
        let at_most = write(&request(3, put(KEY_BYTES_MAX, VALUE_BYTES_MAX)));
        assert!(at_most.is_ok());
        for op in [put(KEY_BYTES_MAX + 1, 0), put(1, VALUE_BYTES_MAX + 1), put(1, 3 * VALUE_BYTES_MAX)] {
            assert!(matches!(error(write(&request(3, op))), Rejected::TooLarge(_)));
        }
        let key = vec![0; KEY_BYTES_MAX + 1];
        assert!(matches!(error(read(&Query::Get { shard: ShardId(3), key })), Rejected::TooLarge(_)));
    }

    #[test]
    fn malformed_calls_are_invalid() {
        assert!(matches!(error(write(&request(4, put(1, 1)))), Rejected::Invalid(_)));
        let zero = Request { sequence: Sequence(0), ..request(0, put(1, 1)) };
        assert!(matches!(error(write(&zero)), Rejected::Invalid(_)));
        let empty = v1::Call { id: 1, group: 1, kind: None, consistency: 0, lock_token: 0, timeout_ms: 0 };
        assert!(matches!(error(admit(SHARDS, empty)), Rejected::Invalid(_)));
        let garbage = Some(v1::call::Kind::Write(Bytes::from_static(&[255; 40])));
        let call = v1::Call { id: 1, group: 1, kind: garbage, consistency: 0, lock_token: 0, timeout_ms: 0 };
        assert!(matches!(error(admit(SHARDS, call)), Rejected::Invalid(_)));
        assert!(matches!(consistency(9), Err(Rejected::Invalid(_))));
    }

    #[test]
    fn a_transaction_keeps_its_bounds_and_lives_in_a_shard_of_its_own() {
        let keys = |count: usize| (0..count).map(|n| n.to_string().into_bytes());
        let gets =
            |count| Txn { then: keys(count).map(|key| TxnOp::Get { key }).collect(), ..Txn::default() };
        let home = |txn: &Txn| shard_of(txn.first_key().unwrap_or_default(), SHARDS);
        let admitted = |txn: Txn| write(&request(home(&txn).0, Op::Txn(Box::new(txn))));
        let small = admitted(gets(20)).ok().unwrap().about;
        let mut of: Vec<ShardId> = small.shard.iter().chain(&small.others).copied().collect();
        of.sort_unstable();
        assert_eq!(of, (0..SHARDS).map(ShardId).collect::<Vec<_>>(), "each shard once");
        assert!(!small.writes);
        let value = vec![0; VALUE_BYTES_MAX - 1];
        let large = TxnOp::Put { key: b"k".to_vec(), value: value.clone() };
        let put = Txn { then: vec![large.clone()], ..Txn::default() };
        assert!(admitted(put).ok().unwrap().about.writes);
        let twice = Txn { then: vec![large.clone()], otherwise: vec![large], ..Txn::default() };
        let many = Txn { then: vec![TxnOp::Get { key: b"k".to_vec() }; 4097], ..Txn::default() };
        let long = Txn { then: vec![TxnOp::Get { key: vec![0; KEY_BYTES_MAX + 1] }], ..Txn::default() };
        for txn in [twice, many, long, Txn { otherwise: gets(4097).then.split_off(1), ..gets(1) }] {
            assert!(matches!(error(admitted(txn)), Rejected::TooLarge(_)));
        }
        assert!(matches!(error(admitted(Txn::default())), Rejected::Invalid(_)));
        let elsewhere = (home(&gets(1)).0 + 1) % SHARDS;
        let stray = write(&request(elsewhere, Op::Txn(Box::new(gets(1)))));
        assert!(matches!(error(stray), Rejected::Invalid(_)));
    }

    #[test]
    fn deletes_and_reads_dont_count_as_growing_the_state() {
        let key = b"k".to_vec();
        let value = b"v".to_vec();
        let txn = |then| Op::Txn(Box::new(Txn { then, ..Txn::default() }));
        let shrinks = vec![TxnOp::Get { key: key.clone() }, TxnOp::Delete { key: key.clone() }];
        let grows = vec![shrinks[1].clone(), TxnOp::Put { key: key.clone(), value: value.clone() }];
        let cases = [
            (put(1, 1), true),
            (Op::Append { key: key.clone(), value: value.clone() }, true),
            (Op::Cas { key: key.clone(), expected: None, value }, true),
            (Op::Incr { key: key.clone(), by: 1 }, true),
            (Op::Delete { key }, false),
            (Op::Ack, false),
            (txn(shrinks), false),
            (txn(grows), true),
        ];
        for (op, expected) in cases {
            let request = request(shard_of(b"k", SHARDS).0, op);
            let Call::Write { flags, .. } = write(&request).ok().unwrap().call else { panic!("a read") };
            assert_eq!(flags.grows, expected, "{:?}", request.op);
        }
    }

    #[test]
    fn a_read_of_several_keys_is_limited_and_counts_for_each() {
        let keys = |shards: &[u16], bytes| {
            Query::Keys(shards.iter().map(|it| (ShardId(*it), vec![7; bytes])).collect())
        };
        let Admitted { about, cost, .. } = read(&keys(&[2, 0, 2, 0], 1)).ok().unwrap();
        assert_eq!((about.shard, about.others, cost.units), (Some(ShardId(2)), vec![ShardId(0)], 4));
        assert!(read(&keys(&[0; 4096], 1)).is_ok());
        for query in [keys(&[0; 4097], 1), keys(&[0], KEY_BYTES_MAX + 1), keys(&[0; 513], KEY_BYTES_MAX)] {
            assert!(matches!(error(read(&query)), Rejected::TooLarge(_)));
        }
        for query in [keys(&[], 1), keys(&[0, SHARDS], 1)] {
            assert!(matches!(error(read(&query)), Rejected::Invalid(_)));
        }
    }

    #[test]
    fn a_scan_must_name_existing_shards() {
        let scan = |shards: &[u16]| Query::Scan {
            shards: shards.iter().map(|s| ShardCursor { shard: ShardId(*s), after: None }).collect(),
            prefix: Vec::new(),
            limit: 10,
            keys_only: false,
        };
        assert!(read(&scan(&[0, 3])).is_ok());
        assert!(matches!(error(read(&scan(&[0, 4]))), Rejected::Invalid(_)));
        assert!(matches!(error(read(&scan(&[]))), Rejected::Invalid(_)));
        assert_eq!(error(read(&scan(&[0; 5]))), TOO_MANY_CURSORS);
    }

    #[test]
    fn clients_cannot_send_internal_queries() {
        assert!(matches!(error(read(&Query::Duties)), Rejected::Invalid(_)));
    }
}
