//! `config`: shows the numbered shard maps.

use connections::context::Context;
use serde_json::json;
use wire::v1::{HistoryLine, ShardMap};

use crate::failure::Failure;
use crate::output::{self, message, plural};

/// The commands of `config`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum ConfigCommand {
    /// Show a shard map, which assigns shards to groups
    #[command(after_help = "Examples:\n  kvctl config query\n  kvctl -o json config query 3")]
    Query {
        /// Number of the shard map [default: the newest]
        #[arg(value_name = "N", value_parser = crate::admin::names::config)]
        number: Option<u64>,
    },
    /// List the changes that created the shard maps, newest last
    #[command(after_help = "Example:\n  kvctl config history --limit 5")]
    History {
        /// Maximum number of changes
        #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
        limit: u64,
    },
}

pub(crate) async fn run(command: &ConfigCommand, context: &Context) -> Result<(), Failure> {
    let shardmaster = context.client().await?.shardmaster();
    match command {
        ConfigCommand::Query { number } => query(&shardmaster.query(number.unwrap_or(0)).await?, context),
        ConfigCommand::History { limit } => {
            let newest = shardmaster.query(0).await?;
            let first = newest.config.saturating_sub(limit - 1).max(1);
            let mut lines: Vec<HistoryLine> = Vec::new();
            while let next = lines.last().map_or(first, |line| line.config + 1)
                && next <= newest.config
            {
                let more = u32::try_from(newest.config - next + 1).unwrap_or(u32::MAX);
                let read = shardmaster.history(next, more).await?.lines;
                if read.is_empty() {
                    break;
                }
                lines.extend(read);
            }
            history(&lines, context)?;
            if first > 1 && !context.is_json() {
                message(format!(
                    "{} not shown; raise --limit to see more",
                    plural(first - 1, "earlier change")
                ));
            }
            Ok(())
        }
    }
}

fn query(map: &ShardMap, context: &Context) -> Result<(), Failure> {
    if context.is_json() {
        let groups: Vec<_> = map
            .groups
            .iter()
            .map(|group| {
                json!({
                    "id": group.id,
                    "generation": group.generation,
                    "state": group.state,
                    "nodes": group.nodes,
                })
            })
            .collect();
        return output::object(json!({
            "config": map.config,
            "newest": map.newest,
            "change": map.change,
            "made_at_ms": map.made_at,
            "desired": map.desired,
            "groups": groups,
        }));
    }
    let mut table = output::table(["group", "generation", "state", "nodes", "shards"]);
    for group in &map.groups {
        let nodes: Vec<String> = group.nodes.iter().map(|node| format!("n{node}")).collect();
        table.add_row([
            group.id.to_string(),
            group.generation.to_string(),
            group.state.clone(),
            nodes.join(" "),
            ranges(&map.desired, group.id),
        ]);
    }
    output::line(format!("config {} of {}: {}\n\n{table}", map.config, map.newest, map.change))
}

/// Formats the shards of a group as half-open ranges.
fn ranges(desired: &[u32], group: u32) -> String {
    let mut parts: Vec<String> = Vec::new();
    let mut begin = 0;
    for end in 1..=desired.len() {
        if end < desired.len() && desired[end] == desired[begin] {
            continue;
        }
        if desired[begin] == group {
            parts.push(if end == begin + 1 { begin.to_string() } else { format!("{begin}..{end}") });
        }
        begin = end;
    }
    if parts.is_empty() { "none".to_owned() } else { parts.join(" ") }
}

fn history(lines: &[HistoryLine], context: &Context) -> Result<(), Failure> {
    if context.is_json() {
        let entries: Vec<_> = lines
            .iter()
            .map(|line| json!({ "config": line.config, "change": line.change, "made_at_ms": line.made_at }))
            .collect();
        return output::object(json!({ "configs": entries }));
    }
    let mut table = output::table(["config", "change"]);
    for line in lines {
        table.add_row([line.config.to_string(), line.change.clone()]);
    }
    output::line(table.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_shown_as_half_open_ranges() {
        assert_eq!(ranges(&[1, 1, 2, 1, 2, 2], 1), "0..2 3");
        assert_eq!(ranges(&[1, 1, 2, 1, 2, 2], 2), "2 4..6");
        assert_eq!(ranges(&[], 1), "none");
    }
}
