//! Tests of watches whose connection breaks during a resync.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use client::{WatchCursor, WatchFrom, WatchKind, WatchOptions, WatchedKeys};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use tokio_stream::StreamExt;
use tonic::Status;
use tonic::codegen::BoxStream;
use types::watch::cursor::Cursor;
use wire::v1;

use crate::watch_nodes::{WatchNodes, cursor_at, response};

/// The keys that exist now.
const KEYS: [&str; 3] = ["a", "b", "c"];
/// A version whose changes the nodes no longer keep.
const OLD: u64 = 1;
/// The version of all shards now.
const CURRENT: u64 = 9;

/// The cause of a resync.
#[derive(Clone, Copy, Debug)]
enum Cause {
    AsksForState,
    HasOldCursor,
    FallsBehind,
    FallsBehindAfterResync,
}

/// The kind of a connection failure.
#[derive(Clone, Copy, Debug)]
enum Break {
    Error,
    End,
    Silence,
}

/// The responses and failures that the calls of one watch receive.
#[derive(Clone, Debug)]
struct Script {
    /// Taken by the first call.
    cause: Option<Cause>,
    events_per_response: usize,
    /// For each of the next calls: how many responses get through, and what happens then.
    breaks: VecDeque<(usize, Break)>,
}

impl Script {
    /// The responses of a whole resync.
    fn resync(&self, keys: &[&'static str], version: u64) -> Vec<v1::WatchResponse> {
        let event = |kind: v1::WatchKind, key: &'static str| v1::WatchEvent {
            kind: kind.into(),
            key: key.into(),
            version,
            ..v1::WatchEvent::default()
        };
        let mut events = vec![event(v1::WatchKind::Resync, "")];
        events.extend(keys.iter().map(|key| event(v1::WatchKind::Exists, key)));
        events.push(event(v1::WatchKind::Synced, ""));
        let unfinished = Cursor::resync().encode();
        let mut responses: Vec<_> =
            events.chunks(self.events_per_response).map(|part| response(part, unfinished.clone())).collect();
        responses.last_mut().unwrap().cursor = cursor_at(version).into();
        responses
    }

    /// Answers a call by the rules of `Kv.Watch`, until the next break.
    fn answer(&mut self, request: &v1::WatchRequest) -> BoxStream<v1::WatchResponse> {
        let before = match self.cause.take() {
            Some(Cause::FallsBehind) => vec![response(&[], cursor_at(OLD))],
            Some(Cause::FallsBehindAfterResync) => self.resync(&["gone"], OLD),
            Some(Cause::AsksForState | Cause::HasOldCursor) | None => Vec::new(),
        };
        let is_behind = |cursor: Cursor| cursor.is_resync() || cursor.versions.values().any(|v| *v < CURRENT);
        let needs_state =
            !before.is_empty() || Cursor::decode(&request.cursor).map_or(request.with_state, is_behind);
        let mut responses =
            if needs_state { self.resync(&KEYS, CURRENT) } else { vec![response(&[], cursor_at(CURRENT))] };
        let (count, how) = self.breaks.pop_front().unwrap_or((usize::MAX, Break::Silence));
        responses.truncate(count);
        let sent = tokio_stream::iter(before.into_iter().chain(responses).map(Ok));
        // The pause lets the responses arrive before the break does.
        let sent = sent.throttle(Duration::from_millis(1));
        match how {
            Break::Error => Box::pin(sent.chain(tokio_stream::once(Err(Status::unavailable("broken"))))),
            Break::End => Box::pin(sent),
            Break::Silence => Box::pin(sent.chain(tokio_stream::pending())),
        }
    }
}

/// Follows a watch through a script, and checks what it reports from its last resync on.
async fn assert_reports_whole_state(script: Script) {
    let shared = Arc::new(Mutex::new(script.clone()));
    let answers = shared.clone();
    let nodes = WatchNodes::new(move |request| Ok(answers.lock().answer(request)));
    let client = nodes.client().await;
    let from = match script.cause.unwrap() {
        Cause::AsksForState | Cause::FallsBehindAfterResync => WatchFrom::Start,
        Cause::HasOldCursor => WatchFrom::Cursor(WatchCursor::from_bytes(&cursor_at(OLD)).unwrap()),
        Cause::FallsBehind => WatchFrom::Now,
    };
    let options = WatchOptions { from, previous: false };
    let mut watch = client.watch(WatchedKeys::Prefix(Vec::new()), options).await.unwrap();
    // Long enough to notice two silent nodes.
    let end = Instant::now() + Duration::from_secs(25);
    let mut reported = Vec::new();
    while let Ok(event) = timeout_at(end, watch.next()).await {
        let event = event.unwrap();
        if event.kind == WatchKind::Resync {
            reported.clear();
        }
        reported.push((event.kind, String::from_utf8(event.key).unwrap()));
    }
    let mut whole = vec![(WatchKind::Resync, String::new())];
    whole.extend(KEYS.map(|key| (WatchKind::Exists, key.to_string())));
    whole.push((WatchKind::Synced, String::new()));
    assert_eq!(reported, whole, "{script:?}");
    assert!(shared.lock().breaks.is_empty(), "a break didn't happen: {script:?}");
}

/// Each way into a resync, with responses of each size. There are no breaks yet.
fn scripts() -> Vec<Script> {
    let mut scripts = Vec::new();
    for cause in [Cause::AsksForState, Cause::HasOldCursor, Cause::FallsBehind, Cause::FallsBehindAfterResync]
    {
        scripts.extend((1..=KEYS.len() + 2).map(|events_per_response| Script {
            cause: Some(cause),
            events_per_response,
            breaks: VecDeque::new(),
        }));
    }
    scripts
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_breaks_at_any_point_of_a_resync_reports_the_whole_state() {
    for script in scripts() {
        for point in 0..=script.resync(&KEYS, CURRENT).len() {
            for how in [Break::Error, Break::End, Break::Silence] {
                assert_reports_whole_state(Script { breaks: [(point, how)].into(), ..script.clone() }).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_breaks_again_in_the_repeated_resync_reports_the_whole_state() {
    for script in scripts() {
        let responses = script.resync(&KEYS, CURRENT).len();
        for first in 0..responses {
            for second in 0..responses {
                let breaks = [(first, Break::Error), (second, Break::Error)].into();
                assert_reports_whole_state(Script { breaks, ..script.clone() }).await;
            }
        }
    }
}
