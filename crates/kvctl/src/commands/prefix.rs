//! `del --prefix` and `del --all`: deletes all keys that begin with a prefix, many in parallel.

use client::{Client, ScanOptions};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use tokio::task::JoinSet;

use crate::commands::throttled::{patiently, should_repeat};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{self, plural, quoted};

/// Maximum number of concurrent deletes. This is enough for good throughput and leaves capacity for other
/// clients.
const AT_ONCE: usize = 64;

/// Deletes the keys and prints their number. Keys that other clients write in the meantime may remain.
pub(crate) async fn remove(prefix: &[u8], context: &Context) -> Result<(), Failure> {
    let count = remove_quietly(prefix, context).await?;
    if context.is_json() {
        return output::object(json!({ "prefix": output::json_bytes(prefix), "removed": count }));
    }
    let selection =
        if prefix.is_empty() { String::new() } else { format!(" with prefix {}", quoted(prefix)) };
    output::line(format!("{}{selection} removed", plural(count, "key")))
}

/// Deletes the keys page by page, so that their number doesn't matter, and returns the number.
pub(crate) async fn remove_quietly(prefix: &[u8], context: &Context) -> Result<u64, Failure> {
    let client = context.client().await?;
    let options = ScanOptions { keys_only: true, ..ScanOptions::default() };
    let mut scan = client.scan(prefix, options);
    let progress = progress();
    let removed = remove_pages(&client, &mut scan, &progress).await;
    progress.finish_and_clear();
    let count = progress.position();
    removed.map_err(|failure| failure.at(format!("after removing {}", plural(count, "key"))))?;
    Ok(count)
}

async fn remove_pages(
    client: &Client,
    scan: &mut client::Scan,
    progress: &ProgressBar,
) -> Result<(), Failure> {
    let mut under_way = JoinSet::new();
    while let Some(page) = patiently(async || Ok(scan.next_page().await?)).await? {
        for pair in page {
            while under_way.len() >= AT_ONCE {
                note(under_way.join_next().await, progress)?;
            }
            let client = client.clone();
            under_way.spawn(async move {
                loop {
                    match client.delete(&pair.key).await.map_err(Failure::from) {
                        Err(failure) if should_repeat(&failure) => {}
                        removed => return removed.map_err(|failure| failure.at(quoted(&pair.key))),
                    }
                }
            });
        }
    }
    while !under_way.is_empty() {
        note(under_way.join_next().await, progress)?;
    }
    Ok(())
}

type Removed = Option<Result<Result<bool, Failure>, tokio::task::JoinError>>;

fn note(removed: Removed, progress: &ProgressBar) -> Result<(), Failure> {
    // No task is cancelled, and a task that panicked has already printed its message.
    if let Some(Ok(existed)) = removed {
        progress.inc(u64::from(existed?));
    }
    Ok(())
}

fn progress() -> ProgressBar {
    if !output::progress_is_seen() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{spinner} {human_pos} keys removed, {per_sec}, {elapsed}");
    ProgressBar::new_spinner().with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()))
}
