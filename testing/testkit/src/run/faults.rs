//! Carries out the events of a plan. At the end, all faults are healed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use paxos::ids::NodeId;
use paxos::invariants::Violation;
use runtime::fs::sim::SimFs;
use simulated::World;
use testcluster::{FaultKind, InForce, Supervisor};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wire::v1::StatusRequest;

use super::cluster::Cluster;
use crate::observation::Observation;
use crate::plan::{Action, Event, Network, Plan, Target};

/// Interval between checks for nodes that have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time for which a node stays down if it ended by itself or couldn't start.
pub(super) const REVIVES_AFTER: Duration = Duration::from_millis(300);
/// Maximum time from the last fault until the nodes serve.
const SERVE_WITHIN: Duration = Duration::from_secs(10);
/// Reasons why a node may end although no fault in force ends it. It reached a step of a transaction before
/// it was notified that this fault was healed; a sync failed late; or its disk was full.
const EXPECTED: [&str; 3] = ["told to end", "injected EIO", "no storage space"];
/// The faults of the whole network have lower numbers than this. They last until the calm.
const FIRST_EVENT: u64 = 3;

/// Maximum time until a node notices that its disk is an older copy. All other nodes are up and can tell it.
const NOTICED_WITHIN: Duration = Duration::from_secs(3);
const ASK_PAUSE: Duration = Duration::from_millis(100);
/// After this time without a fault, the other nodes have received all earlier messages of a node.
const DELIVERY_TIME: Duration = Duration::from_secs(1);
/// Part of the condition of a node that has noticed that its disk is an older copy.
const IS_OLDER: &str = "older copy";

pub(super) struct Faults<'a> {
    plan: &'a Plan,
    world: &'a World,
    cluster: &'a Arc<Cluster>,
    supervisor: &'a mut Supervisor,
    in_force: InForce,
    next_fault: u64,
    /// When the faults end, in ms. Faults that aren't listed last until the calm.
    ends_ms: BTreeMap<u64, u64>,
    /// Older copies of disks, by node. After the last fault, the nodes are started from them.
    copies: BTreeMap<u32, SimFs>,
}

impl<'a> Faults<'a> {
    pub(super) fn new(
        plan: &'a Plan,
        world: &'a World,
        cluster: &'a Arc<Cluster>,
        supervisor: &'a mut Supervisor,
    ) -> Faults<'a> {
        let Network { lost, doubled, reordered, .. } = plan.network;
        let percent = |percent: u64| u32::try_from(percent).unwrap_or(100);
        let of_network = [
            FaultKind::Lossy(percent(lost)),
            FaultKind::Doubled(percent(doubled)),
            FaultKind::Shuffled(percent(reordered)),
        ];
        let in_force = (0..).zip(of_network).collect();
        let next_fault = FIRST_EVENT;
        let (ends_ms, copies) = Default::default();
        Faults { plan, world, cluster, supervisor, in_force, next_fault, ends_ms, copies }
    }

    /// Runs until all faults are over, or until a violation. Returns the time of the end, in µs.
    pub(super) async fn run(mut self) -> u64 {
        let mut events = self.plan.events.iter().peekable();
        let mut skips = self.plan.skips().into_iter().peekable();
        let mut next_poll = Instant::now();
        let calm_ms = self.plan.calm_ms;
        while self.now_ms() < calm_ms && self.cluster.observer.violation().is_none() {
            while let Some(event) = events.next_if(|event| event.at_ms <= self.now_ms()) {
                self.begin(event);
            }
            let now_ms = self.now_ms();
            if self.plan.network.lost > 0 || self.in_force.range(FIRST_EVENT..).next().is_some() {
                self.cluster.observer.observe(&Observation::Disturbed);
            }
            let has_skipped = skips.peek().is_some_and(|(at_ms, _)| *at_ms <= now_ms);
            while let Some((_, by_ms)) = skips.next_if(|(at_ms, _)| *at_ms <= now_ms) {
                self.cluster.skip(self.world, Duration::from_millis(by_ms));
            }
            self.end(|number, ends_ms| ends_ms.get(&number).is_some_and(|ends_ms| *ends_ms <= now_ms));
            self.restart_ended();
            // The interval would grow with each skip otherwise.
            if !has_skipped {
                next_poll += POLL_INTERVAL;
            }
            let next_event = events.peek().map_or(calm_ms, |event| event.at_ms.min(calm_ms));
            let next_event = skips.peek().map_or(next_event, |(at_ms, _)| next_event.min(*at_ms));
            let next_event = self.cluster.began + Duration::from_millis(next_event);
            sleep_until(next_poll.min(next_event)).await;
        }
        self.calm_down().await;
        self.cluster.now_us()
    }

    fn now_ms(&self) -> u64 {
        self.cluster.now_us() / 1_000
    }

    fn begin(&mut self, event: &Event) {
        let Event { action, lasts_ms, .. } = event;
        self.cluster.observer.trace_line(|| format!("---- {event}"));
        let node = |target: &Target| match target {
            Target::Node(node) => *node,
            Target::Leader(group) => self.cluster.observer.leader(*group).map_or(1, |node| node.0),
        };
        let side = |nodes: &Vec<u32>| nodes.iter().copied().collect();
        let kinds = match action {
            Action::Crash(whom) => {
                whom.iter().map(node).collect::<BTreeSet<_>>().into_iter().map(FaultKind::Crash).collect()
            }
            Action::Pause(target) => vec![FaultKind::Pause(node(target))],
            Action::CrashAt(target, step) => vec![FaultKind::CrashAt(node(target), step.clone())],
            Action::FailSync(target) => vec![FaultKind::FailSync(node(target))],
            Action::Stall(target) => vec![FaultKind::StallDisk(node(target))],
            Action::Fill(target) => vec![FaultKind::FillDisk(node(target), 0)],
            Action::Drift(target, ppm) => {
                vec![FaultKind::SkewClock(node(target), i32::try_from(*ppm).unwrap_or(0))]
            }
            Action::Cut(a, b) => vec![FaultKind::Sever(side(a), side(b))],
            Action::OneWay { from, to } => vec![FaultKind::OneWay { from: *from, to: *to }],
            Action::Clog { from, to } => vec![FaultKind::Clog { from: *from, to: *to }],
            Action::Slow { a, b, delay_ms } => {
                vec![FaultKind::Slow { a: *a, b: *b, delay: Duration::from_millis(*delay_ms) }]
            }
            Action::Move { .. }
            | Action::Join(_)
            | Action::Leave(_)
            | Action::Members(..)
            | Action::Replace { .. } => {
                self.cluster.observer.observe(&Observation::Disturbed);
                return self.cluster.order(action);
            }
            Action::Jump(target, ms) => {
                let by = Duration::from_millis(*ms);
                self.world.machine(node(target)).jump_clock(by);
                self.cluster.observer.count(|figures| figures.jumps += 1);
                return self.cluster.observer.observe(&Observation::Jumped { by });
            }
            // `run` has the times of all skips.
            Action::Skip(_) => return,
            Action::Heal => return self.end(|number, _| number >= FIRST_EVENT),
            Action::Restore(target) => {
                let node = node(target);
                self.copies.insert(node, self.world.machine(node).copy_disk());
                return;
            }
        };
        for kind in &kinds {
            self.count(kind);
            self.in_force.insert(self.next_fault, kind.clone());
            self.ends_ms.extend(lasts_ms.map(|lasts| (self.next_fault, self.now_ms() + lasts)));
            self.next_fault += 1;
        }
        self.supervisor.follow(&self.in_force);
        for kind in kinds {
            if let FaultKind::Crash(node) = kind {
                self.cluster.observer.observe(&Observation::Crashed { node: NodeId(node) });
            }
        }
    }

    fn count(&self, kind: &FaultKind) {
        self.cluster.observer.count(|figures| match kind {
            FaultKind::Crash(_) => figures.crashes += 1,
            FaultKind::FailSync(_) => {
                figures.crashes += 1;
                figures.disk_faults += 1;
            }
            FaultKind::StallDisk(_) | FaultKind::FillDisk(..) => figures.disk_faults += 1,
            FaultKind::Sever(..) | FaultKind::OneWay { .. } | FaultKind::Clog { .. } => {
                figures.partitions += 1;
            }
            _ => {}
        });
    }

    fn end(&mut self, is_over: impl Fn(u64, &BTreeMap<u64, u64>) -> bool) {
        let Faults { in_force, ends_ms, cluster, .. } = self;
        in_force.retain(|number, kind| {
            let stays = !is_over(*number, ends_ms);
            if !stays {
                cluster.observer.trace_line(|| format!("---- over: {kind}"));
            }
            stays
        });
        self.supervisor.follow(&self.in_force);
    }

    /// Restarts nodes that ended. A node that ended without a reason violates P10.
    fn restart_ended(&mut self) {
        for (node, why) in self.supervisor.look() {
            self.cluster.observer.trace_line(|| format!("---- node {node}: {why}"));
            let is_hit = |by: fn(&FaultKind) -> bool| {
                self.in_force.values().any(|kind| by(kind) && kind.nodes() == [node])
            };
            if is_hit(|kind| matches!(kind, FaultKind::CrashAt(..))) {
                self.cluster.observer.count(|figures| figures.crashes += 1);
            }
            let is_expected = self.supervisor.is_to_end(node)
                || is_hit(|kind| matches!(kind, FaultKind::FillDisk(..)))
                || EXPECTED.iter().any(|reason| why.contains(reason));
            if !is_expected {
                let detail = format!("node {node} ended by itself: {why}");
                self.cluster.observer.violated(Violation { property: "P10", detail });
            }
        }
    }

    // ------------------------------------------------------------------------------------------ the calm

    async fn calm_down(&mut self) {
        self.cluster.observer.trace_line(|| "---- calm".to_string());
        self.end(|_, _| true);
        self.until_all_serve().await;
        for (node, copy) in std::mem::take(&mut self.copies) {
            self.start_from(node, copy).await;
            self.until_all_serve().await;
        }
    }

    async fn until_all_serve(&mut self) {
        let deadline = Instant::now() + SERVE_WITHIN;
        loop {
            self.restart_ended();
            if self.supervisor.unsettled().is_empty() || Instant::now() > deadline {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts a node from an older copy of its disk, as if by mistake. Either the node notices this, stops
    /// voting, and gets its newest disk back; or the copy lacks nothing, and the node continues.
    async fn start_from(&mut self, node: u32, copy: SimFs) {
        self.cluster.observer.count(|figures| figures.copies += 1);
        sleep(DELIVERY_TIME).await;
        let newest = self.replace_disk(node, copy);
        if self.is_noticed(node).await {
            self.cluster
                .observer
                .trace_line(|| format!("---- node {node} knows that its disk is an older copy"));
            self.cluster.observer.count(|figures| figures.noticed += 1);
            self.replace_disk(node, newest);
        }
    }

    fn replace_disk(&mut self, node: u32, disk: SimFs) -> SimFs {
        let machine = self.world.machine(node);
        let before = self.supervisor.crash_and(node, || machine.replace_disk(disk));
        self.cluster.observer.observe(&Observation::Crashed { node: NodeId(node) });
        self.cluster.observer.observe(&Observation::Replaced { node: NodeId(node) });
        before
    }

    async fn is_noticed(&self, node: u32) -> bool {
        let address = &self.cluster.endpoints[node as usize - 1];
        let access = &self.cluster.access;
        let deadline = Instant::now() + NOTICED_WITHIN;
        while Instant::now() < deadline {
            let asking = async {
                let mut admin = client::admin(address, ASK_PAUSE, access).await.ok()?;
                Some(admin.status(StatusRequest {}).await.ok()?.into_inner().condition)
            };
            if let Ok(Some(condition)) = timeout(ASK_PAUSE, asking).await
                && condition.contains(IS_OLDER)
            {
                return true;
            }
            sleep(ASK_PAUSE).await;
        }
        false
    }
}
