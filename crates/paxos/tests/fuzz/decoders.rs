//! Fuzz tests for the decoders of messages and batches.

use std::sync::Arc;

use bytes::Bytes;
use fuzz::run::{Target, Verdict};
use paxos::codec;
use paxos::ids::{Ballot, Incarnation, LogTime, MonotonicTime, NodeId, Slot};
use paxos::message::{CaughtUpEntry, Entry, Known, Message, Payload};
use paxos::quorum::{Members, MembershipChange, Voters};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::batch::{BatchBuilder, BatchError, BatchView, Piece, is_slow};
use paxos::rsm::formats::Formats;
use paxos::rsm::room::Room;

fn ballot(round: u64) -> Ballot {
    Ballot { round, node: NodeId(2) }
}

/// Makes node 3 a standby.
fn change() -> Entry<Payload> {
    let voters = Voters::new([1, 2].map(NodeId));
    let standbys = [NodeId(3)].into_iter().collect();
    let directories = [(NodeId(3), Incarnation(77))].into();
    let members = Members { voters, standbys, directories, desired: 4 };
    Entry::Membership(Arc::new(MembershipChange { after: Slot(250), members }))
}

/// One message of each type, and of each kind of entry.
fn messages() -> Vec<Message<Payload>> {
    let batch = || Entry::Batch(Payload(Bytes::from_static(b"a batch")));
    let chosen_end = Slot(300);
    let compacted_end = Slot(7);
    let known =
        vec![(Slot(300), Known::Accepted(ballot(3), batch())), (Slot(302), Known::Chosen(Entry::Noop))];
    vec![
        Message::PreVote { ballot: ballot(9), chosen_end },
        Message::PreVoteResponse {
            ballot: ballot(9),
            granted: true,
            promised: ballot(8),
            leader: Some(ballot(8)),
            chosen_end,
            compacted_end,
        },
        Message::Prepare { ballot: ballot(9), chosen_end, released: Some(ballot(8)) },
        Message::Promise { ballot: ballot(9), chosen_end, compacted_end, known, chunk: 0, chunks: 1 },
        Message::Accept { ballot: ballot(9), slot: Slot(301), entry: batch(), chosen_end },
        Message::Accept { ballot: ballot(9), slot: Slot(301), entry: change(), chosen_end },
        Message::Accepted { ballot: ballot(9), slot: Slot(301) },
        Message::Preempted { ballot: ballot(9), promised: ballot(10), leader: None },
        Message::AlreadyChosen { ballot: ballot(9), slot: Slot(3), chosen_end },
        Message::Heartbeat {
            ballot: ballot(9),
            chosen_end,
            keep_end: Slot(200),
            round: 70_000,
            sent_at: Some(MonotonicTime(1_000_000)),
        },
        Message::HeartbeatAck { ballot: ballot(9), round: 70_000, sent_at: None, chosen_end },
        Message::CatchUp { from: Slot(290), held: vec![(Slot(291), ballot(3))] },
        Message::CatchUpResponse {
            from: Slot(290),
            entries: vec![CaughtUpEntry::Entry(batch()), CaughtUpEntry::Same(ballot(3))],
            chosen_end,
            compacted_end,
        },
        Message::Transfer { ballot: ballot(9) },
    ]
}

#[test]
fn fuzz_messages() {
    Target::new("paxos_message", messages().iter().map(codec::encode).collect()).run(|bytes| {
        let decoded = codec::decode::<Message<Payload>>(bytes);
        if let Ok(message) = &decoded {
            assert_eq!(codec::decode::<Message<Payload>>(&codec::encode(message)).as_ref(), Ok(message));
        }
        Verdict::of(&decoded)
    });
}

fn read(bytes: &[u8]) -> Result<(BatchView<'_>, Vec<&[u8]>), BatchError> {
    let batch = BatchView::new(bytes)?;
    Ok((batch, batch.collect::<Result<_, _>>()?))
}

#[test]
fn fuzz_batches() {
    let batch = |requests: &[&[u8]]| {
        let mut batch = BatchBuilder::default();
        for request in requests.iter() {
            batch.push(request);
        }
        batch.finish(LogTime(77_000))
    };
    let mut limited = BatchBuilder::default();
    limited.limit(Room::default());
    limited.push(b"one");
    let seeds =
        vec![limited.finish(LogTime(1)), batch(&[]), batch(&[b"one"]), batch(&[b"one", b"", b"three"])];
    Target::new("paxos_batch", seeds).memory(|bytes| 1024 + 16 * bytes).run(|bytes| {
        let requests = read(bytes);
        if let Ok((batch, requests)) = &requests {
            let mut again = BatchBuilder::default();
            again.need(batch.formats);
            if let Some(tick) = &batch.tick {
                again.tick(*tick);
            }
            if let Some(room) = batch.room {
                again.limit(room);
            }
            if is_slow(bytes) {
                again.mark_slow();
            }
            for request in requests.iter() {
                again.push(request);
            }
            let again = again.finish(batch.time);
            // Unknown marks and tags mean the same as 0. They follow the requests, and precede the tick.
            let mut plain = bytes.to_vec();
            if batch.formats >= Formats::ROOM {
                let at = 9 + requests.iter().map(|request| 4 + request.len()).sum::<usize>();
                plain[at] = u8::from(is_slow(bytes));
                if batch.room.is_none() {
                    plain[at + 1..][..Room::encode(None).len()].fill(0);
                }
            }
            assert_eq!(again, plain, "a batch is written in one way");
        }
        Verdict::of(&requests)
    });
}

#[test]
fn fuzz_pieces() {
    let piece = |range| {
        let mut batch = BatchBuilder::with_piece(ballot(3), Slot(9), b"a long request", range);
        batch.push(b"one");
        batch.finish(LogTime(77_000))
    };
    let seeds = vec![piece(0..5), piece(5..10), piece(10..14), piece(0..14)];
    Target::new("paxos_piece", seeds).memory(|bytes| 1024 + 300 * bytes).run(|bytes| {
        let piece = Piece::split(bytes);
        let mut state = BatchedStateMachine::new(());
        let whole = state.whole(bytes);
        match piece {
            Some(piece) if piece.offset == 0 && piece.bytes.len() == piece.request_bytes => {
                let first = BatchView::new(&whole).unwrap().next();
                assert_eq!(first, Some(Ok(piece.bytes)), "the request is whole");
            }
            Some(piece) => assert_eq!(whole, piece.without(), "the piece waits for others"),
            None => assert_eq!(whole, bytes, "left to the state machine"),
        }
        Verdict::of_option(&piece)
    });
}
