//! The committed writes that a round carries before their shard has installed them.

use std::collections::BTreeMap;

use paxos::codec;
use paxos::ids::{ClientId, LogTime, Sequence};
use shardmaster::ids::ShardId;

use crate::handoff::Item;
use crate::txn::{Age, Attempt, Decision, Record, RecordState};

/// The item for the writes that a transaction has committed, but not yet installed in a shard. The secondary keeps
/// them as a record of its transaction table, so checkpoints and moves include them. Promotion installs them.
pub fn pending_write(shard: ShardId, number: u64, decision: Decision) -> Item {
    let age = Age { sent_at: LogTime(0), client: ClientId(0), sequence: Sequence(0) };
    let state = RecordState::Decided { pending: BTreeMap::from([(shard, decision)]) };
    let record = Record { attempt: Attempt { home: shard, number, age }, since: LogTime(0), state };
    Item::Record { number, record: Some(codec::encode(&record)) }
}
