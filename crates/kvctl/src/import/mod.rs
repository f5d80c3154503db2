//! `import`: writes the records of a file, each exactly once. Many records are in flight at once, but records
//! with the same key are written in file order.
//!
//! The input passes through `source` (bytes), `detect` (its format), `pieces` (lines, JSON values or rows),
//! `parser` (records), `reader` (their positions), `block` (batches) and `writer` (the cluster and the progress file).

mod block;
mod consul;
mod csv;
mod detect;
mod document;
mod etcd;
mod foreign;
mod format;
pub(crate) mod header;
mod notes;
mod options;
mod parser;
mod pieces;
mod progress;
mod reader;
mod redis;
mod source;
mod speed;
mod table;
#[cfg(test)]
mod tests;
mod writer;
mod wrong_file;

use std::path::PathBuf;

use indicatif::{ProgressBar, ProgressStyle};

use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::files;
use crate::output::{self, message, plural};
use crate::pipeline::IN_FLIGHT_KEYS;
use crate::shutdown::ShutdownSignals;
use options::ReadOptions;
use progress::{Job, Progress};
use reader::{Reader, Records};
use source::Input;
use writer::Writer;

pub(crate) const HELP: &str = r#"Examples:
  kvctl import users.jsonl
  kvctl import sheet.csv
  kvctl export | kvctl -e other:7101 import -
  etcdctl get '' --prefix -w json | kvctl import -
  consul kv export | kvctl import -
  redis-cli --scan | while IFS= read -r k; do
    redis-cli --csv eval 'return {KEYS[1], redis.call("get",KEYS[1])}' 1 "$k"
  done | kvctl import --format redis -

If two records have the same key, the later one wins. A CSV file needs two columns, or a header that
names the columns `key` and `value`. The Redis example copies strings, without their times to live.

After an interruption or a malformed line, run the same command again. It continues where it stopped
and applies each record once. The progress is in FILE.kvctl-import, which is removed at the end.
After kill -9, continue within an hour, before the cluster forgets the session."#;

/// Arguments of `import`.
#[derive(clap::Args, Debug)]
pub(crate) struct ImportArgs {
    /// File to import, or - for stdin
    file: PathBuf,
    #[command(flatten)]
    reading: ReadOptions,
    /// Maximum number of records in flight; fewer are sent if they would delay other clients
    #[arg(long, value_name = "N", default_value_t = IN_FLIGHT_KEYS, value_parser = clap::value_parser!(u16).range(1..=i64::from(IN_FLIGHT_KEYS)))]
    in_flight: u16,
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

pub(crate) async fn run(args: &ImportArgs, context: &Context) -> Result<(), Failure> {
    let mut interrupts =
        ShutdownSignals::interrupts().map_err(|e| Failure::local("cannot listen for signals", &e))?;
    let input = Input::open(&args.file)?;
    if matches!(input, Input::Stdin) && !context.stdin_is_free {
        return Err(Failure::usage("the shell is reading stdin").hint("name a file"));
    }
    let (progress, records) = tokio::select! {
        prepared = prepare(args, &input, context) => prepared?,
        () = interrupts.any() => return Err(Failure::silent(Exit::Interrupted)),
    };
    let bar = progress_bar(&input);
    Writer::connect(context, Reader::new(records), progress, args.in_flight, interrupts, bar)
        .await?
        .run()
        .await
}

/// Returns the progress of earlier runs against this cluster, and the records after its position.
async fn prepare(
    args: &ImportArgs,
    input: &Input,
    context: &Context,
) -> Result<(Progress, Records), Failure> {
    let begin = || Records::begin(input.text(), args.reading, &args.file);
    let mut records = begin().await?;
    let cluster = context.cluster().await?;
    let (format, selection) = (records.parser.format(), args.reading.selection());
    let job = Job { cluster, mark: input.mark(), format, selection };
    let (mut progress, mut mismatch) = Progress::open(args.progress_path(input)?, job)?;
    if !records.skip_to(progress.place).await {
        if input.path().is_none() {
            let done = plural(progress.place.records, "record");
            let why = format!("the input doesn't begin with the {done} of the progress file");
            return Err(Failure::usage(why).hint("remove the progress file to import all records"));
        }
        progress.start_over();
        records = begin().await?;
        mismatch = Some("its progress file belongs to other records");
    }
    if let Some(why) = mismatch {
        message(format!("{}: {why}; importing all records", files::shown(&args.file)));
    }
    Ok((progress, records))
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
