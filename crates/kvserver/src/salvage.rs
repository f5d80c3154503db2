//! `kvserver salvage`: prints the records that remain in data directories, if a majority of the nodes is lost
//! for good. The directories aren't changed, and the records are for a new cluster.
//!
//! Exit codes: 0 if the records were printed, 1 if a directory can't be read or the output can't be written, 2
//! for wrong arguments, 4 if a node is running on a directory.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, BufWriter, IsTerminal as _, Write as _};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use daemon::exit::Exit;
use indicatif::ProgressBar;
use kvstore::genesis::Genesis;
use kvstore::machine::Machine;
use kvstore::salvage::{LostShard, Salvage};
use paxos::ids::{Generation, GroupId, NodeId, Slot};
use runtime::salvage::{SalvageError, SalvagedGroup, Survivors};
use shardmaster::ids::{GroupRef, SHARDMASTER};
use textfile::Record;
use textfile::units::plural;

/// Shown at the end of `kvserver salvage --help`.
pub(crate) const EXAMPLE: &str = "\
Example, if only node 3 is left:
  kvserver salvage data/n3 --data-will-be-lost > records.jsonl
  kvctl --endpoints NEW-CLUSTER import records.jsonl

Name the directories of all nodes that are left: each may have records that the others lack. The report of what
is missing goes to standard error.";

/// Explains what the command does if it isn't confirmed.
const WARNING: &str = "\
error: this needs --data-will-be-lost

Start the lost nodes again if that is possible at all, with their old data directories. They may run on other
machines and at other addresses. Once a majority of the nodes runs, the cluster serves again, and nothing is lost.

Otherwise this command prints the records in the directories of the nodes that are left, for a new cluster:
  - Acknowledged writes are lost if only the lost nodes had them. Nobody can say how many these are.
  - Writes that nobody acknowledged may be among the records.
  - Never start the old cluster again once clients use the new one.

The directories aren't changed. To print the records:
";

/// Reported if at least one group has no majority.
const LOST: &str = "\
writes that were acknowledged after these slots are lost; nobody can say how many
writes that nobody acknowledged may be among the records: if a client repeats one in the new cluster, it takes \
effect twice
a transaction over several groups may be in the records only in part, even if none of its keys is listed here
";

/// Reported if every group has a majority.
const NOTHING_LOST: &str = "\
every group has a majority here: start these nodes again, and the cluster serves without any loss
";

#[derive(clap::Args)]
pub(crate) struct SalvageArgs {
    /// The data directories of all nodes that are left. The nodes must be stopped.
    #[arg(required = true, value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// Confirms that the other nodes can't be started again. Acknowledged writes may be lost with them.
    #[arg(long)]
    data_will_be_lost: bool,
}

/// Runs the command.
pub(crate) fn run(args: &SalvageArgs) -> ExitCode {
    if !args.data_will_be_lost {
        let dirs: Vec<String> = args.dirs.iter().map(|dir| dir.display().to_string()).collect();
        say(&format!("{WARNING}  kvserver salvage {} --data-will-be-lost > records.jsonl", dirs.join(" ")));
        return Exit::Usage.into();
    }
    let progress = progress();
    let done = salvage(&args.dirs, &progress);
    progress.finish_and_clear();
    match done {
        Ok(records) => {
            say(&format!("salvaged {}", plural(records, "record")));
            Exit::Done.into()
        }
        Err(error) => {
            say(&format!("error: {error:#}"));
            let Some(error) = error.downcast_ref::<SalvageError>() else { return Exit::Failed.into() };
            let (hint, code) = advice(error, args.dirs.len());
            say(&format!("hint: {hint}"));
            ExitCode::from(code)
        }
    }
}

/// Writes a line to stderr. If that fails, there is nowhere to report it.
fn say(line: &str) {
    let _lost = io::stderr().write_all(format!("{line}\n").as_bytes());
}

/// Returns what to do about an error, and the exit code.
fn advice(error: &SalvageError, dirs: usize) -> (&'static str, Exit) {
    match error {
        SalvageError::InUse(_) => (
            "stop the node first; if a majority of the nodes can run, start them instead, and nothing is lost",
            Exit::InUse,
        ),
        SalvageError::NoData(_) => ("name the `data_dir` of a node's configuration", Exit::Usage),
        SalvageError::SameNode(..) => ("one is a copy of the other; name only the newer one", Exit::Usage),
        SalvageError::OtherCluster(..) => ("salvage each cluster by itself", Exit::Usage),
        SalvageError::Unreadable { .. } | SalvageError::Entries { .. } if error.is_other_release() => {
            ("use the `kvserver` of the release that last ran on the directory", Exit::Failed)
        }
        SalvageError::Unreadable { .. } if dirs > 1 => {
            ("the other directories may be enough: try again without this one", Exit::Failed)
        }
        SalvageError::Unreadable { .. } | SalvageError::Entries { .. } => {
            ("the directory of another node may be intact", Exit::Failed)
        }
    }
}

/// A progress bar, which is visible only on a terminal, and only if it can't mix with the records.
fn progress() -> ProgressBar {
    if io::stdout().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new_spinner();
    bar.enable_steady_tick(Duration::from_millis(100));
    bar
}

/// Prints the records and the report. Returns the number of records.
fn salvage(dirs: &[PathBuf], progress: &ProgressBar) -> anyhow::Result<u64> {
    let mut survivors =
        Survivors::open(dirs, |dir| progress.set_message(format!("reading the log in {}", dir.display())))?;
    let genesis = Genesis::decode(&survivors.genesis().config)?;
    let mut found = Salvage::new(genesis.shards());
    let mut report = String::new();
    let mut is_complete = true;
    let groups = survivors.groups();
    for (at, (group, generation)) in groups.iter().copied().enumerate() {
        progress.set_message(format!(
            "restoring group {group} ({} of {})",
            at + 1,
            groups.len(),
            group = group.0
        ));
        let mut salvaged = survivors.take_group((group, generation), crate::machine)?;
        if let Some(state) = salvaged.state.take() {
            found.add(GroupRef { group, generation }, state);
        }
        report.push_str(&about_group(group, &salvaged));
        is_complete &= salvaged.is_complete;
    }
    let locked = found.finish_transactions();
    let lost = found.lost_shards();
    report.push_str(about_cluster(is_complete, &groups, &lost));
    report.push_str(&about_losses(&locked, &lost));
    progress.suspend(|| say(report.trim_end()));

    progress.set_message("writing the records");
    let mut out = BufWriter::with_capacity(256 << 10, io::stdout().lock());
    for (key, value, ttl_ms) in found.records() {
        serde_json::to_writer(&mut out, &Record { ttl_ms, ..Record::new(key, value) })?;
        out.write_all(b"\n")?;
    }
    out.flush()?;
    Ok(found.len())
}

/// Says how far a group got, and which slots are missing.
fn about_group(group: GroupId, found: &SalvagedGroup<Machine>) -> String {
    let name = if group == SHARDMASTER { " (shardmaster)" } else { "" };
    let from = nodes(&found.nodes);
    let last = found.end.0.saturating_sub(1);
    let heard = found.heard_end.0.saturating_sub(1);
    let mut line = format!("group {}{name}, from {from}: ", group.0);
    let _written = match (last, heard) {
        (0, 0) => write!(line, "no entries"),
        (0, _) => write!(line, "nothing, of {heard} slots that these nodes had heard of"),
        _ if last == heard => write!(line, "up to slot {last}, the last one that these nodes had heard of"),
        _ => write!(line, "up to slot {last}, of {heard} that these nodes had heard of"),
    };
    let missing = found.missing.iter().map(|slots| inclusive(slots.start, slots.end));
    let missing: Vec<String> = missing.map(|slots| range(&slots)).collect();
    if !missing.is_empty() {
        let _written = write!(line, "; missing: {}", missing.join(", "));
    }
    if found.is_complete {
        line.push_str("; nothing acknowledged is missing, since these nodes are a majority");
    }
    if found.is_outvoted {
        line.push_str("; this state differed from the majority's, so it may have wrong values");
    }
    if found.is_disputed {
        line.push_str("; the replicas differed, so this state may have wrong values: salvage each by itself, and compare");
    }
    if !found.skipped.is_empty() && !found.is_complete {
        let _written = write!(
            line,
            "; left out: {}, whose state differed from the majority's but may be newer, so also salvage it by itself",
            nodes(&found.skipped)
        );
    }
    line + "\n"
}

/// Says whether writes are lost. `is_complete` covers only `groups`, and the lost nodes may have had other ones.
fn about_cluster(is_complete: bool, groups: &[(GroupId, Generation)], lost: &[LostShard]) -> &'static str {
    let has_master = groups.iter().any(|(group, _)| *group == SHARDMASTER);
    let is_here = |owner: GroupRef| groups.contains(&(owner.group, owner.generation));
    let has_owners = lost.iter().all(|shard| shard.owner.is_some_and(is_here));
    if is_complete && has_master && has_owners { NOTHING_LOST } else { LOST }
}

/// Says which keys and shards are uncertain or lost.
fn about_losses(locked: &[Vec<u8>], lost: &[LostShard]) -> String {
    let mut text = String::new();
    if !locked.is_empty() {
        let keys = plural(locked.len() as u64, "key");
        let _written = writeln!(
            text,
            "{keys} locked by transactions that may have been committed or not; the records have the values from before:"
        );
        for key in locked {
            let _written = writeln!(text, "  {}", quoted(key));
        }
    }
    let mut alike: BTreeMap<_, Vec<u64>> = BTreeMap::new();
    for LostShard { shard, used, owner, nodes } in lost {
        alike.entry((*used, *owner, nodes)).or_default().push(u64::from(shard.0));
    }
    for ((used, owner, members), shards) in alike {
        let _written = match used {
            None => write!(text, "no copy found: {}", numbers("shard", &shards)),
            Some(used) => {
                write!(
                    text,
                    "only an older copy found, in group {}: {}",
                    used.group.0,
                    numbers("shard", &shards)
                )
            }
        };
        if let Some(owner) = owner {
            let _written = write!(text, "; last in group {}", owner.group.0);
        }
        if !members.is_empty() {
            let _written = write!(text, ", on {}", nodes(members));
        }
        text.push('\n');
    }
    text
}

/// Formats a count with its noun: `1 key`, `2 keys`.
fn nodes(nodes: &[NodeId]) -> String {
    numbers("node", &nodes.iter().map(|node| u64::from(node.0)).collect::<Vec<_>>())
}

/// Formats ascending numbers with their noun: `shard 7`, `shards 1-3, 7`.
fn numbers(noun: &str, numbers: &[u64]) -> String {
    let mut ranges: Vec<RangeInclusive<u64>> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some(last) if *last.end() + 1 == *number => *last = *last.start()..=*number,
            _ => ranges.push(*number..=*number),
        }
    }
    let ranges: Vec<String> = ranges.iter().map(range).collect();
    format!("{noun}{} {}", if numbers.len() == 1 { "" } else { "s" }, ranges.join(", "))
}

fn inclusive(start: Slot, end: Slot) -> RangeInclusive<u64> {
    start.0..=end.0.saturating_sub(1)
}

fn range(range: &RangeInclusive<u64>) -> String {
    match range.start() == range.end() {
        true => range.start().to_string(),
        false => format!("{}-{}", range.start(), range.end()),
    }
}

fn quoted(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("\"{}\"", key.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use shardmaster::ids::ShardId;

    use super::*;

    #[test]
    fn a_group_report_lists_missing_slots() {
        let about = |end, heard_end, missing: &[(u64, u64)]| {
            let missing = missing.iter().map(|(start, end)| Slot(*start)..Slot(*end)).collect();
            let nodes = vec![NodeId(3)];
            let end = Slot(end);
            let heard_end = Slot(heard_end);
            let is_complete = end == heard_end && end > Slot(1);
            let found = SalvagedGroup {
                state: None,
                nodes,
                end,
                heard_end,
                missing,
                is_complete,
                is_outvoted: false,
                is_disputed: false,
                skipped: Vec::new(),
            };
            about_group(GroupId(1), &found)
        };
        assert_eq!(about(1, 1, &[]), "group 1, from node 3: no entries\n");
        assert_eq!(
            about(8, 8, &[]),
            "group 1, from node 3: up to slot 7, the last one that these nodes had heard of; \
             nothing acknowledged is missing, since these nodes are a majority\n"
        );
        assert_eq!(
            about(8, 12, &[(4, 5), (8, 12)]),
            "group 1, from node 3: up to slot 7, of 11 that these nodes had heard of; missing: 4, 8-11\n"
        );
    }

    #[test]
    fn a_replica_that_was_left_out_and_a_dispute_are_named() {
        let found = SalvagedGroup {
            state: None,
            nodes: vec![NodeId(5)],
            end: Slot(10),
            heard_end: Slot(10),
            missing: Vec::new(),
            is_complete: false,
            is_outvoted: false,
            is_disputed: false,
            skipped: vec![NodeId(1)],
        };
        assert!(about_group(GroupId(1), &found).contains("left out: node 1,"));
        let disputed = SalvagedGroup { is_disputed: true, ..found };
        assert!(about_group(GroupId(1), &disputed).contains("the replicas differed"));
    }

    #[test]
    fn a_group_without_any_replica_here_is_a_loss() {
        let groups = [0, 1, 2].map(|group| (GroupId(group), Generation(1)));
        let owner = Some(GroupRef { group: GroupId(2), generation: Generation(1) });
        let lost = [LostShard { shard: ShardId(0), used: None, owner, nodes: Vec::new() }];
        assert_eq!(about_cluster(true, &groups, &[]), NOTHING_LOST);
        assert_eq!(about_cluster(true, &groups[..2], &lost), LOST);
        assert_eq!(about_cluster(true, &groups[1..], &[]), LOST);
        assert!(about_cluster(false, &groups, &[]).contains("only in part"));
    }

    #[test]
    fn shards_are_reported_together_if_the_same_nodes_may_have_them() {
        let group = |group| Some(GroupRef { group: GroupId(group), generation: Generation(1) });
        let lost = |shard, used, nodes: &[u32]| LostShard {
            shard: ShardId(shard),
            used,
            owner: group(7),
            nodes: nodes.iter().map(|node| NodeId(*node)).collect(),
        };
        let lost =
            [lost(1, None, &[4, 5]), lost(2, None, &[4, 5]), lost(3, group(1), &[]), lost(9, None, &[4, 5])];
        let text = about_losses(&[b"a\nb".to_vec(), vec![0xff]], &lost);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].starts_with("2 keys locked by transactions"));
        assert_eq!(
            lines[1..],
            [
                "  \"a\\nb\"",
                "  \"\\xff\"",
                "no copy found: shards 1-2, 9; last in group 7, on nodes 4-5",
                "only an older copy found, in group 1: shard 3; last in group 7"
            ]
        );
    }
}
