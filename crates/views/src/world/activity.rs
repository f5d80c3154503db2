//! The activity of clients: keys that expire, locks, watches, and the newest snapshot.
//!
//! A snapshot closes a group for milliseconds, which only the trace shows. Under load the trace leaves out most slots,
//! so the nodes also report the snapshots that their groups keep.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::event::{Activity, Expiring, Request, Watched};
use crate::nodes::Nodes;
use crate::picture::{self, Snapshot, SnapshotPart};
use crate::states::SnapshotState;
use crate::states::StepKind;

/// Maximum number of rows in a list.
const SHOWN: usize = 8;
/// Maximum number of nodes and of groups that are remembered.
const KEPT_MAX: usize = 1000;
/// How long a snapshot is shown after the last sign of it.
const SHOWN_US: u64 = 60_000_000;
/// By this time, a node has reported a snapshot that its group keeps.
const REPORTED_US: u64 = 2_000_000;

/// The newest reports of all nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Activities {
    by_node: BTreeMap<u32, Activity>,
    /// The id of the newest snapshot, and its steps in each group.
    snapshot: String,
    steps: BTreeMap<u32, Steps>,
}

/// The times at which a leader proposed the entries of a snapshot.
#[derive(Clone, Copy, Debug, Default)]
struct Steps {
    closed: Option<u64>,
    opened: Option<u64>,
    is_released: bool,
    /// The time of the last sign of the snapshot.
    seen: u64,
}

impl Activities {
    pub(super) fn reported(&mut self, t: u64, node: u32, activity: &Activity) {
        let before = self.by_node.remove(&node).unwrap_or_default().snapshots;
        let ended = before.iter().filter(|it| it.0 == self.snapshot && !activity.snapshots.contains(it));
        let begun = activity.snapshots.iter().filter(|it| !before.contains(it));
        for (id, group) in ended.chain(begun).collect::<Vec<_>>() {
            self.see(t, id, *group);
        }
        if self.by_node.len() < KEPT_MAX {
            self.by_node.insert(node, activity.clone());
        }
    }

    /// Notes a request if it is a step of a snapshot.
    pub(super) fn proposed(&mut self, t: u64, group: u32, request: &Request) {
        let Some(step) = request.to_step() else { return };
        let is_current = !step.name.is_empty() && step.name == self.snapshot;
        if step.kind != StepKind::CloseSnapshot && !is_current {
            return;
        }
        let steps = self.see(t, &step.name, group);
        match step.kind {
            StepKind::CloseSnapshot => steps.closed = steps.closed.or(Some(t)),
            StepKind::OpenSnapshot => steps.opened = steps.opened.or(Some(t)),
            StepKind::ReleaseSnapshot => steps.is_released = true,
            _ => {}
        }
    }

    fn see(&mut self, t: u64, id: &str, group: u32) -> &mut Steps {
        if self.snapshot != id || self.steps.len() > KEPT_MAX {
            id.clone_into(&mut self.snapshot);
            self.steps.clear();
        }
        let steps = self.steps.entry(group).or_default();
        steps.seen = t;
        steps
    }

    /// `None` if nothing is going on.
    pub(super) fn picture(&self, nodes: &Nodes, t: u64) -> Option<picture::Activity> {
        let running = self.by_node.iter().filter(|(node, _)| nodes.runs_now(**node));
        let reports: Vec<&Activity> = running.map(|(_, report)| report).collect();
        let picture = picture::Activity {
            expiring: expiring(&reports),
            watchers: reports.iter().map(|report| report.watchers).fold(0, u64::saturating_add),
            watched: watched(&reports),
            snapshot: self.snapshot(&reports, t),
        };
        (picture != picture::Activity::default()).then_some(picture)
    }

    fn snapshot(&self, reports: &[&Activity], t: u64) -> Option<Snapshot> {
        let kept = reports.iter().flat_map(|report| &report.snapshots);
        let kept: Vec<u32> = kept.filter(|(id, _)| *id == self.snapshot).map(|(_, group)| *group).collect();
        let seen = self.steps.values().map(|steps| steps.seen).max()?;
        let began = self.steps.values().filter_map(|steps| steps.closed).min().unwrap_or(0);
        let groups = self.steps.iter().map(|(group, steps)| {
            let is_recent = |at: Option<u64>| at.is_some_and(|at| t.saturating_sub(at) < REPORTED_US);
            let state = if steps.is_released {
                SnapshotState::Released
            } else if kept.contains(group) || is_recent(steps.opened) {
                SnapshotState::Kept
            } else if is_recent(steps.closed) {
                SnapshotState::Closed
            } else {
                SnapshotState::Released
            };
            let closed_us =
                steps.closed.zip(steps.opened).map(|(from, to)| (from - began, to.max(from) - began));
            SnapshotPart { group: *group, state, closed_us }
        });
        let is_shown = !kept.is_empty() || t.saturating_sub(seen) < SHOWN_US;
        is_shown.then(|| Snapshot { id: self.snapshot.clone(), groups: groups.collect() })
    }
}

/// Locks come first. Around an election, two nodes may report the same key.
fn expiring(reports: &[&Activity]) -> Vec<Expiring> {
    let all = reports.iter().flat_map(|report| &report.expiring);
    let distinct: BTreeMap<_, _> = all.map(|it| ((&it.key, it.version), it)).collect();
    let mut keys: Vec<&Expiring> = distinct.into_values().collect();
    keys.sort_by_key(|it| it.holder.is_empty().then_some(it.ttl_s));
    keys.into_iter().take(SHOWN).cloned().collect()
}

fn watched(reports: &[&Activity]) -> Vec<Watched> {
    let mut sums: BTreeMap<(&String, bool), u64> = BTreeMap::new();
    for watched in reports.iter().flat_map(|report| &report.watched) {
        let sum = sums.entry((&watched.key, watched.prefix)).or_default();
        *sum = sum.saturating_add(watched.watchers);
    }
    let all =
        sums.into_iter().map(|((key, prefix), watchers)| Watched { key: key.clone(), prefix, watchers });
    let mut all: Vec<Watched> = all.collect();
    all.sort_by_key(|watched| Reverse(watched.watchers));
    all.truncate(SHOWN);
    all
}
