//! `export`: writes the records of one moment in key order, in a format that `import` reads.

use std::io::IsTerminal as _;
use std::time::Instant;

use bulk::collections::Collections;
use bulk::export::{Format, Ttls};
use bulk::owners::{Owners, Role};
use bulk::records::Record;
use bulk::throttled::patiently;
use client::{Consistency, KeyParts, SnapshotEntry};
use cmdline::durable;
use connections::context::Context;
use indicatif::{ProgressBar, ProgressStyle};

use crate::commands::listing::{Bounds, Listing, Selection, SnapshotFlags, list};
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
    /// Leave out the times to live, so that an import makes all keys permanent
    #[arg(long)]
    no_ttls: bool,
    #[command(flatten)]
    pub(crate) source: SnapshotFlags,
}

pub(crate) async fn run(args: &ExportArgs, context: &Context) -> Result<(), Failure> {
    let bounds = &Bounds::default();
    let selection =
        Selection { prefix: &args.prefix.0, bounds, limit: None, keys_only: false, ttls: !args.no_ttls };
    list(selection, &args.source, context, async |scan| print(scan, args, context).await).await
}

async fn print(mut scan: Listing<'_>, args: &ExportArgs, context: &Context) -> Result<(), Failure> {
    let progress = progress();
    let began = Instant::now();
    let ttls = if args.no_ttls { Ttls::LeftOut } else { Ttls::Kept };
    let mut lines = Vec::from(args.format.header(ttls));
    let mut is_first = true;
    let mut owners = Owners::default();
    let mut collections = Collections::default();
    while let Some(page) = scan.next_page().await? {
        let mut printed = 0;
        for SnapshotEntry { key, value, ttl_ms, .. } in page {
            let mut record = Record { key, value, ttl_ms: ttl_ms.filter(|_| ttls == Ttls::Kept) };
            match owners.add(&record) {
                Role::Owner | Role::Page => {}
                Role::Date { owner, ttl_ms: Some(ttl_ms) }
                    if record.ttl_ms == Some(ttl_ms)
                        || !scan.has_ttls_of_one_moment()
                            && expire_together(owner, &record.key, context).await? =>
                {
                    // `import` recognizes a valid date by the equal times to live.
                    record.ttl_ms = Some(ttl_ms);
                }
                // The owner may exist outside the prefix.
                Role::Orphan { owner } if !owner.starts_with(&args.prefix.0) => {}
                // The gateway ignores cancelled dates and the parts of deleted keys, and its sweeper removes them.
                Role::Date { .. } | Role::Orphan { .. } => continue,
            }
            collections.take(&record).await?;
            args.format.write(&record, ttls, &mut lines)?;
            printed += 1;
        }
        progress.inc(printed);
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
    message(format!("exported {records} in {seconds:.3} s, {rate:.0} records/s"));
    match collections.check_complete("`import` refuses such a collection") {
        // The cluster has the damage, and no other export would be better.
        Err(failure) if !args.source.paged && context.consistency() != Consistency::Stale => {
            message(format!("warning: {}", failure.message()))
        }
        checked => checked.map_err(Collections::advise_snapshot)?,
    }
    Ok(())
}

/// Whether a key and its date record have the same deadline. Their times to live differ if they were read at two moments.
async fn expire_together(key: &[u8], date: &[u8], context: &Context) -> Result<bool, Failure> {
    let client = context.client().await?;
    let keys = [key, date];
    let read = patiently(async || Ok(client.read_keys(&keys, KeyParts::Revisions).await?)).await?;
    Ok(match &read.states[..] {
        [Some(key), Some(date)] => key.deadline == date.deadline,
        // Both have expired meanwhile, which the date says.
        [None, None] => true,
        _ => false,
    })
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
