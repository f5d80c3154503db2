//! Carries out the events of a plan. At the end, all faults are healed, and an operator removes the lost nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use paxos::ids::NodeId;
use paxos::invariants::Violation;
use runtime::fs::sim::SimFs;
use simulated::{REMOTE, World};
use testcluster::{FaultKind, InForce, Supervisor};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wire::v1::StatusRequest;

use super::cluster::Cluster;
use super::repair;
use crate::layout::Nodes;
use crate::observation::Observation;
use crate::plan::{Action, DEFERRAL_MS_MAX, Event, Network, Plan, Target};

/// Interval between checks for nodes that have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between checks of events that wait for their moment. A step of a move may take no longer.
const DEFERRAL_INTERVAL_MS: u64 = 2;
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
/// Time from the calm until it is known whether the cluster survives without its lost nodes. Commands that were under
/// way have had their effect by then.
const LOSS_JUDGED_AFTER: Duration = Duration::from_secs(2);

pub(super) struct Faults<'a> {
    plan: &'a Plan,
    world: &'a World,
    cluster: &'a Arc<Cluster>,
    supervisor: &'a mut Supervisor,
    in_force: InForce,
    next_fault: u64,
    /// When the faults end, in ms. Faults that aren't listed last until the calm.
    ends_ms: BTreeMap<u64, u64>,
    /// The crashes of lost nodes. Nothing heals them.
    losses: BTreeSet<u64>,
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
        let (ends_ms, losses, copies) = Default::default();
        Faults { plan, world, cluster, supervisor, in_force, next_fault, ends_ms, losses, copies }
    }

    /// Runs until all faults are over, or until a violation. Returns the time of the end, in µs.
    pub(super) async fn run(mut self) -> u64 {
        let mut events = self.plan.events.iter().peekable();
        let mut skips = self.plan.skips().into_iter().peekable();
        let mut next_poll = Instant::now();
        let mut due = Vec::new();
        let calm_ms = self.plan.calm_ms;
        while self.now_ms() < calm_ms && self.cluster.observer.violation().is_none() {
            while let Some(event) = events.next_if(|event| event.at_ms <= self.now_ms()) {
                due.push(event);
            }
            for event in std::mem::take(&mut due) {
                if self.is_deferred(event) {
                    due.push(event);
                } else {
                    self.begin(event);
                }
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
            if !has_skipped && due.is_empty() {
                next_poll += POLL_INTERVAL;
            }
            if !due.is_empty() {
                next_poll = Instant::now() + Duration::from_millis(DEFERRAL_INTERVAL_MS);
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

    /// Whether an event still waits for its moment.
    fn is_deferred(&self, Event { at_ms, action, .. }: &Event) -> bool {
        let layout = || self.cluster.observer.layout();
        let awaits_move = matches!(action, Action::InMove(_)) && !layout().has_move();
        let is_fatal = matches!(action.inner(), Action::Lose(whom) if !layout().survives(&self.nodes(whom)));
        (awaits_move || is_fatal) && self.now_ms() < at_ms + DEFERRAL_MS_MAX
    }

    fn begin(&mut self, event: &Event) {
        let Event { action, lasts_ms, .. } = event;
        let action = action.inner();
        self.cluster.observer.trace_line(|| format!("---- {event}"));
        let node = |target: &Target| self.nodes(&[*target]).first().copied().unwrap_or(1);
        let side = |nodes: &Vec<u32>| nodes.iter().copied().collect();
        let kinds = match action {
            Action::Crash(whom) => self.nodes(whom).into_iter().map(FaultKind::Crash).collect(),
            Action::Pause(target) => vec![FaultKind::Pause(node(target))],
            Action::CrashAt(target, step) => vec![FaultKind::CrashAt(node(target), step.clone())],
            Action::FailSync(target) => vec![FaultKind::FailSync(node(target))],
            Action::Stall(target) => vec![FaultKind::StallDisk(node(target))],
            Action::Fill(target) => vec![FaultKind::FillDisk(node(target), 0)],
            Action::Drift(target, ppm) => {
                vec![FaultKind::SkewClock(node(target), i32::try_from(*ppm).unwrap_or(0))]
            }
            Action::Cut(a, b) => vec![FaultKind::Sever(side(a), side(b))],
            Action::Drop(a, b) => {
                let others = self.nodes(b);
                let links = self
                    .nodes(a)
                    .into_iter()
                    .flat_map(|a| others.iter().flat_map(move |b| [(a, *b), (*b, a)]));
                links.filter(|(from, to)| from != to).map(|(from, to)| FaultKind::Clog { from, to }).collect()
            }
            Action::Lose(whom) => {
                let nodes = self.nodes(whom);
                self.losses.extend((self.next_fault..).take(nodes.len()));
                self.cluster.lost.lock().extend(&nodes);
                nodes.iter().copied().map(FaultKind::Crash).collect()
            }
            Action::Relocate { nodes, rotates } => {
                self.relocate(nodes, *rotates);
                nodes.iter().copied().map(FaultKind::Crash).collect()
            }
            Action::SlowCheckpoints(ms) => return self.set_checkpoint_time(Some(Duration::from_millis(*ms))),
            Action::OneWay { from, to } => vec![FaultKind::OneWay { from: *from, to: *to }],
            Action::Clog { from, to } => vec![FaultKind::Clog { from: *from, to: *to }],
            Action::Slow { a, b, delay_ms } => {
                vec![FaultKind::Slow { a: *a, b: *b, delay: Duration::from_millis(*delay_ms) }]
            }
            Action::Move { .. }
            | Action::Join(_)
            | Action::Leave(_)
            | Action::Members(..)
            | Action::Replace { .. }
            | Action::Remove(_) => {
                self.cluster.damage.lock().removed.extend(action.removed_node());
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
            Action::InMove(_) => unreachable!("an action waits only once"),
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
        self.follow();
        for kind in kinds {
            if let FaultKind::Crash(node) = kind {
                self.cluster.observer.observe(&Observation::Crashed { node: NodeId(node) });
            }
        }
    }

    /// The nodes that these targets mean now.
    fn nodes(&self, targets: &[Target]) -> Nodes {
        let observer = &self.cluster.observer;
        let of_target = |target: &Target| match *target {
            Target::Node(node) => [node].into(),
            Target::Leader(group) => [observer.leader(group).map_or(1, |node| node.0)].into(),
            Target::Group(group) => {
                match observer.layout().groups.into_iter().rfind(|(at, _)| at.group.0 == group) {
                    Some((_, present)) => present.members,
                    None => self.plan.places.get(&group).into_iter().flatten().copied().collect(),
                }
            }
            Target::Clients => [REMOTE].into(),
        };
        targets.iter().flat_map(of_target).collect()
    }

    fn follow(&mut self) {
        self.supervisor.follow(&self.in_force);
        self.cluster.damage.lock().set_faults(&self.in_force);
    }

    /// Rewrites the configurations of all nodes. Each node reads its own when it restarts.
    fn relocate(&mut self, nodes: &[u32], rotates: bool) {
        let mut damage = self.cluster.damage.lock();
        damage.relocations += 1;
        for config in self.cluster.addresses.change(self.plan, nodes, damage.relocations, rotates) {
            self.supervisor.configure(config);
        }
        self.cluster.observer.count(|figures| figures.relocations += nodes.len() as u64);
    }

    fn set_checkpoint_time(&self, time: Option<Duration>) {
        for node in self.cluster.nodes() {
            self.world.machine(node).set_checkpoint_time(time);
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
        let Faults { in_force, ends_ms, losses, cluster, .. } = self;
        in_force.retain(|number, kind| {
            let stays = losses.contains(number) || !is_over(*number, ends_ms);
            if !stays {
                cluster.observer.trace_line(|| format!("---- over: {kind}"));
            }
            stays
        });
        self.follow();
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
        self.set_checkpoint_time(None);
        self.end(|_, _| true);
        self.until_all_serve().await;
        if !self.losses.is_empty() && self.cluster.observer.violation().is_none() {
            self.end_loss().await;
        }
        for (node, copy) in std::mem::take(&mut self.copies) {
            self.start_from(node, copy).await;
            self.until_all_serve().await;
        }
    }

    /// Lets the operator repair the cluster if P25 applies. Otherwise the lost nodes return.
    async fn end_loss(&mut self) {
        sleep(LOSS_JUDGED_AFTER).await;
        let observer = &self.cluster.observer;
        let layout = observer.layout();
        let lost = self.cluster.lost.lock().clone();
        if !layout.survives(&lost) {
            self.cluster.lost.lock().clear();
            self.losses.clear();
            self.end(|_, _| true);
            return self.until_all_serve().await;
        }
        observer.trace_line(|| format!("---- the nodes {lost:?} are lost for good"));
        for group in layout.lost_groups(&lost) {
            observer.observe(&Observation::Lost { group });
            observer.count(|figures| figures.lost_groups += 1);
        }
        repair::run(self.cluster).await;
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
