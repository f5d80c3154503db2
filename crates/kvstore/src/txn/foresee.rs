//! Lets the leader refuse a transaction that reads more than the limit before it is written to the log.
//! Otherwise every replica would lock and read all of it, only to refuse it then, and slow down other
//! requests.

use paxos::codec;
use paxos::ids::{ClientId, LogTime, Sequence};
use shardmaster::ids::ShardId;

use crate::command::{Op, Reply, Request};
use crate::store::Store;
use crate::txn::TxnError;

/// The variant numbers of `Op::Txn` and `Op::TxnSince` in an encoded request.
const TXN_VARIANTS: [u32; 2] = [6, 7];

/// The fields of a request before its operation, and the operation's variant number.
type Head = (ClientId, Sequence, Sequence, LogTime, ShardId, u32);

/// The failure that applying this request now would return. Only for read-only transactions: an earlier
/// attempt of any other transaction may have been executed, or may still be.
pub(crate) fn foresee(store: &Store, bytes: &[u8]) -> Option<Reply> {
    let limit = store.limits.txn_bytes;
    let (.., kind): Head = codec::decode_prefix(bytes).ok()?;
    if !TXN_VARIANTS.contains(&kind) || store.digest_bytes() <= limit || store.is_closed() {
        return None;
    }
    let request = Request::read(bytes).ok()?;
    let (Op::Txn(txn) | Op::TxnSince(_, txn)) = &request.op else { return None };
    if !txn.is_read_only()
        || !request.is_valid(&store.limits, store.shard_count())
        || store.shard(request.shard).is_err()
    {
        return None;
    }
    let mut read = 0;
    for (shard, keys) in txn.parts(store.shard_count()) {
        // The size of values in other groups isn't known here.
        let Ok(tables) = store.shard(shard) else { continue };
        // A transaction that holds a lock may be about to make a value smaller.
        if !tables.txns().locks().allows(&keys) {
            return None;
        }
        let read_keys = keys.iter().filter(|(_, access)| access.needs_value());
        let values = read_keys.filter_map(|(key, _)| tables.data().pairs.get(key));
        read += values.map(|value| value.as_bytes().len() as u64).sum::<u64>();
    }
    (read > limit).then_some(Reply::TxnFailed { op: 0, error: TxnError::TooLarge })
}

#[cfg(test)]
mod tests {
    use paxos::ids::{GroupId, Slot};
    use paxos::rsm::batch::BatchBuilder;
    use paxos::rsm::state_machine::{RequestId, StateMachine};

    use super::*;
    use crate::genesis::{Genesis, SHARDS_DEFAULT};
    use crate::key::shard_of;
    use crate::limits::Limits;
    use crate::txn::{Txn, TxnOp};

    const MIB: usize = 1 << 20;

    fn request(sequence: u64, op: Op) -> Vec<u8> {
        let key = match &op {
            Op::Txn(txn) => txn.first_key().unwrap().to_vec(),
            op => op.key().unwrap().to_vec(),
        };
        let client = ClientId(1);
        let sequence = Sequence(sequence);
        let shard = shard_of(&key, SHARDS_DEFAULT);
        let ack_through = Sequence(0);
        let sent_at = LogTime(0);
        codec::encode(&Request { client, sequence, ack_through, sent_at, shard, op })
    }

    fn apply(store: &mut Store, request: &[u8]) -> Vec<(RequestId, Reply)> {
        let mut batch = BatchBuilder::default();
        batch.push(request);
        let mut replies = Vec::new();
        StateMachine::apply(store, Slot(0), &batch.finish(LogTime(0)), &mut replies);
        replies
    }

    #[test]
    fn only_a_read_of_too_much_is_foreseen_and_as_it_would_be_answered() {
        let groups = [GroupId(1)];
        let genesis = Genesis::spread(Limits::default(), SHARDS_DEFAULT, &groups).unwrap();
        let mut store = genesis.store(groups[0]);
        let keys: Vec<Vec<u8>> = (0..3).map(|n| vec![n]).collect();
        for (key, sequence) in keys.iter().zip(1..) {
            apply(&mut store, &request(sequence, Op::Put { key: key.clone(), value: vec![7; 3 * MIB] }));
        }
        let get = |key: &Vec<u8>| TxnOp::Get { key: key.clone() };
        let txn = |then: Vec<TxnOp>| request(9, Op::Txn(Box::new(Txn { then, ..Txn::default() })));
        let all = txn(keys.iter().map(get).collect());
        let foreseen = foresee(&store, &all).unwrap();
        assert_eq!(foreseen, Reply::TxnFailed { op: 0, error: TxnError::TooLarge });
        assert_eq!(apply(&mut store, &all)[0].1, foreseen);
        assert_eq!(foresee(&store, &txn(keys.iter().take(2).map(get).collect())), None);
        let writes = keys.iter().map(get).chain([TxnOp::Put { key: vec![0], value: Vec::new() }]);
        assert_eq!(foresee(&store, &txn(writes.collect())), None);
        assert_eq!(foresee(&store, &request(9, Op::Put { key: vec![0], value: vec![7; 9 * MIB] })), None);
    }
}
