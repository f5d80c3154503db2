//! `kvmon check`: one report from the canary's rounds and the status of each node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::Client;
use cmdline::failure::{Exit, Failure};
use cmdline::output::{self, Format};
use cmdline::settings::{Flags, Settings};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::sleep;
use wire::v1;

use crate::canary::{self, Canary, Round};
use crate::cluster::{Cluster, Statuses};
use crate::probe::methods::{self, Outcome};

/// Number of rounds per group, and the time between their starts.
const ROUNDS: usize = 10;
const INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of slots by which a replica may lag, as in the alert SynodReplicaBehind.
const LAG_MAX: u64 = 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Healthy,
    Degraded,
    Unavailable,
}

#[derive(Serialize)]
struct Report {
    verdict: Verdict,
    reasons: Vec<String>,
    /// Whether the cluster rejects clients because of its role in a mirror. `groups` is then empty.
    not_primary: bool,
    groups: Vec<GroupReport>,
    nodes: Vec<NodeReport>,
}

/// A group from outside. The times are medians.
#[derive(Serialize)]
struct GroupReport {
    group: u32,
    rounds: usize,
    succeeded: usize,
    write_ms: Option<f64>,
    watch_ms: Option<f64>,
    problem: Option<String>,
}

/// A node from inside.
#[derive(Serialize)]
struct NodeReport {
    node: u32,
    address: String,
    problem: Option<String>,
}

pub(crate) async fn run(flags: &Flags) -> Result<(), Failure> {
    let settings = Settings::load(flags, None)?;
    let spinner = output::spinner().with_message("checking the cluster");
    spinner.enable_steady_tick(Duration::from_millis(200));
    let report = check(&settings).await;
    spinner.finish_and_clear();
    let report = report?;
    let written = match settings.output {
        Format::Json => output::object(&report),
        Format::Text | Format::Raw => output::text(report.text().as_bytes()),
    };
    if report.verdict == Verdict::Healthy { written } else { Err(Failure::silent(Exit::Unavailable)) }
}

async fn check(settings: &Settings) -> Result<Report, Failure> {
    let mut cluster = Cluster::default();
    cluster.configure(settings)?;
    let client = Client::connect(cluster.client_options(settings.timeout)).await?;
    let keys = canary::keys(&client.routing().await, "check");
    let mut groups: JoinSet<_> =
        keys.into_iter().map(|(group, key)| try_group(client.clone(), group.0, key)).collect();
    let (statuses, not_primary) = tokio::join!(cluster.refresh(), is_not_primary(&client));
    if not_primary {
        groups.shutdown().await;
    }
    let mut groups = groups.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
    groups.sort_by_key(|report| report.group);
    client.close().await;
    let statuses = statuses?;
    let mut nodes = Vec::new();
    for (id, status) in &statuses {
        let address = cluster.nodes[id].address.clone();
        let problem = match status {
            Ok(status) => problem_in(status),
            Err(failure) => Some(explain_silence(&address, failure).await),
        };
        nodes.push(NodeReport { node: *id, address, problem });
    }
    Ok(Report::new(not_primary, groups, nodes, &statuses))
}

/// On a secondary, this takes the client's whole timeout, because the client waits for a switchover.
async fn is_not_primary(client: &Client) -> bool {
    let read = client.get(b"_canary/").await;
    read.is_err_and(|error| error.is_not_primary())
}

/// Fails only if this user may not use the key.
async fn try_group(client: Client, group: u32, key: String) -> Result<GroupReport, Failure> {
    let canary = Canary::start(client.clone(), key);
    // A later watch would miss the writes if another check deleted the key meanwhile.
    canary.await_watch().await;
    let mut running = JoinSet::new();
    for _ in 0..ROUNDS {
        sleep(INTERVAL).await;
        running.spawn(Arc::clone(&canary).round());
    }
    let mut rounds = Vec::<Round>::new();
    let mut problem = None;
    for result in running.join_all().await {
        match result {
            Ok(round) => rounds.push(round),
            Err(failure) if failure.exit() == Exit::NotAllowed => return Err(failure),
            Err(failure) => problem = Some(failure.message().to_owned()),
        }
    }
    if !rounds.is_empty() {
        let _best_effort = client.delete(canary.key.as_bytes()).await;
    }
    if rounds.iter().any(|round| round.is_wrong) {
        problem = Some("an answer was outdated".to_owned());
    } else if rounds.iter().any(|round| round.watch.is_none()) {
        problem.get_or_insert_with(|| "the watch didn't report a change in time".to_owned());
    }
    let write_ms = median_ms(rounds.iter().map(|round| round.write).collect());
    let watch_ms = median_ms(rounds.iter().filter_map(|round| round.watch).collect());
    Ok(GroupReport { group, rounds: ROUNDS, succeeded: rounds.len(), write_ms, watch_ms, problem })
}

fn median_ms(mut times: Vec<Duration>) -> Option<f64> {
    times.sort_unstable();
    times.get(times.len() / 2).map(|time| time.as_micros() as f64 / 1000.0)
}

fn problem_in(status: &v1::StatusResponse) -> Option<String> {
    if status.condition != "ok" {
        return Some(format!("reports: {}", status.condition));
    }
    let error = &status.security.as_ref()?.reload_error;
    (!error.is_empty()).then(|| format!("can't reload: {error}"))
}

async fn explain_silence(address: &str, failure: &Failure) -> String {
    match methods::tcp(address).await {
        Outcome::Ok if failure.exit() == Exit::Unavailable => {
            "accepts connections, but doesn't answer".to_owned()
        }
        Outcome::Refused => "refuses connections: its machine is up, but the node doesn't listen".to_owned(),
        Outcome::Timeout | Outcome::Unreachable => format!("can't be reached at {address}"),
        Outcome::Ok | Outcome::Error => format!("can't be asked: {}", failure.message()),
    }
}

/// Judges the majority of each group, including the shardmaster, which the canary can't try.
fn judge_replicas(statuses: &Statuses) -> Vec<(Verdict, String)> {
    let mut groups: BTreeMap<u32, BTreeMap<u32, &v1::ReplicaStatus>> = BTreeMap::from([(0, BTreeMap::new())]);
    for status in statuses.values().flatten() {
        for replica in &status.replicas {
            groups.entry(replica.group).or_default().insert(status.node, replica);
        }
    }
    let judge = |(group, replicas): (u32, BTreeMap<u32, &v1::ReplicaStatus>)| {
        let name = if group == 0 { "the shardmaster".to_owned() } else { format!("group {group}") };
        let newest =
            replicas.values().filter(|replica| replica.leader != 0).max_by_key(|replica| replica.chosen_end);
        let Some(newest) = newest else {
            return Some((Verdict::Unavailable, format!("{name} has no leader")));
        };
        let is_current = |replica: &&&v1::ReplicaStatus| {
            replica.leader != 0
                && replica.catch_up.is_none()
                && replica.applied_end + LAG_MAX >= newest.chosen_end
        };
        let current = newest.voters.iter().filter_map(|voter| replicas.get(voter)).filter(is_current).count();
        let voters = newest.voters.len();
        let risk = if current == voters / 2 + 1 { ", and can't lose another" } else { "" };
        (current < voters)
            .then(|| (Verdict::Degraded, format!("{name} has {current} of {voters} voters{risk}")))
    };
    groups.into_iter().filter_map(judge).collect()
}

impl Report {
    fn new(
        not_primary: bool,
        groups: Vec<GroupReport>,
        nodes: Vec<NodeReport>,
        statuses: &Statuses,
    ) -> Report {
        let mut findings = judge_replicas(statuses);
        for GroupReport { group, succeeded, .. } in groups.iter().filter(|group| group.problem.is_some()) {
            findings.push(match succeeded {
                0 => (Verdict::Unavailable, format!("group {group} fails every round")),
                _ => (Verdict::Degraded, format!("group {group} has a problem")),
            });
        }
        let unwell = nodes.iter().filter(|node| node.problem.is_some());
        findings.extend(unwell.map(|node| (Verdict::Degraded, format!("n{} has a problem", node.node))));
        let verdict = findings.iter().map(|(verdict, _)| *verdict).max().unwrap_or(Verdict::Healthy);
        let reasons = findings.into_iter().map(|(_, reason)| reason).collect();
        Report { verdict, reasons, not_primary, groups, nodes }
    }

    fn text(&self) -> String {
        let outside = self.groups.iter().map(|it| {
            let time = |step, ms: Option<f64>| ms.map(|ms| format!("{step} {ms:.1} ms"));
            let head = format!("group {}  {} of {}", it.group, it.succeeded, it.rounds);
            let cells =
                [Some(head), time("write", it.write_ms), time("watch", it.watch_ms), it.problem.clone()];
            cells.into_iter().flatten().collect::<Vec<_>>().join("  ")
        });
        let skipped = self.not_primary.then(|| "skipped: not the primary of its mirror".to_owned());
        let inside =
            self.nodes.iter().map(|it| format!("n{} {}", it.node, it.problem.as_deref().unwrap_or("ok")));
        let verdict = match self.verdict {
            Verdict::Healthy => "healthy",
            Verdict::Degraded => "degraded:",
            Verdict::Unavailable => "unavailable:",
        };
        let sections = [
            ("from outside", outside.chain(skipped).collect()),
            ("from inside", inside.collect()),
            (verdict, self.reasons.clone()),
        ];
        let indent = format!("\n{:14}", "");
        sections
            .map(|(title, lines)| format!("{title:14}{}", lines.join(&indent)).trim_end().to_owned() + "\n")
            .concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges a shardmaster from the leader and the progress that each answering node reports.
    fn judge(voters: u32, replicas: &[(u32, u64)]) -> Vec<(Verdict, String)> {
        judge_replicas(&statuses(voters, replicas))
    }

    fn statuses(voters: u32, replicas: &[(u32, u64)]) -> Statuses {
        let status = |(node, &(leader, end))| {
            let replica = v1::ReplicaStatus {
                leader,
                chosen_end: end,
                applied_end: end,
                voters: (1..=voters).collect(),
                ..Default::default()
            };
            (node, Ok(v1::StatusResponse { node, replicas: vec![replica], ..Default::default() }))
        };
        (1..).zip(replicas).map(status).collect()
    }

    #[test]
    fn a_voter_that_fetches_a_snapshot_does_not_count() {
        let mut statuses = statuses(5, &[(1, 9); 5]);
        statuses.get_mut(&5).unwrap().as_mut().unwrap().replicas[0].catch_up = Some(Default::default());
        assert_eq!(judge_replicas(&statuses)[0].1, "the shardmaster has 4 of 5 voters");
    }

    #[test]
    fn a_voter_counts_if_it_answers_follows_and_keeps_up() {
        assert_eq!(judge(1, &[(1, 9)]), []);
        assert_eq!(judge(3, &[(1, 2009), (1, 9), (1, 9)]), []);
        let at_risk =
            [(Verdict::Degraded, "the shardmaster has 2 of 3 voters, and can't lose another".to_owned())];
        assert_eq!(judge(3, &[(1, 9), (1, 9)]), at_risk);
        assert_eq!(judge(3, &[(1, 9), (1, 9), (0, 9)]), at_risk);
        assert_eq!(judge(3, &[(1, 2010), (1, 2010), (1, 9)]), at_risk);
        assert_eq!(judge(5, &[(1, 9); 4])[0].1, "the shardmaster has 4 of 5 voters");
        assert_eq!([judge(3, &[(0, 9)])[0].0, judge(3, &[])[0].0], [Verdict::Unavailable; 2]);
    }
}
