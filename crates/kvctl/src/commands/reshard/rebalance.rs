//! `rebalance`: controls the moves that the shardmaster proposes by itself.

use std::time::Duration;

use connections::context::Context;
use serde_json::json;
use wire::v1::{RebalancePolicy, RebalanceRequest, RebalanceResponse};

use super::change;
use crate::failure::Failure;
use crate::output;
use crate::settings::{duration, percent};

/// The commands of `rebalance`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum RebalanceCommand {
    /// Check the balance now instead of at the next regular check
    Run,
    /// Stop proposing moves until `rebalance resume`
    Pause,
    /// Resume after `rebalance pause`
    Resume,
    /// Show the policy and the planned moves, or why there are none
    Status,
    /// Set what is balanced, and how much groups may differ; options that are left out keep their values
    #[command(after_help = "Example:\n  kvctl rebalance policy --by load --tolerance 20% --cooldown 30s")]
    Policy(PolicyArgs),
}

/// The policy. Values that aren't given stay as they are.
#[derive(clap::Args, Debug)]
pub(crate) struct PolicyArgs {
    /// What to balance: nothing, the number of shards, or their load
    #[arg(long)]
    by: Option<BalanceBy>,
    /// How far the busiest group may exceed the mean, in percent
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    tolerance: Option<u32>,
    /// Minimum time between two moves
    #[arg(long, value_name = "TIME", value_parser = duration)]
    cooldown: Option<Duration>,
    /// Move nothing while the 99th percentile of latency is above this
    #[arg(long, value_name = "TIME", value_parser = duration)]
    p99_max: Option<Duration>,
}

/// The quantity to balance.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum BalanceBy {
    None,
    Count,
    Load,
}

pub(crate) async fn run(command: &RebalanceCommand, context: &Context) -> Result<(), Failure> {
    let shardmaster = context.client().await?.shardmaster();
    let request = match command {
        RebalanceCommand::Run => RebalanceRequest { run_once: true, ..RebalanceRequest::default() },
        RebalanceCommand::Pause => RebalanceRequest { paused: Some(true), ..RebalanceRequest::default() },
        RebalanceCommand::Resume => RebalanceRequest { paused: Some(false), ..RebalanceRequest::default() },
        RebalanceCommand::Status => RebalanceRequest::default(),
        RebalanceCommand::Policy(args) => {
            let now = shardmaster.rebalance(RebalanceRequest::default()).await?;
            RebalanceRequest {
                policy: args.over(now.policy.unwrap_or_default()),
                ..RebalanceRequest::default()
            }
        }
    };
    show(&shardmaster.rebalance(request).await?, context)
}

impl PolicyArgs {
    /// Returns the policy with the given values, or `None` if nothing changes.
    fn over(&self, mut policy: RebalancePolicy) -> Option<RebalancePolicy> {
        let before = policy.clone();
        if let Some(by) = self.by {
            by.word().clone_into(&mut policy.by);
        }
        policy.tolerance_percent = self.tolerance.unwrap_or(policy.tolerance_percent);
        let whole = |value: u128| u64::try_from(value).unwrap_or(u64::MAX);
        policy.cooldown_ms = self.cooldown.map_or(policy.cooldown_ms, |time| whole(time.as_millis()));
        policy.p99_max_us = self.p99_max.map_or(policy.p99_max_us, |time| whole(time.as_micros()));
        (policy != before).then_some(policy)
    }
}

impl BalanceBy {
    fn word(self) -> &'static str {
        match self {
            BalanceBy::None => "none",
            BalanceBy::Count => "count",
            BalanceBy::Load => "load",
        }
    }
}

fn show(response: &RebalanceResponse, context: &Context) -> Result<(), Failure> {
    let policy = response.policy.clone().unwrap_or_default();
    if context.is_json() {
        return output::object(json!({
            "paused": response.paused,
            "policy": {
                "by": policy.by,
                "tolerance_percent": policy.tolerance_percent,
                "cooldown_ms": policy.cooldown_ms,
                "p99_max_us": policy.p99_max_us,
            },
            "last": response.last,
            "planned": response.planned.iter().map(change::change_json).collect::<Vec<_>>(),
        }));
    }
    let mut text = format!(
        "by {}, tolerance {}%, cooldown {:?}, p99 at most {:?}\n",
        policy.by,
        policy.tolerance_percent,
        Duration::from_millis(policy.cooldown_ms),
        Duration::from_micros(policy.p99_max_us),
    );
    text += &match (response.paused, policy.by.as_str()) {
        (true, _) => "rebalancing is paused (undo with `kvctl rebalance resume`)\n".to_owned(),
        (false, "none" | "") => "rebalancing is off\n".to_owned(),
        _ if response.planned.is_empty() => {
            let why = if response.last.is_empty() { "the groups are balanced" } else { &response.last };
            format!("no moves are planned: {why}\n")
        }
        _ => format!(
            "{} will move{}\n{}\n",
            output::plural(response.planned.len() as u64, "shard"),
            after(&response.last),
            change::table(&response.planned)
        ),
    };
    output::data(text.as_bytes())
}

fn after(last: &str) -> String {
    if last.is_empty() { String::new() } else { format!(": {last}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_flags_keep_the_policy() {
        let policy =
            RebalancePolicy { by: "count".to_owned(), tolerance_percent: 10, cooldown_ms: 5, p99_max_us: 7 };
        let none = PolicyArgs { by: None, tolerance: None, cooldown: None, p99_max: None };
        assert_eq!(none.over(policy.clone()), None);
        let load = PolicyArgs { by: Some(BalanceBy::Load), cooldown: Some(Duration::from_secs(30)), ..none };
        let expected = RebalancePolicy { by: "load".to_owned(), cooldown_ms: 30_000, ..policy.clone() };
        assert_eq!(load.over(policy), Some(expected));
    }
}
