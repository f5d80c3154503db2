//! Makes a change of the desired assignment, and optionally waits until its shards have moved.

use std::collections::BTreeMap;
use std::time::Duration;

use client::Shardmaster;
use connections::context::Context;
use connections::tally::Work;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use wire::v1::{ChangeResponse, Migration, MigrationsResponse, ShardChange, ShardMap};

use crate::deadline::Deadline;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::settings::duration;

const POLL: Duration = Duration::from_millis(100);

/// Flags of all commands that change the assignment.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ChangeArgs {
    /// Wait until the shards of this change have moved, or a later change assigns them elsewhere
    #[arg(long, conflicts_with = "dry_run")]
    pub(super) wait: bool,
    /// Maximum time to wait
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration, requires = "wait")]
    wait_timeout: Duration,
    /// Show which shards would move, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

impl ChangeArgs {
    pub(super) fn deadline(&self, context: &Context) -> Deadline {
        Deadline::after(self.wait.then_some(self.wait_timeout), context.settings.output)
    }
}

/// Selects the migrations of a change that was made earlier, because the response to a repeated change lists
/// no shards.
#[derive(Clone, Debug)]
pub(crate) enum MigrationFilter {
    /// Migrations to groups that joined.
    To(Vec<u32>),
    /// Migrations from a group that left.
    From(u32),
    /// Migrations of these shards to a group.
    Shards(Vec<u32>, u32),
}

impl MigrationFilter {
    fn holds(&self, migration: &Migration) -> bool {
        match self {
            MigrationFilter::To(groups) => groups.contains(&migration.to),
            MigrationFilter::From(group) => migration.from == *group,
            MigrationFilter::Shards(shards, to) => migration.to == *to && shards.contains(&migration.shard),
        }
    }
}

/// Requests a change, waits for it with `--wait`, and prints it. Repeating the request must be harmless.
pub(crate) async fn make(
    what: &str,
    request: impl AsyncFn(&Shardmaster) -> Result<ChangeResponse, client::Error>,
    of: &MigrationFilter,
    args: &ChangeArgs,
    context: &Context,
) -> Result<(), Failure> {
    let deadline = args.deadline(context);
    let shardmaster = deadline.retry(async || context.client().await).await?.shardmaster();
    let change = deadline.retry(async || Ok(request(&shardmaster).await?)).await?;
    if args.wait {
        context.tally.begin(Work::Waiting);
        wait(&change, of, &deadline, &shardmaster).await?;
    }
    if context.is_json() {
        let changes: Vec<_> = change.changes.iter().map(change_json).collect();
        return output::object(json!({
            "config": change.config,
            "already": change.already,
            "dry_run": args.dry_run,
            "waited": args.wait,
            "changes": changes,
        }));
    }
    output::data(text(what, &change, args).as_bytes())
}

/// Converts the move of one shard to JSON.
pub(crate) fn change_json(change: &ShardChange) -> serde_json::Value {
    json!({ "shard": change.shard, "from": change.from, "to": change.to })
}

fn text(what: &str, change: &ChangeResponse, args: &ChangeArgs) -> String {
    let count = change.changes.len();
    let shards = output::plural(count as u64, "shard");
    if args.dry_run {
        let mut text = format!("{what} would move {shards}; nothing was changed\n");
        if count > 0 {
            text += &format!("{}\n", table(&change.changes));
        }
        return text;
    }
    let config = change.config;
    if change.already {
        return format!("{what}: already done (config {config})\n");
    }
    if args.wait {
        format!("{what}: config {config}, {shards} moved\n")
    } else if count == 0 {
        format!("{what}: config {config}, no shards need to move\n")
    } else {
        format!("{what}: config {config}, {shards} will move (`kvctl migration watch`)\n")
    }
}

/// Lists shards with their current and their new group.
pub(crate) fn table(changes: &[ShardChange]) -> output::Table {
    let mut table = output::table(["shard", "from", "to"]);
    for change in changes {
        table.add_row([change.shard.to_string(), change.from.to_string(), change.to.to_string()]);
    }
    table
}

pub(super) async fn wait(
    change: &ChangeResponse,
    of: &MigrationFilter,
    deadline: &Deadline,
    shardmaster: &Shardmaster,
) -> Result<(), Failure> {
    let mut wanted: BTreeMap<u32, u32> = change.changes.iter().map(|c| (c.shard, c.to)).collect();
    let mut bar: Option<ProgressBar> = None;
    loop {
        // The leader of the shardmaster may change in the meantime, so only the timeout ends the wait.
        if let Some((migrations, newest)) = look(change.config, shardmaster).await? {
            let known = !wanted.is_empty() || bar.is_some();
            if change.already && !known {
                let mine = migrations.migrations.iter().filter(|migration| of.holds(migration));
                wanted = mine.map(|migration| (migration.shard, migration.to)).collect();
            }
            let left = pending(&wanted, &migrations, newest.as_ref());
            let bar = bar.get_or_insert_with(|| progress(wanted.len()));
            bar.set_position(wanted.len().saturating_sub(left) as u64);
            if left == 0 {
                bar.finish_and_clear();
                return Ok(());
            }
        }
        if deadline.has_passed() {
            let message = format!(
                "the change was made (config {}), but some of its shards are still moving",
                change.config
            );
            return Err(Failure::new(Exit::Failed, "TIMEOUT", message)
                .hint("`kvctl migration list` shows what they are waiting for")
                .executed());
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns the migrations, and the newest map if it is later than `config`. Returns `None` if the shardmaster
/// can't answer at the moment.
async fn look(
    config: u64,
    shardmaster: &Shardmaster,
) -> Result<Option<(MigrationsResponse, Option<ShardMap>)>, Failure> {
    let Some(migrations) = later(shardmaster.migrations().await)? else { return Ok(None) };
    if migrations.config <= config {
        return Ok(Some((migrations, None)));
    }
    Ok(later(shardmaster.query(0).await)?.map(|map| (migrations, Some(map))))
}

fn later<T>(answer: Result<T, client::Error>) -> Result<Option<T>, Failure> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(error) if error.is_temporary() => Ok(None),
        Err(error) => Err(Failure::from(error).executed()),
    }
}

/// Returns the number of shards that still have to move and that no later change assigns elsewhere.
fn pending(wanted: &BTreeMap<u32, u32>, migrations: &MigrationsResponse, newest: Option<&ShardMap>) -> usize {
    let moves = |shard: u32| migrations.migrations.iter().any(|migration| migration.shard == shard);
    let superseded = |shard: u32, to: u32| {
        newest.is_some_and(|map| map.desired.get(shard as usize).is_some_and(|group| *group != to))
    };
    wanted.iter().filter(|(shard, to)| moves(**shard) && !superseded(**shard, **to)).count()
}

fn progress(shards: usize) -> ProgressBar {
    if !output::progress_is_seen() || shards == 0 {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new(shards as u64);
    if let Ok(style) = ProgressStyle::with_template("{bar:30} {pos}/{len} shards moved  {elapsed}") {
        bar.set_style(style);
    }
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_is_wanted_elsewhere_is_not_waited_for() {
        let wanted = BTreeMap::from([(0, 2), (1, 2), (2, 2)]);
        let moving = |shard| Migration { shard, from: 1, to: 2, ..Migration::default() };
        let migrations =
            MigrationsResponse { migrations: vec![moving(0), moving(1)], ..MigrationsResponse::default() };
        assert_eq!(pending(&wanted, &migrations, None), 2);
        let newest = ShardMap { desired: vec![1, 2, 2], ..ShardMap::default() };
        assert_eq!(pending(&wanted, &migrations, Some(&newest)), 1);
        assert_eq!(pending(&wanted, &MigrationsResponse::default(), None), 0);
    }
}
