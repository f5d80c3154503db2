//! Finds the last write of a key in the part of the log that a replica keeps in memory.

use bytes::Bytes;
use kvstore::explain::Written;
use kvstore::key::shard_of;
use kvstore::machine;
use kvstore::query::{Answer, Query};
use paxos::ids::{GroupId, Slot};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::batch::BatchView;
use wire::v1::LastWriteResponse;

use crate::node::context::NodeContext;
use crate::ops::logged;
use crate::ops::write_attempts::{Write, WriteAttempts};

/// Number of slots that are searched at once. The node does other work in between.
const SLOTS: u64 = 100;
/// Number of preceding slots that are read as well, since a long request may begin there.
const OVERLAP: u64 = 50;

/// Maximum number of reads while the value of the key keeps changing.
const READS_MAX: usize = 10;

/// Returns the slot of the last applied command that wrote `key`, and the start of the log; `None` if there
/// is no replica.
pub(crate) async fn find(context: &NodeContext, group: GroupId, key: &[u8]) -> Option<LastWriteResponse> {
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
            let (write, searched_from) = search_around(context, group, slot, written).await?;
            return Some(respond(&write, searched_from, ends.compacted_end));
        }
        end = from;
    }
    Some(LastWriteResponse { compacted_end: begin, ..LastWriteResponse::default() })
}

/// Searches the slots around the last attempt to write a key, which may be a retry. Also returns the first of them.
async fn search_around(
    context: &NodeContext,
    group: GroupId,
    last: Slot,
    written: Written<'_>,
) -> Option<(Write, Slot)> {
    let from = Slot(last.0.saturating_sub(OVERLAP));
    // The following slots show whether an attempt has waited too long for a lock.
    let view = context.node.log(group, from, Slot(last.0 + SLOTS), true).await?;
    let mut slots = logged::preceding(context, group, from).await;
    let applied = view.compacted_end..view.applied_end;
    slots.extend(view.slots.into_iter().filter(|slot| applied.contains(&slot.slot)));
    let mut attempts = WriteAttempts::new(written, shard_of(written.key, context.directory.shards()));
    for slot in &slots {
        if let Some(batch) = &slot.batch {
            attempts.read(slot.slot, batch);
        }
        tokio::task::consume_budget().await;
    }
    // The write itself is out of reach if it came before a move, or has just been compacted.
    let unknown = Write { slot: last, attempts: vec![last], may_be_older: true };
    Some((attempts.last_write().unwrap_or(unknown), slots.first().map_or(last, |first| first.slot)))
}

fn respond(write: &Write, searched_from: Slot, compacted_end: Slot) -> LastWriteResponse {
    LastWriteResponse {
        slot: Some(write.slot.0),
        compacted_end: compacted_end.0,
        attempts: write.attempts.iter().map(|slot| slot.0).collect(),
        // The first entry of a log is in slot 1.
        searched_from: (write.may_be_older && searched_from > Slot(1)).then_some(searched_from.0),
    }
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
        let ack_through = Sequence(0);
        let sent_at = LogTime(0);
        let shard = ShardId(0);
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
