//! Makes a change of the desired assignment, and optionally waits for the state that the command promises.

use std::collections::BTreeSet;
use std::time::Duration;

use client::Shardmaster;
use connections::context::Context;
use connections::tally::Work;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use shardmaster::query::MigrationState;
use wire::v1::{ChangeResponse, MigrationsResponse, ShardChange, ShardMap};

use crate::deadline::Deadline;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::settings::duration;

const POLL: Duration = Duration::from_millis(100);

/// Flags of all commands that change the assignment.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ChangeArgs {
    /// Wait until the shards have arrived, and a leaving group is gone; fail if a later change prevents that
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

/// The state that a command promises. It may need the moves of earlier changes, which the response doesn't list.
#[derive(Clone, Debug)]
pub(crate) enum Goal {
    /// These groups have all shards that are assigned to them.
    Joined(Vec<u32>),
    /// This group is gone, so its nodes may stop.
    Left(u32),
    /// These shards are in this group.
    Moved(Vec<u32>, u32),
}

impl Goal {
    /// Says how a later change contradicts the goal.
    fn contradiction(&self, newest: &ShardMap) -> Option<String> {
        let stays = |id: u32| {
            newest
                .groups
                .iter()
                .any(|it| it.id == id && matches!(it.state.as_str(), "joining" | "active" | "suspended"))
        };
        match self {
            Goal::Joined(groups) => {
                groups.iter().find(|id| !stays(**id)).map(|id| format!("removes group {id}"))
            }
            Goal::Left(id) => stays(*id).then(|| format!("adds group {id} again")),
            Goal::Moved(shards, to) => shards.iter().find_map(|shard| {
                let group = desired(newest, *shard).filter(|group| group != to)?;
                Some(format!("assigns shard {shard} to group {group}"))
            }),
        }
    }

    /// Number of shards that still have to move, for the goal or for the change itself.
    fn pending(&self, change: &ChangeResponse, migrations: &MigrationsResponse, newest: &ShardMap) -> usize {
        let is_needed = |shard: u32, from: u32, to: u32| match self {
            Goal::Joined(groups) => desired(newest, shard).is_some_and(|group| groups.contains(&group)),
            Goal::Left(group) => [from, to].contains(group),
            Goal::Moved(shards, _) => shards.contains(&shard),
        };
        let is_changed = |shard: u32| {
            change.changes.iter().any(|it| it.shard == shard && desired(newest, shard) == Some(it.to))
        };
        let pending = migrations.migrations.iter();
        let pending = pending.filter(|it| is_needed(it.shard, it.from, it.to) || is_changed(it.shard));
        pending.map(|it| it.shard).collect::<BTreeSet<u32>>().len()
    }
}

fn desired(map: &ShardMap, shard: u32) -> Option<u32> {
    map.desired.get(shard as usize).copied()
}

/// Requests a change, waits for it with `--wait`, and prints it. Repeating the request must be harmless.
pub(crate) async fn make(
    what: &str,
    request: impl AsyncFn(&Shardmaster) -> Result<ChangeResponse, client::Error>,
    goal: &Goal,
    args: &ChangeArgs,
    context: &Context,
) -> Result<(), Failure> {
    let deadline = args.deadline(context);
    let shardmaster = deadline.retry(async || context.client().await).await?.shardmaster();
    let change = deadline.retry(async || Ok(request(&shardmaster).await?)).await?;
    if args.wait {
        context.tally.begin(Work::Waiting);
        wait(&change, goal, &deadline, &shardmaster).await?;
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

/// Waits until the goal is reached.
pub(super) async fn wait(
    change: &ChangeResponse,
    goal: &Goal,
    deadline: &Deadline,
    shardmaster: &Shardmaster,
) -> Result<(), Failure> {
    let mut bar: Option<ProgressBar> = None;
    let mut obstacle = "some of its shards are still moving".to_owned();
    loop {
        match look(change, goal, shardmaster).await {
            Ok(Progress::Reached) => {
                bar.inspect(ProgressBar::finish_and_clear);
                return Ok(());
            }
            Ok(Progress::Moving(left)) => {
                let bar = bar.get_or_insert_with(|| progress(left));
                bar.set_position(bar.length().unwrap_or(0).saturating_sub(left as u64));
            }
            Ok(Progress::AwaitingBackup) => {
                let message = format!(
                    "the change was made (config {}), but no shard can move before the backup is restored",
                    change.config
                );
                return Err(Failure::new(Exit::Precondition, "PRECONDITION", message)
                    .hint("run `kvctl backup restore FILE`; each shard moves as soon as it is loaded")
                    .executed());
            }
            Ok(Progress::Retiring(group)) => obstacle = format!("group {group} hasn't confirmed its end"),
            Ok(Progress::Contradicted(how)) => {
                let message =
                    format!("the change was made (config {}), but a later one {how}", change.config);
                return Err(Failure::new(Exit::Precondition, "PRECONDITION", message)
                    .hint("`kvctl config history` lists the changes")
                    .executed());
            }
            // The leader of the shardmaster may change in the meantime, so only the timeout ends the wait.
            Err(error) if error.is_temporary() => {}
            Err(error) => return Err(Failure::from(error).executed()),
        }
        if deadline.has_passed() {
            let message = format!("the change was made (config {}), but {obstacle}", change.config);
            return Err(Failure::new(Exit::Failed, "TIMEOUT", message)
                .hint("`kvctl migration list` shows what the shards are waiting for, and `kvctl status` the groups")
                .executed());
        }
        tokio::time::sleep(POLL).await;
    }
}

/// The distance to a goal.
enum Progress {
    Reached,
    /// This number of shards still has to move.
    Moving(usize),
    /// Shards have to move, but the cluster waits for a restore that hasn't begun.
    AwaitingBackup,
    /// This group has no shards any more, but still exists.
    Retiring(u32),
    Contradicted(String),
}

async fn look(
    change: &ChangeResponse,
    goal: &Goal,
    shardmaster: &Shardmaster,
) -> Result<Progress, client::Error> {
    let migrations = shardmaster.migrations().await?;
    // The map and the migrations must describe the same assignment.
    let newest = shardmaster.query(migrations.config).await?;
    if let Some(how) = goal.contradiction(&newest) {
        return Ok(Progress::Contradicted(how));
    }
    let left = goal.pending(change, &migrations, &newest);
    if left > 0 {
        let awaits_backup =
            migrations.migrations.iter().any(|it| it.state == MigrationState::AwaitingBackup.word());
        return Ok(if awaits_backup { Progress::AwaitingBackup } else { Progress::Moving(left) });
    }
    if let Goal::Left(group) = goal
        && shardmaster.members().await?.groups.iter().any(|it| it.group == *group)
    {
        return Ok(Progress::Retiring(*group));
    }
    Ok(Progress::Reached)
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
    use wire::v1::{MapGroup, Migration};

    use super::*;

    fn map(desired: &[u32], groups: &[(u32, &str)]) -> ShardMap {
        let group = |(id, state): &(u32, &str)| MapGroup {
            id: *id,
            state: (*state).to_owned(),
            ..MapGroup::default()
        };
        ShardMap {
            desired: desired.to_vec(),
            groups: groups.iter().map(group).collect(),
            ..ShardMap::default()
        }
    }

    #[test]
    fn a_goal_waits_for_the_moves_of_earlier_changes() {
        let moving = |shard, from, to| Migration { shard, from, to, ..Migration::default() };
        let migrations = vec![moving(0, 1, 2), moving(1, 1, 2), moving(2, 3, 1)];
        let migrations = MigrationsResponse { migrations, ..MigrationsResponse::default() };
        let newest = map(&[2, 4, 1], &[]);
        let pending = |goal: Goal| goal.pending(&ChangeResponse::default(), &migrations, &newest);
        assert_eq!(pending(Goal::Left(3)), 1);
        assert_eq!(pending(Goal::Moved(vec![0], 2)), 1);
        assert_eq!(pending(Goal::Joined(vec![4])), 1, "the shard's move to group 2 must end first");
        assert_eq!(pending(Goal::Joined(vec![5])), 0);
    }

    #[test]
    fn a_later_change_contradicts_a_goal() {
        let newest = map(&[1, 1], &[(1, "active"), (2, "leaving")]);
        for goal in [Goal::Left(1), Goal::Joined(vec![2]), Goal::Joined(vec![3]), Goal::Moved(vec![1], 2)] {
            assert!(goal.contradiction(&newest).is_some(), "{goal:?}");
        }
        for goal in [Goal::Left(2), Goal::Left(3), Goal::Joined(vec![1]), Goal::Moved(vec![0, 1], 1)] {
            assert_eq!(goal.contradiction(&newest), None, "{goal:?}");
        }
    }
}
