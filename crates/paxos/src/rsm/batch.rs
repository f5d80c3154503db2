//! The encoding of a batch of requests in a log entry. The leader encodes a batch once.
//!
//! A state machine needs only [`BatchView`], and always gets whole requests.
//!
//! The format is `version: u8 | log time: u64 | (length: u32 | request bytes)*`, with little-endian integers.
//! A batch that begins with a piece of a long request has an even version, and `round: u64 | node: u32 |
//! slot: u64 | request length: u32 | offset: u32 | piece length: u32 | piece` before its requests.
//!
//! Every release can read the requests in batches of versions 1 and 2. Batches with [`Formats`] `n` have the
//! versions `2n + 1` and `2n + 2`. The state machine decodes a request according to the formats of its batch:
//! bytes that are no valid request in version 1 remain invalid.
//!
//! From [`Formats::EXPIRY`] on, a batch ends with a [`Tick`]: `round: u64 | node: u32 | step: u16`. The step of
//! a ballot's first tick is 65,535. From [`Formats::ROOM`] on, `is slow: u8` and an encoded [`Room`] precede the tick.

use std::ops::Range;

use crate::ids::{Ballot, LogTime, NodeId, Slot};
use crate::rsm::formats::Formats;
use crate::rsm::led_time::Tick;
use crate::rsm::room::{ROOM_BYTES, Room};

pub(crate) const HEADER_BYTES: usize = 9;
/// Size of the tick at the end of a batch.
const TICK_BYTES: usize = 14;
/// Step of a ballot's first tick.
const FIRST: u16 = u16::MAX;

/// Identifies the proposal of a long request by its ballot and the slot of the first piece. It is unique,
/// even if the leader changes in between. Length and offset alone could also match a piece of another
/// request.
pub(crate) type Name = [u8; 20];

/// Why bytes aren't a valid batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The batch is shorter than its header or its length fields require.
    #[error("batch is cut short")]
    Short,
    /// This release doesn't know the version.
    #[error("batch has unknown version {0}")]
    Version(u8),
}

/// Builds a batch. The encoded size is known before the batch is proposed.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    bytes: Vec<u8>,
    requests: usize,
    /// Offset of the first whole request, after the header and the piece.
    requests_at: usize,
    has_piece: bool,
    formats: Formats,
    tick: Option<Tick>,
    room: Option<Room>,
    is_slow: bool,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        BatchBuilder {
            bytes: vec![0; HEADER_BYTES],
            requests: 0,
            requests_at: HEADER_BYTES,
            has_piece: false,
            formats: Formats::BASE,
            tick: None,
            room: None,
            is_slow: false,
        }
    }
}

fn length(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).expect("requests are bounded far below 4 GiB").to_le_bytes()
}

impl BatchBuilder {
    /// Creates a batch that begins with a piece of a long request. `ballot` is the leader's ballot and
    /// `first` the slot of the first piece. The last piece counts as one request.
    ///
    /// # Panics
    /// If the request is longer than 4 GiB.
    pub fn with_piece(ballot: Ballot, first: Slot, request: &[u8], range: Range<usize>) -> BatchBuilder {
        let mut bytes = vec![0; HEADER_BYTES];
        bytes.extend_from_slice(&ballot.round.to_le_bytes());
        bytes.extend_from_slice(&ballot.node.0.to_le_bytes());
        bytes.extend_from_slice(&first.0.to_le_bytes());
        bytes.reserve(64 + range.len() + range.len() / 4);
        let is_last = range.end == request.len();
        for number in [length(request), length(&request[..range.start]), length(&request[range.clone()])] {
            bytes.extend_from_slice(&number);
        }
        bytes.extend_from_slice(&request[range]);
        let requests = usize::from(is_last);
        BatchBuilder { requests_at: bytes.len(), bytes, requests, has_piece: true, ..BatchBuilder::default() }
    }

    /// Raises the formats of the batch: one of its requests, or its piece, can only be read by releases with
    /// these formats.
    pub fn need(&mut self, formats: Formats) {
        self.formats = self.formats.max(formats);
    }

    /// Adds the leader's tick. Only releases that read [`Formats::EXPIRY`] can read the batch.
    pub fn tick(&mut self, tick: Tick) {
        self.need(Formats::EXPIRY);
        self.tick = Some(tick);
    }

    /// Adds the room that the leader has measured. Only releases that read [`Formats::ROOM`] can read the batch.
    pub fn limit(&mut self, room: Room) {
        self.need(Formats::ROOM);
        self.room = Some(room);
    }

    /// Warns the nodes that they may pause while they apply the batch. Only releases that read [`Formats::SLOW_BATCHES`] can
    /// read it.
    pub fn mark_slow(&mut self) {
        self.need(Formats::SLOW_BATCHES);
        self.is_slow = true;
    }

    /// Adds an encoded request.
    ///
    /// # Panics
    /// If the request is longer than 4 GiB. Callers limit requests to far less.
    pub fn push(&mut self, request: &[u8]) {
        self.bytes.extend_from_slice(&length(request));
        self.bytes.extend_from_slice(request);
        self.requests += 1;
    }

    /// Like [`BatchBuilder::push`], but puts the request before those that were pushed earlier.
    ///
    /// # Panics
    /// If the request is longer than 4 GiB.
    pub fn push_first(&mut self, request: &[u8]) {
        let end = self.bytes.len();
        self.push(request);
        let added = self.bytes.len() - end;
        self.bytes[self.requests_at..].rotate_right(added);
    }

    /// Encoded size so far, in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Number of requests in the batch.
    pub fn requests(&self) -> usize {
        self.requests
    }

    /// Whether the batch contains no data.
    pub fn is_empty(&self) -> bool {
        self.bytes.len() == HEADER_BYTES
    }

    /// Finishes the batch with a timestamp.
    pub fn finish(mut self, time: LogTime) -> Vec<u8> {
        self.bytes[0] = self.formats.batch_version(self.has_piece);
        self.bytes[1..HEADER_BYTES].copy_from_slice(&time.0.to_le_bytes());
        if self.formats >= Formats::ROOM {
            self.bytes.push(u8::from(self.is_slow));
            self.bytes.extend_from_slice(&Room::encode(self.room));
        }
        if self.formats >= Formats::EXPIRY {
            // Without a clock, the batch has a step of ballot zero, which never counts.
            let tick = self.tick.unwrap_or(Tick { ballot: Ballot::ZERO, step_ms: Some(0) });
            self.bytes.extend_from_slice(&tick.ballot.round.to_le_bytes());
            self.bytes.extend_from_slice(&tick.ballot.node.0.to_le_bytes());
            self.bytes.extend_from_slice(&tick.step_ms.unwrap_or(FIRST).to_le_bytes());
        }
        self.bytes
    }
}

/// A piece of a long request, and the rest of its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece<'a> {
    pub(crate) name: Name,
    /// Length of the whole request, in bytes.
    pub request_bytes: usize,
    /// Offset of the piece in the request, in bytes.
    pub offset: usize,
    /// The bytes of the piece.
    pub bytes: &'a [u8],
    /// Header of the batch without the piece.
    pub(crate) header: [u8; HEADER_BYTES],
    /// The other requests in the batch.
    pub(crate) others: &'a [u8],
}

impl<'a> Piece<'a> {
    /// Splits a batch into its piece and the rest. Returns `None` if the batch doesn't begin with a valid
    /// piece.
    pub fn split(batch: &'a [u8]) -> Option<Piece<'a>> {
        let (header, rest) = batch.split_first_chunk::<HEADER_BYTES>()?;
        let (formats, true) = Formats::of_batch(header[0])? else { return None };
        let mut header = *header;
        header[0] = formats.batch_version(false);
        let (name, rest) = rest.split_first_chunk()?;
        let (request_bytes, rest) = split_number(rest)?;
        let (offset, rest) = split_number(rest)?;
        let (length, rest) = split_number(rest)?;
        let (bytes, others) = rest.split_at_checked(length)?;
        let fits = !bytes.is_empty() && offset.checked_add(length)? <= request_bytes;
        let has_end = others.len() >= end_bytes(formats);
        (fits && has_end).then_some(Piece { name: *name, request_bytes, offset, bytes, header, others })
    }

    /// The batch without the piece.
    pub fn without(&self) -> Vec<u8> {
        [&self.header, self.others].concat()
    }
}

pub(crate) fn split_number(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((usize::try_from(u32::from_le_bytes(*number)).ok()?, rest))
}

/// Whether an encoded batch is [marked as slow](BatchBuilder::mark_slow).
pub fn is_slow(batch: &[u8]) -> bool {
    let formats = Formats::needed_by(batch);
    let mark = || batch.get(batch.len().checked_sub(end_bytes(formats))?);
    formats >= Formats::SLOW_BATCHES && mark() == Some(&1)
}

/// Size of the mark, the room and the tick at the end of a batch with these formats.
fn end_bytes(formats: Formats) -> usize {
    let room = if formats >= Formats::ROOM { 1 + ROOM_BYTES } else { 0 };
    let tick = if formats >= Formats::EXPIRY { TICK_BYTES } else { 0 };
    room + tick
}

/// Splits the tick from the end of a batch.
fn split_tick(bytes: &[u8]) -> Option<(&[u8], Tick)> {
    let (rest, tick) = bytes.split_last_chunk::<TICK_BYTES>()?;
    let (round, tick) = tick.split_first_chunk()?;
    let (node, tick) = tick.split_first_chunk()?;
    let (step, _) = tick.split_first_chunk()?;
    let ballot = Ballot { round: u64::from_le_bytes(*round), node: NodeId(u32::from_le_bytes(*node)) };
    let step_ms = Some(u16::from_le_bytes(*step)).filter(|step| *step != FIRST);
    Some((rest, Tick { ballot, step_ms }))
}

/// A decoded batch header, and an iterator over the requests.
#[derive(Clone, Copy, Debug)]
pub struct BatchView<'a> {
    /// The log time that the leader assigned.
    pub time: LogTime,
    /// The formats that the requests are decoded with.
    pub formats: Formats,
    /// The leader's tick, from [`Formats::EXPIRY`] on.
    pub tick: Option<Tick>,
    /// The room for more data, if the leader has added it.
    pub room: Option<Room>,
    rest: &'a [u8],
}

impl<'a> BatchView<'a> {
    /// Decodes the header.
    ///
    /// # Errors
    /// [`BatchError`] if the header is incomplete or has an unknown version.
    pub fn new(bytes: &'a [u8]) -> Result<BatchView<'a>, BatchError> {
        let (header, rest) = bytes.split_at_checked(HEADER_BYTES).ok_or(BatchError::Short)?;
        let (version, time) = header.split_first().ok_or(BatchError::Short)?;
        let Some((formats, false)) = Formats::of_batch(*version) else {
            return Err(BatchError::Version(*version));
        };
        let time = u64::from_le_bytes(time.try_into().map_err(|_| BatchError::Short)?);
        let (rest, tick) = if formats >= Formats::EXPIRY {
            split_tick(rest).map(|(rest, tick)| (rest, Some(tick))).ok_or(BatchError::Short)?
        } else {
            (rest, None)
        };
        let (rest, room) = if formats >= Formats::ROOM {
            let (rest, room) = rest.split_last_chunk::<ROOM_BYTES>().ok_or(BatchError::Short)?;
            let (_is_slow, rest) = rest.split_last().ok_or(BatchError::Short)?;
            (rest, Room::decode(room))
        } else {
            (rest, None)
        };
        Ok(BatchView { time: LogTime(time), formats, tick, room, rest })
    }
}

impl<'a> Iterator for BatchView<'a> {
    type Item = Result<&'a [u8], BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        match split_number(self.rest).and_then(|(length, rest)| rest.split_at_checked(length)) {
            Some((request, rest)) => {
                self.rest = rest;
                Some(Ok(request))
            }
            None => {
                self.rest = &[];
                Some(Err(BatchError::Short))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_gives_back_its_requests_and_stamp() {
        let mut builder = BatchBuilder::default();
        builder.push(b"one");
        builder.push(b"");
        let bytes = builder.finish(LogTime(42));
        let view = BatchView::new(&bytes).unwrap();
        assert_eq!(view.time, LogTime(42));
        assert_eq!(view.collect::<Result<Vec<_>, _>>().unwrap(), vec![&b"one"[..], &b""[..]]);
    }

    #[test]
    fn a_first_request_precedes_the_others_and_follows_a_piece() {
        let mut builder = BatchBuilder::with_piece(Ballot::ZERO, Slot(1), b"long request", 0..4);
        builder.push(b"second");
        builder.push_first(b"first");
        let bytes = builder.finish(LogTime(1));
        let piece = Piece::split(&bytes).unwrap();
        assert_eq!(piece.bytes, b"long");
        let rest = piece.without();
        let requests: Result<Vec<_>, _> = BatchView::new(&rest).unwrap().collect();
        assert_eq!(requests.unwrap(), [&b"first"[..], b"second"]);
    }

    #[test]
    fn a_batch_records_its_required_formats() {
        let mut builder = BatchBuilder::default();
        builder.push(b"old");
        let old = builder.clone().finish(LogTime(1));
        builder.need(Formats::NUMBERS);
        builder.need(Formats::BASE);
        let new = builder.finish(LogTime(1));
        assert_eq!((old[0], BatchView::new(&old).unwrap().formats), (1, Formats::BASE));
        assert_eq!((new[0], BatchView::new(&new).unwrap().formats), (3, Formats::NUMBERS));
        assert_eq!(BatchView::new(&[&[99], &new[1..]].concat()).unwrap_err(), BatchError::Version(99));

        let ballot = Ballot { round: 1, node: crate::ids::NodeId(1) };
        let mut builder = BatchBuilder::with_piece(ballot, Slot(1), b"long request", 0..4);
        builder.need(Formats::NUMBERS);
        let piece = builder.finish(LogTime(1));
        assert_eq!(piece[0], 4);
        assert_eq!(Piece::split(&piece).unwrap().without()[0], 3, "the rest is read by the same formats");
    }

    #[test]
    fn a_tick_comes_back_also_from_beside_a_piece() {
        let ballot = Ballot { round: 7, node: NodeId(3) };
        for step_ms in [None, Some(0), Some(2_000)] {
            let tick = Tick { ballot, step_ms };
            let piece = BatchBuilder::with_piece(ballot, Slot(1), b"long request", 0..4);
            for (mut builder, version) in [(BatchBuilder::default(), 5), (piece, 6)] {
                builder.push(b"one");
                builder.tick(tick);
                let batch = builder.finish(LogTime(42));
                assert_eq!(batch[0], version);
                let batch = Piece::split(&batch).map_or(batch.clone(), |piece| piece.without());
                let view = BatchView::new(&batch).unwrap();
                assert_eq!((view.time, view.tick), (LogTime(42), Some(tick)));
                assert_eq!(view.collect::<Result<Vec<_>, _>>().unwrap(), vec![&b"one"[..]]);
            }
        }
    }

    #[test]
    fn a_truncated_batch_is_refused_or_ends_between_requests() {
        let mut builder = BatchBuilder::default();
        builder.push(b"abc");
        builder.push(b"defg");
        let bytes = builder.finish(LogTime(1));
        for cut in 0..bytes.len() {
            match BatchView::new(&bytes[..cut]) {
                Err(e) => assert_eq!(e, BatchError::Short),
                Ok(view) => {
                    let whole = cut == HEADER_BYTES || cut == HEADER_BYTES + 7;
                    assert_eq!(view.into_iter().all(|r| r.is_ok()), whole, "cut at {cut}");
                }
            }
        }
    }
}
