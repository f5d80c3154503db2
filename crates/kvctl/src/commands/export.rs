//! `export`: writes all records in key order, page by page, in a format that `import` reads.

use std::io::IsTerminal as _;
use std::time::Instant;

use bulk::collections::Collections;
use bulk::export::Format;
use bulk::records::Record;
use client::SnapshotEntry;
use cmdline::durable;
use connections::context::Context;
use indicatif::{ProgressBar, ProgressStyle};

use crate::commands::listing::{Listing, Selection, SnapshotFlags, list};
use crate::commands::values::Key;
use crate::failure::Failure;
use crate::output::{self, message, plural};

/// Arguments of `export`.
#[derive(clap::Args, Debug)]
pub(crate) struct ExportArgs {
    /// Export only keys that begin with PREFIX
    #[arg(default_value = "", hide_default_value = true)]
    prefix: Key,
    /// Format of the records
    #[arg(long, value_enum, default_value = "jsonl")]
    format: Format,
    #[command(flatten)]
    pub(crate) source: SnapshotFlags,
}

pub(crate) async fn run(args: &ExportArgs, context: &Context) -> Result<(), Failure> {
    let selection = Selection { prefix: &args.prefix.0, limit: None, keys_only: false, ttls: true };
    list(selection, &args.source, context, async |scan| print(scan, args).await).await
}

async fn print(mut scan: Listing<'_>, args: &ExportArgs) -> Result<(), Failure> {
    let progress = progress();
    let began = Instant::now();
    let mut lines = Vec::from(args.format.header());
    let mut is_first = true;
    let mut lost = 0;
    let mut collections = Collections::default();
    while let Some(page) = scan.next_page().await? {
        progress.inc(page.len() as u64);
        for SnapshotEntry { key, value, ttl_ms, .. } in page {
            lost += u64::from(ttl_ms.is_some() && args.format != Format::Jsonl);
            let record = Record { ttl_ms, ..Record::new(key, value) };
            collections.take(&record).await?;
            args.format.write(&record, &mut lines)?;
        }
        is_first = is_first && !args.format.mark_beginning(&mut lines, false);
        if !is_first {
            scan.write(&mut lines, write).await?;
        }
    }
    if is_first {
        args.format.mark_beginning(&mut lines, true);
        scan.write(&mut lines, write).await?;
    }
    durable::sync_stdout()?;
    progress.finish_and_clear();
    let records = progress.position();
    let seconds = began.elapsed().as_secs_f64();
    let rate = if seconds > 0.0 { records as f64 / seconds } else { 0.0 };
    let records = plural(records, "record");
    if lost > 0 {
        let keys = plural(lost, "key");
        message(format!("warning: the time to live of {keys} is left out; only --format jsonl keeps it"));
    }
    message(format!("exported {records} in {seconds:.3} s, {rate:.0} records/s"));
    match collections.check_complete("`import` refuses such a collection") {
        // The cluster has the damage, and no other export would be better.
        Err(failure) if args.source.snapshot => message(format!("warning: {}", failure.message())),
        checked => checked.map_err(Collections::advise_snapshot)?,
    }
    Ok(())
}

/// Writes lines to stdout. On a terminal, control characters are escaped.
fn write(lines: &[u8]) -> Result<(), Failure> {
    if !std::io::stdout().is_terminal() {
        return output::data(lines);
    }
    let mut text = Vec::new();
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        match line.strip_suffix(b"\r\n") {
            Some(row) => text.extend(row.iter().chain(b"\n")),
            None => text.extend(line),
        }
    }
    output::text(&text)
}

/// Creates the progress bar. It is visible only where it can't mix with the records.
fn progress() -> ProgressBar {
    if std::io::stdout().is_terminal() || !output::progress_is_seen() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{spinner} {human_pos} records, {per_sec:0}") {
        bar.set_style(style);
    }
    bar
}
