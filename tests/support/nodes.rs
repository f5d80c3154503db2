//! Starts `kvserver` processes that the test controls directly.
//!
//! Most tests should use a `TestCluster`, see [`crate::cluster`]. Its supervisor keeps a fixed set of nodes in
//! the state that the faults in force describe, and treats any other end of a node as an error. This harness has
//! no supervisor, so a test can start nodes one by one, edit or damage their files, expect them to exit, add and
//! remove nodes, mix releases, run a node inside another program, and put a [`Proxy`] between them. The two
//! harnesses share the code for processes, addresses and recorded clients.
//!
//! Every node has its own address in 127.0.0.0/8, so nobody else can take its ports.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use client::{Access, Client, ClientOptions};
use kvserver::config::NodeEntry;
use rustix::process::Signal;
use testcluster::internal::{NodeProcess, own_loopback};
use wire::v1::{Faults, LogRequest, ReplicaStatus, SlotView, StatusRequest, StatusResponse};

use crate::proxy::Proxy;

pub use test_helpers::wait::until;

const CLIENT_PORT: u16 = 7100;
const PEER_PORT: u16 = 7200;
const HTTP_PORT: u16 = 7300;
/// The address of a node's proxy is the address of the node plus this number.
const PROXY: u8 = 8;
/// Maximum number of nodes.
const NODES_MAX: u32 = 7;
/// Timeout of one call to a node.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of waits and operations. It only ends tests that hang, so it is far longer than they take.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Options of a cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Number of nodes.
    pub nodes: u32,
    /// Number of groups of shards. Each has a replica on every node. With 0, the files name neither groups nor shards.
    pub groups: u16,
    /// Settings of all nodes, as command line flags of `kvserver`.
    pub settings: Vec<String>,
    /// Whether all connections to a node go through a proxy.
    pub proxied: bool,
}

impl Plan {
    /// Options for this number of nodes, with two groups and no proxy.
    pub fn new(nodes: u32) -> Plan {
        Plan { nodes, groups: 2, settings: Vec::new(), proxied: false }
    }

    /// Adds a setting, such as `--limits.segment=1MiB`.
    #[must_use]
    pub fn with(mut self, setting: &str) -> Plan {
        self.settings.push(setting.to_string());
        self
    }

    /// Sets the timeouts of [`crate::cluster::long_leases`].
    #[must_use]
    pub fn with_long_leases(self) -> Plan {
        let timings = ["check_quorum=2s", "lease=2s", "election_min=2s", "election_max=3s", "transfer=2s"];
        timings.iter().fold(self, |plan, timing| plan.with(&format!("--timing.{timing}")))
    }

    /// Puts a proxy in front of each node.
    #[must_use]
    pub fn proxied(mut self) -> Plan {
        self.proxied = true;
        self
    }
}

/// A node.
pub struct Node {
    /// Its id.
    pub id: u32,
    /// The beginning of its command line: a program that runs `kvserver`, with arguments.
    pub within: Vec<String>,
    /// The `kvserver` program, if it isn't that of this build.
    pub program: Option<PathBuf>,
    /// Its address.
    pub ip: Ipv4Addr,
    dir: PathBuf,
    child: Option<NodeProcess>,
}

impl Node {
    /// Its data directory.
    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Its log, from all its starts.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("kvserver.log")).unwrap_or_default()
    }

    fn client(&self) -> String {
        format!("{}:{CLIENT_PORT}", self.ip)
    }
}

/// A cluster. Its nodes end when this is dropped. If the test failed, its directory is kept.
pub struct Nodes {
    nodes: Vec<Node>,
    /// The address of node 1, and the highest id so far.
    first_ip: Ipv4Addr,
    last_id: u32,
    /// The proxy in front of the nodes, if there is one.
    pub proxy: Option<Proxy>,
    plan: Plan,
    runtime: tokio::runtime::Runtime,
    dir: Option<tempfile::TempDir>,
}

/// Returns addresses for this number of nodes that no other test uses.
pub fn addresses(nodes: u32) -> Vec<Ipv4Addr> {
    // A cluster has a block of 16 addresses, for its nodes and their proxies.
    let block = own_loopback().to_bits() & !15;
    (1..=nodes).map(|id| Ipv4Addr::from_bits(block + id)).collect()
}

impl Nodes {
    /// Starts a cluster and waits until it serves.
    ///
    /// # Panics
    /// If it doesn't.
    pub fn start(plan: Plan) -> Nodes {
        let mut nodes = Nodes::plan(plan);
        nodes.start_all();
        nodes.await_serving(TIMEOUT);
        nodes
    }

    /// Creates the directories and configurations of a cluster. Its nodes don't run yet.
    ///
    /// # Panics
    /// If a file can't be written.
    pub fn plan(plan: Plan) -> Nodes {
        let addresses = addresses(plan.nodes);
        Nodes::at(plan, addresses)
    }

    /// The same with these addresses.
    ///
    /// # Panics
    /// If a file can't be written.
    pub fn at(plan: Plan, addresses: Vec<Ipv4Addr>) -> Nodes {
        assert!((1..=NODES_MAX).contains(&plan.nodes));
        assert_eq!(addresses.len(), plan.nodes as usize);
        let dir = tempfile::tempdir().expect("a temporary directory");
        let proxy = plan.proxied.then(Proxy::start);
        let nodes: Vec<Node> = (1..)
            .zip(addresses)
            .map(|(id, ip)| Node {
                id,
                within: Vec::new(),
                program: None,
                ip,
                dir: dir.path().join(format!("n{id}")),
                child: None,
            })
            .collect();
        let made = Nodes {
            first_ip: nodes[0].ip,
            last_id: plan.nodes,
            nodes,
            proxy,
            plan,
            runtime: crate::work::runtime(),
            dir: Some(dir),
        };
        made.write_configurations();
        made
    }

    fn write_configurations(&self) {
        let entries: Vec<NodeEntry> = self.nodes.iter().map(|node| self.entry(node)).collect();
        for node in &self.nodes {
            if let Some(proxy) = &self.proxy {
                for port in [CLIENT_PORT, PEER_PORT] {
                    proxy.stand_before(node.id, (self.reached(node), port).into(), (node.ip, port).into());
                }
            }
            self.write_configuration(node, &entries, "");
        }
    }

    /// The address at which others reach a node.
    fn reached(&self, node: &Node) -> Ipv4Addr {
        let [a, b, c, d] = node.ip.octets();
        if self.plan.proxied { Ipv4Addr::new(a, b, c, d + PROXY) } else { node.ip }
    }

    fn entry(&self, node: &Node) -> NodeEntry {
        let reached = self.reached(node);
        NodeEntry {
            id: node.id,
            client: format!("{reached}:{CLIENT_PORT}"),
            peer: format!("{reached}:{PEER_PORT}"),
            http: format!("{}:{HTTP_PORT}", node.ip),
        }
    }

    /// Writes the configuration of a node that knows these nodes. `more` contains further lines.
    fn write_configuration(&self, node: &Node, entries: &[NodeEntry], more: &str) {
        let groups = self.plan.groups;
        let layout = if groups == 0 { String::new() } else { format!("shards = 16\ngroups = {groups}\n") };
        // Contains only what isn't the default, because released programs don't know all settings of today.
        let mut config = format!(
            "node = {}\ndata_dir = {:?}\n{layout}{more}[listen]\nclient = \"{}\"\npeer = \"{}\"\n\
             http = \"{}\"\n[faults]\nenabled = true\n",
            node.id,
            node.data(),
            node.client(),
            format_args!("{}:{PEER_PORT}", node.ip),
            format_args!("{}:{HTTP_PORT}", node.ip),
        );
        for NodeEntry { id, client, peer, http } in entries {
            config +=
                &format!("[[nodes]]\nid = {id}\nclient = {client:?}\npeer = {peer:?}\nhttp = {http:?}\n");
        }
        fs::create_dir_all(&node.dir).expect("a directory can be made");
        fs::write(node.dir.join("node.toml"), config).expect("a file can be written");
    }

    /// Adds a node that joins the cluster, and starts it. Returns its id. Only for clusters without a proxy.
    ///
    /// # Panics
    /// If it can't be started.
    pub fn add_node(&mut self) -> u32 {
        let oldest: Vec<u32> = self.nodes.iter().take(self.plan.nodes as usize).map(|node| node.id).collect();
        self.add_node_that_lists(&oldest)
    }

    /// Like [`Nodes::add_node`], with only these other nodes in its file.
    ///
    /// # Panics
    /// If it can't be started.
    pub fn add_node_that_lists(&mut self, others: &[u32]) -> u32 {
        let id = self.last_id + 1;
        self.last_id = id;
        let ip = self.address(id);
        let is_free = self.nodes.iter().all(|node| node.ip != ip);
        assert!(is_free, "there is room for a node without a proxy");
        assert!(self.proxy.is_none(), "there is room for a node without a proxy");
        let node = Node {
            id,
            within: Vec::new(),
            program: None,
            ip,
            dir: self.dir().join(format!("n{id}")),
            child: None,
        };
        let others = others.iter().map(|id| self.node(*id));
        let entries: Vec<NodeEntry> = others.chain([&node]).map(|node| self.entry(node)).collect();
        self.write_configuration(&node, &entries, "joins = true\n");
        self.nodes.push(node);
        self.start_node(id);
        id
    }

    /// Like [`Nodes::add_node`], and waits until the shardmaster knows the node.
    pub fn add_registered_node(&mut self) -> u32 {
        let id = self.add_node();
        until("the new node registers", TIMEOUT, || {
            let listed = crate::kvctl(&self.endpoints(), &["-o", "json", "node", "list"]);
            listed.contains(&format!("\"id\":{id},")).then_some(id)
        })
    }

    /// Kills a node and deletes its data. A later node may get its address.
    ///
    /// # Panics
    /// If the data can't be deleted.
    pub fn destroy(&mut self, id: u32) {
        self.kill(&[id]);
        let node = self.nodes.remove(self.index(id));
        fs::remove_dir_all(node.data()).expect("a directory can be removed");
    }

    /// Client addresses of all present and future nodes.
    pub fn all_endpoints(&self) -> Vec<String> {
        (1..=NODES_MAX).map(|id| format!("{}:{CLIENT_PORT}", self.address(id))).collect()
    }

    fn address(&self, id: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.first_ip.to_bits() + (id - 1) % NODES_MAX)
    }

    fn index(&self, id: u32) -> usize {
        self.nodes.iter().position(|node| node.id == id).expect("the cluster has this node")
    }

    /// The directory of the cluster.
    ///
    /// # Panics
    /// Never.
    pub fn dir(&self) -> &Path {
        self.dir.as_ref().expect("it is there while this is").path()
    }

    /// The ids of all nodes.
    pub fn ids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// Returns a node.
    pub fn node(&self, id: u32) -> &Node {
        &self.nodes[self.index(id)]
    }

    /// Returns a node to change its options.
    pub fn node_mut(&mut self, id: u32) -> &mut Node {
        let index = self.index(id);
        &mut self.nodes[index]
    }

    /// The proxy in front of the nodes.
    ///
    /// # Panics
    /// If there is none.
    pub fn links(&self) -> &Proxy {
        self.proxy.as_ref().expect("the plan says that links are proxied")
    }

    /// Client addresses of all nodes, or those of their proxies.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| self.entry(node).client).collect()
    }

    /// The client address of a node, without its proxy.
    pub fn endpoint(&self, id: u32) -> String {
        self.node(id).client()
    }

    /// Starts all nodes.
    pub fn start_all(&mut self) {
        for id in self.ids() {
            self.start_node(id);
        }
    }

    /// Starts a node. Returns before it serves.
    ///
    /// # Panics
    /// If it runs already, or can't be started.
    pub fn start_node(&mut self, id: u32) {
        let settings = self.plan.settings.clone();
        let node = self.node_mut(id);
        let program = node.program.clone().unwrap_or_else(|| crate::binaries().join("kvserver"));
        assert!(node.child.is_none(), "node {id} runs already");
        let mut line = node.within.iter().map(PathBuf::from).chain([program]);
        let mut command = Command::new(line.next().expect("there is a program"));
        command.args(line);
        let config = node.dir.join("node.toml");
        let log = node.dir.join("kvserver.log");
        let child = NodeProcess::spawn(command, &config, &log, &settings).expect("a node can be started");
        let pid = child.id();
        node.child = Some(child);
        if let Some(proxy) = &self.proxy {
            proxy.belongs_to(pid, id);
        }
    }

    /// Kills nodes at the same time, and waits until they are gone.
    pub fn kill(&mut self, ids: &[u32]) {
        for id in ids {
            self.signal(*id, Signal::KILL);
        }
        for id in ids {
            if let Some(mut child) = self.node_mut(*id).child.take() {
                child.kill();
                if let Some(proxy) = &self.proxy {
                    proxy.forget(child.id());
                }
            }
        }
    }

    /// Stops a node with SIGTERM, and waits until it has ended.
    ///
    /// # Panics
    /// If it doesn't end successfully.
    pub fn stop(&mut self, id: u32) {
        self.signal(id, Signal::TERM);
        let status = until(&format!("node {id} ends"), TIMEOUT, || self.ended(id));
        assert!(status.success(), "node {id} ended with {status}:\n{}", self.node(id).log());
    }

    /// Pauses a node while its clock keeps running.
    pub fn pause(&mut self, id: u32) {
        self.signal(id, Signal::STOP);
    }

    /// Resumes a node.
    pub fn resume(&mut self, id: u32) {
        self.signal(id, Signal::CONT);
    }

    fn signal(&mut self, id: u32, signal: Signal) {
        if let Some(child) = &mut self.node_mut(id).child {
            child.signal(signal);
        }
    }

    /// Returns the exit status of a node that ended by itself.
    pub fn ended(&mut self, id: u32) -> Option<ExitStatus> {
        let node = self.node_mut(id);
        let status = node.child.as_mut()?.exit_status()?;
        node.child = None;
        Some(status)
    }

    /// The status of a node, if it answers.
    pub fn status(&self, id: u32) -> Option<StatusResponse> {
        self.runtime.block_on(async {
            let node = client::admin(&self.endpoint(id), CALL_TIMEOUT, &Access::default()).await;
            Some(node.ok()?.status(StatusRequest {}).await.ok()?.into_inner())
        })
    }

    /// The newest slots in a node's log of a group, if it answers.
    pub fn slots(&self, id: u32, group: u32) -> Option<Vec<SlotView>> {
        self.runtime.block_on(async {
            let node = client::admin(&self.endpoint(id), CALL_TIMEOUT, &Access::default()).await;
            // The range goes beyond the last chosen slot, to include votes.
            let chosen = LogRequest { group, limit: 1, ..LogRequest::default() };
            let mut node = node.ok()?;
            let end = node.log(chosen).await.ok()?.into_inner().chosen_end;
            let from = end.saturating_sub(8);
            let to = end + 64;
            let all = LogRequest { group, from, to, limit: 100, ..LogRequest::default() };
            Some(node.log(all).await.ok()?.into_inner().slots)
        })
    }

    /// The status of a node's replica of a group.
    pub fn replica(&self, id: u32, group: u32) -> Option<ReplicaStatus> {
        self.status(id)?.replicas.into_iter().find(|replica| replica.group == group)
    }

    /// Waits until the condition of a node contains `part`.
    ///
    /// # Panics
    /// If it doesn't in time.
    pub fn await_condition(&mut self, id: u32, part: &str) -> StatusResponse {
        let began = Instant::now();
        let mut last = String::new();
        loop {
            if let Some(status) = self.status(id) {
                if status.condition.contains(part) {
                    return status;
                }
                last = status.condition;
            }
            let ended = self.ended(id);
            let log = || self.node(id).log();
            assert!(ended.is_none(), "node {id} ended with {ended:?}:\n{}", log());
            assert!(began.elapsed() < TIMEOUT, "node {id} says {last:?}, not {part:?}:\n{}", log());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// The leader of a group. If several nodes claim to lead it, the one with the highest ballot.
    pub fn leader(&self, group: u32) -> Option<u32> {
        let replicas = self.nodes.iter().filter_map(|node| Some((node.id, self.replica(node.id, group)?)));
        let leading = replicas.filter(|(_, replica)| replica.role == "leader");
        leading.max_by_key(|(_, replica)| (replica.promised_round, replica.promised_node)).map(|(id, _)| id)
    }

    /// Waits for a leader of a group.
    ///
    /// # Panics
    /// If there is none in time.
    pub fn await_leader(&self, group: u32) -> u32 {
        until(&format!("a leader of group {group}"), TIMEOUT, || self.leader(group))
    }

    /// The groups that a node leads, including the shardmaster's, if it answers.
    pub fn led_by(&self, id: u32) -> Option<Vec<u32>> {
        let replicas = self.status(id)?.replicas.into_iter();
        Some(replicas.filter(|replica| replica.role == "leader").map(|replica| replica.group).collect())
    }

    /// Waits until every group has a leader, and no node leads more than one group more than another.
    ///
    /// # Panics
    /// If that isn't so in time.
    pub fn await_even_leaders(&self, within: Duration) {
        until("leaders on all nodes", within, || {
            let led: Option<Vec<usize>> =
                self.ids().into_iter().map(|id| Some(self.led_by(id)?.len())).collect();
            let led = led?;
            let is_even = led.iter().max()? - led.iter().min()? <= 1;
            (is_even && led.iter().sum::<usize>() == usize::from(self.plan.groups) + 1).then_some(())
        });
    }

    /// Waits until all groups accept writes, and returns how long that took.
    ///
    /// # Panics
    /// If they don't in time.
    pub fn await_serving(&self, within: Duration) -> Duration {
        let began = Instant::now();
        let served = self.runtime.block_on(async { tokio::time::timeout(within, self.serve(within)).await });
        let log = || self.nodes.iter().map(|node| (node.id, node.log())).collect::<BTreeMap<_, _>>();
        assert!(matches!(served, Ok(Ok(()))), "no service within {within:?}: {served:?}\n{:#?}", log());
        began.elapsed()
    }

    async fn serve(&self, within: Duration) -> Result<(), client::Error> {
        let endpoints = self.endpoints();
        let timeout = within;
        let options = ClientOptions { endpoints, timeout, ..ClientOptions::default() };
        let client = Client::connect(options).await?;
        // Enough keys for every group to have one.
        for n in 0..16 {
            client.put(format!("serving-{n}").as_bytes(), b"yes").await?;
        }
        Ok(())
    }

    /// Waits until these nodes are well and have the same state in all groups (P5).
    ///
    /// # Panics
    /// If they don't in time.
    pub fn await_agreement(&self, ids: &[u32]) {
        let began = Instant::now();
        loop {
            let all: Vec<Option<StatusResponse>> = ids.iter().map(|id| self.status(*id)).collect();
            let state = |status: &StatusResponse| -> Vec<(u32, u64, String)> {
                let state = |r: &ReplicaStatus| (r.group, r.applied_end, r.state_hash.clone());
                status.replicas.iter().map(state).collect()
            };
            let well = all.iter().all(|status| status.as_ref().is_some_and(|s| s.condition == "ok"));
            let different: BTreeSet<_> = all.iter().flatten().map(state).collect();
            if well && different.len() == 1 {
                return;
            }
            assert!(began.elapsed() < TIMEOUT, "no agreement of {ids:?}: {all:#?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Makes all nodes drop this percentage of the messages that arrive.
    ///
    /// # Panics
    /// If a node doesn't answer.
    pub fn lose(&self, percent: u32) {
        for node in &self.nodes {
            self.set_faults(node, &Faults { loss_percent: percent, ..Faults::default() });
        }
    }

    /// Makes a node end like `kill -9` when it reaches this step of a transaction.
    ///
    /// # Panics
    /// If the node doesn't answer.
    pub fn crash_at(&self, id: u32, step: &str) {
        self.set_faults(self.node(id), &Faults { crash_at: step.to_string(), ..Faults::default() });
    }

    fn set_faults(&self, node: &Node, faults: &Faults) {
        let result = self.runtime.block_on(async {
            let client = client::admin(&node.client(), CALL_TIMEOUT, &Access::default()).await;
            client.map_err(|e| e.to_string())?.set_faults(faults.clone()).await.map_err(|e| e.to_string())
        });
        assert!(result.is_ok(), "node {}: {result:?}", node.id);
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        let ids = self.ids();
        self.kill(&ids);
        if std::thread::panicking()
            && let Some(dir) = self.dir.take()
        {
            eprintln!("the nodes' logs and data are left in {}", dir.keep().display());
        }
    }
}
