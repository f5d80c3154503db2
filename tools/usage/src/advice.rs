//! Advice with its evidence. A claim that something is unused needs a covered day, which includes the nightly jobs.

use cmdline::output::{human_bytes, plural, quoted};
use serde::Serialize;
use wire::v1::{Tenant, UsageResponse};

use crate::counters::{Calls, Counter, Storage};
use crate::dates;
use crate::node::NodeTotals;
use crate::table::{grouped, percent, printable};
use crate::totals::Totals;

/// Minimum time and coverage for a claim that something is unused.
const EVIDENCE_MS_MIN: i64 = 86_400_000;
const COVERAGE_MIN: f64 = 0.9;
/// The peaks of an underused node stay below this share.
const UNDERUSED: f64 = 0.2;
/// A quota or a node is nearly full above this share.
const HIGH: f64 = 0.8;
/// A quota is hardly used below this share.
const LOW: f64 = 0.1;
/// A hot shard has this multiple of the mean load.
const HOT: f64 = 10.0;
/// Minimum number of calls of a hot shard.
const HOT_CALLS_MIN: u64 = 100;

/// A finding.
#[derive(Debug, Serialize)]
pub struct Advice {
    /// The stable name of its rule.
    pub rule: &'static str,
    /// The tenant, node or shard, or `cluster`.
    pub subject: String,
    /// The finding with its evidence.
    pub text: String,
}

impl Advice {
    fn new(rule: &'static str, subject: &str, text: &str) -> Advice {
        Advice { rule, subject: subject.to_owned(), text: printable(text.as_bytes()) }
    }
}

pub(crate) fn all(totals: &Totals) -> Vec<Advice> {
    let stored = totals.state.stored();
    let tenants = totals
        .state
        .tenants
        .iter()
        .flat_map(|it| of_tenant(totals, it, stored.get(&*it.name).copied().unwrap_or_default()));
    tenants.chain(overcommitted(totals)).chain(hot_shards(totals)).chain(underused_nodes(totals)).collect()
}

/// Describes an observation, if it is long and complete enough.
fn evidence(ms: i64, coverage: f64) -> Option<String> {
    (ms >= EVIDENCE_MS_MIN && coverage >= COVERAGE_MIN)
        .then(|| format!("in {} ({} covered)", dates::length(ms), percent(coverage)))
}

fn of_tenant(totals: &Totals, tenant: &Tenant, stored: Storage) -> Vec<Advice> {
    let name = &tenant.name;
    let mut advice = Vec::new();
    let mut say =
        |rule, text: String| advice.push(Advice::new(rule, name, &format!("tenant {name:?} {text}")));
    let observed = totals
        .tenants
        .get(name)
        .and_then(|it| Some((it.peak, evidence(totals.period.end_ms - it.first_ms, totals.coverage())?)));
    let mut check = |limit: Option<u64>, used: fn(Storage) -> u64, amount: fn(u64) -> String| {
        let Some(limit) = limit.filter(|limit| *limit > 0) else { return };
        let share = |storage| used(storage) as f64 / limit as f64;
        let whole = amount(limit);
        if share(stored) > HIGH {
            say("quota_high", format!("uses {} of its {whole}", percent(share(stored))));
        } else if let Some((peak, evidence)) = observed.as_ref().filter(|(peak, _)| share(*peak) < LOW) {
            say("quota_low", format!("used at most {} of its {whole} {evidence}", percent(share(*peak))));
        }
    };
    let keys = |keys| format!("{} key{}", grouped(keys), if keys == 1 { "" } else { "s" });
    check(tenant.max_keys, |storage| storage.keys, keys);
    check(tenant.max_bytes, |storage| storage.bytes, human_bytes);
    let load = totals.load(|node| node.tenants.get(name));
    for (kind, limit, used) in [
        ("read", tenant.read_rate, load.rates.read_units),
        ("write", tenant.write_rate, load.rates.write_units),
    ] {
        if let Some(limit) = limit.filter(|limit| used > HIGH * *limit as f64) {
            say(
                "quota_high",
                format!(
                    "uses {} of its {kind} rate of {} on average",
                    percent(used / limit as f64),
                    grouped(limit)
                ),
            );
        }
    }
    if let Some((_, evidence)) = observed.filter(|_| load.counts == Calls::default() && totals.secondary == 0)
    {
        say("idle_tenant", format!("had no requests {evidence}, and stores {}", human_bytes(stored.bytes)));
    }
    advice
}

fn overcommitted(totals: &Totals) -> Option<Advice> {
    let current = totals.nodes.values().filter(|node| node.present.end == totals.period.end_ms);
    let memory: f64 = current
        .map(|node| Some(node.last.as_ref()?.state_bytes_max as f64).filter(|max| *max > 0.0))
        .sum::<Option<_>>()?;
    let replicas = totals.state.groups().values().map(|(_, replica)| replica.voters.len() as u64).max()?;
    let quotas =
        totals.state.tenants.iter().filter_map(|tenant| tenant.max_bytes).fold(0, u64::saturating_add);
    let text = format!(
        "the size limits add up to {}; with {}, that exceeds the nodes' {} of limits.state",
        human_bytes(quotas),
        plural(replicas, "replica"),
        human_bytes(memory as u64)
    );
    (quotas as f64 * replicas as f64 > memory).then(|| Advice::new("overcommitted", "cluster", &text))
}

fn hot_shards(totals: &Totals) -> Vec<Advice> {
    let shards: Vec<_> =
        totals.owners.keys().map(|id| (*id, totals.load(|node| node.shards.get(id)).counts)).collect();
    let mut advice = Vec::new();
    let counters: [(Counter<u64>, _); 2] = [(|it| it.writes, "writes"), (|it| it.reads, "reads")];
    for (count, noun) in counters {
        let sum: f64 = shards.iter().map(|(_, calls)| count(calls) as f64).sum();
        for (id, calls) in &shards {
            let share = count(calls) as f64 / sum;
            let multiple = share * shards.len() as f64;
            if count(calls) >= HOT_CALLS_MIN && multiple >= HOT {
                let key = totals
                    .hottest_key(*id)
                    .map(|key| format!("; its hottest key is {}", quoted(key)))
                    .unwrap_or_default();
                let text = format!(
                    "shard {id} takes {} of all {noun}, {multiple:.0} times the mean{key}",
                    percent(share)
                );
                advice.push(Advice::new("hot_shard", &format!("s{id}"), &text));
            }
        }
    }
    advice
}

/// At most one node is called removable, because its removal changes the evidence for all others.
fn underused_nodes(totals: &Totals) -> Vec<Advice> {
    let mut answers: Vec<&UsageResponse> = totals.state.nodes.iter().collect();
    answers.sort_by_key(|answer| answer.replicas.len());
    let mut advice = Vec::new();
    let mut has_removable = false;
    for answer in answers {
        let name = format!("n{}", answer.node);
        let node = &totals.nodes[&answer.node];
        let low = peaks(node).filter(|peaks| peaks.iter().all(|peak| *peak < UNDERUSED));
        let Some(([memory, busy], evidence)) = low.zip(evidence(node.present_ms(), node.coverage())) else {
            continue;
        };
        let (rule, step) = match need_for(answer, totals) {
            Some(need) => ("underused_node", format!("keep it, because {need}")),
            None if has_removable => ("underused_node", "measure again after removing one node".to_owned()),
            None => {
                has_removable = true;
                ("removable_node", "it can be removed, since the others have room".to_owned())
            }
        };
        let text = format!(
            "{name} peaked at {} of its memory and {} busy time {evidence}; {step}",
            percent(memory),
            percent(busy)
        );
        advice.push(Advice::new(rule, &name, &text));
    }
    advice
}

/// The reason to keep a node. It can go only if each of its replicas finds another node in the same zone.
fn need_for(answer: &UsageResponse, totals: &Totals) -> Option<String> {
    let others = || totals.state.nodes.iter().filter(|other| other.node != answer.node);
    let in_zone = || others().filter(|other| other.zone == answer.zone);
    let has_room = |other: &&UsageResponse| {
        let peaks = peaks(&totals.nodes[&other.node]);
        other.state_bytes_max >= answer.state_bytes_max / 2
            && peaks.is_some_and(|peaks| peaks.iter().all(|peak| peak + 2.0 * UNDERUSED < HIGH))
    };
    let suffice = |nodes: Vec<&UsageResponse>| {
        !nodes.is_empty()
            && answer.replicas.iter().all(|it| nodes.iter().any(|other| !it.voters.contains(&other.node)))
    };
    let needs = [
        (is_secondary(totals), "the secondary of a mirror must be able to take over".to_owned()),
        (
            totals.secondary > 0,
            "the cluster was a secondary without clients for a part of that time".to_owned(),
        ),
        (
            !totals.state.silent.is_empty() || totals.exact_ms != Some(totals.period.end_ms),
            "the last sample lacks a node or a shard".to_owned(),
        ),
        (!suffice(others().collect()), "replication needs it".to_owned()),
        (!suffice(in_zone().collect()), format!("zone {:?} needs it", answer.zone)),
        (!suffice(in_zone().filter(has_room).collect()), "the other nodes have too little room".to_owned()),
    ];
    needs.into_iter().find_map(|(holds, need)| holds.then_some(need))
}

/// The peaks of memory and busy time.
fn peaks(node: &NodeTotals) -> Option<[f64; 2]> {
    Some([node.memory_peak?, node.busy_peak()?])
}

fn is_secondary(totals: &Totals) -> bool {
    totals.state.nodes.iter().any(|node| node.secondary)
}
