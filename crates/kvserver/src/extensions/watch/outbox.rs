//! Packs the events of a watch into responses that the client accepts. The cursor of each response is the position
//! after its last event, so the client can go on from any of them (P11).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kvstore::cursor::Cursor;
use kvstore::key::shard_of;
use wire::codec::size::{self, field_bytes, message_bytes};
use wire::v1;

/// Maximum size of a piece of a large event, in bytes. With a key and a cursor, it fits into the lowest limit.
const PIECE_BYTES: usize = 512 << 10;
/// Maximum size of the field `cursor` in bytes: without its positions, and for each shard.
const CURSOR_OVERHEAD: usize = 48;
const POSITION_BYTES_MAX: usize = 12;

/// The bytes that remain of a response's limit, beside any cursor with this number of shards.
pub(crate) fn room_beside_cursor(limit: usize, shards: usize) -> usize {
    limit - CURSOR_OVERHEAD - POSITION_BYTES_MAX * shards
}

/// The responses of a watch that haven't been sent yet.
pub(crate) struct Outbox {
    responses: VecDeque<v1::WatchResponse>,
    /// The response that is being filled.
    open: v1::WatchResponse,
    /// The position after the last event that was added.
    cursor: Cursor,
    /// Whether the client advances its cursor by the events.
    is_tracked: bool,
    has_cursors: bool,
    /// The addresses that the client has received.
    nodes: Arc<[String]>,
    shards: u16,
    /// See [`room_beside_cursor`].
    room: usize,
}

impl Outbox {
    /// Creates the outbox of a client that stands at `cursor`. The first response gets the fields of `first`.
    pub(crate) fn new(
        first: v1::WatchResponse,
        cursor: Cursor,
        shards: u16,
        room: usize,
        is_tracked: bool,
    ) -> Outbox {
        Outbox {
            responses: VecDeque::new(),
            open: first,
            cursor,
            is_tracked,
            has_cursors: true,
            nodes: Arc::default(),
            shards,
            room,
        }
    }

    /// Adds at least one response, with these events. `after` is the position after all of them. Without it, only the
    /// events advance the cursor, and a client that does so itself gets none.
    pub(crate) fn push(&mut self, events: Vec<v1::WatchEvent>, after: Option<Cursor>, nodes: Arc<[String]>) {
        if nodes != self.nodes {
            self.open.nodes = nodes.to_vec();
            self.nodes = nodes;
        }
        self.has_cursors = after.is_some() || !self.is_tracked;
        let mut bytes = message_bytes(&self.open);
        for mut event in events {
            if bytes > 0 && bytes + field_bytes(&event) > self.room {
                self.seal();
                bytes = 0;
            }
            if field_bytes(&event) > self.room {
                event = self.push_pieces(&event);
            }
            bytes += field_bytes(&event);
            self.advance(&event);
            self.open.events.push(event);
        }
        if let Some(after) = after {
            self.cursor = after;
        }
        self.seal();
    }

    /// Takes the next response.
    pub(crate) fn pop(&mut self) -> Option<v1::WatchResponse> {
        self.responses.pop_front()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.responses.is_empty()
    }

    /// Adds a response for each piece of an event. Returns the event that stands for them.
    fn push_pieces(&mut self, event: &v1::WatchEvent) -> v1::WatchEvent {
        let mut rest = size::encode(event);
        while !rest.is_empty() {
            self.open.piece = rest.split_to(rest.len().min(PIECE_BYTES));
            self.seal();
        }
        let kind = v1::WatchKind::Large.into();
        let key = event.key.clone();
        let version = event.version;
        v1::WatchEvent { kind, key, version, ..v1::WatchEvent::default() }
    }

    fn seal(&mut self) {
        let cursor = if self.has_cursors { self.cursor.encode().into() } else { Bytes::new() };
        self.responses.push_back(v1::WatchResponse { cursor, ..std::mem::take(&mut self.open) });
    }

    /// Moves the cursor past an event. The changes of a shard come in order.
    fn advance(&mut self, event: &v1::WatchEvent) {
        if event.kind() == v1::WatchKind::Resync {
            self.cursor = Cursor::resync();
        } else if !self.cursor.is_resync() {
            self.cursor.versions.insert(shard_of(&event.key, self.shards), event.version);
        }
    }
}

#[cfg(test)]
mod tests {
    use kvstore::command::ShardId;
    use kvstore::limits::KEY_BYTES_MAX;
    use kvstore::query::WatchedKeys;
    use kvstore::routing::SHARDS_MAX;
    use wire::codec::size::RESPONSE_BYTES;

    use super::*;

    fn put(version: u64, bytes: usize) -> v1::WatchEvent {
        v1::WatchEvent { key: "k".into(), value: vec![7; bytes].into(), version, ..v1::WatchEvent::default() }
    }

    fn at(version: u64) -> Cursor {
        Cursor::new(1, [(ShardId(0), version)].into())
    }

    fn responses(events: Vec<v1::WatchEvent>, limit: usize) -> Vec<v1::WatchResponse> {
        let mut outbox =
            Outbox::new(v1::WatchResponse::default(), at(0), 1, room_beside_cursor(limit, 1), false);
        outbox.push(events, Some(at(99)), ["node:1".to_string()].into());
        std::iter::from_fn(|| outbox.pop()).collect()
    }

    #[test]
    fn large_events_come_in_pieces_and_each_cursor_follows_the_last_whole_event() {
        let previous = Some(v1::WatchPrevious { value: vec![8; 8 << 20].into(), version: 2 });
        let large = v1::WatchEvent { previous, ..put(3, 8 << 20) };
        let events = vec![put(1, 3 << 20), put(2, 3 << 20), large.clone(), put(4, 3 << 20), put(5, 3 << 20)];
        let mut responses = responses(events, RESPONSE_BYTES);
        assert!(responses.iter().all(|response| message_bytes(response) <= RESPONSE_BYTES));
        assert_eq!(Cursor::decode(&responses.pop().unwrap().cursor), Some(at(99)));
        let mut pieces = Vec::new();
        let mut version = 0;
        for response in responses {
            pieces.extend_from_slice(&response.piece);
            for event in response.events {
                version += 1;
                assert_eq!((event.version, event.kind() == v1::WatchKind::Large), (version, version == 3));
                assert!(version != 3 || pieces == size::encode(&large));
            }
            assert_eq!(Cursor::decode(&response.cursor), Some(at(version)));
        }
        assert_eq!(version, 4);
    }

    #[test]
    fn without_a_new_position_the_events_advance_the_cursor() {
        for is_tracked in [false, true] {
            let mut outbox = Outbox::new(v1::WatchResponse::default(), at(0), 1, RESPONSE_BYTES, is_tracked);
            outbox.push(vec![put(3, 1), put(5, 1)], None, Arc::default());
            assert_eq!(Cursor::decode(&outbox.pop().unwrap().cursor), (!is_tracked).then(|| at(5)));
        }
    }

    #[test]
    fn the_longest_cursor_fits_beside_a_piece_and_its_key() {
        let versions = (0..SHARDS_MAX).map(|shard| (ShardId(shard), u64::MAX)).collect();
        let cursor =
            Cursor::new(u128::MAX, versions).for_keys(&WatchedKeys::Prefix(Vec::new())).encode().into();
        let room = room_beside_cursor(1 << 20, SHARDS_MAX.into());
        assert!(message_bytes(&v1::WatchResponse { cursor, ..Default::default() }) + room <= 1 << 20);
        assert!(PIECE_BYTES + KEY_BYTES_MAX < room);
    }

    #[test]
    fn no_response_exceeds_the_limit_by_a_byte() {
        let limit = 1 << 20;
        for bytes in limit - 120..limit {
            let responses = responses(vec![put(1, bytes), put(2, 1)], limit);
            assert!(responses.iter().all(|response| message_bytes(response) <= limit), "{bytes}");
        }
    }
}
