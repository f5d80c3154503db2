//! The services' access to this node: its replicas, its routing table and its paths to other nodes.
//! The interface to the replicas is a trait, so that tests can replace the node.

pub(crate) mod context;
pub(crate) mod directory;
pub(crate) mod large;
pub(crate) mod mirror_role;
pub(crate) mod paths;
pub(crate) mod rate_limit;
#[cfg(test)]
mod refusal_tests;

use std::sync::Arc;

use kvstore::machine::Machine;
use kvstore::txn::TxnDuty;
use parking_lot::Mutex;
use paxos::ids::{Generation, GroupId, NodeId, Slot};
use paxos::quorum::DesiredMembers;
use runtime::api::{
    Call, CallResult, Counters, Grace, Handle, LinkFaults, LogView, NodeStatus, PastLine, Sink, TraceReader,
};
use runtime::hosting::{MembersError, MembersReport, TransferError};
use tokio::sync::{mpsc, oneshot};
use tonic::async_trait;
use wire::ordered_watch;

use crate::stats::spans::CallSpan;

/// A call with its group and the number under which it is answered.
pub(crate) type Numbered = (GroupId, Call<Machine>, u64);

/// A node that accepts calls. By default, each method calls the real node.
#[async_trait]
pub(crate) trait Node: Send + Sync {
    /// The real node.
    fn handle(&self) -> &Handle<Machine>;

    /// Submits all `calls`. Each is answered once, through `sink`.
    fn submit(&self, calls: &mut Vec<Numbered>, sink: &Arc<dyn Sink<Machine>>) {
        self.handle().call_many(calls.drain(..), sink);
    }

    /// Returns the new duties of transactions since the last call, for the groups that this node leads.
    fn take_due(&self) -> Vec<(GroupId, TxnDuty)> {
        self.handle().take_due()
    }

    /// Waits until there may be new duties. Only one task may wait.
    async fn due(&self) {
        self.handle().due().await;
    }

    fn leaders(&self) -> Vec<(GroupId, Option<NodeId>)> {
        self.handle().leaders()
    }

    /// Changes when a state or a leader changes.
    fn updates(&self) -> ordered_watch::Receiver<()> {
        self.handle().updates()
    }

    /// Returns the generation of the group's replica on this node, unless it is outvoted.
    fn generation(&self, group: GroupId) -> Option<Generation> {
        self.handle().generation(group)
    }

    /// Whether the group's replica on this node refuses calls, because it differs from another.
    fn is_disputed(&self, group: GroupId) -> bool {
        self.handle().is_disputed(group)
    }

    /// Whether the comparison of states allows a copy from the group's replica on this node.
    fn may_supply(&self, group: GroupId) -> bool {
        self.handle().may_supply(group)
    }

    /// Like [`Handle::reads_as_follower`].
    fn reads_as_follower(&self, group: GroupId) -> bool {
        self.handle().reads_as_follower(group)
    }

    /// Like [`Handle::knows_group_reads`].
    fn knows_group_reads(&self) -> bool {
        self.handle().knows_group_reads()
    }

    /// Returns the cluster's id, once it is known.
    fn cluster(&self) -> Option<u128> {
        self.handle().genesis().map(|genesis| genesis.cluster)
    }

    /// Returns the address of another node's peer port, `host:port`.
    fn address_of(&self, node: NodeId) -> Option<String> {
        self.handle().address_of(node)
    }

    /// Like [`Handle::own_address`].
    fn own_address(&self) -> String {
        self.handle().own_address()
    }

    /// Like [`Handle::learn_address`].
    fn learn_address(&self, node: NodeId, address: &str) {
        self.handle().learn_address(node, address);
    }

    fn counters(&self) -> &Counters {
        self.handle().counters()
    }

    /// Reads the trace from now on: all lines, or the sample.
    fn trace(&self, sampled: bool) -> TraceReader {
        self.handle().trace(sampled)
    }

    /// Like [`Handle::past_trace`].
    async fn past_trace(
        &self,
        group: Option<GroupId>,
        last: usize,
        with_slots: bool,
    ) -> Option<Vec<PastLine>> {
        self.handle().past_trace(group, last, with_slots).await
    }

    fn faults(&self) -> LinkFaults {
        self.handle().faults()
    }

    fn set_faults(&self, faults: LinkFaults) {
        self.handle().set_faults(faults);
    }

    async fn status(&self) -> Option<NodeStatus> {
        self.handle().status().await
    }

    async fn log(&self, group: GroupId, from: Slot, to: Slot, with_batches: bool) -> Option<LogView> {
        self.handle().log(group, from, to, with_batches).await
    }

    /// Like [`Handle::change_members`].
    async fn change_members(
        &self,
        group: GroupId,
        desired: Option<DesiredMembers>,
    ) -> Result<MembersReport, MembersError> {
        self.handle().change_members(group, desired).await
    }

    /// Like [`Handle::save_members`].
    fn save_members(&self, group: GroupId) {
        self.handle().save_members(group);
    }

    /// Like [`Handle::has_full_disk`].
    fn has_full_disk(&self, node: NodeId) -> bool {
        self.handle().has_full_disk(node)
    }

    /// Returns the other nodes whose addresses are known.
    fn peers(&self) -> Vec<NodeId> {
        self.handle().peers()
    }

    async fn transfer(&self, group: GroupId, to: Option<NodeId>) -> Result<(), TransferError> {
        self.handle().transfer(group, to).await
    }
}

impl Node for Handle<Machine> {
    fn handle(&self) -> &Handle<Machine> {
        self
    }
}

/// A result with the log time of its group.
type Timed = (CallResult<Machine>, u64);

/// Receives the answer to a single call.
struct OneAnswer(Mutex<Option<oneshot::Sender<Timed>>>, Grace);

impl Sink<Machine> for OneAnswer {
    fn has_expired(&self, _call: u64) -> bool {
        self.0.lock().as_ref().is_none_or(oneshot::Sender::is_closed) && self.1.is_over()
    }

    fn answer(&self, _call: u64, result: CallResult<Machine>, log_time: u64) {
        if let Some(caller) = self.0.lock().take() {
            // The caller may have given up.
            let _gone = caller.send((result, log_time));
        }
    }
}

/// Receives the answers to calls that were submitted together. The channel has room for all of them.
struct AllAnswers(mpsc::Sender<(u64, CallResult<Machine>)>);

impl Sink<Machine> for AllAnswers {
    fn answer(&self, call: u64, result: CallResult<Machine>, _log_time: u64) {
        // The caller may have given up.
        let _gone = self.0.try_send((call, result));
    }
}

impl dyn Node {
    /// Submits a call. Returns its result and the group's log time, or `None` if the node stops first.
    pub(crate) async fn ask(&self, group: GroupId, call: Call<Machine>) -> Option<Timed> {
        let (answer, wait) = oneshot::channel();
        let mut sink: Arc<dyn Sink<Machine>> =
            Arc::new(OneAnswer(Mutex::new(Some(answer)), Grace::default()));
        if let Some(span) = CallSpan::current() {
            sink = span.around(group, sink);
        }
        self.submit(&mut vec![(group, call, 0)], &sink);
        drop(sink);
        wait.await.ok()
    }

    /// Submits calls together. Returns their results in order, or `None` if the node stops first.
    pub(crate) async fn ask_all(
        &self,
        calls: Vec<(GroupId, Call<Machine>)>,
    ) -> Option<Vec<CallResult<Machine>>> {
        let count = calls.len();
        if count == 0 {
            return Some(Vec::new());
        }
        let (answers, mut wait) = mpsc::channel(count);
        let sink: Arc<dyn Sink<Machine>> = Arc::new(AllAnswers(answers));
        let mut numbered = calls.into_iter().zip(0..).map(|((group, call), at)| (group, call, at)).collect();
        self.submit(&mut numbered, &sink);
        drop(sink);
        let mut results = Vec::with_capacity(count);
        for _ in 0..count {
            results.push(wait.recv().await?);
        }
        results.sort_unstable_by_key(|(call, _)| *call);
        Some(results.into_iter().map(|(_, result)| result).collect())
    }
}
