//! A fake node for tests of the services. It queues calls until the test answers them, or answers them at
//! once.

use std::sync::Arc;

use daemon::config::Config;
use kvstore::machine::Machine;
use kvstore::txn::TxnDuty;
use parking_lot::Mutex;
use paxos::ids::{Ballot, Generation, GroupId, NodeId, Slot};
use paxos::quorum::{Membership, Voters};
use paxos::rsm::concerns::Counts;
use paxos::trace::{Event, Topic};
use runtime::api::{
    CallResult, Counters, Handle, Health, LinkFaults, LogView, NodeStatus, ReplicaStatus, Sink, Trace,
    TraceLine, TraceReader,
};
use runtime::env::Env;
use runtime::hosting::TransferError;
use wire::ordered_watch;

use crate::node::{Node, Numbered};
use crate::parts::Parts;

/// Id of the fake node's cluster.
pub(crate) const CLUSTER: u128 = 0x0102;

/// Runs an asynchronous test to its end.
pub(crate) fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// Calls, with the sink for their answers.
type Submitted = (Vec<Numbered>, Arc<dyn Sink<Machine>>);
type Respond = Box<dyn Fn(&Numbered) -> CallResult<Machine> + Send>;

/// The fake node.
pub(crate) struct FakeNode {
    waiting: Mutex<Vec<Submitted>>,
    /// Answers each call at once, if set.
    pub(crate) respond: Mutex<Option<Respond>>,
    /// The next result of `take_due`.
    pub(crate) duties: Mutex<Vec<(GroupId, TxnDuty)>>,
    pub(crate) log: Mutex<Option<LogView>>,
    pub(crate) health: Mutex<(Health, &'static str)>,
    pub(crate) leader: Mutex<Option<NodeId>>,
    /// Whether the node restarted less than a lease ago.
    pub(crate) restarted: Mutex<bool>,
    /// The group whose replica differs from a peer.
    pub(crate) disputed: Mutex<Option<GroupId>>,
    pub(crate) catch_up: Mutex<Option<wire::v1::CatchUp>>,
    /// The peer address of all other nodes.
    pub(crate) address: Option<String>,
    pub(crate) updates: ordered_watch::Sender<()>,
    pub(crate) trace: Trace,
    faults: Mutex<LinkFaults>,
    counters: Counters,
}

impl Default for FakeNode {
    fn default() -> FakeNode {
        FakeNode {
            waiting: Mutex::default(),
            respond: Mutex::default(),
            duties: Mutex::default(),
            log: Mutex::default(),
            health: Mutex::new((Health::Ok, "ok")),
            leader: Mutex::new(Some(NodeId(2))),
            restarted: Mutex::default(),
            disputed: Mutex::default(),
            catch_up: Mutex::default(),
            address: None,
            updates: ordered_watch::Sender::default(),
            trace: Trace::new(4),
            faults: Mutex::default(),
            counters: Counters::default(),
        }
    }
}

impl FakeNode {
    /// The parts of node 1 of 3, with 256 shards and 2 groups.
    pub(crate) fn parts(node: &Arc<FakeNode>, change: impl FnOnce(&mut Config)) -> Parts {
        let mut config = Config { shards: 256, groups: 2, ..Config::example() };
        change(&mut config);
        Parts::new(Env::default(), node.clone(), &config, Arc::default())
    }

    pub(crate) fn submitted_numbers(&self) -> Vec<Vec<u64>> {
        let numbers = |calls: &Vec<Numbered>| calls.iter().map(|(_, _, number)| *number).collect();
        self.waiting.lock().iter().map(|(calls, _)| numbers(calls)).collect()
    }

    pub(crate) fn answer_all(&self, result: impl Fn() -> CallResult<Machine>) {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        for (calls, sink) in waiting {
            for (_, _, number) in calls.iter() {
                sink.answer(*number, result(), 1000);
            }
        }
    }

    fn replica(&self, group: GroupId) -> ReplicaStatus {
        ReplicaStatus {
            reachable_voters: 3,
            queued_requests: 0,
            leader_changes: runtime::api::LeaderChanges::default(),
            group,
            generation: Generation(1),
            role: "follower",
            leads: false,
            leader: *self.leader.lock(),
            waits_after_restart: *self.restarted.lock(),
            promised: Ballot { round: 3, node: NodeId(2) },
            chosen_end: Slot(10),
            applied_end: Slot(9),
            compacted_end: Slot(4),
            durable_end: Slot(5),
            checkpoint_end: Slot(5),
            log_bytes: 100,
            state_bytes: 200,
            reclaimable_bytes: 0,
            room_bytes: Some(800),
            catch_up: *self.catch_up.lock(),
            divergence: None,
            not_gaining: false,
            slowdown: None,
            queue_wait_ms: 0,
            refusals: Default::default(),
            log_time: 5000,
            idle_ms: 30,
            voters: vec![NodeId(1), NodeId(2), NodeId(3)],
            membership: Arc::new(Membership::first(Voters::new((1..=3).map(NodeId)))),
            state_hash: 0xabc,
            counts: Counts { shards: 128, ..Counts::default() },
        }
    }
}

#[tonic::async_trait]
impl Node for FakeNode {
    fn handle(&self) -> &Handle<Machine> {
        unreachable!("there is no real node behind this one")
    }

    fn reads_as_follower(&self, _: GroupId) -> bool {
        false
    }

    fn knows_group_reads(&self) -> bool {
        true
    }

    fn submit(&self, calls: &mut Vec<Numbered>, sink: &Arc<dyn Sink<Machine>>) {
        let calls = std::mem::take(calls);
        let results: Option<Vec<_>> =
            self.respond.lock().as_ref().map(|respond| calls.iter().map(respond).collect());
        // No lock is held here, since an answer may call this method again.
        match results {
            Some(results) => {
                for (call, result) in calls.iter().zip(results) {
                    sink.answer(call.2, result, 1000);
                }
            }
            None => self.waiting.lock().push((calls, sink.clone())),
        }
    }

    fn take_due(&self) -> Vec<(GroupId, TxnDuty)> {
        std::mem::take(&mut *self.duties.lock())
    }

    async fn due(&self) {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }

    fn leaders(&self) -> Vec<(GroupId, Option<NodeId>)> {
        let leader = *self.leader.lock();
        vec![(GroupId(1), leader), (GroupId(2), leader)]
    }

    fn updates(&self) -> ordered_watch::Receiver<()> {
        self.updates.subscribe()
    }

    fn generation(&self, group: GroupId) -> Option<Generation> {
        (1..=2).contains(&group.0).then_some(Generation(1))
    }

    fn has_full_disk(&self, _: NodeId) -> bool {
        false
    }

    fn is_disputed(&self, group: GroupId) -> bool {
        *self.disputed.lock() == Some(group)
    }

    fn may_supply(&self, group: GroupId) -> bool {
        *self.disputed.lock() != Some(group)
    }

    fn cluster(&self) -> Option<u128> {
        Some(CLUSTER)
    }

    fn address_of(&self, _node: NodeId) -> Option<String> {
        self.address.clone()
    }

    fn own_address(&self) -> String {
        String::new()
    }

    fn learn_address(&self, _node: NodeId, _address: &str) {}

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn trace(&self, sampled: bool) -> TraceReader {
        self.trace.read(sampled)
    }

    fn faults(&self) -> LinkFaults {
        self.faults.lock().clone()
    }

    fn set_faults(&self, faults: LinkFaults) {
        *self.faults.lock() = faults;
    }

    fn peers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn save_members(&self, _group: GroupId) {}

    async fn status(&self) -> Option<NodeStatus> {
        let (health, condition) = *self.health.lock();
        Some(NodeStatus {
            room_bytes: u64::MAX,
            reclaimable_room_bytes: 600,
            saturated_links: Vec::new(),
            reachable: paxos::quorum::NodeSet::default(),
            node: NodeId(1),
            incarnation: paxos::ids::Incarnation(3),
            cluster: Some(CLUSTER),
            boot: 7,
            uptime_ms: 12,
            replicas: vec![self.replica(GroupId(1)), self.replica(GroupId(2))],
            log_disk_bytes: 4096,
            disk: None,
            peers: Vec::new(),
            state_bytes_max: Some(1000),
            health,
            condition: condition.to_string(),
        })
    }

    async fn log(&self, _group: GroupId, _from: Slot, _to: Slot, _with_batches: bool) -> Option<LogView> {
        self.log.lock().clone()
    }

    async fn transfer(&self, group: GroupId, to: Option<NodeId>) -> Result<(), TransferError> {
        let refusal = TransferError::NotLeader { node: NodeId(1), group, leader: *self.leader.lock() };
        to.map(drop).ok_or(refusal)
    }
}

/// A text in the metadata of a status; empty if it is missing.
pub(crate) fn meta(status: &tonic::Status, key: &str) -> String {
    status.metadata().get(key).map_or(String::new(), |value| value.to_str().unwrap().to_string())
}

/// A line of node 1.
pub(crate) fn line(group: u32, text: &str) -> TraceLine {
    TraceLine {
        unix_us: 1,
        group: GroupId(group),
        node: NodeId(1),
        topic: Topic::Other,
        event: Arc::new(Event::Other(text.to_string())),
        slot_divisor: 4,
    }
}
