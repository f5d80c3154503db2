//! `migration`: shows the shards that are moving, and what they wait for.

use std::collections::BTreeMap;
use std::time::Duration;

use connections::context::Context;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use serde_json::{Value as Json, json};
use wire::v1::{CopyRate, Migration, MigrationsResponse};

use crate::admin::json::migration_json;
use crate::commands::status;
use crate::failure::Failure;
use crate::output;

const POLL: Duration = Duration::from_millis(250);

/// The commands of `migration`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum MigrationCommand {
    /// List the shards that aren't in their desired group yet, and why
    #[command(after_help = "Example:\n  kvctl migration list")]
    List,
    /// Follow the migrations with their rate and the time left, until Ctrl-C
    #[command(after_help = "Examples:\n  kvctl migration watch\n  kvctl migration watch --until-done")]
    Watch {
        /// Exit when no shard is moving
        #[arg(long)]
        until_done: bool,
    },
}

pub(crate) async fn run(command: &MigrationCommand, context: &Context) -> Result<(), Failure> {
    match command {
        MigrationCommand::List => {
            let migrations = context.client().await?.shardmaster().migrations().await?;
            list(&migrations, context).await
        }
        MigrationCommand::Watch { until_done } => watch(*until_done, context).await,
    }
}

fn all_json(migrations: &MigrationsResponse) -> Json {
    let list: Vec<_> = migrations.migrations.iter().map(migration_json).collect();
    let rate_json = |rate: &CopyRate| {
        json!({
            "group": rate.group,
            "bytes_per_s": rate.bytes_per_s,
            "seconds_left": rate.seconds_left,
            "limited_by": rate.limited_by,
        })
    };
    let rates: Vec<_> = migrations.copy_rates.iter().map(rate_json).collect();
    json!({ "config": migrations.config, "paused": migrations.paused, "migrations": list, "rates": rates })
}

fn rate_line(rate: &CopyRate) -> String {
    let left = rate
        .seconds_left
        .map(|seconds| format!(", {} left", output::human_duration(Duration::from_secs(seconds))));
    let limit = match &rate.limited_by[..] {
        "memory" => {
            return format!("to group {}: waiting until a node has memory (limits.state)", rate.group);
        }
        "round_trips" => "at full speed".to_owned(),
        "copy_rate" => "limited by limits.copy_rate".to_owned(),
        other => format!("limited by {}", other.replace('_', " ")),
    };
    format!(
        "to group {}: {}/s{}, {limit}",
        rate.group,
        output::human_bytes(rate.bytes_per_s),
        left.unwrap_or_default()
    )
}

async fn list(migrations: &MigrationsResponse, context: &Context) -> Result<(), Failure> {
    if context.is_json() {
        return output::object(all_json(migrations));
    }
    if migrations.migrations.is_empty() {
        return output::line("no shards are moving");
    }
    let mut table = output::table(["shard", "from", "to", "epoch", "state", "copied", "reason"]);
    for migration in &migrations.migrations {
        table.add_row([
            migration.shard.to_string(),
            migration.from.to_string(),
            migration.to.to_string(),
            if migration.epoch == 0 { "-".to_owned() } else { migration.epoch.to_string() },
            migration.state.clone(),
            copied(migration),
            migration.reason.clone(),
        ]);
    }
    output::line(table.to_string())?;
    for rate in &migrations.copy_rates {
        output::line(rate_line(rate))?;
    }
    // A group without a majority can neither give nor receive shards.
    for outage in status::outages(context).await? {
        output::line(outage)?;
    }
    Ok(())
}

fn copied(migration: &Migration) -> String {
    match migration.total {
        0 => "-".to_owned(),
        total => format!("{}/{total}", migration.copied),
    }
}

fn line(migration: &Migration) -> String {
    let Migration { shard, from, to, state, reason, .. } = migration;
    let why = if reason.is_empty() { String::new() } else { format!(": {reason}") };
    let count = if migration.total == 0 { String::new() } else { format!(" {}", copied(migration)) };
    format!("shard {shard}, {from} -> {to}: {state}{count}{why}")
}

async fn watch(until_done: bool, context: &Context) -> Result<(), Failure> {
    let shardmaster = context.client().await?.shardmaster();
    let on_bars = !context.is_json() && output::progress_is_seen();
    let mut bars = Bars::default();
    let mut before: Option<MigrationsResponse> = None;
    let mut is_in_outage = false;
    loop {
        let now = match shardmaster.migrations().await {
            // An outage ends the command only at its start, when the endpoints may be wrong.
            Err(error) if error.is_temporary() && before.is_some() => {
                if !std::mem::replace(&mut is_in_outage, true) {
                    bars.all.suspend(|| output::message(format!("waiting: {}", error.message)));
                }
                tokio::time::sleep(POLL).await;
                continue;
            }
            answer => answer?,
        };
        is_in_outage = false;
        if on_bars {
            bars.show(&now);
        } else if before.as_ref() != Some(&now) {
            print_changes(before.as_ref(), &now, context)?;
        }
        if until_done && now.migrations.is_empty() {
            bars.show(&now);
            return Ok(());
        }
        before = Some(now);
        tokio::time::sleep(POLL).await;
    }
}

/// Prints the changes since `before`, one per line.
fn print_changes(
    before: Option<&MigrationsResponse>,
    now: &MigrationsResponse,
    context: &Context,
) -> Result<(), Failure> {
    if context.is_json() {
        return output::object(all_json(now));
    }
    let earlier = before.map(|before| before.migrations.as_slice()).unwrap_or_default();
    for migration in now.migrations.iter().filter(|migration| !earlier.contains(migration)) {
        output::line(line(migration))?;
    }
    for gone in earlier.iter().filter(|was| now.migrations.iter().all(|is| is.shard != was.shard)) {
        output::line(format!("shard {}, {} -> {}: done", gone.shard, gone.from, gone.to))?;
    }
    for rate in now.copy_rates.iter().filter(|_| earlier != now.migrations) {
        output::line(rate_line(rate))?;
    }
    if now.migrations.is_empty() {
        output::line("no shards are moving")?;
    }
    Ok(())
}

/// Progress bars, one per move, below the rates.
#[derive(Default)]
struct Bars {
    all: MultiProgress,
    rates: Option<ProgressBar>,
    by_shard: BTreeMap<u32, ProgressBar>,
}

impl Bars {
    fn show(&mut self, now: &MigrationsResponse) {
        let rates = self.rates.get_or_insert_with(|| {
            let style =
                ProgressStyle::with_template("{msg}").unwrap_or_else(|_| ProgressStyle::default_spinner());
            self.all.add(ProgressBar::new_spinner().with_style(style))
        });
        // Most shards only wait for their turn, and would push the others off the screen.
        let is_ordered = |migration: &&Migration| migration.epoch != 0;
        let mut waiting: BTreeMap<&str, u64> = BTreeMap::new();
        for migration in now.migrations.iter().filter(|migration| !is_ordered(migration)) {
            *waiting.entry(&migration.reason).or_default() += 1;
        }
        let waiting = waiting
            .into_iter()
            .map(|(reason, count)| format!("{} waiting: {reason}", output::plural(count, "shard")));
        rates.set_message(now.copy_rates.iter().map(rate_line).chain(waiting).collect::<Vec<_>>().join("\n"));
        for migration in now.migrations.iter().filter(is_ordered) {
            let bar = self.by_shard.entry(migration.shard).or_insert_with(|| {
                let bar = self.all.add(ProgressBar::new(1));
                if let Ok(style) = ProgressStyle::with_template("{bar:20} {msg}") {
                    bar.set_style(style);
                }
                bar
            });
            bar.set_length(migration.total.max(1));
            bar.set_position(migration.copied.min(migration.total));
            bar.set_message(line(migration));
        }
        let is_on =
            |shard: &u32| now.migrations.iter().filter(is_ordered).any(|migration| migration.shard == *shard);
        for (shard, bar) in &self.by_shard {
            if !is_on(shard) {
                bar.finish_and_clear();
            }
        }
        self.by_shard.retain(|shard, _| is_on(shard));
    }
}
