//! Tests of the position of a watch: where it starts, and how it advances.

use client::{ErrorKind, WatchCursor, WatchFrom, WatchOptions, WatchedKeys};
use fakecluster::SHARDS;
use types::key::shard_of;
use types::limits::KEY_BYTES_MAX;
use types::watch::cursor::Cursor;
use wire::v1;

use crate::watch_nodes::{WatchNodes, cursor_at, response, send};

const KEY: &[u8] = b"k";

/// The request with which a watch starts.
async fn first_request(from: WatchFrom) -> v1::WatchRequest {
    let nodes = WatchNodes::answering([]);
    let client = nodes.client().await;
    let options = WatchOptions { from, ..WatchOptions::default() };
    drop(client.watch(WatchedKeys::Key(KEY.to_vec()), options).await.unwrap());
    nodes.calls().remove(0).request
}

/// The version of the key's shard in an encoded cursor.
fn version_in(cursor: &[u8]) -> u64 {
    Cursor::decode(cursor).unwrap().versions[&shard_of(KEY, SHARDS)]
}

fn put_at(version: u64) -> v1::WatchEvent {
    v1::WatchEvent { kind: v1::WatchKind::Put.into(), key: KEY.into(), version, ..v1::WatchEvent::default() }
}

#[tokio::test(start_paused = true)]
async fn a_watch_from_now_requests_no_state() {
    let request = first_request(WatchFrom::Now).await;
    assert!(!request.with_state);
    assert!(request.cursor.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_watch_from_the_start_cursor_requests_the_state() {
    let request = first_request(WatchFrom::Cursor(WatchCursor::start())).await;
    assert!(request.with_state);
}

#[tokio::test(start_paused = true)]
async fn a_watch_from_a_stored_cursor_resumes_there() {
    let stored = WatchCursor::from_bytes(&cursor_at(5)).unwrap();
    let request = first_request(WatchFrom::Cursor(stored)).await;
    assert!(!request.with_state);
    assert_eq!(version_in(&request.cursor), 5);
}

#[tokio::test(start_paused = true)]
async fn a_watch_of_an_oversized_key_reaches_no_node() {
    let nodes = WatchNodes::answering([]);
    let client = nodes.client().await;
    let keys = WatchedKeys::Key(vec![b'k'; KEY_BYTES_MAX + 1]);
    let error = client.watch(keys, WatchOptions::default()).await.err().unwrap();
    assert_eq!(error.kind, ErrorKind::TooLarge);
    assert!(nodes.calls().is_empty());
}

/// Otherwise a program that stores the cursor and crashes would lose the rest of the response.
#[tokio::test(start_paused = true)]
async fn a_cursor_never_passes_an_unreported_event() {
    let nodes = WatchNodes::answering([send(response(&[2, 3, 4].map(put_at), cursor_at(9)))]);
    let client = nodes.client().await;
    let from = WatchFrom::Cursor(WatchCursor::from_bytes(&cursor_at(1)).unwrap());
    let options = WatchOptions { from, ..WatchOptions::default() };
    let mut watch = client.watch(WatchedKeys::Key(KEY.to_vec()), options).await.unwrap();
    let mut positions = vec![version_in(&watch.cursor().unwrap().to_bytes())];
    for _ in 0..3 {
        watch.next().await.unwrap();
        positions.push(version_in(&watch.cursor().unwrap().to_bytes()));
    }
    assert_eq!(positions, [1, 2, 3, 9]);
}
