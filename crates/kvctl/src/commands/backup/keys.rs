//! `backup restore --prefix` and `--exact`: copies keys from a backup into a running cluster, with ordinary writes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, SystemTime};

use bulk::collections::Collections;
use bulk::pipeline::{Event, Pipeline, Size};
use bulk::records::Record;
use bulk::throttled::patiently;
use client::{Client, SnapshotEntry};
use connections::context::Context;
use connections::tally::{Tally, Work};
use kvstore::key::shard_of;
use redis_layout::head::Head;
use redis_layout::keys::{Id, PageKey, page_key};
use serde_json::json;

use crate::commands::backup::pace::{Pace, Rate};
use crate::commands::backup::source::Source;
use crate::commands::backup::{check, date, name, report};
use crate::commands::values::Key;
use crate::commands::wildcard;
use crate::failure::{Exit, Failure};
use crate::output::{plural, quoted};

/// Maximum number of concurrent writes.
const AT_ONCE: u16 = 256;

/// The keys to restore.
#[derive(clap::Args, Debug)]
#[command(group(clap::ArgGroup::new("some").args(["prefix", "exact"]).multiple(true)))]
pub(super) struct Selection {
    /// Write only the keys that begin with PREFIX, into a running cluster; may be repeated
    #[arg(long, value_name = "PREFIX")]
    prefix: Vec<Key>,
    /// Write only this key, into a running cluster; may be repeated
    #[arg(long, value_name = "KEY")]
    exact: Vec<Key>,
    /// Count the selected keys, and write nothing
    #[arg(long, requires = "some")]
    dry_run: bool,
}

impl Selection {
    pub(super) fn is_empty(&self) -> bool {
        self.prefix.is_empty() && self.exact.is_empty()
    }
}

pub(super) async fn restore(
    path: &Path,
    selection: &Selection,
    rate: Rate,
    context: &Context,
) -> Result<(), Failure> {
    let exact: BTreeSet<&[u8]> = selection.exact.iter().map(|key| &key.0[..]).collect();
    let is_selected = |key: &[u8]| {
        // The pages and the date of a Redis key go with that key.
        let key = PageKey::of_collection(key)
            .map(|page| page.head)
            .or(redis_layout::date::owner(key))
            .unwrap_or(key);
        exact.contains(key) || selection.prefix.iter().any(|prefix| key.starts_with(&prefix.0))
    };
    let mut distant_heads = Vec::new();
    let mut dates = RedisDates::default();
    let mut unmatched = selection.prefix.clone();
    let mut count = 0;
    let mut missing = exact.clone();
    let counted = check(path, |part| {
        for entry in part.entries.iter().filter(|entry| is_selected(&entry.key)) {
            if dates.take(entry) {
                continue;
            }
            count += 1;
            distant_heads.extend(is_distant_head(entry).then(|| entry.clone()));
            missing.remove(&entry.key[..]);
            unmatched.retain(|prefix| !entry.key.starts_with(&prefix.0));
        }
    });
    let contents = counted.await?;
    for selector in unmatched.iter().map(|prefix| &prefix.0[..]).chain(missing.iter().copied()) {
        wildcard::warn(selector);
    }
    if count == 0 || !missing.is_empty() {
        let what = missing.first().map_or("with this prefix".to_string(), |key| quoted(key));
        let text = format!("{} has no key {what}; nothing was written", name(path));
        return Err(Failure::new(Exit::NotFound, "NOT_FOUND", text));
    }
    if !selection.dry_run {
        let mut source = Source::reopen(path, &contents).await?;
        let client = context.client().await?;
        let mut pace = Pace::new(rate);
        let mut pipeline = Pipeline::new(AT_ONCE);
        context.tally.begin(Work::Restoring);
        let mut collections = Collections::default();
        collections.write_to(context.client_options()?);
        distant_heads.retain_mut(|head| dates.apply(head));
        for head in distant_heads {
            collections.take(&record_of(head)).await?;
        }
        while let Some((mut part, _)) = source.next_part().await? {
            part.entries
                .retain_mut(|entry| is_selected(&entry.key) && !is_distant_head(entry) && dates.apply(entry));
            let bytes: usize = part.entries.iter().map(SnapshotEntry::bytes).sum();
            let others = write_collections(&mut collections, part.entries, &context.tally).await?;
            write_all(&mut pipeline, &client, others, &context.tally).await?;
            pace.pay(bytes as u64).await;
        }
        collections.check_complete("all other keys were restored")?;
    }
    context.tally.finish();
    let verb = if selection.dry_run { "would restore" } else { "restored" };
    let text = format!("{verb} {} as of {}", plural(count, "key"), date(&contents.header));
    report(&contents, json!({ "keys": count, "dry_run": selection.dry_run }), &text, context)?;
    let Some(prefix) = unmatched.first() else { return Ok(()) };
    let text = format!("{} has no key with the prefix {}", name(path), quoted(&prefix.0));
    Err(Failure::new(Exit::NotFound, "NOT_FOUND", text))
}

/// The dates at which Redis keys expire, by their keys. A record counts only if its key has the same time to live.
#[derive(Default)]
struct RedisDates(BTreeMap<Vec<u8>, (Option<u64>, i64)>);

impl RedisDates {
    /// Returns whether the entry is a date record.
    fn take(&mut self, entry: &SnapshotEntry) -> bool {
        let Some(owner) = redis_layout::date::owner(&entry.key) else { return false };
        self.0.extend(
            redis_layout::date::decode(&entry.value).map(|date| (owner.to_vec(), (entry.ttl_ms, date))),
        );
        true
    }

    /// Makes a key expire at its date. Returns `false` if that has passed, and for a record, which single writes can't
    /// bind to its key.
    fn apply(&self, entry: &mut SnapshotEntry) -> bool {
        if let Some(ttl_ms) = entry.ttl_ms
            && let Some((of_record, date_ms)) = self.0.get(&entry.key[..])
            && *of_record == entry.ttl_ms
        {
            let date = SystemTime::UNIX_EPOCH + Duration::from_millis(date_ms.unsigned_abs());
            let Ok(left) = date.duration_since(SystemTime::now()) else { return false };
            entry.ttl_ms = Some(u64::try_from(left.as_millis()).unwrap_or(ttl_ms).clamp(1, ttl_ms.max(1)));
        }
        redis_layout::date::owner(&entry.key).is_none()
    }
}

fn record_of(SnapshotEntry { key, value, ttl_ms, .. }: SnapshotEntry) -> Record {
    Record { key, value, ttl_ms }
}

/// Whether this is the head of a Redis collection whose pages may be in other shards, and so in earlier parts.
fn is_distant_head(entry: &SnapshotEntry) -> bool {
    let has_other_tag = || {
        let shard = |key: &[u8]| shard_of(key, u16::MAX);
        [0, 1].into_iter().any(|number| shard(&page_key(&entry.key, Id::LAST, number)) != shard(&entry.key))
    };
    Head::parse(&entry.value).is_some() && has_other_tag()
}

/// Writes the Redis collections that a part completes. Returns its other keys.
async fn write_collections(
    collections: &mut Collections,
    entries: Vec<SnapshotEntry>,
    tally: &Tally,
) -> Result<Vec<Record>, Failure> {
    let mut others = Vec::new();
    let sorted = async {
        for record in entries.into_iter().map(record_of) {
            if !collections.take(&record).await? {
                others.push(record);
            }
        }
        Ok(())
    };
    let result: Result<(), Failure> = sorted.await;
    let result = result.and(collections.settle().await);
    tally.add(collections.take_written() as u64);
    result.map(|()| others).map_err(advise_repeating)
}

/// Writes the keys of a part, as fast as the cluster and the rates of their tenants allow.
async fn write_all(
    pipeline: &mut Pipeline<Result<(), Failure>>,
    client: &Client,
    entries: Vec<Record>,
    tally: &Tally,
) -> Result<(), Failure> {
    let size = |entry: &Record| Size { keys: 1, bytes: entry.key.len() + entry.value.len() };
    let mut waiting = entries.into_iter().peekable();
    let mut result = Ok(());
    loop {
        // After a failure, the writes in flight still end, so that their keys are counted.
        let wanted = waiting.peek().filter(|_| result.is_ok()).map(size);
        if wanted.is_none() && pipeline.is_empty() {
            return result;
        }
        match pipeline.next(client, wanted).await {
            Event::Done(written) => {
                tally.add(written.is_ok().into());
                result = result.and(written);
            }
            Event::Room => {
                let entry = waiting.next().expect("there is room only for a wanted write");
                pipeline.send(size(&entry), write(client.clone(), entry));
            }
        }
    }
}

async fn write(client: Client, Record { key, value, ttl_ms }: Record) -> Result<(), Failure> {
    let written = patiently(async || {
        Ok(match ttl_ms {
            Some(ttl_ms) => client.put_for(&key, &value, Duration::from_millis(ttl_ms)).await?,
            None => client.put(&key, &value).await?,
        })
    });
    written.await.map(drop).map_err(|failure| advise_repeating(failure.at(quoted(&key))))
}

fn advise_repeating(failure: Failure) -> Failure {
    let hint = if failure.code() == "QUOTA_EXCEEDED" {
        "raise the limit with `kvctl tenant set`, and repeat the command"
    } else {
        "the same command writes all selected keys again"
    };
    failure.hint(hint)
}
