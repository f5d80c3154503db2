//! Finds the last write of a key in the part of the log that a replica keeps in memory.

use bytes::Bytes;
use kvstore::explain::Written;
use kvstore::key::shard_of;
use kvstore::machine;
use kvstore::query::{Answer, Query};
use paxos::ids::{GroupId, Slot};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::batch::BatchView;

use crate::node::context::NodeContext;

/// Number of slots that are searched at once. The node does other work in between.
const SLOTS: u64 = 100;
/// Number of preceding slots that are read as well, since a long request may begin there.
const OVERLAP: u64 = 50;

/// Maximum number of reads while the value of the key keeps changing.
const READS_MAX: usize = 10;

/// Returns the slot of the last applied command that wrote `key`, and the start of the log; `None` if there
/// is no replica.
pub(crate) async fn find(context: &NodeContext, group: GroupId, key: &[u8]) -> Option<(Option<Slot>, Slot)> {
    let node = &*context.node;
    let mut ends = node.log(group, Slot(0), Slot(0), false).await?;
    let mut value = None;
    for _ in 0..READS_MAX {
        let read = read(context, group, key).await;
        let after = node.log(group, Slot(0), Slot(0), false).await?;
        if after.applied_end == ends.applied_end {
            value = read;
            break;
        }
        ends = after;
    }
    let written = Written { key, value: value.as_ref().map(Option::as_deref) };
    let begin = ends.compacted_end.0;
    let mut end = ends.applied_end.0;
    while end > begin {
        let from = end.saturating_sub(SLOTS).max(begin);
        let view = node.log(group, Slot(from.saturating_sub(OVERLAP).max(begin)), Slot(end), true).await?;
        let batches = view.slots.iter().filter_map(|slot| Some((slot.slot, slot.batch.as_ref()?)));
        if let Some(slot) = last(batches, written) {
            return Some((Some(slot), ends.compacted_end));
        }
        end = from;
    }
    Some((None, ends.compacted_end))
}

/// Returns the value of a key on this node; `None` if it is unknown or large.
async fn read(context: &NodeContext, group: GroupId, key: &[u8]) -> Option<Option<Vec<u8>>> {
    let shard = shard_of(key, context.directory.shards());
    let query = machine::Query::SizeLimited(Query::Get { shard, key: key.to_vec() });
    match context.read(group, query).await? {
        machine::Answer::Store(Answer::Value(found)) => Some(found.map(|(value, _)| value)),
        _ => None,
    }
}

/// Returns the last of these batches, in log order, with a command that may have written this value.
fn last<'a>(batches: impl Iterator<Item = (Slot, &'a Bytes)>, written: Written<'_>) -> Option<Slot> {
    // Joins the pieces of long requests, as a replica does.
    let mut assembled = BatchedStateMachine::new(());
    let mut found = None;
    for (slot, batch) in batches {
        let whole = assembled.whole(batch);
        let Ok(mut requests) = BatchView::new(&whole) else { continue };
        if requests.any(|request| request.is_ok_and(|request| written.can_be_of(request))) {
            found = Some(slot);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use kvstore::command::{Op, Request, ShardId};
    use paxos::codec;
    use paxos::ids::{Ballot, ClientId, LogTime, Sequence};
    use paxos::rsm::batch::BatchBuilder;

    use super::*;

    fn put(key: &str) -> Vec<u8> {
        let op = Op::Put { key: key.into(), value: vec![7; 50] };
        let (ack_through, sent_at, shard) = (Sequence(0), LogTime(0), ShardId(0));
        codec::encode(&Request {
            client: ClientId(1),
            sequence: Sequence(1),
            ack_through,
            sent_at,
            shard,
            op,
        })
    }

    #[test]
    fn the_last_write_is_found_also_in_pieces() {
        let short = |key| {
            let mut batch = BatchBuilder::default();
            batch.push(&put(key));
            Bytes::from(batch.finish(LogTime(1)))
        };
        let long = put("long");
        let piece = |range| {
            Bytes::from(BatchBuilder::with_piece(Ballot::ZERO, Slot(3), &long, range).finish(LogTime(1)))
        };
        let log = [short("a"), short("b"), short("a"), piece(0..40), piece(40..long.len()), short("b")];
        let find = |key: &str| last((0..).map(Slot).zip(&log), Written { key: key.as_bytes(), value: None });
        assert_eq!(find("a"), Some(Slot(2)));
        assert_eq!(find("b"), Some(Slot(5)));
        assert_eq!(find("long"), Some(Slot(4)));
        assert_eq!(find("c"), None);
    }
}
