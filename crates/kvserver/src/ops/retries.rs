//! Marks the retries in a part of the log.
//!
//! A retry is a request that an earlier chosen entry contains, too. The log has no outcomes, so a mark doesn't say which
//! attempt took effect. A request without a mark may repeat one that lies too far back.

use std::collections::HashMap;

use paxos::ids::{GroupId, Slot};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::batch::{BatchView, Piece};
use runtime::api::LogView;
use shardmaster::ids::SHARDMASTER;
use wire::v1::CommandRetry;

use crate::node::context::NodeContext;
use crate::ops::logged::{self, Fingerprint, Logged};

/// Maximum number of marked commands in an entry, so that a response stays within 4 MiB.
const MARKS_MAX: usize = 1000;

/// The retries in the entry of a slot.
pub(super) struct Retries {
    slot: Slot,
    /// Number of commands in the entry.
    commands: usize,
    /// The retries, each with the number of its command, from 1.
    origins: Vec<(u64, Origin)>,
}

/// The place of an earlier attempt.
#[derive(Clone, Copy)]
enum Origin {
    Slot(Slot),
    /// The reply to it has come with a shard.
    Move,
}

/// The requests in the slots that have been read.
struct History {
    group: GroupId,
    chosen_end: Slot,
    /// Joins the pieces of long requests, as a replica does.
    assembled: BatchedStateMachine<()>,
    origins: HashMap<Fingerprint, Origin>,
}

/// Returns the slots of `view` that contain retries, in ascending order. The view must have its batches.
pub(super) async fn find(context: &NodeContext, group: GroupId, view: &LogView) -> Vec<Retries> {
    let Some(first) = view.slots.iter().find(|slot| slot.batch.is_some()) else { return Vec::new() };
    let preceding = logged::preceding(context, group, first.slot).await;
    let mut history = History::new(group, view.chosen_end);
    let mut found = Vec::new();
    for slot in preceding.iter().chain(&view.slots) {
        let Some(batch) = &slot.batch else { continue };
        let retries = history.read(slot.slot, batch);
        if slot.slot >= first.slot && !retries.origins.is_empty() {
            found.push(retries);
        }
        // The replicas may share this thread.
        tokio::task::consume_budget().await;
    }
    found
}

/// Returns the mark of a slot, which is empty if it has no retry.
pub(super) fn mark_of(found: &[Retries], slot: Slot) -> String {
    let index = found.binary_search_by_key(&slot, |retries| retries.slot);
    index.map(|index| found[index].describe()).unwrap_or_default()
}

impl Retries {
    /// Returns a mark for each retry.
    pub(super) fn of_commands(&self) -> Vec<CommandRetry> {
        let mark =
            |&(command, origin): &(u64, Origin)| CommandRetry { command, retry: origin.describe(self.slot) };
        let mut marks: Vec<CommandRetry> = self.origins.iter().take(MARKS_MAX).map(mark).collect();
        if self.origins.len() > MARKS_MAX {
            marks[MARKS_MAX - 1].retry += "; later retries aren't marked";
        }
        marks
    }

    fn describe(&self) -> String {
        match self.origins[..] {
            [(_, origin)] if self.commands == 1 => origin.describe(self.slot),
            [_] => format!("1 of {} is a retry", self.commands),
            _ => format!("{} of {} are retries", self.origins.len(), self.commands),
        }
    }
}

impl Origin {
    /// The mark of a retry in slot `own`.
    fn describe(self, own: Slot) -> String {
        match self {
            Origin::Slot(slot) if slot == own => "retry of a command above".to_owned(),
            Origin::Slot(slot) => format!("retry of slot {}", slot.0),
            Origin::Move => "retry, executed before the shard moved".to_owned(),
        }
    }
}

impl History {
    fn new(group: GroupId, chosen_end: Slot) -> History {
        History { group, chosen_end, assembled: BatchedStateMachine::new(()), origins: HashMap::new() }
    }

    /// Reads the next batch of the log.
    fn read(&mut self, slot: Slot, batch: &[u8]) -> Retries {
        let whole = self.assembled.whole(batch);
        let commands = Piece::split(batch).map_or_else(|| count(batch), |piece| 1 + count(&piece.without()));
        // A piece that doesn't complete its request is shown as the first command, but isn't in `whole`.
        let first = 1 + commands.saturating_sub(count(&whole)) as u64;
        let mut origins = Vec::new();
        for (number, request) in (first..).zip(BatchView::new(&whole).into_iter().flatten()) {
            if let Some(origin) = request.ok().and_then(|request| self.add(slot, request)) {
                origins.push((number, origin));
            }
        }
        Retries { slot, commands, origins }
    }

    /// Adds a request. Returns the place of its earlier attempt, if there is one.
    fn add(&mut self, slot: Slot, request: &[u8]) -> Option<Origin> {
        let (fingerprint, moved) = if self.group == SHARDMASTER {
            (Fingerprint::of(request), Vec::new())
        } else {
            let (logged, fingerprint) = Logged::read(request)?;
            (fingerprint, logged.moved_replies())
        };
        let origin = self.origins.get(&fingerprint).copied();
        // Another entry may still replace one that isn't chosen.
        if origin.is_none() && slot < self.chosen_end {
            self.origins.insert(fingerprint, Origin::Slot(slot));
            self.origins.extend(moved.into_iter().map(|executed| (executed, Origin::Move)));
        }
        origin
    }
}

fn count(batch: &[u8]) -> usize {
    BatchView::new(batch).map_or(0, Iterator::count)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvstore::command::Op;
    use kvstore::entry::GroupCommand;
    use kvstore::txn::TxnCommand;
    use paxos::ids::{Ballot, LogTime};
    use paxos::rsm::batch::BatchBuilder;

    use super::*;
    use crate::ops::logged::samples::{KEY, attempt, batch, from_group, incr, last_chunk, request, txn};

    /// Returns the marks of the slots, and those of the last retries' commands.
    fn marks(chosen_end: u64, log: &[Bytes]) -> [String; 2] {
        let mut history = History::new(GroupId(1), Slot(chosen_end));
        let read = (0..).zip(log).map(|(slot, batch)| history.read(Slot(slot), batch));
        let found: Vec<Retries> = read.filter(|retries| !retries.origins.is_empty()).collect();
        let slots = found.iter().map(|it| format!("{}={}", it.slot.0, mark_of(&found, it.slot)));
        let commands = found.last().map(Retries::of_commands).unwrap_or_default();
        let commands = commands.iter().map(|it| format!("{}={}", it.command, it.retry));
        [slots.collect::<Vec<_>>().join("|"), commands.collect::<Vec<_>>().join("|")]
    }

    /// Returns the marks of a chosen log with one request in each slot.
    fn slot_marks(requests: &[&[u8]]) -> String {
        let log: Vec<Bytes> = requests.iter().map(|request| batch(1, &[request])).collect();
        let [slots, _] = marks(u64::MAX, &log);
        slots
    }

    #[test]
    fn a_retry_names_the_first_attempt() {
        let marks = slot_marks(&[&incr(1), &incr(2), &incr(1), &incr(1)]);
        assert_eq!(marks, "2=retry of slot 0|3=retry of slot 0");
    }

    #[test]
    fn another_request_with_the_same_id_is_no_retry() {
        assert_eq!(slot_marks(&[&incr(1), &request(1, Op::Delete { key: KEY.to_vec() })]), "");
    }

    #[test]
    fn an_entry_that_is_not_chosen_is_no_first_attempt() {
        let log = [batch(1, &[&incr(1)]), batch(1, &[&incr(2)]), batch(1, &[&incr(2), &incr(1)])];
        assert_eq!(marks(1, &log), ["2=1 of 2 is a retry", "2=retry of slot 0"]);
    }

    #[test]
    fn retries_in_a_batch_are_marked_one_by_one() {
        let log = [batch(1, &[&incr(1)]), batch(1, &[&incr(2), &incr(1), &incr(2)])];
        let [slots, commands] = marks(2, &log);
        assert_eq!(slots, "1=2 of 3 are retries");
        assert_eq!(commands, "2=retry of slot 0|3=retry of a command above");
    }

    #[test]
    fn the_date_of_a_transaction_does_not_hide_its_retry() {
        let dated = |time| request(1, Op::TxnSince(LogTime(time), txn()));
        let marks = slot_marks(&[&dated(1), &dated(2), &request(1, Op::Txn(txn()))]);
        assert_eq!(marks, "1=retry of slot 0|2=retry of slot 0");
    }

    #[test]
    fn a_step_of_a_transaction_has_retries_but_a_renewed_watch_has_none() {
        let step = |sequence| from_group(sequence, TxnCommand::Expire { attempt: attempt(1) });
        let watch = from_group(3, GroupCommand::Watch { shards: Vec::new(), previous: false });
        assert_eq!(slot_marks(&[&step(1), &step(2), &watch, &watch]), "1=retry of slot 0");
    }

    #[test]
    fn a_retry_after_a_move_is_recognized_by_its_stored_reply() {
        let marks = slot_marks(&[&last_chunk(&[&incr(1)]), &incr(1), &incr(2)]);
        assert_eq!(marks, "1=retry, executed before the shard moved");
    }

    #[test]
    fn a_long_request_counts_with_its_last_piece() {
        let long = request(2, Op::Put { key: KEY.to_vec(), value: vec![7; 50] });
        let piece = |first, range, others: &[&[u8]]| {
            let mut batch = BatchBuilder::with_piece(Ballot::ZERO, Slot(first), &long, range);
            for other in others {
                batch.push(other);
            }
            Bytes::from(batch.finish(LogTime(1)))
        };
        let log = [
            piece(0, 0..40, &[&incr(1)]),
            piece(0, 40..long.len(), &[]),
            piece(2, 0..40, &[&incr(1)]),
            piece(2, 40..long.len(), &[]),
        ];
        assert_eq!(marks(4, &log[..3])[1], "2=retry of slot 0");
        assert_eq!(marks(4, &log), ["2=1 of 2 is a retry|3=retry of slot 1", "1=retry of slot 1"]);
    }

    #[test]
    fn too_many_marks_end_with_a_notice() {
        let [_, commands] = marks(2, &[batch(1, &[&incr(1)]), batch(1, &[&incr(1)[..]; MARKS_MAX + 1])]);
        assert!(commands.ends_with("|1000=retry of slot 0; later retries aren't marked"), "{commands}");
    }
}
