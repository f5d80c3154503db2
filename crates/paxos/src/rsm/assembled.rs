//! Reassembles long requests from pieces.
//!
//! The leader splits a long request and puts each piece into a batch with other requests. Later requests thus
//! wait only until one piece is durable on a majority, not the whole request.
//!
//! A request is executed with its last piece. If a batch without the next piece follows, the earlier pieces
//! are dropped: they come from a deposed leader. The client hasn't received a reply, and retries.
//!
//! The group's membership is part of the same state, as soon as it has changed once. A replica that starts from
//! a snapshot or a checkpoint must know the members without the log entries that made them.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_128;

use crate::codec;
use crate::ids::{LogTime, Slot};
use crate::quorum::{Membership, MembershipChange};
use crate::rsm::batch::{HEADER_BYTES, Name, Piece, split_number};
use crate::rsm::concerns::{Integrity, Snapshots};
use crate::rsm::state_machine::{Page, RequestId, RestoreError, StateMachine};

/// Maximum size of a reassembled request, in bytes. Larger than every limit on requests, and small enough for
/// a page.
const REQUEST_BYTES_MAX: usize = 48 << 20;
/// Space reserved for the other requests in the batch with the last piece, in bytes.
const OTHERS_BYTES: usize = 64 << 10;
/// Key of the snapshot page with the membership and the incomplete request. No state machine uses this key.
const PAGE_KEY: &[u8] = &[];
/// Begins a page that contains a membership. No request has this name, because no proposal has ballot 0.
const MEMBERSHIP: Name = [0; size_of::<Name>()];

/// A state machine together with the received pieces of a long request, and the group's membership if it has
/// ever changed. All of them are part of the replicated state.
#[derive(Clone, Debug)]
pub struct BatchedStateMachine<S> {
    machine: S,
    membership: Option<Arc<Membership>>,
    name: Name,
    /// The beginning of the batch that will contain the request, with the pieces received so far. Empty if
    /// there are none. Shared with clones.
    arrived: Arc<Vec<u8>>,
}

impl<S> BatchedStateMachine<S> {
    /// Wraps a state machine. No request is in progress.
    pub fn new(machine: S) -> BatchedStateMachine<S> {
        BatchedStateMachine { machine, membership: None, name: Name::default(), arrived: Arc::default() }
    }

    /// The membership of the group; `None` if the group still has its first voters.
    pub fn membership(&self) -> Option<&Arc<Membership>> {
        self.membership.as_ref()
    }

    /// Applies a chosen change of the members. `first` is the membership with which the group began.
    pub fn change_members(&mut self, slot: Slot, change: &MembershipChange, first: &Membership) {
        let present = self.membership.as_deref().unwrap_or(first);
        if let Some(next) = present.next(slot, change) {
            self.membership = Some(Arc::new(next));
        }
    }

    /// The wrapped state machine. It only receives complete requests.
    pub fn machine(&self) -> &S {
        &self.machine
    }

    /// Mutable access to the wrapped state machine.
    pub fn machine_mut(&mut self) -> &mut S {
        &mut self.machine
    }

    /// Size of the pieces that have arrived, in bytes.
    pub fn incomplete_bytes(&self) -> u64 {
        self.arrived.len() as u64
    }

    /// Returns the batch for the state machine. A batch without a piece is returned unchanged. Otherwise the
    /// piece is removed, and if it completes its request, this request comes first.
    pub fn whole<'a>(&mut self, batch: &'a [u8]) -> Cow<'a, [u8]> {
        let Some(piece) = Piece::split(batch) else {
            if !self.arrived.is_empty() {
                self.arrived = Arc::default();
            }
            return Cow::Borrowed(batch);
        };
        let Piece { request_bytes, offset, bytes, .. } = piece;
        if offset == 0 && request_bytes <= REQUEST_BYTES_MAX {
            // Reserves memory for the whole request, but not if a small piece claims to belong to a huge one.
            let room = (HEADER_BYTES + 4 + request_bytes + OTHERS_BYTES).min(256 * batch.len());
            let mut arrived = Vec::with_capacity(room);
            arrived.extend_from_slice(&piece.header);
            arrived.extend_from_slice(&(request_bytes as u32).to_le_bytes());
            self.name = piece.name;
            self.arrived = Arc::new(arrived);
        } else if piece.name != self.name || self.expected() != Some((request_bytes, offset)) {
            self.arrived = Arc::default();
            return Cow::Owned(piece.without());
        }
        Arc::make_mut(&mut self.arrived).extend_from_slice(bytes);
        if offset + bytes.len() < request_bytes {
            return Cow::Owned(piece.without());
        }
        let mut whole = Arc::unwrap_or_clone(std::mem::take(&mut self.arrived));
        whole[..HEADER_BYTES].copy_from_slice(&piece.header);
        whole.extend_from_slice(piece.others);
        Cow::Owned(whole)
    }

    /// The length of the request in progress, and the number of bytes received.
    fn expected(&self) -> Option<(usize, usize)> {
        let (request_bytes, arrived) = split_number(self.arrived.get(HEADER_BYTES..)?)?;
        Some((request_bytes, arrived.len()))
    }

    /// The page with the membership and the incomplete request, if there is any of them.
    fn own_page(&self) -> Option<Page> {
        let mut body = Vec::new();
        if let Some(membership) = &self.membership {
            let encoded = codec::encode(&**membership);
            body.extend_from_slice(&MEMBERSHIP);
            body.extend_from_slice(&(encoded.len() as u32).to_le_bytes());
            body.extend_from_slice(&encoded);
        }
        if !self.arrived.is_empty() {
            body.extend_from_slice(&self.name);
            body.extend_from_slice(&self.arrived);
        }
        (!body.is_empty()).then(|| Page { key: PAGE_KEY.to_vec(), body })
    }
}

/// Splits the membership off the beginning of a page.
fn split_membership(body: &[u8]) -> Result<(Option<Arc<Membership>>, &[u8]), RestoreError> {
    let Some(rest) = body.strip_prefix(&MEMBERSHIP) else { return Ok((None, body)) };
    let (length, rest) =
        split_number(rest).ok_or_else(|| RestoreError("a membership is cut short".to_string()))?;
    let encoded = rest.get(..length).ok_or_else(|| RestoreError("a membership is cut short".to_string()))?;
    let membership =
        codec::decode(encoded).map_err(|error| RestoreError(format!("the membership is {error}")))?;
    Ok((Some(Arc::new(membership)), &rest[length..]))
}

impl<S: StateMachine> StateMachine for BatchedStateMachine<S> {
    type Reply = S::Reply;
    type Query = S::Query;
    type Answer = S::Answer;
    type Due = S::Due;

    fn apply(&mut self, slot: Slot, batch: &[u8], replies: &mut Vec<(RequestId, S::Reply)>) {
        let whole = self.whole(batch);
        self.machine.apply(slot, &whole, replies);
    }

    fn query(&self, query: &S::Query) -> S::Answer {
        self.machine.query(query)
    }

    fn log_time(&self) -> LogTime {
        self.machine.log_time()
    }

    fn state_hash(&self) -> u128 {
        let own = self.own_page().map_or(0, |page| xxh3_128(&page.body));
        self.machine.state_hash().wrapping_add(own)
    }

    fn state_bytes(&self) -> u64 {
        self.machine.state_bytes() + self.incomplete_bytes()
    }

    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
        Box::new(self.own_page().into_iter().chain(self.machine.pages()))
    }

    fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<BatchedStateMachine<S>, RestoreError> {
        let mut pages = pages.peekable();
        let mut membership = None;
        let mut name = Name::default();
        let mut arrived = Vec::new();
        if let Some(page) = pages.next_if(|page| page.key == PAGE_KEY) {
            let (found, request) = split_membership(&page.body)?;
            if found.is_none() || !request.is_empty() {
                let parts = request.split_first_chunk();
                let parts = parts.ok_or_else(|| RestoreError("a request without a name".to_string()))?;
                name = *parts.0;
                arrived = parts.1.to_vec();
            }
            membership = found;
        }
        Ok(BatchedStateMachine {
            machine: self.machine.restore(&mut pages)?,
            membership,
            name,
            arrived: Arc::new(arrived),
        })
    }
}

impl<S: Snapshots> Snapshots for BatchedStateMachine<S> {
    fn check_pages(&self) -> Result<(), String> {
        self.machine.check_pages()
    }

    fn into_pages(self, put: &mut dyn FnMut(Page) -> ControlFlow<()>) {
        match self.own_page().map_or(ControlFlow::Continue(()), &mut *put) {
            ControlFlow::Continue(()) => self.machine.into_pages(put),
            ControlFlow::Break(()) => {}
        }
    }
}

impl<S: Integrity> Integrity for BatchedStateMachine<S> {
    fn trouble(&self) -> Option<String> {
        self.machine.trouble()
    }

    fn is_request_for_repair(&self, request: &[u8]) -> bool {
        self.machine.is_request_for_repair(request)
    }

    fn is_query_for_repair(query: &S::Query) -> bool {
        S::is_query_for_repair(query)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::ids::{Ballot, NodeId};
    use crate::quorum::{Members, Voters};
    use crate::rsm::batch::{BatchBuilder, BatchView};

    /// Records the requests that it applies.
    #[derive(Clone, Debug, Default, PartialEq)]
    struct Journal(Vec<Vec<u8>>);

    impl Snapshots for Journal {}

    impl StateMachine for Journal {
        type Reply = ();
        type Query = ();
        type Answer = ();
        type Due = ();

        fn apply(&mut self, _: Slot, batch: &[u8], _: &mut Vec<(RequestId, ())>) {
            self.0.extend(BatchView::new(batch).unwrap().map(|request| request.unwrap().to_vec()));
        }

        fn query(&self, (): &()) {}

        fn log_time(&self) -> LogTime {
            LogTime(0)
        }

        fn state_hash(&self) -> u128 {
            self.0.len() as u128
        }

        fn state_bytes(&self) -> u64 {
            0
        }

        fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
            Box::new((1_u8..).zip(&self.0).map(|(at, body)| Page { key: vec![at], body: body.clone() }))
        }

        fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<Journal, RestoreError> {
            Ok(Journal(pages.map(|page| page.body).collect()))
        }
    }

    fn batch(mut builder: BatchBuilder, others: &[&[u8]]) -> Vec<u8> {
        for request in others.iter() {
            builder.push(request);
        }
        builder.finish(LogTime(5))
    }

    fn apply(state: &mut BatchedStateMachine<Journal>, batches: &[Vec<u8>]) {
        for batch in batches.iter() {
            state.apply(Slot(1), batch, &mut Vec::new());
        }
    }

    const FIRST: Slot = Slot(7);

    /// The batches of a leader that sends a long request in pieces, each together with `others`.
    fn sent(long: &[u8], piece_bytes: usize, others: &[&[u8]]) -> Vec<Vec<u8>> {
        sent_by(Ballot { round: 1, node: NodeId(1) }, long, piece_bytes, others)
    }

    fn sent_by(ballot: Ballot, long: &[u8], piece_bytes: usize, others: &[&[u8]]) -> Vec<Vec<u8>> {
        let pieces = (0..long.len()).step_by(piece_bytes);
        pieces
            .map(|from| from..long.len().min(from + piece_bytes))
            .map(|range| batch(BatchBuilder::with_piece(ballot, FIRST, long, range), others))
            .collect()
    }

    #[test]
    fn a_long_request_is_executed_with_its_last_piece_and_others_pass_it() {
        let mut state = BatchedStateMachine::new(Journal::default());
        apply(&mut state, &sent(b"long request", 5, &[b"a"]));
        let executed: [&[u8]; 4] = [b"a", b"a", b"long request", b"a"];
        assert_eq!(state.machine().0, executed);
        assert_eq!(state.state_hash(), 4, "nothing is under way");
    }

    #[test]
    fn pieces_of_a_leader_that_was_overthrown_are_dropped() {
        let all = sent(b"long request", 5, &[]);
        let normal = batch(BatchBuilder::default(), &[b"b"]);
        // First the middle piece is missing, then another leader's batch comes in between, then the first
        // piece is missing.
        for lost in [
            vec![all[0].clone(), all[2].clone()],
            vec![all[0].clone(), normal.clone(), all[1].clone(), all[2].clone()],
            vec![all[1].clone(), all[2].clone()],
        ] {
            let mut state = BatchedStateMachine::new(Journal::default());
            apply(&mut state, &lost);
            assert!(!state.machine().0.iter().any(|request| request.starts_with(b"long")), "{lost:?}");
            apply(&mut state, &all);
            assert_eq!(state.machine().0.last().unwrap(), b"long request");
        }
    }

    #[test]
    fn pieces_of_two_leaders_are_never_put_together() {
        // The first leader's first piece is only on its own disk. The second leader's request begins in the
        // same slot, and only its last piece is chosen. The third leader finds both pieces.
        let first = sent(b"one long request", 8, &[]);
        let second = sent_by(Ballot { round: 2, node: NodeId(2) }, b"another of those", 8, &[]);
        let mut state = BatchedStateMachine::new(Journal::default());
        apply(&mut state, &[first[0].clone(), second[1].clone()]);
        assert_eq!(state.machine().0, Vec::<Vec<u8>>::new());
        apply(&mut state, &second);
        assert_eq!(state.machine().0, [b"another of those"]);
    }

    #[test]
    fn a_piece_that_ends_outside_its_request_is_left_to_the_state_machine() {
        let mut bytes = sent(b"long request", 5, &[]).remove(0);
        bytes[HEADER_BYTES + size_of::<Name>()] = 4;
        assert_eq!(Piece::split(&bytes), None);
        assert_eq!(
            BatchedStateMachine::new(Journal::default()).whole(&bytes),
            bytes,
            "which can't read the version"
        );
        assert!(BatchView::new(&bytes).is_err());
    }

    fn first() -> Membership {
        Membership::first(Voters::new([1, 2].map(NodeId)))
    }

    /// Makes node 2 a standby.
    fn changed(state: &mut BatchedStateMachine<Journal>) {
        let voters = Voters::new([NodeId(1)]);
        let standbys = [NodeId(2)].into_iter().collect();
        let members = Members { voters, standbys, ..Members::default() };
        state.change_members(Slot(9), &MembershipChange { after: Slot(0), members }, &first());
    }

    #[test]
    fn the_membership_is_state_once_it_has_changed() {
        let mut state = BatchedStateMachine::new(Journal::default());
        let other = MembershipChange { after: Slot(3), members: Members::default() };
        state.change_members(Slot(8), &other, &first());
        assert_eq!((state.membership(), state.state_hash(), state.pages().count()), (None, 0, 0));
        changed(&mut state);
        assert_ne!(state.state_hash(), 0);
        let restored = BatchedStateMachine::new(Journal::default()).restore(&mut state.pages()).unwrap();
        assert_eq!(restored.membership().unwrap().since, Slot(9));
        assert_eq!(restored.membership(), state.membership());
    }

    #[test]
    fn a_damaged_membership_is_refused() {
        let mut state = BatchedStateMachine::new(Journal::default());
        changed(&mut state);
        let page = state.own_page().unwrap();
        for length in 0..page.body.len() {
            let cut = Page { body: page.body[..length].to_vec(), ..page.clone() };
            let restored = BatchedStateMachine::new(Journal::default()).restore(&mut std::iter::once(cut));
            assert!(restored.is_err(), "{length} bytes");
        }
    }

    proptest! {
        /// A state restored from a snapshot at any position in the log ends up equal to the original state.
        #[test]
        fn a_snapshot_can_be_taken_between_pieces(
            long in vec(any::<u8>(), 2..60),
            piece_bytes in 1_usize..30,
            cut in any::<prop::sample::Index>(),
            streamed in any::<bool>(),
            has_changed in any::<bool>(),
        ) {
            let batches = [sent(&long, piece_bytes, &[b"a"]), sent(b"again", 2, &[])].concat();
            let (before, after) = batches.split_at(cut.index(batches.len()));
            let mut state = BatchedStateMachine::new(Journal::default());
            apply(&mut state, before);
            if has_changed {
                changed(&mut state);
            }

            let mut pages = Vec::new();
            if streamed {
                state.clone().into_pages(&mut |page| {
                    pages.push(page);
                    ControlFlow::Continue(())
                });
            } else {
                pages.extend(state.pages());
            }
            prop_assert!(pages.is_sorted_by(|a, b| a.key < b.key));
            let mut restored = BatchedStateMachine::new(Journal::default()).restore(&mut pages.into_iter()).unwrap();
            prop_assert_eq!(restored.state_hash(), state.state_hash());
            prop_assert_eq!(restored.membership(), state.membership());

            apply(&mut state, after);
            apply(&mut restored, after);
            prop_assert_eq!(&restored.machine().0, &state.machine().0);
            prop_assert!(state.machine().0.contains(&long) && state.machine().0.contains(&b"again".to_vec()));
        }
    }
}
