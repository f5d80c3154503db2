//! `del --prefix` and `del --all`: deletes all keys that begin with a prefix, in batches of one shard each.

use std::collections::{BTreeSet, VecDeque};
use std::pin::pin;

use bulk::pipeline::{BATCH_BYTES_MAX, Event, IN_FLIGHT_KEYS, Pipeline, Size};
use bulk::throttled::patiently;
use client::{Client, Transaction, TxnResult};
use connections::context::Context;
use connections::tally::{Tally, Work};
use futures_util::{StreamExt as _, future, stream};
use indicatif::{ProgressBar, ProgressStyle};
use kvstore::key::shard_of;
use redis_layout::keys::{Format, PageKey, page_key};
use redis_layout::stage::FIRST_MARKER;
use serde_json::json;

use crate::commands::wildcard;
use crate::failure::{Exit, Failure};
use crate::output::{self, plural, quoted};

/// Number of full batches at which the scan pauses.
const READY_MAX: usize = 64;
/// Number of batches after which their size is adapted.
const ADAPT_EVERY: u64 = 256;

/// Deletes the keys and prints their number. Keys that other clients write in the meantime may remain.
pub(crate) async fn remove(prefix: &[u8], context: &Context) -> Result<(), Failure> {
    context.tally.begin(Work::Removing);
    let count = remove_quietly(prefix, context).await?;
    if count == 0 {
        wildcard::warn(prefix);
    }
    if context.is_json() {
        return output::object(json!({ "prefix": output::json_bytes(prefix), "removed": count }));
    }
    let selection =
        if prefix.is_empty() { String::new() } else { format!(" with prefix {}", quoted(prefix)) };
    output::line(format!("{}{selection} removed", plural(count, "key")))
}

/// Deletes the keys page by page, so that their number doesn't matter, and returns the number.
pub(crate) async fn remove_quietly(prefix: &[u8], context: &Context) -> Result<u64, Failure> {
    let client = Client::connect(context.client_options()?).await?;
    let progress = Progress { bar: progress_bar(), tally: context.tally.clone() };
    let removed = remove_pages(&client, prefix, &progress).await;
    // The stored replies take memory, and the store may be full.
    client.close().await;
    progress.bar.finish_and_clear();
    removed.map(|()| progress.bar.position())
}

/// The numbers of removed keys: of this prefix, and of the whole command.
#[derive(Clone)]
struct Progress {
    bar: ProgressBar,
    tally: Tally,
}

impl Progress {
    fn add(&self, keys: u64) {
        self.bar.inc(keys);
        self.tally.add(keys);
    }
}

async fn remove_pages(client: &Client, prefix: &[u8], progress: &Progress) -> Result<(), Failure> {
    let mut pages = pin!(stream::unfold(client.scan(prefix).keys_only().paged(), |mut scan| async move {
        let page = patiently(async || Ok(scan.next_page().await?)).await;
        Some((page.transpose()?, scan))
    }));
    let mut batches = Batches::new(client.routing().await.shards);
    let mut pipeline = Pipeline::new(IN_FLIGHT_KEYS);
    let mut is_scanned = false;
    let mut sent = 0_u64;
    let mut result = Ok(());
    // After a failure, the batches in flight still end, so that their keys are counted.
    while !pipeline.is_empty() || result.is_ok() && !(is_scanned && batches.ready.is_empty()) {
        let wanted = batches.ready.front().filter(|_| result.is_ok()).map(Batch::size);
        tokio::select! {
            biased;
            event = pipeline.next(client, wanted) => match event {
                Event::Done(removed) => result = result.and(removed),
                Event::Room => {
                    let batch = batches.ready.pop_front().unwrap_or_default();
                    pipeline.send(batch.size(), batch.remove(client.clone(), progress.clone()));
                    sent += 1;
                    if sent.is_multiple_of(ADAPT_EVERY) {
                        progress.bar.set_message(pipeline.note());
                        pipeline.adapt_batches();
                    }
                }
            },
            page = pages.next(), if result.is_ok() && !is_scanned && batches.ready.len() < READY_MAX => match page {
                Some(Ok(ref page)) if let Some(head) = page.iter().find_map(|pair| head_outside(&pair.key, prefix)) => {
                    let text = format!("the prefix selects pages of the Redis collection {}, but not its key", quoted(head));
                    result = Err(Failure::usage(text).hint("delete that key; the gateway then removes its pages"));
                }
                Some(Ok(page)) => {
                    for pair in page {
                        batches.add(pair.key, pipeline.batch_keys());
                    }
                }
                Some(Err(failure)) => result = Err(failure),
                None => {
                    is_scanned = true;
                    batches.ready.extend(batches.open.drain(..).filter(|batch| !batch.keys.is_empty()));
                }
            },
        }
    }
    result
}

/// The key of a page's collection, unless it has the prefix too.
fn head_outside<'a>(key: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    PageKey::of_collection(key).map(|page| page.head).filter(|head| !head.starts_with(prefix))
}

/// The keys that were found and aren't sent yet.
struct Batches {
    shards: u16,
    /// By shard.
    open: Vec<Batch>,
    ready: VecDeque<Batch>,
}

impl Batches {
    fn new(shards: u16) -> Batches {
        Batches { shards, open: vec![Batch::default(); shards.max(1).into()], ready: VecDeque::new() }
    }

    fn add(&mut self, key: Vec<u8>, keys_max: usize) {
        let batch = &mut self.open[usize::from(shard_of(&key, self.shards).0)];
        batch.bytes += key.len();
        batch.keys.push(key);
        if batch.keys.len() >= keys_max || batch.bytes >= BATCH_BYTES_MAX {
            self.ready.push_back(std::mem::take(batch));
        }
    }
}

#[derive(Clone, Default)]
struct Batch {
    keys: Vec<Vec<u8>>,
    bytes: usize,
}

impl Batch {
    fn size(&self) -> Size {
        Size { keys: self.keys.len(), bytes: self.bytes }
    }

    /// Deletes the keys, and counts those that existed.
    async fn remove(self, client: Client, progress: Progress) -> Result<(), Failure> {
        // A Redis collection must be gone before its pages, although a client may have created it anew, or still be
        // staging it. Without its marker, a stage can't commit.
        let pages = || self.keys.iter().filter_map(|key| PageKey::of_collection(key));
        let staged = pages().filter(|page| page.id.format == Format::Staged);
        let markers = BTreeSet::from_iter(staged.map(|page| page_key(page.head, page.id, FIRST_MARKER)));
        remove_each(&client, markers.iter().map(Vec::as_slice), &progress).await?;
        remove_each(&client, BTreeSet::from_iter(pages().map(|page| page.head)), &progress).await?;
        if let [first, _, ..] = &self.keys[..] {
            let deletes = self.keys.iter().fold(Transaction::new(), Transaction::delete);
            match client::resolve_throttled_writes(client.transact(deletes)).await.map_err(Failure::from) {
                Ok(reply) => {
                    let existed = reply
                        .results
                        .iter()
                        .filter(|result| **result == TxnResult::Deleted { existed: true });
                    progress.add(existed.count() as u64);
                    return Ok(());
                }
                Err(failure) if failure.exit() == Exit::Unknown => {
                    return Err(failure.at(quoted(first)));
                }
                // The values may be too large for one transaction. Otherwise single deletes find the key that is refused.
                Err(_) => {}
            }
        }
        remove_each(&client, self.keys.iter().map(Vec::as_slice), &progress).await
    }
}

async fn remove_each(
    client: &Client,
    keys: impl IntoIterator<Item = &[u8]>,
    progress: &Progress,
) -> Result<(), Failure> {
    let delete = async |key: &[u8]| {
        let existed = patiently(async || Ok(client.delete(key).await?)).await;
        progress.add(existed.map_err(|failure| failure.at(quoted(key)))?.into());
        Ok(())
    };
    future::join_all(keys.into_iter().map(delete)).await.into_iter().collect()
}

fn progress_bar() -> ProgressBar {
    if !output::progress_is_seen() {
        return ProgressBar::hidden();
    }
    let style =
        ProgressStyle::with_template("{spinner} {human_pos} keys removed, {per_sec:0}, {elapsed}{msg}");
    ProgressBar::new_spinner().with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()))
}
