//! `backup create`, `backup verify` and `backup restore`.

mod create;
mod keys;
mod pace;
mod partial;
mod restore;
mod source;
mod stream;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use client::BackupHeader;
use connections::context::Context;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::json;

use crate::failure::Failure;
use crate::files::shown;
use crate::output::{self, human_bytes, plural};
pub(crate) use restore::restore_all;
pub(crate) use source::{Contents, check};

/// Subcommands of `backup`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum BackupCommand {
    /// Write a consistent snapshot of all keys to a file, without stopping writes
    #[command(after_help = create::HELP)]
    Create(create::CreateArgs),
    /// Check that a backup is intact (exit code 9 if it isn't); needs no cluster
    #[command(after_help = "Example:\n  kvctl backup verify monday.backup")]
    Verify {
        /// The backup, or - for stdin
        file: PathBuf,
    },
    /// Load a backup into a new cluster, or some of its keys into a running one
    #[command(after_help = restore::HELP)]
    Restore(restore::RestoreArgs),
}

pub(crate) async fn run(command: &BackupCommand, context: &Context) -> Result<(), Failure> {
    match command {
        BackupCommand::Verify { file } | BackupCommand::Restore(restore::RestoreArgs { file, .. })
            if source::is_stdin(file) && !context.stdin_is_free =>
        {
            Err(Failure::usage("the shell is reading stdin").hint("name a file"))
        }
        BackupCommand::Create(args) => create::run(args, context).await,
        BackupCommand::Restore(args) => restore::run(args, context).await,
        BackupCommand::Verify { file } => {
            let contents = source::verify(file).await?;
            let text = format!("{} is intact: {}", name(file), described(&contents));
            report(&contents, json!({}), &text, context)
        }
    }
}

/// Prints the [`result`] of a command.
fn report(
    contents: &Contents,
    more: serde_json::Value,
    text: &str,
    context: &Context,
) -> Result<(), Failure> {
    output::line(result(contents, more, text, context))
}

/// Formats the result of a command: a text, or the facts about the backup with `more` as JSON.
fn result(contents: &Contents, mut more: serde_json::Value, text: &str, context: &Context) -> String {
    if !context.is_json() {
        return text.to_owned();
    }
    let Contents { header, keys, bytes, .. } = contents;
    more["backup"] = json!({
        "id": format!("{:032x}", header.id.0),
        "cluster": format!("{:032x}", header.cluster),
        "created_s": header.created_s,
        "shards": header.shards(),
        "keys": keys,
        "bytes": bytes,
    });
    output::versioned(more)
}

/// Names a backup that is read, for a message.
fn name(path: &Path) -> String {
    if source::is_stdin(path) { "the input".to_owned() } else { shown(path) }
}

/// Runs I/O that may block on a pipe. Meanwhile, signals are handled and the snapshot is kept alive.
async fn in_background<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

fn described(Contents { header, keys, bytes, .. }: &Contents) -> String {
    let shards = plural(header.shards().into(), "shard");
    format!("{} in {shards}, {}, taken {}", plural(*keys, "key"), human_bytes(*bytes), date(header))
}

fn date(header: &BackupHeader) -> String {
    // The last second of the year 9999. Later dates can't be formatted.
    const LAST_S: u64 = 253_402_300_799;
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(header.created_s.min(LAST_S)))
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// Creates a progress bar that disappears when it is dropped. `counter` is a template for its numbers.
fn progress(what: &str, counter: &str, total: u64) -> ProgressBar {
    if !output::progress_is_seen() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template(&format!("{what} {{bar:30}} {counter}, {{eta}} left"));
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(total).with_style(style).with_finish(ProgressFinish::AndClear)
}
