//! A cluster of nodes in this process, each with its own directory, and a simple state machine for tests.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use paxos::codec;
use paxos::ids::{ClientId, GroupId, LogTime, NodeId, Sequence, Slot};
use paxos::limits::Limits;
use paxos::rsm::batch::BatchView;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::{Page, RequestId, RequestSummary, RestoreError, StateMachine};
use runtime::api::{Call, CallResult, Handle, NodeStatus, ReadConsistency, ReplicaStatus, Sink, WriteFlags};
use runtime::env::Env;
use runtime::hosting::GroupInit;
use runtime::options::{Bounds, NodeAddress, NodeOptions};
use tokio::sync::mpsc;

/// The group that most tests write to.
pub(crate) const GROUP: GroupId = GroupId(1);
/// The groups of Genesis.
const GROUPS: [GroupId; 2] = [GroupId(0), GROUP];
/// Number of initial nodes.
const FOUNDERS: u32 = 3;

/// A state machine that stores each request once, in order. The reply to a request marked [`HOLD`] is sent
/// only when a later request marked [`RELEASE`] is applied. Until then reads are blocked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Journal {
    entries: Vec<u64>,
    time: u64,
    held: VecDeque<u64>,
    due: Vec<u64>,
}

/// Marks a request whose reply is held back until it is released.
pub(crate) const HOLD: u8 = 1;
/// Marks a request that releases the oldest one that is held back.
pub(crate) const RELEASE: u8 = 2;

/// A request to store a number. `rest` may begin with a mark.
pub(crate) fn write(number: u64, rest: &[u8]) -> Call<Journal> {
    let request = [&number.to_le_bytes(), rest].concat().into();
    Call::Write { id: id_of(number), request, sent_at: 0, flags: WriteFlags::default() }
}

pub(crate) fn read(consistency: ReadConsistency) -> Call<Journal> {
    Call::Read { query: (), consistency }
}

impl StateMachine for Journal {
    type Reply = usize;
    type Query = ();
    type Answer = Vec<u64>;
    type Due = u64;

    fn apply(&mut self, _: Slot, batch: &[u8], replies: &mut Vec<(RequestId, usize)>) {
        let view = BatchView::new(batch).unwrap();
        self.time = self.time.max(view.time.0);
        for request in view {
            let (number, rest) = request.unwrap().split_at(8);
            let number = u64::from_le_bytes(number.try_into().unwrap());
            if !self.entries.contains(&number) {
                self.entries.push(number);
            }
            if rest.first() == Some(&HOLD) {
                self.held.push_back(number);
                self.due.push(number);
                continue;
            }
            if rest.first() == Some(&RELEASE) {
                let released = self.held.pop_front().unwrap();
                replies.push((id_of(released), self.entries.len()));
            }
            replies.push((id_of(number), self.entries.len()));
        }
    }

    fn describe_requests(&self, batch: &[u8], max: usize) -> (Vec<RequestSummary>, usize) {
        let all: Vec<RequestSummary> = BatchView::new(batch)
            .unwrap()
            .map(|request| {
                let number = u64::from_le_bytes(*request.unwrap().first_chunk().unwrap());
                RequestSummary { id: Some(id_of(number)), text: format!("store {number}") }
            })
            .collect();
        (all.iter().take(max).cloned().collect(), all.len().saturating_sub(max))
    }

    fn query(&self, (): &()) -> Vec<u64> {
        self.entries.clone()
    }

    fn is_blocked(&self, (): &(), _: bool) -> bool {
        !self.held.is_empty()
    }

    fn due(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.due)
    }

    fn log_time(&self) -> LogTime {
        LogTime(self.time)
    }

    fn state_hash(&self) -> u128 {
        self.entries
            .iter()
            .chain(&self.held)
            .fold(u128::from(self.time), |h, n| h.wrapping_mul(31).wrapping_add(u128::from(*n)))
    }

    fn state_bytes(&self) -> u64 {
        8 * self.entries.len() as u64
    }

    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
        let body = codec::encode(&(&self.entries, self.time, &self.held));
        Box::new(std::iter::once(Page { key: vec![0], body }))
    }

    fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<Self, RestoreError> {
        let page = pages.next().ok_or(RestoreError("no page".into()))?;
        let (entries, time, held) = codec::decode(&page.body).map_err(|e| RestoreError(e.to_string()))?;
        Ok(Journal { entries, time, held, due: Vec::new() })
    }
}

pub(crate) fn id_of(number: u64) -> RequestId {
    RequestId { client: ClientId(7), sequence: Sequence(number) }
}

struct Answers(mpsc::UnboundedSender<(u64, CallResult<Journal>)>);

impl Sink<Journal> for Answers {
    fn answer(&self, call: u64, result: CallResult<Journal>, _: u64) {
        let _test_may_be_over = self.0.send((call, result));
    }
}

pub(crate) struct Cluster {
    root: tempfile::TempDir,
    pub(crate) nodes: Vec<NodeAddress>,
    pub(crate) handles: Vec<Option<Handle<Journal>>>,
    bounds: Bounds,
    /// The formats that nodes announce as readable, from their next start on.
    pub(crate) formats: Formats,
}

impl Cluster {
    pub(crate) async fn start(bounds: Bounds) -> Cluster {
        let root = tempfile::tempdir().unwrap();
        let mut cluster =
            Cluster { root, nodes: Vec::new(), handles: Vec::new(), bounds, formats: Formats::NEWEST };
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
        self.nodes.push(NodeAddress { id: NodeId(id), peer: format!("127.0.0.1:{}", free_port()) });
        self.handles.push(None);
        id
    }

    pub(crate) fn dir(&self, id: u32) -> std::path::PathBuf {
        self.root.path().join(format!("n{id}"))
    }

    pub(crate) async fn start_node(&mut self, id: u32) {
        let known = |node: &&NodeAddress| node.id.0 <= FOUNDERS || node.id.0 == id;
        let options = NodeOptions {
            node: NodeId(id),
            data_dir: self.dir(id),
            listen_peer: self.nodes[id as usize - 1].peer.clone(),
            nodes: self.nodes.iter().filter(known).cloned().collect(),
            founders: (1..=FOUNDERS).map(NodeId).collect(),
            // Nodes that join later use the configuration in Genesis and ignore these options.
            groups: if id <= FOUNDERS { GROUPS.to_vec() } else { Vec::new() },
            other_genesis: None,
            genesis: if id <= FOUNDERS { b"config".to_vec() } else { Vec::new() },
            limits: Limits { keep_bytes_min: 1 << 10, keep_bytes_max: 64 << 10, ..Limits::default() },
            bounds: self.bounds.clone(),
            formats: self.formats,
            env: Env::default(),
        };
        let machine = |birth: &GroupInit<'_>| {
            assert_eq!((birth.config, birth.founders.len()), (&b"config"[..], FOUNDERS as usize));
            Journal::default()
        };
        // A stopped node's port may stay in use for a moment. A checkpoint that is being written has low
        // priority, and keeps the directory locked until it is complete.
        for attempt in 0.. {
            match runtime::node::start(options.clone(), machine).await {
                Ok(handle) => {
                    self.handles[id as usize - 1] = Some(handle);
                    return;
                }
                Err(error) if attempt < 1_500 => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    drop(error);
                }
                Err(error) => panic!("n{id} doesn't start: {error}"),
            }
        }
    }

    pub(crate) async fn stop_node(&mut self, id: u32) {
        self.handles[id as usize - 1].take().unwrap().stop().await;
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

    /// Waits until `holds` returns true.
    pub(crate) async fn until(&self, what: &str, holds: impl AsyncFn() -> bool) {
        for _ in 0..1000 {
            if holds().await {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("{what}: {:#?}", self.statuses().await);
    }

    pub(crate) async fn leader(&self) -> u32 {
        self.leader_of(GROUP).await
    }

    pub(crate) async fn leader_of(&self, group: GroupId) -> u32 {
        for _ in 0..500 {
            let leads = |s: &&NodeStatus| s.replicas.iter().any(|r| r.group == group && r.role == "leader");
            if let Some(status) = self.statuses().await.iter().find(leads) {
                return status.node.0;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("no leader of {group}: {:#?}", self.statuses().await);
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
    async fn ask_leader<T>(
        &self,
        group: GroupId,
        call: impl Fn() -> Call<Journal>,
        take: impl Fn(CallResult<Journal>) -> Option<T>,
    ) -> T {
        for _ in 0..500 {
            let leader = self.leader_of(group).await;
            if let Some(answer) = take(ask(self.handle(leader), group, call()).await) {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("no answer: {:#?}", self.statuses().await);
    }

    /// Stops all nodes before their files are deleted.
    pub(crate) async fn finish(mut self) {
        for handle in self.handles.iter_mut().filter_map(Option::take) {
            handle.stop().await;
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

pub(crate) fn free_port() -> u16 {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}
