//! The running replicas of a node, ordered by group.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use paxos::ids::{GroupId, MonotonicTime};
use paxos::rsm::assembled::BatchedStateMachine;
use paxos::rsm::concerns::NodeMachine;

use crate::genesis::Genesis;
use crate::hosting::GroupInit;
use crate::node::api::{Counters, RefusedReason, Shared};
use crate::node::calls::caller::Caller;
use crate::node::group_replica::GroupReplica;
use crate::options::NodeOptions;
use crate::record::{GroupInstance, is_same};

/// Creates the initial state of a group.
pub(super) type Factory<S> = Arc<dyn Fn(&GroupInit<'_>) -> S + Send + Sync>;

/// The group in which a node looks up its peers. Its reads can't wait for them.
const DIRECTORY_GROUP: GroupId = GroupId(0);

/// A list of replicas. They are added and removed only between steps, so an index is valid throughout a step.
pub(super) struct Replicas<S: NodeMachine> {
    options: Arc<NodeOptions>,
    pub(super) shared: Arc<Shared>,
    factory: Factory<S>,
    all: Vec<GroupReplica<S>>,
    /// The reason why this node doesn't vote any more.
    pub(super) stop_reason: Option<String>,
    /// The time after a restart until which stale reads wait for the first comparison.
    pub(super) delays_reads_until: MonotonicTime,
}

impl<S: NodeMachine> Deref for Replicas<S> {
    type Target = Vec<GroupReplica<S>>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl<S: NodeMachine> DerefMut for Replicas<S> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.all
    }
}

impl<S: NodeMachine> Replicas<S> {
    pub(super) fn new(options: Arc<NodeOptions>, shared: Arc<Shared>, factory: Factory<S>) -> Self {
        Replicas {
            options,
            shared,
            factory,
            all: Vec::new(),
            stop_reason: None,
            delays_reads_until: MonotonicTime(0),
        }
    }

    pub(super) fn index_of(&self, group: GroupId) -> Option<usize> {
        self.all.iter().position(|hosted| hosted.instance.0 == group)
    }

    pub(super) fn index_of_instance(&self, instance: GroupInstance) -> Option<usize> {
        self.all.iter().position(|hosted| is_same(instance, hosted.instance))
    }

    /// Like [`Replicas::index_of_instance`], but ignores an outvoted replica.
    pub(super) fn index_of_running(&self, instance: GroupInstance) -> Option<usize> {
        self.index_of_instance(instance).filter(|index| !self.all[*index].is_outvoted())
    }

    /// Creates the initial state of a group.
    pub(super) fn initial_state(
        &self,
        genesis: &Genesis,
        (group, generation): GroupInstance,
    ) -> BatchedStateMachine<S> {
        BatchedStateMachine::new((self.factory)(&GroupInit {
            group,
            generation,
            config: &genesis.config,
            founders: &genesis.voters,
        }))
    }

    /// Rejects a call that has had no effect, and counts it.
    pub(super) fn refuse(&self, index: usize, caller: &Caller<S>, reason: RefusedReason) {
        Counters::add(&self.shared.counters.refused, 1);
        self.all[index].refuse(caller, reason);
    }

    /// Whether a stale read must wait, because the state comes from disk and hasn't been compared yet.
    pub(super) fn delays_stale_read(&self, index: usize, now: MonotonicTime) -> bool {
        let hosted = &self.all[index];
        now < self.delays_reads_until
            && hosted.instance.0 != DIRECTORY_GROUP
            && !hosted.digests.is_confirmed()
    }

    pub(super) fn is_voting(&self) -> bool {
        self.stop_reason.is_none()
    }

    /// Stops voting and serving permanently. The node's status shows the reason.
    pub(super) fn stop_voting(&mut self, reason: String) {
        tracing::error!(target: "runtime::node", %reason, "this node stops voting");
        self.options.observe(|observer, me| observer.stopped_voting(me, &reason));
        for hosted in &mut self.all {
            hosted.dismiss(RefusedReason::Stopping);
        }
        self.stop_reason.get_or_insert(reason);
    }
}
