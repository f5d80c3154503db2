//! The messages about transactions that wait for a call to their group.

use std::collections::VecDeque;

use bytes::Bytes;
use kvstore::txn::TxnDuty;
use paxos::ids::GroupId;

/// Maximum number of entries per call.
const CALL_ENTRIES: usize = 1024;
/// Maximum size of the entries in a call, in bytes. A single entry may be larger.
const CALL_BYTES: usize = 4 << 20;
/// Maximum number of entries queued for one group.
const QUEUE_ENTRIES: usize = 16_384;
/// Maximum size of the entries queued for one group, in bytes. A single entry may be larger.
const QUEUE_BYTES: usize = 64 << 20;

/// A message about a transaction, from a group that this node leads to the group of a shard.
#[derive(Debug)]
pub(crate) struct OutboundMessage {
    /// The sending group.
    pub(crate) by: GroupId,
    pub(crate) duty: TxnDuty,
}

/// Log entries queued for a group, each with its messages and its encoded request.
#[derive(Default)]
pub(super) struct Queue {
    entries: VecDeque<(Vec<OutboundMessage>, Bytes)>,
    bytes: usize,
    /// Number of calls in flight.
    pub(super) calls: usize,
}

impl Queue {
    /// Adds an entry, or returns it if the queue is full.
    pub(super) fn push(
        &mut self,
        entry: Vec<OutboundMessage>,
        request: Bytes,
    ) -> Result<(), Vec<OutboundMessage>> {
        let is_full = self.entries.len() >= QUEUE_ENTRIES
            || (self.bytes > 0 && self.bytes + request.len() > QUEUE_BYTES);
        if is_full {
            return Err(entry);
        }
        self.bytes += request.len();
        self.entries.push_back((entry, request));
        Ok(())
    }

    pub(super) fn next_batch(&mut self) -> Option<(Vec<Vec<OutboundMessage>>, Vec<Bytes>)> {
        let mut entries = Vec::new();
        let mut requests = Vec::new();
        let mut bytes = 0;
        while let Some((entry, request)) = self.entries.pop_front_if(|(_, request)| {
            entries.is_empty() || (entries.len() < CALL_ENTRIES && bytes + request.len() <= CALL_BYTES)
        }) {
            self.bytes -= request.len();
            bytes += request.len();
            entries.push(entry);
            requests.push(request);
        }
        (!entries.is_empty()).then_some((entries, requests))
    }
}

#[cfg(test)]
mod tests {
    use kvstore::command::ShardId;
    use kvstore::txn::{Age, Attempt, TxnCommand};
    use paxos::ids::{ClientId, LogTime, Sequence};

    use super::*;

    fn message(number: u64) -> Vec<OutboundMessage> {
        let age = Age { sent_at: LogTime(1), client: ClientId(7), sequence: Sequence(1) };
        let command = TxnCommand::Expire { attempt: Attempt { home: ShardId(3), number, age } };
        vec![OutboundMessage { by: GroupId(1), duty: TxnDuty { to: ShardId(200), urgent: true, command } }]
    }

    fn number(entry: &[OutboundMessage]) -> u64 {
        entry[0].duty.command.attempt().number
    }

    #[test]
    fn a_call_batches_queued_messages_in_order_within_limits() {
        let mut queue = Queue::default();
        for n in 0..3 {
            queue.push(message(n), vec![0; CALL_BYTES / 2].into()).unwrap();
        }
        let small = (3..).take(CALL_ENTRIES + 1);
        for n in small {
            queue.push(message(n), Bytes::new()).unwrap();
        }
        let batches: Vec<_> = std::iter::from_fn(|| queue.next_batch()).collect();
        let sizes: Vec<usize> = batches.iter().map(|(_, requests)| requests.len()).collect();
        assert_eq!(sizes, [2, CALL_ENTRIES, 2]);
        assert!(
            batches
                .iter()
                .flat_map(|(messages, _)| messages)
                .map(|it| number(it))
                .eq(0..4 + CALL_ENTRIES as u64)
        );
    }

    #[test]
    fn the_queue_accepts_one_oversized_message_and_rejects_overflow() {
        let mut queue = Queue::default();
        queue.push(message(1), vec![0; QUEUE_BYTES + 1].into()).unwrap();
        assert_eq!(queue.push(message(2), vec![0].into()).map_err(|it| number(&it)), Err(2));
        assert_eq!(queue.next_batch().map(|(messages, _)| number(&messages[0])), Some(1));
        for n in 0..QUEUE_ENTRIES as u64 {
            queue.push(message(n), Bytes::new()).unwrap();
        }
        assert!(queue.push(message(0), Bytes::new()).is_err());
    }
}
