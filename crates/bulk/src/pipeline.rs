//! Keeps the batches of `import`, `del --prefix` and `backup restore --prefix` in flight, as many as the cluster takes
//! without delaying others.
//!
//! A batch is a transaction on keys of one shard. So it is one log entry with one stored reply, also while shards move, and
//! locks, roles, quotas and watchers treat it like any other write.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use client::{Client, Contention};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kvstore::limits::BASE_TXN_KEYS_MAX;
use kvstore::pacer::Pacer;
use tokio::time::{Instant, sleep_until};

/// Maximum number of keys in a batch.
pub const BATCH_KEYS_MAX: usize = BASE_TXN_KEYS_MAX as usize;
/// Maximum size of a batch with several keys, in bytes.
pub const BATCH_BYTES_MAX: usize = 32 << 10;
/// Default maximum number of keys in flight.
pub const IN_FLIGHT_KEYS: u16 = 4096;
/// Number of bytes that count as one key. So at most 8 MiB and one more batch are in flight.
const KEY_BYTES: usize = 2 << 10;

/// The keys and bytes of a batch.
#[derive(Clone, Copy, Debug, Default)]
pub struct Size {
    /// Number of keys.
    pub keys: usize,
    /// Number of bytes.
    pub bytes: usize,
}

impl Size {
    /// The size for the pacer, in full batches.
    fn batches(self) -> f64 {
        self.keys.max(self.bytes / KEY_BYTES) as f64 / BATCH_KEYS_MAX as f64
    }
}

/// What [`Pipeline::next`] has waited for.
pub enum Event<T> {
    /// A batch has ended with this result.
    Done(T),
    /// The next batch may be sent. All results so far have been returned.
    Room,
}

/// The batches in flight.
pub struct Pipeline<T> {
    in_flight: FuturesUnordered<LocalBoxFuture<'static, (T, Size, Duration)>>,
    size: Size,
    keys_max: usize,
    pacer: Pacer,
    began: Instant,
    seen: Contention,
    batch_keys: usize,
    was_throttled: bool,
}

impl<T: 'static> Pipeline<T> {
    /// Creates a pipeline with a limit for the keys in flight.
    pub fn new(keys_max: u16) -> Pipeline<T> {
        Pipeline {
            in_flight: FuturesUnordered::new(),
            size: Size::default(),
            keys_max: keys_max.into(),
            pacer: Pacer::new(Size { keys: IN_FLIGHT_KEYS.into(), bytes: 0 }.batches()),
            began: Instant::now(),
            seen: Contention::default(),
            batch_keys: 1,
            was_throttled: false,
        }
    }

    /// Whether no batch is in flight.
    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// The maximum number of keys for the next batches.
    pub fn batch_keys(&self) -> usize {
        self.batch_keys
    }

    /// Changes the size of batches, after a few hundred of them. They begin small and shrink under a tenant's rate, because
    /// one request may overdraw the limits of its tenant.
    pub fn adapt_batches(&mut self) {
        let keys =
            if std::mem::take(&mut self.was_throttled) { self.batch_keys / 2 } else { self.batch_keys * 4 };
        self.batch_keys = keys.clamp(1, BATCH_KEYS_MAX.min(self.keys_max));
    }

    /// Starts a batch. It is polled at once, so writes take their sequences in the order of these calls.
    pub fn send(&mut self, size: Size, write: impl Future<Output = T> + 'static) {
        let sent = self.began.elapsed();
        self.pacer.on_send(size.batches(), sent);
        self.size.keys += size.keys;
        self.size.bytes += size.bytes;
        let mut write = write.map(move |result| (result, size, sent)).boxed_local();
        if let Some(ended) = (&mut write).now_or_never() {
            write = std::future::ready(ended).boxed_local();
        }
        self.in_flight.push(write);
    }

    /// Waits until a batch of this client ends, or there is room for one of the size `wanted`. Cancelling loses nothing.
    pub async fn next(&mut self, client: &Client, wanted: Option<Size>) -> Event<T> {
        let fits = |wanted: Size| {
            self.size.keys + wanted.keys <= self.keys_max && self.size.batches() < self.pacer.window()
        };
        let has_room = wanted.is_some_and(|wanted| self.is_empty() || fits(wanted));
        let start = self.began + self.pacer.next_start();
        let mut pause = pin!(sleep_until(start));
        let ended = poll_fn(|task| match self.in_flight.poll_next_unpin(task) {
            Poll::Ready(Some(ended)) => Poll::Ready(Some(ended)),
            _ if has_room && (start <= Instant::now() || pause.as_mut().poll(task).is_ready()) => {
                Poll::Ready(None)
            }
            _ => Poll::Pending,
        });
        let Some((result, size, sent)) = ended.await else { return Event::Room };
        self.size.keys -= size.keys;
        self.size.bytes -= size.bytes;
        let now = self.began.elapsed();
        let seen = client.contention();
        self.pacer.on_other_calls(seen.other_calls - self.seen.other_calls, now);
        if seen.throttled > self.seen.throttled {
            self.was_throttled = true;
            self.pacer.back_off(now, rand::random());
        }
        self.seen = seen;
        self.pacer.on_reply(size.batches(), sent, now, rand::random());
        Event::Done(result)
    }

    /// The text for the end of a progress bar.
    pub fn note(&self) -> &'static str {
        if self.was_throttled {
            ", limited by the tenant's rate"
        } else if self.pacer.is_shared() {
            ", yielding to other clients"
        } else {
            ""
        }
    }
}
