//! The queue of writes that wait to be proposed, and the construction of batches.
//!
//! While short requests arrive, a long request is split into pieces, one per batch. Short requests thus wait
//! only until one piece is durable on a majority, not the whole long request. Replicas reassemble the pieces,
//! see [`paxos::rsm::assembled`].
//!
//! For example, a put of 200 KiB is queued while small puts keep arriving. The next three batches each begin with a piece
//! of about 64 KiB, and the small puts of the moment follow it. The large put takes effect with its last piece. Without the
//! small puts, it would go into one batch.
//!
//! A small request on a large value, such as an append, also counts as long. Beside short requests, each batch takes only
//! one of them. The [work](paxos::rsm::work) of a batch is bounded like its size.

use bytes::Bytes;
use paxos::ids::{Ballot, Slot};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::RequestId;
use paxos::rsm::work::BATCH_WORK_BYTES;

use crate::node::api::WriteFlags;
use crate::node::calls::lanes::Lanes;
use crate::options::Bounds;

/// Number of batches in the recent window. While the window contains a short request, more short ones are
/// expected. It is as long as the largest request in pieces, [`PIECES_MAX`].
const LATELY_BATCHES: u32 = 16;
/// If nothing is in flight and more than this many bytes are queued, the leader proposes half of them first.
/// Below it, a second sync costs more than the overlap gains.
const HALVED_BYTES: usize = 96 << 10;

/// Minimum work of a request that counts as long, in bytes. It takes about as long as a whole batch of short requests.
const LONG_WORK_BYTES: u64 = 1 << 20;

/// Limits how many of the queued bytes are proposed in one turn, for all groups that the node leads. If much
/// is queued, half of it is proposed first and the rest in the next turn. Otherwise all callers would get
/// their replies at the same time and send their next requests at the same time, so that disks and state
/// machine would work in turns instead of in parallel.
pub(crate) struct ProposalBudget {
    left: usize,
    is_first: bool,
}

impl ProposalBudget {
    pub(crate) fn new(waiting: usize, in_flight: usize, bounds: &Bounds) -> ProposalBudget {
        let goes_in_halves = in_flight == 0 && bounds.pipeline > 1 && waiting > HALVED_BYTES;
        ProposalBudget { left: if goes_in_halves { waiting / 2 } else { usize::MAX }, is_first: true }
    }

    /// The maximum batch size for the next group, or `None` if this turn has proposed enough. `waiting` is
    /// the size of the group's queue. Only the first group's queue is split, and only if it is much larger
    /// than the budget, because a batch isn't worth it for a few bytes.
    pub(crate) fn take(&mut self, waiting: usize) -> Option<usize> {
        let goes_whole = waiting / 3 * 2 <= self.left;
        let bytes_max = if goes_whole { usize::MAX } else { self.left };
        let goes = goes_whole || self.is_first;
        self.is_first = false;
        self.left = self.left.saturating_sub(waiting);
        goes.then_some(bytes_max)
    }
}

/// A write that hasn't been proposed yet.
pub(crate) struct Queued<C> {
    pub(crate) id: RequestId,
    pub(crate) request: Bytes,
    pub(crate) sent_at: u64,
    pub(crate) flags: WriteFlags,
    pub(crate) caller: C,
}

/// The writes of one group that wait to be proposed.
pub(crate) struct Queue<C> {
    short: Lanes<Queued<C>>,
    long: Lanes<Queued<C>>,
    /// Total size of all requests, in bytes.
    bytes: usize,
    /// The newest formats of all requests since the queue was last empty.
    formats: Formats,
    /// The progress of the first long request, if a part of it has been proposed.
    sent: Option<Sent>,
    /// Batches left until the recent window holds no short request.
    lately: u32,
}

/// The pieces of a long request that have been proposed.
#[derive(Clone, Copy)]
struct Sent {
    ballot: Ballot,
    /// The slot of the first piece.
    first: Slot,
    bytes: usize,
}

/// Size of the length that precedes each request in a batch, in bytes.
const LENGTH_BYTES: usize = 4;
/// Maximum number of pieces of a long request. With more data in the queue the pieces are larger, so that the
/// request completes in reasonable time.
const PIECES_MAX: usize = 16;

/// A batch built from the queue.
#[derive(Default)]
pub(crate) struct QueuedBatch {
    pub(crate) batch: BatchBuilder,
    /// The highest client timestamp of its requests.
    pub(crate) sent_at: u64,
}

impl<C> Default for Queue<C> {
    fn default() -> Self {
        Queue {
            short: Lanes::default(),
            long: Lanes::default(),
            bytes: 0,
            formats: Formats::BASE,
            sent: None,
            lately: 0,
        }
    }
}

impl<C> Queue<C> {
    pub(crate) fn is_empty(&self) -> bool {
        self.short.is_empty() && self.long.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.short.len() + self.long.len()
    }

    fn has_room(&self, bytes: usize, bounds: &Bounds) -> bool {
        self.len() < bounds.queue_requests && (self.bytes == 0 || self.bytes + bytes <= bounds.queue_bytes)
    }

    /// If the queue has no room for a write, removes one from the end of a longer lane, a long one if possible, and
    /// returns its caller.
    pub(crate) fn evict_for(&mut self, new: &Queued<C>, bounds: &Bounds) -> Option<C> {
        if self.has_room(new.request.len(), bounds) {
            return None;
        }
        let by_count = self.len() >= bounds.queue_requests;
        let measure = |(count, bytes)| if by_count { count } else { bytes };
        let length = |lane| measure(self.short.size(lane)) + measure(self.long.size(lane));
        let longest = self.short.ids().chain(self.long.ids()).max_by_key(|lane| length(*lane))?;
        if length(longest) <= length(new.flags.lane) + measure((1, new.request.len())) {
            return None;
        }
        let evicted = self.long.pop_newest(longest).or_else(|| self.short.pop_newest(longest))?;
        self.bytes -= evicted.request.len();
        Some(evicted.caller)
    }

    /// Adds a write. Returns it if the queue is full.
    pub(crate) fn push(&mut self, queued: Queued<C>, bounds: &Bounds) -> Result<(), Queued<C>> {
        let bytes = queued.request.len();
        if !self.has_room(bytes, bounds) {
            return Err(queued);
        }
        self.formats = self.formats().max(queued.flags.formats);
        self.bytes += bytes;
        let is_long =
            end_of_piece(bytes, 0, bounds.piece_bytes) < bytes || queued.flags.work_bytes >= LONG_WORK_BYTES;
        if is_long && queued.flags.lane == 0 {
            // Otherwise the chunks of a move could keep the long requests of tenants waiting until it ends (P10).
            self.long.promote_next();
        }
        let lanes = if is_long { &mut self.long } else { &mut self.short };
        lanes.push(queued.flags.lane, queued, bytes);
        Ok(())
    }

    /// Formats that a release must support to read all queued requests. Maybe newer than needed.
    pub(crate) fn formats(&self) -> Formats {
        if self.is_empty() { Formats::BASE } else { self.formats }
    }

    /// Total size of the queued requests, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Builds the batch for `slot` at the leader's `ballot`, with about `bytes_max` bytes or less, apart from one long
    /// request or its piece. Passes the caller of each request that this batch completes to `wait`. Returns `None` if
    /// the queue is empty. Pieces proposed at an earlier ballot may be lost, so after a ballot change a partly sent
    /// request starts over.
    pub(crate) fn take_batch(
        &mut self,
        (ballot, slot): (Ballot, Slot),
        bytes_max: usize,
        bounds: &Bounds,
        mut wait: impl FnMut(RequestId, C),
    ) -> Option<QueuedBatch> {
        if self.is_empty() {
            return None;
        }
        let batch_bytes = bounds.batch_bytes.min(bytes_max);
        let is_alone = self.short.is_empty() && self.lately == 0;
        self.lately = if self.short.is_empty() { self.lately.saturating_sub(1) } else { LATELY_BATCHES };
        let mut built = QueuedBatch { batch: BatchBuilder::default(), sent_at: 0 };

        let piece_bytes = if is_alone { usize::MAX } else { bounds.piece_bytes.max(self.bytes / PIECES_MAX) };
        if let Some(done) = self.add_piece(&mut built, (ballot, slot), piece_bytes) {
            wait(done.id, done.caller);
        }

        // Apart from the long request, half of a batch is available for others, or more if the next short one
        // needs it.
        let next = self.short.front().map_or(0, |next| next.request.len() + LENGTH_BYTES);
        let bytes_max = (built.batch.len() + next.max(batch_bytes / 2)).max(batch_bytes);
        let whole = if is_alone { &mut self.long } else { &mut self.short };
        let mut work_bytes = 0;
        while let Some(next) = whole.front().filter(|_| work_bytes < BATCH_WORK_BYTES) {
            if !built.batch.is_empty() && built.batch.len() + next.request.len() + LENGTH_BYTES > bytes_max {
                break;
            }
            let Some(next) = whole.pop_front() else { break };
            self.bytes -= next.request.len();
            work_bytes += next.flags.work_bytes;
            built.sent_at = built.sent_at.max(next.sent_at);
            built.batch.push(&next.request);
            mark(&mut built.batch, &next.flags);
            wait(next.id, next.caller);
        }
        debug_assert!(!self.is_empty() || self.bytes == 0, "an empty queue has no bytes");
        Some(built)
    }

    /// Begins a batch with the next piece of the first long request. Removes and returns the request if that completes it.
    fn add_piece(
        &mut self,
        built: &mut QueuedBatch,
        (ballot, slot): (Ballot, Slot),
        piece_bytes: usize,
    ) -> Option<Queued<C>> {
        let Queued { request, sent_at, flags, .. } = self.long.front()?;
        let start = Sent { ballot, first: slot, bytes: 0 };
        let Sent { first, bytes: from, .. } = self.sent.filter(|sent| sent.ballot == ballot).unwrap_or(start);
        debug_assert!(from < request.len(), "the pieces so far belong to this request");
        let to = end_of_piece(request.len(), from, piece_bytes);
        built.sent_at = *sent_at;
        if to - from == request.len() {
            built.batch.push(request);
        } else {
            built.batch = BatchBuilder::with_piece(ballot, first, request, from..to);
        }
        mark(&mut built.batch, flags);
        if to < request.len() {
            self.sent = Some(Sent { ballot, first, bytes: to });
            return None;
        }
        self.sent = None;
        self.bytes -= request.len();
        self.long.pop_front()
    }

    /// Removes the writes with certain flags and returns their callers. None of these writes was proposed completely, so
    /// none will be executed.
    pub(crate) fn take_flagged(&mut self, fits: impl Fn(WriteFlags) -> bool) -> Vec<C> {
        if self.long.front().is_some_and(|first| fits(first.flags)) {
            self.sent = None;
        }
        self.take_if(|queued| fits(queued.flags))
    }

    /// Removes the writes that `fits` selects and returns their callers. A partly proposed write stays.
    pub(crate) fn take_if(&mut self, mut fits: impl FnMut(&Queued<C>) -> bool) -> Vec<C> {
        let mut taken = self.short.take_if(&mut fits);
        let mut has_begun = self.sent.is_some();
        taken.extend(self.long.take_if(|queued| !std::mem::take(&mut has_begun) && fits(queued)));
        self.bytes -= taken.iter().map(|queued| queued.request.len()).sum::<usize>();
        taken.into_iter().map(|queued| queued.caller).collect()
    }

    /// The callers of all queued writes.
    pub(crate) fn into_callers(self) -> impl Iterator<Item = C> {
        self.short.into_items().chain(self.long.into_items()).map(|queued| queued.caller)
    }
}

/// Marks a batch for a request or a piece in it.
fn mark(batch: &mut BatchBuilder, flags: &WriteFlags) {
    batch.need(flags.formats);
    if flags.is_slow {
        batch.mark_slow();
    }
}

/// The end of a piece that begins at `from`. The last piece may be up to half longer than the others, because
/// a batch isn't worth it for a few bytes.
fn end_of_piece(request_bytes: usize, from: usize, piece_bytes: usize) -> usize {
    if request_bytes - from <= piece_bytes.saturating_add(piece_bytes / 2) {
        request_bytes
    } else {
        from + piece_bytes
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use paxos::ids::{ClientId, LogTime, NodeId, Sequence};
    use paxos::rsm::batch::{BatchView, Piece};

    use super::*;

    const BALLOT: Ballot = Ballot { round: 3, node: NodeId(1) };

    fn bounds() -> Bounds {
        Bounds { batch_bytes: 100, piece_bytes: 10, queue_requests: 5, queue_bytes: 200, ..Bounds::default() }
    }

    /// A request of this size. `number` is also its caller.
    fn queued(number: u8, bytes: usize) -> Queued<u8> {
        let id = RequestId { client: ClientId(1), sequence: Sequence(u64::from(number)) };
        let request = vec![number; bytes].into();
        let sent_at = u64::from(number);
        Queued { id, request, sent_at, flags: WriteFlags::default(), caller: number }
    }

    fn queue(requests: &[(u8, usize)]) -> Queue<u8> {
        let mut queue = Queue::default();
        for (number, bytes) in requests {
            assert!(queue.push(queued(*number, *bytes), &bounds()).is_ok());
        }
        queue
    }

    /// The piece at the beginning of a batch, the first byte of each request, and the callers.
    type Seen = (Option<Range<usize>>, Vec<u8>, Vec<u8>);

    fn cut(queue: &mut Queue<u8>, ballot: Ballot) -> Option<Seen> {
        let mut waiting = Vec::new();
        let cut =
            queue.take_batch((ballot, Slot(9)), usize::MAX, &bounds(), |_, caller| waiting.push(caller))?;
        let batch = cut.batch.finish(LogTime(0));
        let piece = Piece::split(&batch);
        let others = piece.map_or_else(|| batch.clone(), |piece| piece.without());
        let requests = BatchView::new(&others).unwrap().map(|request| request.unwrap()[0]).collect();
        Some((piece.map(|piece| piece.offset..piece.offset + piece.bytes.len()), requests, waiting))
    }

    #[test]
    fn a_full_queue_refuses_the_newest_write_of_the_longest_lane() {
        let in_lane = |lane, number, bytes| Queued {
            flags: WriteFlags { lane, ..WriteFlags::default() },
            ..queued(number, bytes)
        };
        for (count, bytes) in [(5, 5), (4, 50)] {
            let mut queue = Queue::default();
            for number in 1..=count {
                assert!(queue.push(in_lane(1, number, bytes), &bounds()).is_ok());
            }
            assert_eq!(queue.evict_for(&in_lane(1, 8, 5), &bounds()), None);
            assert_eq!(queue.evict_for(&in_lane(2, 9, 5), &bounds()), Some(count));
            assert_eq!(queue.evict_for(&in_lane(2, 9, 5), &bounds()), None);
            assert!(queue.push(in_lane(2, 9, 5), &bounds()).is_ok());
        }
    }

    #[test]
    fn long_requests_of_a_tenant_take_turns_with_the_chunks_of_a_move() {
        let mut queue = queue(&[(1, 20)]);
        for (number, lane) in [(2, 7), (3, 7), (4, 0), (5, 0)] {
            let flags = WriteFlags { lane, ..WriteFlags::default() };
            assert!(queue.push(Queued { flags, ..queued(number, 20) }, &bounds()).is_ok());
        }
        let batches = std::iter::from_fn(|| cut(&mut queue, BALLOT));
        assert_eq!(Vec::from_iter(batches.flat_map(|(_, _, callers)| callers)), [1, 2, 4, 3, 5]);
    }

    #[test]
    fn short_requests_pass_a_long_one_that_goes_in_pieces() {
        let mut queue = queue(&[(1, 5), (2, 33), (3, 15)]);
        assert_eq!(cut(&mut queue, BALLOT), Some((Some(0..10), vec![1, 3], vec![1, 3])));
        assert!(queue.push(queued(4, 5), &bounds()).is_ok());
        assert_eq!(cut(&mut queue, BALLOT), Some((Some(10..20), vec![4], vec![4])));
        assert_eq!(
            cut(&mut queue, BALLOT),
            Some((Some(20..33), vec![], vec![2])),
            "the last one takes the rest"
        );
        assert_eq!(cut(&mut queue, BALLOT), None);
        assert_eq!(queue.bytes, 0);
    }

    #[test]
    fn long_requests_go_whole_where_no_short_one_comes() {
        let mut queue = queue(&[(1, 60), (2, 30), (3, 90)]);
        assert_eq!(cut(&mut queue, BALLOT), Some((None, vec![1, 2], vec![1, 2])));
        assert_eq!(cut(&mut queue, BALLOT), Some((None, vec![3], vec![3])), "of any length");
        assert!(queue.is_empty());
    }

    #[test]
    fn a_long_request_stops_splitting_once_short_ones_stop() {
        let mut queue = queue(&[(1, 5), (2, 100)]);
        for piece in 0..10 {
            let from = 10 * piece;
            let others = if piece == 0 { vec![1] } else { vec![] };
            let waiting = if piece == 9 { vec![2] } else { others.clone() };
            assert_eq!(cut(&mut queue, BALLOT), Some((Some(from..from + 10), others, waiting)));
        }
        assert!(queue.push(queued(3, 100), &bounds()).is_ok());
        let left = LATELY_BATCHES as usize - 9;
        for piece in 0..left {
            assert_eq!(cut(&mut queue, BALLOT), Some((Some(10 * piece..10 * piece + 10), vec![], vec![])));
        }
        assert_eq!(cut(&mut queue, BALLOT), Some((Some(10 * left..100), vec![], vec![3])));
        assert!(queue.is_empty());
    }

    #[test]
    fn a_short_request_always_fits_beside_a_piece() {
        let bounds = Bounds { batch_bytes: 20, piece_bytes: 20, ..bounds() };
        let mut queue = Queue::default();
        for request in [queued(1, 100), queued(2, 30), queued(3, 30)] {
            assert!(queue.push(request, &bounds).is_ok());
        }
        for caller in [2, 3] {
            let mut waiting = Vec::new();
            queue
                .take_batch((BALLOT, Slot(9)), usize::MAX, &bounds, |_, caller| waiting.push(caller))
                .unwrap();
            assert_eq!(waiting, [caller]);
        }
    }

    #[test]
    fn any_request_ends_within_sixteen_batches() {
        let bounds = Bounds { queue_bytes: 1 << 20, ..bounds() };
        let mut queue = Queue::default();
        assert!(queue.push(queued(1, 100_000), &bounds).is_ok());
        let mut batches = 0;
        while !queue.long.is_empty() {
            assert!(queue.push(queued(2, 5), &bounds).is_ok());
            let cut = queue.take_batch((BALLOT, Slot(9)), usize::MAX, &bounds, |_, _| {}).unwrap();
            assert!(cut.batch.requests() > 0, "the short one goes with it");
            batches += 1;
        }
        assert_eq!((batches, queue.bytes), (PIECES_MAX, 0));
    }

    #[test]
    fn a_request_begins_again_at_another_ballot() {
        let mut queue = queue(&[(1, 5), (2, 30)]);
        assert_eq!(cut(&mut queue, BALLOT), Some((Some(0..10), vec![1], vec![1])));
        let next = Ballot { round: 4, ..BALLOT };
        assert_eq!(cut(&mut queue, next), Some((Some(0..10), vec![], vec![])));
        assert_eq!(cut(&mut queue, next), Some((Some(10..20), vec![], vec![])));
    }

    #[test]
    fn half_of_much_goes_first_and_the_rest_beside_it() {
        let bounds = Bounds { batch_bytes: 1 << 20, queue_requests: 1000, queue_bytes: 1 << 20, ..bounds() };
        let mut queue = Queue::default();
        let mut batches = |requests: u8, in_flight: [usize; 2]| {
            for number in 0..requests {
                assert!(
                    queue.push(queued(number, 1000), &Bounds { piece_bytes: 1000, ..bounds.clone() }).is_ok()
                );
            }
            in_flight.map(|in_flight| {
                let bytes_max =
                    ProposalBudget::new(queue.bytes(), in_flight, &bounds).take(queue.bytes()).unwrap();
                let cut = queue.take_batch((BALLOT, Slot(9)), bytes_max, &bounds, |_, _| {});
                cut.map_or(0, |cut| cut.batch.requests())
            })
        };
        assert_eq!(batches(200, [0, 1]), [99, 101]);
        assert_eq!(batches(200, [1, 2]), [200, 0], "something is on its way already");
        assert_eq!(batches(90, [0, 1]), [90, 0], "too little to be worth two batches");
    }

    #[test]
    fn groups_share_a_turn_and_none_leaves_a_few_bytes() {
        const ALL: Option<usize> = Some(usize::MAX);
        let shares = |waiting: &[usize]| -> Vec<Option<usize>> {
            let mut share = ProposalBudget::new(waiting.iter().sum(), 0, &Bounds::default());
            waiting.iter().map(|bytes| share.take(*bytes)).collect()
        };
        assert_eq!(shares(&[60_000, 60_000]), [ALL, None]);
        assert_eq!(shares(&[58_000, 62_000]), [ALL, None], "nearly half");
        assert_eq!(shares(&[62_000, 58_000]), [ALL, None], "a little more");
        assert_eq!(shares(&[33_000; 4]), [ALL, ALL, None, None]);
        assert_eq!(shares(&[180_000, 20_000]), [Some(100_000), None]);
        assert_eq!(shares(&[20_000; 4]), [ALL; 4], "too little to be worth two turns");
    }

    #[test]
    fn writes_that_grow_the_state_can_be_taken_out_also_half_sent_ones() {
        let mut queue = Queue::default();
        for (number, bytes, grows) in
            [(1, 5, true), (2, 33, true), (3, 5, false), (4, 33, false), (5, 5, false)]
        {
            let queued =
                Queued { flags: WriteFlags { grows, ..WriteFlags::default() }, ..queued(number, bytes) };
            assert!(queue.push(queued, &bounds()).is_ok());
        }
        assert_eq!(cut(&mut queue, BALLOT), Some((Some(0..10), vec![1, 3, 5], vec![1, 3, 5])));
        assert_eq!(queue.take_flagged(|flags| flags.grows), [2]);
        assert_eq!(queue.bytes, 33);
        assert_eq!(
            cut(&mut queue, BALLOT),
            Some((Some(0..10), vec![], vec![])),
            "the other long one, from its start"
        );
    }

    fn push_with_work(queue: &mut Queue<u8>, numbers: Range<u8>, work_bytes: u64) {
        let bounds = Bounds { queue_requests: 100, ..bounds() };
        for number in numbers {
            let flags = WriteFlags { work_bytes, ..WriteFlags::default() };
            assert!(queue.push(Queued { flags, ..queued(number, 1) }, &bounds).is_ok());
        }
    }

    #[test]
    fn a_batch_ends_when_its_requests_use_too_much_stored_data() {
        let mut queue = Queue::default();
        push_with_work(&mut queue, 1..8, BATCH_WORK_BYTES / 2);
        assert_eq!(cut(&mut queue, BALLOT).unwrap().2, [1, 2, 3]);
        assert_eq!(cut(&mut queue, BALLOT).unwrap().2, [4, 5, 6]);
    }

    #[test]
    fn short_requests_overtake_those_on_large_values() {
        let mut queue = Queue::default();
        push_with_work(&mut queue, 1..8, LONG_WORK_BYTES);
        push_with_work(&mut queue, 8..10, 0);
        assert_eq!(cut(&mut queue, BALLOT).unwrap().2, [1, 8, 9]);
    }

    #[test]
    fn a_partly_proposed_write_is_not_shed() {
        let mut queue = queue(&[(1, 5), (2, 33), (3, 33)]);
        cut(&mut queue, BALLOT);
        assert_eq!(queue.take_if(|_| true), [3]);
        assert_eq!(cut(&mut queue, BALLOT), Some((Some(10..20), vec![], vec![])));
    }

    #[test]
    fn a_full_queue_rejects_requests() {
        let mut full = queue(&[(1, 150)]);
        assert!(full.push(queued(2, 51), &bounds()).is_err(), "bytes");
        assert!(full.push(queued(3, 50), &bounds()).is_ok());
        let mut full = queue(&[(1, 5), (2, 5), (3, 5), (4, 30), (5, 5)]);
        assert!(full.push(queued(6, 5), &bounds()).is_err(), "requests");
        assert!(queue(&[]).push(queued(1, 201), &bounds()).is_ok(), "one is always let in");
        assert_eq!(full.into_callers().collect::<Vec<_>>(), [1, 2, 3, 5, 4]);
    }
}
