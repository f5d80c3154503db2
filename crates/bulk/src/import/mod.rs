//! `import`: writes the records of a file, each exactly once. Many records are in flight at once, but records
//! with the same key are written in file order.
//!
//! A thread reads the `source` as `text`, chooses its `format`, and parses it with `json`, `table`, `tsv` or `redis`. Its
//! `outbox` sends the records to the `reader`. The `writer` sends each `block` to the cluster, and saves the `progress`.
//! `recheck` finds the records that a failover or a restore has lost.
//!
//! The parsers stop where they would drop or alter data, or where a text has two readings. A user who follows a hint must get
//! the data of the file. So hints name flags instead of converters such as `jq`, which rounds numbers.

mod block;
mod dumps;
mod format;
mod header;
mod items;
mod json;
mod options;
mod outbox;
mod progress;
mod reader;
mod recheck;
mod redis;
mod source;
mod speed;
mod stop;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod tsv;
mod writer;

use std::path::PathBuf;

use client::Client;
use cmdline::failure::{Exit, Failure};
use cmdline::files;
use cmdline::output::{self, human_bytes, message, plural};
use connections::context::Context;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use options::{Changed, ReadOptions, WriteOptions};
use progress::{Job, Progress, Timeline};
use reader::{Reader, Records};
use source::Input;
pub(crate) use tsv::needs_blank_line;
use writer::{Writer, interrupted};

/// The text after the flags in the help of `import`.
pub const HELP: &str = r#"Examples:
  kvctl import users.jsonl
  kvctl import sheet.csv --dry-run
  kvctl export | kvctl -e other:7101 import -
  etcdctl get '' --prefix -w json | kvctl import -
  consul kv export | kvctl import -
  redis-cli --scan | while IFS= read -r k; do
    redis-cli --csv eval 'return {KEYS[1], redis.call("get",KEYS[1])}' 1 "$k"
  done | kvctl import --format redis -

If two records have the same key, the later one wins. A CSV file needs two
columns, or a header that names the columns `key`, `value` and optionally
`ttl_ms`. The Redis example copies strings, without their TTLs.

After an interruption or a malformed line, run the same command again. It
continues where it stopped and applies each record once. The progress is in
FILE.kvctl-import, which is removed at the end. After kill -9, continue within
an hour, before the cluster forgets the session. After a failover or a restore,
it checks the earlier records again, and writes those that are missing."#;

/// Arguments of `import`.
#[derive(clap::Args, Debug)]
pub struct ImportArgs {
    /// File to import, or - for stdin
    file: PathBuf,
    #[command(flatten)]
    reading: ReadOptions,
    #[command(flatten)]
    writing: WriteOptions,
    /// Check and count all records, and write nothing; needs no cluster
    #[arg(long)]
    dry_run: bool,
    /// File that stores the progress [default: FILE.kvctl-import; none for stdin and pipes]
    #[arg(long, value_name = "PATH")]
    progress: Option<PathBuf>,
}

impl ImportArgs {
    fn progress_path(&self, input: &Input) -> Result<Option<PathBuf>, Failure> {
        let (None, Some(file)) = (&self.progress, input.path()) else { return Ok(self.progress.clone()) };
        let path = file.with_added_extension("kvctl-import");
        // The user didn't choose this name, so somebody else may have put the link there.
        if path.is_symlink() {
            let failure = Failure::usage("is a symbolic link").at(files::shown(&path));
            return Err(failure.hint("remove it, or name the progress file with --progress"));
        }
        Ok(Some(path))
    }
}

/// Imports a file, or continues an interrupted import.
pub async fn run(args: &ImportArgs, context: &Context) -> Result<(), Failure> {
    // Opening a named pipe blocks until it has a writer. Until then, a signal must end the process.
    let input = Input::open(&args.file)?;
    let mut signals = context.stop_signals()?;
    if matches!(input, Input::Stdin) && !context.stdin_is_free {
        return Err(Failure::usage("the shell is reading stdin").hint("name a file"));
    }
    if args.dry_run {
        return tokio::select! {
            counted = count(args, &input, context) => counted,
            signal = signals.next() => Err(interrupted(signal)),
        };
    }
    let (client, progress, records) = tokio::select! {
        prepared = prepare(args, &input, context) => prepared?,
        signal = signals.next() => return Err(interrupted(signal)),
    };
    let bar = progress_bar(&input);
    let reader = Reader::new(records, context.client_options()?);
    Writer::new(args.writing, context, client, reader, progress, signals, bar).run().await
}

/// Reads all records, and prints their number and their size.
async fn count(args: &ImportArgs, input: &Input, context: &Context) -> Result<(), Failure> {
    let mut all = Records::begin(input.bytes(), args.reading.clone(), &args.file).await?;
    let mut records = 0;
    let mut bytes = 0;
    while let Some(entry) = all.next().await.map_err(|stop| stop.failure)? {
        records += 1;
        bytes += entry.bytes() as u64;
        all.take_part(&entry).await.map_err(|stop| stop.failure)?;
    }
    all.check_collections("nothing was written")?;
    if context.is_json() {
        return output::object(json!({ "records": records, "bytes": bytes, "dry_run": true }));
    }
    let records = plural(records, "record");
    let bytes = human_bytes(bytes);
    output::line(format!("would import {records} with {bytes} of keys and values; nothing was written"))
}

/// Returns a client that stays in its timeline, the progress of earlier runs, and the records after its position.
async fn prepare(
    args: &ImportArgs,
    input: &Input,
    context: &Context,
) -> Result<(Client, Progress, Records), Failure> {
    let begin = || Records::begin(input.bytes(), args.reading.clone(), &args.file);
    let mut records = begin().await?;
    let (client, timeline) = connect(context).await?;
    let format = records.format;
    let selection = args.reading.selection();
    let job = Job { timeline, mark: input.mark(), format, selection };
    let (mut progress, mut mismatch) = Progress::open(args.progress_path(input)?, job)?;
    if progress.restart_recheck() {
        mismatch.get_or_insert("the last run stopped while it looked for lost records");
    }
    let mut reached = records.skip_to(progress.place).await;
    let done = plural(progress.place.records, "record");
    if reached.is_some_and(|reached| progress.has_other_ttls(reached)) {
        // The user may have corrected the times to live, or made a new export in which they have run down.
        let Some(changed) = args.writing.changed else {
            let why =
                format!("an earlier run has imported {done} with other times to live than the input has now");
            return Err(Failure::new(Exit::Precondition, "CHANGED", why)
                .hint("--changed keep continues after them, --changed overwrite writes all records again"));
        };
        reached = reached.filter(|_| changed == Changed::Keep);
    }
    if let Some(reached) = reached {
        progress.place = reached;
    } else {
        if input.path().is_none() {
            let why = format!("the input doesn't begin with the {done} of the progress file");
            return Err(Failure::usage(why).hint("remove the progress file to import all records"));
        }
        progress.start_over();
        records = begin().await?;
        mismatch = Some("its progress file belongs to other records");
    }
    if let Some(why) = mismatch {
        let mut text = format!("{}: {why}; importing all records", files::shown(&args.file));
        if progress.unsure > 0 && args.writing.changed != Some(Changed::Overwrite) {
            text += &format!(", but of the first {} only those that are missing", progress.unsure);
        }
        message(text);
    }
    Ok((client, progress, records))
}

/// Connects a client with a session of its own.
async fn connect(context: &Context) -> Result<(Client, Timeline), Failure> {
    // A cluster that starts for the first time doesn't have its id at once.
    let first = context.cluster().await?;
    let client = Client::connect(context.client_options()?).await?;
    let (cluster, (pair, number)) = (client.cluster().unwrap_or(first), client.keep_timeline());
    Ok((client, Timeline { cluster, origin: pair.unwrap_or(cluster), number }))
}

fn progress_bar(input: &Input) -> ProgressBar {
    if !output::progress_is_seen() {
        return ProgressBar::hidden();
    }
    let (bar, template) = match input.mark() {
        Some(mark) => (
            ProgressBar::new(mark.bytes),
            "{wide_bar} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left{msg}",
        ),
        None => (ProgressBar::new_spinner(), "{spinner} {bytes}, {bytes_per_sec}{msg}"),
    };
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar
}
