//! Starts nodes, and makes them follow the faults in force.
//!
//! The supervisor never waits and has no clock of its own. It only acts when it is called. Starting a node
//! and sending it its faults take time, so the owner of the supervisor must call [`Supervisor::look`]
//! regularly. The driver of a [`crate::TestCluster`] does this, and so does `sim` while it runs a plan.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use client::Access;
use kvserver::config::Config;
use parking_lot::Mutex;
use simulated::{Machine, World};
use tokio::time::{Instant, sleep, timeout};
use wire::client_faults::ClientFaults;
use wire::v1::Faults;

use crate::fault_kind::{FaultKind, InForce, Links, faults_of};
use crate::host::{Host, HostKind};

/// Interval between two checks of nodes that are changing.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a node may take to confirm its faults. After that, they are sent again.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node may take to stop normally. After that it is ended.
const STOP_WITHIN: Duration = Duration::from_secs(10);

/// The state of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// It runs.
    Up,
    /// It is paused.
    Paused,
    /// It was crashed.
    Down,
    /// It ended by itself or couldn't start, for this reason.
    Ended(String),
}

/// The faults that a node has received. After a restart it has none.
#[derive(Clone, Debug)]
enum SentFaults {
    /// The faults are being sent. The next change must wait, or it could overtake this one.
    InFlight,
    /// The node didn't answer, so it may or may not have received them.
    Unknown,
    /// The node has confirmed these faults. The number is the value of `starts` at that time.
    Confirmed(u64, Faults),
}

struct Node {
    config: Config,
    /// `None` if its process or thread couldn't be created.
    host: Option<Box<dyn Host>>,
    /// Number of starts.
    starts: u64,
    sent: Arc<Mutex<SentFaults>>,
    /// Why it ended by itself or couldn't start, and when this was noticed.
    ended: Option<(String, Instant)>,
    /// A fault ends this life of the node at an unknown time.
    is_to_end: bool,
    /// Set while it stops for a restart: the time at which it is ended if it hasn't stopped by then.
    restarts: Option<Instant>,
}

impl Node {
    /// Why it ended. `None` while it runs.
    fn has_ended(&mut self) -> Option<String> {
        match &mut self.host {
            Some(host) => host.ended(),
            None => Some("it was never started".to_string()),
        }
    }

    fn serves(&mut self) -> bool {
        self.host.as_mut().is_some_and(|host| host.serves())
    }

    fn confirmed_faults(&self) -> Option<Faults> {
        match &*self.sent.lock() {
            SentFaults::InFlight | SentFaults::Unknown => None,
            SentFaults::Confirmed(starts, faults) if *starts == self.starts => Some(faults.clone()),
            SentFaults::Confirmed(..) => Some(faults_of(0, &InForce::new())),
        }
    }
}

/// The nodes of a cluster. They end when this is dropped.
pub struct Supervisor {
    place: HostKind,
    access: Access,
    nodes: BTreeMap<u32, Node>,
    in_force: InForce,
    links: Links,
    client_faults: ClientFaults,
    revives_after: Option<Duration>,
}

impl Supervisor {
    /// Starts nodes on simulated machines. A node that ends by itself is started again after `revives_after`.
    pub fn simulated(world: World, configs: Vec<Config>, revives_after: Duration) -> Supervisor {
        Supervisor::start(HostKind::World(world), configs, ClientFaults::in_memory(), Some(revives_after))
    }

    pub(crate) fn start(
        place: HostKind,
        configs: Vec<Config>,
        client_faults: ClientFaults,
        revives_after: Option<Duration>,
    ) -> Supervisor {
        let node = |config: Config| {
            let sent = Arc::new(Mutex::new(SentFaults::Confirmed(0, Faults::default())));
            let (host, starts, ended, is_to_end, restarts) = Default::default();
            (config.node, Node { config, host, starts, sent, ended, is_to_end, restarts })
        };
        let nodes = configs.into_iter().map(node).collect();
        let access = place.access();
        let in_force = InForce::new();
        let links = Links::default();
        let mut supervisor =
            Supervisor { place, access, nodes, in_force, links, client_faults, revives_after };
        supervisor.ids().into_iter().for_each(|id| supervisor.start_node(id));
        supervisor
    }

    fn ids(&self) -> Vec<u32> {
        self.nodes.keys().copied().collect()
    }

    fn is_in_force(&self, kind: &FaultKind) -> bool {
        self.in_force.values().any(|fault| fault == kind)
    }

    /// Whether a fault in force ends this node at an unknown time.
    pub fn is_to_end(&self, id: u32) -> bool {
        self.in_force.values().any(|kind| match kind {
            FaultKind::CrashAt(node, _) | FaultKind::FailSync(node) => *node == id,
            _ => false,
        })
    }

    fn start_node(&mut self, id: u32) {
        let is_paused = self.is_in_force(&FaultKind::Pause(id));
        let is_to_end = self.is_to_end(id);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        // Ends the remains of the previous run.
        node.host = None;
        node.starts += 1;
        node.ended = None;
        node.is_to_end = is_to_end;
        node.restarts = None;
        match self.place.start(&node.config, self.client_faults.clone()) {
            Ok(mut host) => {
                if is_paused {
                    host.pause();
                }
                node.host = Some(host);
            }
            Err(why) => node.ended = Some((why, Instant::now())),
        }
    }

    // ------------------------------------------------------------------------------------------ faults

    /// Makes these the faults in force: heals those that are missing here, and injects the new ones.
    pub fn follow(&mut self, wanted: &InForce) {
        let before = std::mem::replace(&mut self.in_force, wanted.clone());
        before
            .iter()
            .filter(|(number, _)| !wanted.contains_key(number))
            .for_each(|(_, kind)| self.heal(kind));
        wanted
            .iter()
            .filter(|(number, _)| !before.contains_key(number))
            .for_each(|(_, kind)| self.inject(kind));
        self.set_links();
    }

    fn inject(&mut self, kind: &FaultKind) {
        match kind {
            FaultKind::Crash(id) => self.on_host(*id, Host::crash),
            FaultKind::Pause(id) => self.on_host(*id, Host::pause),
            FaultKind::FailSync(id) => self.on_machine(*id, Machine::fail_sync),
            FaultKind::StallDisk(id) => self.on_machine(*id, |machine| machine.stall_disk(true)),
            FaultKind::FillDisk(id, free) => self.on_machine(*id, |it| it.limit_disk(Some(*free))),
            FaultKind::SkewClock(id, ppm) => self.on_machine(*id, |machine| machine.drift_clock(*ppm)),
            _ => {}
        }
        for id in kind.nodes() {
            let is_to_end = self.is_to_end(id);
            if let Some(node) = self.nodes.get_mut(&id) {
                node.is_to_end |= is_to_end;
            }
        }
    }

    /// Undoes a fault, unless another one does the same to the node.
    fn heal(&mut self, kind: &FaultKind) {
        let is_same =
            |other: &&FaultKind| discriminant(*other) == discriminant(kind) && other.nodes() == kind.nodes();
        let other = self.in_force.values().rfind(is_same).cloned();
        match (kind, &other) {
            (FaultKind::Crash(id) | FaultKind::CrashAt(id, _) | FaultKind::FailSync(id), _) => {
                self.on_machine(*id, Machine::spare_sync);
                let host = self.nodes.get_mut(id).and_then(|node| node.host.as_mut());
                if host.is_none_or(|host| host.is_down()) && !self.is_in_force(&FaultKind::Crash(*id)) {
                    self.start_node(*id);
                }
            }
            (FaultKind::Pause(id), None) => self.on_host(*id, Host::resume),
            (FaultKind::StallDisk(id), None) => self.on_machine(*id, |machine| machine.stall_disk(false)),
            (FaultKind::FillDisk(id, _), None) => self.on_machine(*id, |machine| machine.limit_disk(None)),
            (FaultKind::SkewClock(id, _), None) => self.on_machine(*id, |machine| machine.drift_clock(0)),
            (_, Some(other @ FaultKind::SkewClock(..))) => self.inject(other),
            _ => {}
        }
    }

    fn on_host(&mut self, id: u32, act: impl FnOnce(&mut (dyn Host + 'static))) {
        if let Some(host) = self.nodes.get_mut(&id).and_then(|node| node.host.as_deref_mut()) {
            act(host);
        }
    }

    /// Does nothing if the nodes aren't simulated.
    fn on_machine(&self, id: u32, act: impl FnOnce(&Machine)) {
        if let Some(world) = self.place.world() {
            act(&world.machine(id));
        }
    }

    /// Updates the simulated links.
    fn set_links(&mut self) {
        let links = Links::of(&self.in_force);
        let before = std::mem::replace(&mut self.links, links.clone());
        let Some(world) = self.place.world() else { return };
        before.severed.difference(&links.severed).for_each(|(from, to)| world.cut(*from, *to, false));
        links.severed.difference(&before.severed).for_each(|(from, to)| world.cut(*from, *to, true));
        before.clogged.difference(&links.clogged).for_each(|(from, to)| world.clog(*from, *to, false));
        links.clogged.difference(&before.clogged).for_each(|(from, to)| world.clog(*from, *to, true));
        for link @ (from, to) in before.slow.keys().chain(links.slow.keys()) {
            world.slow(*from, *to, links.slow.get(link).copied().unwrap_or_default());
        }
    }

    /// Stops a node normally, if it runs, and starts it again.
    pub(crate) fn restart(&mut self, id: u32) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.restarts = Some(Instant::now() + STOP_WITHIN);
        }
        self.on_host(id, Host::stop);
    }

    /// Replaces the configuration of a node for its next start. If its own addresses change, the node must be down.
    pub fn configure(&mut self, config: Config) {
        if let Some(node) = self.nodes.get_mut(&config.node) {
            node.config = config;
        }
    }

    /// Crashes a node, calls `act`, for example to replace the disk of its machine, and starts the node
    /// again.
    pub fn crash_and<T>(&mut self, id: u32, act: impl FnOnce() -> T) -> T {
        self.on_host(id, Host::crash);
        let done = act();
        self.start_node(id);
        done
    }

    // ------------------------------------------------------------------------------------------ polling

    /// Starts nodes that are due, and sends new faults to all nodes. Returns the nodes that ended by
    /// themselves since the last call, with the reasons.
    pub fn look(&mut self) -> Vec<(u32, String)> {
        let now = Instant::now();
        let mut ended = Vec::new();
        for id in self.ids() {
            if self.is_in_force(&FaultKind::Crash(id)) {
                continue;
            }
            let is_due = self.is_due(id);
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            if node.ended.is_none()
                && node.restarts.is_none()
                && let Some(why) = node.has_ended()
            {
                node.ended = Some((why.clone(), now));
                ended.push((id, why));
            }
            if is_due {
                self.start_node(id);
            }
        }
        self.send_faults();
        ended
    }

    /// Whether a node that ended by itself is started again. Without `revives_after`, it must have been ended
    /// by a fault that is healed now.
    fn comes_back(&self, id: u32) -> bool {
        let was_to_end = self.nodes.get(&id).is_some_and(|node| node.is_to_end);
        self.revives_after.is_some() || was_to_end && !self.is_to_end(id)
    }

    /// Whether to start a node again now.
    fn is_due(&mut self, id: u32) -> bool {
        let comes_back = self.comes_back(id);
        let after = self.revives_after.unwrap_or_default();
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        match (&node.ended, node.restarts) {
            (_, Some(latest)) => latest <= Instant::now() || node.has_ended().is_some(),
            (Some((_, noticed)), None) => comes_back && *noticed + after <= Instant::now(),
            (None, None) => false,
        }
    }

    /// Returns the faults that a node must have. Simulated links add their delays themselves.
    fn wanted(&self, id: u32) -> Faults {
        let mut wanted = faults_of(id, &self.in_force);
        if self.place.world().is_some() {
            wanted.slow.clear();
        }
        wanted
    }

    fn send_faults(&mut self) {
        for id in self.ids() {
            let wanted = self.wanted(id);
            let is_to_end = self.is_to_end(id);
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            let is_sending = matches!(*node.sent.lock(), SentFaults::InFlight);
            if is_sending || !node.serves() {
                continue;
            }
            if node.confirmed_faults().as_ref() == Some(&wanted) {
                // The node confirmed its faults, so a healed one can't end it any more.
                node.is_to_end &= is_to_end;
                continue;
            }
            *node.sent.lock() = SentFaults::InFlight;
            let sent = node.sent.clone();
            let starts = node.starts;
            let access = self.access.clone();
            let address = node.config.listen.client.clone();
            tokio::spawn(async move {
                let call = async {
                    let mut admin = client::admin(&address, SEND_TIMEOUT, &access).await.ok()?;
                    admin.set_faults(wanted.clone()).await.ok()
                };
                let is_confirmed = matches!(timeout(SEND_TIMEOUT, call).await, Ok(Some(_)));
                *sent.lock() =
                    if is_confirmed { SentFaults::Confirmed(starts, wanted) } else { SentFaults::Unknown };
            });
        }
    }

    /// Returns the nodes that don't follow the faults in force yet, with the reasons.
    pub fn unsettled(&mut self) -> BTreeMap<u32, &'static str> {
        let mut unsettled = BTreeMap::new();
        for id in self.ids() {
            let held = [FaultKind::Crash(id), FaultKind::Pause(id)];
            if held.iter().any(|kind| self.is_in_force(kind)) {
                continue;
            }
            let wanted = self.wanted(id);
            let comes_back = self.comes_back(id);
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            let serves = node.serves();
            let missing = match &node.ended {
                _ if node.restarts.is_some() => "it hasn't stopped yet",
                Some(_) if comes_back => "it isn't started again yet",
                Some(_) => continue,
                None if !serves => "it doesn't serve yet",
                None if node.confirmed_faults() != Some(wanted) => "it can't be told of faults",
                None => continue,
            };
            unsettled.insert(id, missing);
        }
        unsettled
    }

    pub(crate) fn states(&self) -> BTreeMap<u32, NodeState> {
        let state = |(id, node): (&u32, &Node)| {
            let state = match &node.ended {
                _ if self.is_in_force(&FaultKind::Crash(*id)) => NodeState::Down,
                Some((why, _)) => NodeState::Ended(why.clone()),
                None if self.is_in_force(&FaultKind::Pause(*id)) => NodeState::Paused,
                None => NodeState::Up,
            };
            (*id, state)
        };
        self.nodes.iter().map(state).collect()
    }

    /// Stops all nodes normally. Nodes that take too long end when the supervisor is dropped.
    pub(crate) async fn stop(&mut self) {
        let latest = Instant::now() + STOP_WITHIN;
        self.ids().into_iter().for_each(|id| self.on_host(id, Host::stop));
        while Instant::now() < latest && self.nodes.values_mut().any(|node| node.has_ended().is_none()) {
            sleep(POLL_INTERVAL).await;
        }
    }
}
