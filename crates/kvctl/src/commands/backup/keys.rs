//! `backup restore --prefix` and `--exact`: copies keys from a backup into a running cluster, with ordinary writes.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use client::{Client, SnapshotEntry};
use serde_json::json;
use tokio::task::JoinSet;

use crate::commands::backup::pace::{Pace, Rate};
use crate::commands::backup::source::Source;
use crate::commands::backup::{check, date, name, report};
use crate::commands::values::Key;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::output::{plural, quoted};

/// Maximum number of concurrent writes.
const AT_ONCE: usize = 256;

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
    let is_selected =
        |key: &[u8]| exact.contains(key) || selection.prefix.iter().any(|prefix| key.starts_with(&prefix.0));
    let (mut count, mut missing) = (0, exact.clone());
    let counted = check(path, |part| {
        for entry in part.entries.iter().filter(|entry| is_selected(&entry.key)) {
            count += 1;
            missing.remove(&entry.key[..]);
        }
    });
    let contents = counted.await?;
    if count == 0 || !missing.is_empty() {
        let what = missing.first().map_or("with this prefix".to_string(), |key| quoted(key));
        let text = format!("{} has no key {what}; nothing was written", name(path));
        return Err(Failure::new(Exit::NotFound, "NOT_FOUND", text));
    }
    if !selection.dry_run {
        let mut source = Source::reopen(path, &contents).await?;
        let (client, mut pace) = (context.client().await?, Pace::new(rate));
        while let Some((mut part, _)) = source.next_part().await? {
            part.entries.retain(|entry| is_selected(&entry.key));
            let bytes: usize = part.entries.iter().map(SnapshotEntry::bytes).sum();
            write_all(&client, part.entries).await?;
            pace.pay(bytes as u64).await;
        }
    }
    let verb = if selection.dry_run { "would restore" } else { "restored" };
    let text = format!("{verb} {} as of {}", plural(count, "key"), date(&contents.header));
    report(&contents, json!({ "keys": count, "dry_run": selection.dry_run }), &text, context)
}

async fn write_all(client: &Client, entries: Vec<SnapshotEntry>) -> Result<(), Failure> {
    let (mut waiting, mut writes) = (entries.into_iter(), JoinSet::new());
    loop {
        for entry in waiting.by_ref().take(AT_ONCE - writes.len()) {
            writes.spawn(write(client.clone(), entry));
        }
        let Some(written) = writes.join_next().await else { return Ok(()) };
        written.map_err(|error| Failure::new(Exit::Failed, "FAILED", error.to_string()))??;
    }
}

async fn write(
    client: Client,
    SnapshotEntry { key, value, ttl_ms, .. }: SnapshotEntry,
) -> Result<(), Failure> {
    let written = match ttl_ms {
        Some(ttl_ms) => client.put_for(&key, &value, Duration::from_millis(ttl_ms)).await,
        None => client.put(&key, &value).await,
    };
    written.map(drop).map_err(|error| {
        let hint = if error.is_quota_exceeded() || error.is_throttled() {
            "other keys may have been written; raise the limit with `kvctl tenant set`, and repeat the command"
        } else {
            "other keys may have been written; the same command writes all of them again"
        };
        Failure::from(error).at(quoted(&key)).partly().hint(hint)
    })
}
