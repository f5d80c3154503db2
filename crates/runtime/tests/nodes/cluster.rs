//! A cluster of nodes in this process: with real files and sockets, or on simulated machines. Tests that depend on
//! timing use the latter.
//!
//! `testcluster::TestGroup` runs the same nodes, but hides their handles and has one group with fixed members. These
//! tests call the handles themselves, to create groups, add nodes and change formats.

use std::sync::Arc;
use std::time::Duration;

use paxos::ids::{GroupId, NodeId};
use paxos::limits::Limits;
use paxos::rsm::formats::Formats;
use runtime::api::{Call, CallResult, Handle, NodeStatus, ReadConsistency, Refused, ReplicaStatus, Sink};
use runtime::env::Env;
use runtime::hosting::GroupInit;
use runtime::options::{Bounds, NodeAddress, NodeOptions};
use simulated::{Machine, World, WorldOptions};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::journal::{Journal, read, write};

/// Timeout of each wait. It only ends tests that hang.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The group that most tests write to.
pub(crate) const GROUP: GroupId = GroupId(1);
/// The groups of Genesis.
const GROUPS: [GroupId; 2] = [GroupId(0), GROUP];
/// Number of initial nodes.
const FOUNDERS: u32 = 3;

struct Answers(mpsc::UnboundedSender<(u64, CallResult<Journal>)>);

impl Sink<Journal> for Answers {
    fn answer(&self, call: u64, result: CallResult<Journal>, _: u64) {
        let _test_may_be_over = self.0.send((call, result));
    }
}

/// The formats of a release.
#[derive(Clone, Copy)]
pub(crate) struct Release {
    pub(crate) previous: Formats,
    pub(crate) newest: Formats,
}

pub(crate) const THIS_RELEASE: Release = Release { previous: Formats::PREVIOUS, newest: Formats::NEWEST };

pub(crate) struct Cluster {
    root: tempfile::TempDir,
    world: Option<World>,
    pub(crate) nodes: Vec<NodeAddress>,
    pub(crate) handles: Vec<Option<Handle<Journal>>>,
    /// The bounds of nodes, from their next start on.
    pub(crate) bounds: Bounds,
    /// The release of nodes, from their next start on.
    pub(crate) release: Release,
    /// The formats that the state machines read, from their next start on.
    pub(crate) machine_formats: Formats,
    /// The limits of nodes, from their next start on.
    pub(crate) limits: Limits,
    /// The founders that the configurations of later nodes name, from their next start on.
    pub(crate) seeds: Vec<u32>,
}

impl Cluster {
    pub(crate) async fn start(bounds: Bounds) -> Cluster {
        Cluster::start_in(None, bounds, THIS_RELEASE).await
    }

    /// Starts the nodes on simulated machines, and pauses the clock of the runtime.
    pub(crate) async fn simulated(bounds: Bounds) -> Cluster {
        Cluster::simulated_with(WorldOptions::new(1), bounds).await
    }

    pub(crate) async fn simulated_with(options: WorldOptions, bounds: Bounds) -> Cluster {
        Cluster::start_in(Some(World::new(options).await.unwrap()), bounds, THIS_RELEASE).await
    }

    /// Like [`Cluster::simulated`], with nodes of another release.
    pub(crate) async fn simulated_of(release: Release) -> Cluster {
        let world = World::new(WorldOptions::new(1)).await.unwrap();
        Cluster::start_in(Some(world), Bounds::default(), release).await
    }

    async fn start_in(world: Option<World>, mut bounds: Bounds, release: Release) -> Cluster {
        if world.is_some() {
            bounds.segment_bytes = 64 << 10;
        }
        let root = tempfile::tempdir().unwrap();
        let mut cluster = Cluster {
            root,
            world,
            nodes: Vec::new(),
            handles: Vec::new(),
            bounds,
            release,
            machine_formats: Formats::NEWEST,
            limits: Limits { keep_bytes_min: 1 << 10, keep_bytes_max: 64 << 10, ..Limits::default() },
            seeds: (1..=FOUNDERS).collect(),
        };
        for _ in 1..=FOUNDERS {
            cluster.add_node();
        }
        for id in 1..=FOUNDERS {
            cluster.start_node(id).await;
        }
        cluster
    }

    /// Adds a node without starting it.
    pub(crate) fn add_node(&mut self) -> u32 {
        let id = self.nodes.len() as u32 + 1;
        let peer = if self.world.is_some() { format!("10.0.0.{id}:7002") } else { free_address() };
        self.nodes.push(NodeAddress { id: NodeId(id), peer });
        self.handles.push(None);
        id
    }

    pub(crate) fn dir(&self, id: u32) -> std::path::PathBuf {
        self.root.path().join(format!("n{id}"))
    }

    /// The options for the next start of a node. This boots its simulated machine.
    pub(crate) fn boot(&self, id: u32) -> NodeOptions {
        let founders: Vec<u32> = if id <= FOUNDERS { (1..=FOUNDERS).collect() } else { self.seeds.clone() };
        let known = |node: &&NodeAddress| founders.contains(&node.id.0) || node.id.0 == id;
        NodeOptions {
            node: NodeId(id),
            data_dir: self.dir(id),
            listen_peer: self.nodes[id as usize - 1].peer.clone(),
            nodes: self.nodes.iter().filter(known).cloned().collect(),
            founders: founders.iter().copied().map(NodeId).collect(),
            // Nodes that join later use the configuration in Genesis and ignore these options.
            groups: if id <= FOUNDERS { GROUPS.to_vec() } else { Vec::new() },
            genesis_check: None,
            genesis: if id <= FOUNDERS { b"config".to_vec() } else { Vec::new() },
            limits: self.limits.clone(),
            bounds: self.bounds.clone(),
            formats: self.release.newest,
            previous_formats: self.release.previous,
            holds_upgrade: false,
            env: self.machine(id).map_or_else(Env::default, |machine| machine.boot()),
        }
    }

    pub(crate) async fn start_node(&mut self, id: u32) {
        let options = self.boot(id);
        let formats = self.machine_formats;
        let machine = move |birth: &GroupInit<'_>| {
            assert_eq!((birth.config, birth.founders.len()), (&b"config"[..], FOUNDERS as usize));
            Journal::reading(formats).on_node(id)
        };
        // A stopped node's port may stay in use for a moment. A checkpoint that is being written has low
        // priority, and keeps the directory locked until it is complete.
        let began = Instant::now();
        loop {
            match runtime::node::start(options.clone(), machine).await {
                Ok(handle) => {
                    self.handles[id as usize - 1] = Some(handle);
                    return;
                }
                Err(error) => assert!(began.elapsed() < TIMEOUT, "n{id} doesn't start: {error}"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) async fn stop_node(&mut self, id: u32) {
        self.handles[id as usize - 1].take().unwrap().stop().await;
        if let Some(machine) = self.machine(id) {
            machine.end();
        }
    }

    /// Cuts the power of a simulated node.
    pub(crate) fn crash_node(&mut self, id: u32) {
        self.machine(id).unwrap().crash();
        self.handles[id as usize - 1] = None;
    }

    pub(crate) fn world(&self) -> &World {
        self.world.as_ref().unwrap()
    }

    /// Delays all messages from the other founders to this one, until [`Cluster::unclog_to`].
    pub(crate) fn clog_to(&self, id: u32) {
        for from in others(id) {
            self.world().clog(from, id, true);
        }
    }

    pub(crate) fn unclog_to(&self, id: u32) {
        for from in others(id) {
            self.world().clog(from, id, false);
        }
    }

    /// The machine of a simulated node.
    pub(crate) fn machine(&self, id: u32) -> Option<Machine> {
        Some(self.world.as_ref()?.machine(id))
    }

    /// The number of bytes that the simulated network has carried.
    pub(crate) fn bytes_sent(&self) -> u64 {
        self.world.as_ref().unwrap().bytes_sent()
    }

    pub(crate) async fn restart_all(&mut self) {
        for id in 1..=self.nodes.len() as u32 {
            self.stop_node(id).await;
        }
        for id in 1..=self.nodes.len() as u32 {
            self.start_node(id).await;
        }
    }

    pub(crate) fn handle(&self, id: u32) -> &Handle<Journal> {
        self.handles[id as usize - 1].as_ref().unwrap()
    }

    /// The status of a replica.
    pub(crate) async fn replica(&self, id: u32, group: GroupId) -> Option<ReplicaStatus> {
        let status = self.handle(id).status().await.unwrap();
        status.replicas.into_iter().find(|replica| replica.group == group)
    }

    /// Waits until `holds` returns true. `what` describes a failure.
    pub(crate) async fn until(&self, what: &str, holds: impl AsyncFn() -> bool) {
        self.until_some(what, async || holds().await.then_some(())).await;
    }

    pub(crate) async fn until_some<T>(&self, what: &str, find: impl AsyncFn() -> Option<T>) -> T {
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            if let Some(found) = find().await {
                return found;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        panic!("{what}: {:#?}", self.statuses().await);
    }

    pub(crate) async fn leader(&self) -> u32 {
        self.leader_of(GROUP).await
    }

    pub(crate) async fn leader_of(&self, group: GroupId) -> u32 {
        let leads = |s: &&NodeStatus| s.replicas.iter().any(|r| r.group == group && r.leads);
        let leader = async || self.statuses().await.iter().find(leads).map(|status| status.node.0);
        self.until_some(&format!("no leader of {group}"), leader).await
    }

    pub(crate) async fn statuses(&self) -> Vec<NodeStatus> {
        let mut statuses = Vec::new();
        for handle in self.handles.iter().flatten() {
            statuses.push(handle.status().await.unwrap());
        }
        statuses
    }

    pub(crate) async fn write(&self, number: u64, bytes: usize) {
        self.write_to(GROUP, number, bytes).await;
    }

    /// Writes a number, and retries until there is a reply.
    pub(crate) async fn write_to(&self, group: GroupId, number: u64, bytes: usize) {
        let replied = |result| matches!(result, CallResult::Reply(_)).then_some(());
        self.ask_leader(group, || write(number, &vec![0; bytes]), replied).await;
    }

    pub(crate) async fn read(&self, consistency: ReadConsistency) -> Vec<u64> {
        self.read_of(GROUP, consistency).await
    }

    pub(crate) async fn read_of(&self, group: GroupId, consistency: ReadConsistency) -> Vec<u64> {
        let found = |result| if let CallResult::Found(entries) = result { Some(entries) } else { None };
        self.ask_leader(group, || read(consistency), found).await
    }

    /// Sends a call to the current leader until `take` accepts the result.
    pub(crate) async fn ask_leader<T>(
        &self,
        group: GroupId,
        call: impl Fn() -> Call<Journal>,
        take: impl Fn(CallResult<Journal>) -> Option<T>,
    ) -> T {
        let answer = async || take(ask(self.handle(self.leader_of(group).await), group, call()).await);
        self.until_some("no answer", answer).await
    }

    /// Stops all nodes before their files are deleted.
    pub(crate) async fn finish(mut self) {
        for id in 1..=self.nodes.len() as u32 {
            if self.handles[id as usize - 1].is_some() {
                self.stop_node(id).await;
            }
        }
    }

    pub(crate) async fn settle(&self) {
        self.settle_in(GROUP).await;
    }

    /// Waits until all running replicas of a group have applied the same entries.
    pub(crate) async fn settle_in(&self, group: GroupId) {
        let equal = async || {
            let statuses = self.statuses().await;
            let replicas = statuses.iter().flat_map(|s| &s.replicas).filter(|r| r.group == group);
            let mut states = replicas.map(|r| (r.applied_end, r.state_hash));
            let first = states.next().unwrap();
            states.all(|s| s == first)
        };
        self.until("states differ", equal).await;
    }
}

impl Drop for Cluster {
    /// If a node's files are deleted while it runs, it ends the process, and with it all other tests.
    fn drop(&mut self) {
        let is_finished = self.handles.iter().all(Option::is_none);
        assert!(is_finished || std::thread::panicking(), "a test ends with Cluster::finish");
    }
}

pub(crate) async fn ask(
    handle: &Handle<Journal>,
    group: GroupId,
    call: Call<Journal>,
) -> CallResult<Journal> {
    begin(handle, group, call).recv().await.unwrap().1
}

/// Starts a call. The reply arrives on the returned channel.
pub(crate) fn begin(
    handle: &Handle<Journal>,
    group: GroupId,
    call: Call<Journal>,
) -> mpsc::UnboundedReceiver<(u64, CallResult<Journal>)> {
    let (send, answers) = mpsc::unbounded_channel();
    let sink: Arc<dyn Sink<Journal>> = Arc::new(Answers(send));
    handle.call(group, call, 1, &sink);
    answers
}

/// Waits for the answer to a call, which must be a refusal.
pub(crate) async fn refusal(mut answer: mpsc::UnboundedReceiver<(u64, CallResult<Journal>)>) -> Refused {
    match tokio::time::timeout(TIMEOUT, answer.recv()).await.expect("the call hangs") {
        Some((_, CallResult::Refused(refused))) => refused,
        Some((_, CallResult::Found(_) | CallResult::Reply(_))) => panic!("the call isn't refused"),
        None => panic!("the call is dropped without an answer"),
    }
}

/// The two other founders.
pub(crate) fn others(id: u32) -> [u32; 2] {
    [id % FOUNDERS + 1, (id + 1) % FOUNDERS + 1]
}

/// Returns an address on loopback that nobody uses, as `host:port`.
pub(crate) fn free_address() -> String {
    testcluster::internal::free_ports(1).unwrap().remove(0)
}
