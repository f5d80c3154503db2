//! `usage`: prints the report of the package `usage`, from stored samples or from a short measurement.

mod collect;

use std::path::{Path, PathBuf};
use std::time::Duration;

use bulk::spreadsheet;
use cmdline::durable;
use comfy_table::CellAlignment;
use connections::context::Context;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use usage::folder::{self, Selection};
use usage::table::{Cell, Table};
use usage::{Error, Prices, Report, Totals};

use crate::failure::{Exit, Failure};
use crate::{files, output, settings};

pub(crate) const HELP: &str = r#"Examples:
  kvctl usage --by shard
  kvctl usage collect samples/          from cron, every minute
  kvctl usage --from samples/ --since 7d --prices prices.toml --html usage.html

A price list has a currency, and the price of a node for an hour:
  currency = "EUR"
  hourly = 0.25"#;

/// Arguments of `usage`.
#[derive(clap::Args, Debug)]
pub(crate) struct UsageArgs {
    #[command(subcommand)]
    command: Option<UsageCommand>,
    #[command(flatten)]
    report: Option<ReportArgs>,
}

#[derive(clap::Args, Debug, Default)]
struct ReportArgs {
    /// Rows of the table; JSON and HTML have all four tables [default: tenant]
    #[arg(long, value_enum, value_name = "WHAT")]
    by: Option<View>,
    /// Length of the measurement, in seconds or with a unit [default: 10]
    #[arg(long, value_name = "TIME", value_parser = settings::seconds::<3600>, conflicts_with_all = ["from", "since", "until", "cluster"])]
    seconds: Option<u64>,
    /// Read the samples in DIR instead of measuring; needs no cluster
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// Start of the period: 2026-03-01 or 2026-03-01T12:00 in UTC, or an age such as 7d
    #[arg(long, value_name = "WHEN", value_parser = moment, requires = "from")]
    since: Option<i64>,
    /// End of the period, in the same form; a date means the start of that day
    #[arg(long, value_name = "WHEN", value_parser = moment, requires = "from")]
    until: Option<i64>,
    /// First digits of the cluster's id, if DIR has samples of several clusters
    #[arg(long, value_name = "ID", requires = "from")]
    cluster: Option<String>,
    /// Show the costs of tenants and nodes, by this price list
    #[arg(long, value_name = "FILE")]
    prices: Option<PathBuf>,
    /// Print the table as CSV, with plain numbers and more columns
    #[arg(long)]
    csv: bool,
    /// Also write the report to FILE, as a page with charts
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

#[derive(clap::Subcommand, Debug)]
enum UsageCommand {
    /// Store one sample of all nodes, for later reports; run it every minute
    #[command(after_help = "Example:\n  kvctl usage collect samples/")]
    Collect {
        /// Folder of the samples; it is created if necessary
        dir: PathBuf,
    },
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum View {
    Tenant,
    Group,
    Node,
    Shard,
}

pub(crate) async fn run(args: &UsageArgs, context: &Context) -> Result<(), Failure> {
    match (&args.command, &args.report) {
        (Some(UsageCommand::Collect { dir }), None) => collect::store(dir, context).await,
        (Some(_), Some(_)) => Err(Failure::usage("`usage collect` doesn't take the flags of a report")),
        (None, args) => report(args.as_ref().unwrap_or(&ReportArgs::default()), context).await,
    }
}

async fn report(args: &ReportArgs, context: &Context) -> Result<(), Failure> {
    if args.csv && context.is_json() {
        return Err(Failure::usage("--csv can't be combined with JSON output")
            .hint("add `-o text`, or leave out --csv"));
    }
    let prices = args.prices.as_deref().map(read_prices).transpose()?;
    let totals = if let Some(dir) = &args.from {
        read_samples(dir, args).await?
    } else {
        let time = Duration::from_secs(args.seconds.unwrap_or(10));
        Totals::of(collect::measure(time, &progress("measuring"), context).await?).map_err(failure)?
    };
    let report = Report::new(totals, prices.as_ref()).map_err(failure)?;
    if let Some(path) = &args.html {
        let page = usage::page::render(&report);
        durable::replace(path, page.as_bytes()).map_err(|e| Failure::local(files::shown(path), &e))?;
    }
    if context.is_json() { output::object(report.json()) } else { print(&report, args) }
}

fn read_prices(path: &Path) -> Result<Prices, Failure> {
    Prices::parse(&files::text(path)?)
        .map_err(|error| Failure::usage(error.to_string()).at(files::shown(path)))
}

/// Reads in another thread, so that Ctrl-C ends the command.
async fn read_samples(dir: &Path, args: &ReportArgs) -> Result<Totals, Failure> {
    if args.since.zip(args.until).is_some_and(|(since, until)| since >= until) {
        return Err(Failure::usage("--since must be before --until"));
    }
    let selection = Selection {
        since_ms: args.since,
        until_ms: args.until,
        cluster: args.cluster.clone().unwrap_or_default(),
    };
    let bar = progress("reading samples");
    let path = dir.to_owned();
    let weak = bar.downgrade();
    let show = move |done: usize, total: usize| {
        if let Some(bar) = weak.upgrade() {
            bar.set_position((100 * done / total) as u64);
        }
    };
    let (sender, totals) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(folder::read(&path, &selection, show)).is_ok());
    totals.await.expect("the thread sends its result").map_err(|error| failure(error).at(files::shown(dir)))
}

fn print(report: &Report, args: &ReportArgs) -> Result<(), Failure> {
    let table = match args.by.unwrap_or(View::Tenant) {
        View::Tenant => &report.tenants,
        View::Group => &report.groups,
        View::Node => &report.nodes,
        View::Shard => &report.shards,
    };
    let notes = report.notes.iter().map(|note| format!("note: {note}"));
    let mut lines = vec![report.summary()];
    if args.csv {
        lines.extend(notes);
        output::message(lines.join("\n"));
        return output::data(&csv(table));
    }
    lines.push(text(table));
    lines.extend(report.advice.iter().map(|advice| format!("advice: {}", advice.text)).chain(notes));
    output::line(lines.join("\n"))
}

fn text(table: &Table) -> String {
    let columns = table.shown();
    let mut text = output::table(columns.iter().map(|(_, title, _)| title.to_uppercase()));
    for row in &table.rows {
        text.add_row(columns.iter().map(|(index, ..)| row[*index].readable()));
    }
    for (column, _) in text.column_iter_mut().zip(&columns).filter(|(_, (.., is_number))| *is_number) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    text.trim_fmt()
}

/// Excel recognizes UTF-8 only by a byte order mark.
fn csv(table: &Table) -> Vec<u8> {
    let names: Vec<&str> = table.columns.iter().map(|(name, _)| *name).collect();
    let mut bytes = format!("\u{feff}{}\r\n", names.join(",")).into_bytes();
    for row in &table.rows {
        for (index, cell) in row.iter().enumerate() {
            bytes.extend((index > 0).then_some(b','));
            if let Cell::Text(_) = cell {
                spreadsheet::write_field(&cell.plain(), &mut bytes);
            } else {
                bytes.extend(cell.plain().bytes());
            }
        }
        bytes.extend(b"\r\n");
    }
    bytes
}

/// A bar from 0 to 100, which disappears when it is dropped.
fn progress(message: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} {wide_bar} {percent} %").expect("the template is valid");
    let bar = if output::progress_is_seen() { ProgressBar::new(100) } else { ProgressBar::hidden() };
    bar.with_style(style).with_message(message).with_finish(ProgressFinish::AndClear)
}

fn moment(text: &str) -> Result<i64, &'static str> {
    usage::dates::parse(text, collect::now_ms())
        .ok_or("use a date such as 2026-03-01 or 2026-03-01T12:00, or an age such as 7d")
}

fn failure(error: Error) -> Failure {
    match error {
        Error::Io(error) => Failure::local("cannot list the samples", &error),
        Error::TooFewSamples(_) => Failure::new(Exit::NotFound, "NO_SAMPLES", error.to_string())
            .hint("each `kvctl usage collect DIR` stores one sample"),
        Error::WhichCluster(_) | Error::NoPrice(_) => Failure::usage(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_stay_text_and_numbers_stay_numbers() {
        let row = vec![Cell::Text(b"=1+1\x1b[2J\n".to_vec()), Cell::Rate(1234.5), Cell::Empty];
        let table =
            Table { columns: vec![("key", "Key"), ("per_s", "Rate"), ("cost", "Cost")], rows: vec![row] };
        assert_eq!(
            csv(&table),
            "\u{feff}key,per_s,cost\r\n\"=\"\"=1+1\\x1b[2J\\n\"\"\",1234.5,\r\n".as_bytes()
        );
        assert_eq!(
            Vec::from_iter(text(&table).split_whitespace()),
            ["KEY", "RATE", r"=1+1\x1b[2J\n", "1,235"]
        );
    }
}
