//! Starts a node without the tasks of its turns and its log, so that a fault test decides when each of them runs.

use std::sync::Arc;

use paxos::Replica;
use paxos::ids::Incarnation;
use paxos::io::Input;
use paxos::message::{Envelope, Payload};
use paxos::rsm::concerns::NodeMachine;
use paxos::rsm::state_machine::StateMachine;
use tonic::service::Routes;

use super::{StartError, open, restoring};
use crate::genesis::Genesis;
use crate::hosting::{Dismissal, HostSpec, JoinSpec};
use crate::log::Log;
use crate::node::Node;
use crate::node::group_lifecycle::HostAnswer;
use crate::options::NodeOptions;
use crate::peers::inbound::Arrival;
use crate::record::GroupInstance;

/// A node that acts only when a test calls it.
pub(crate) struct ManualNode<S: NodeMachine>(Node<S>);

impl<S: NodeMachine + Default> ManualNode<S> {
    /// Recovers a node. A new one gets `genesis` without asking its peers. The platform must drop the tasks of the start.
    pub(crate) async fn start(
        options: NodeOptions,
        genesis: impl FnOnce(Incarnation) -> Genesis,
    ) -> Result<Self, StartError> {
        let (mut node, handle, _) = open(options, Arc::new(|_| S::default()), Routes::default()).await?;
        restoring::on_genesis(&mut node, genesis(handle.identity().1));
        Ok(ManualNode(node))
    }

    /// Runs a turn in which these messages arrive.
    pub(crate) fn run_turn(&mut self, messages: Vec<(GroupInstance, Envelope<Payload>)>) {
        let arrivals =
            messages.into_iter().map(|(instance, envelope)| Arrival::Envelope { instance, envelope });
        self.0.driver.network.arrivals.extend(arrivals.collect(), 0);
        self.0.turn();
    }

    /// Steps a replica, if it exists. The next turn commits its writes.
    pub(crate) fn step_replica(&mut self, instance: GroupInstance, input: Input<Payload>) {
        if let Some(index) = self.0.driver.hosted.index_of_instance(instance) {
            self.0.driver.step(index, input);
        }
    }

    /// A running replica, and its state hash.
    pub(crate) fn replica(&self, instance: GroupInstance) -> Option<(&Replica<Payload>, u128)> {
        let replicas = &self.0.driver.hosted;
        let hosted = &replicas[replicas.index_of_instance(instance)?];
        Some((&hosted.replica, hosted.machine.state_hash()))
    }

    pub(crate) fn log_mut(&mut self) -> &mut Log {
        &mut self.0.driver.storage.log
    }

    pub(crate) fn begin_checkpoint(&mut self) {
        self.0.checkpoints.begin(&mut self.0.driver);
    }

    pub(crate) fn host(&mut self, spec: HostSpec, answer: HostAnswer) {
        self.0.lifecycle.host(&mut self.0.driver, spec, answer);
    }

    pub(crate) fn join(&mut self, spec: JoinSpec, answer: HostAnswer) {
        self.0.lifecycle.join(&mut self.0.driver, spec, answer);
    }

    pub(crate) fn leave(&mut self, dismissal: Dismissal, answer: HostAnswer) {
        self.0.lifecycle.leave(&mut self.0.driver, &mut self.0.checkpoints, dismissal, answer);
    }

    pub(crate) fn unhost(&mut self, instance: GroupInstance, answer: HostAnswer) {
        self.0.lifecycle.unhost(&mut self.0.driver, &mut self.0.checkpoints, instance, answer);
    }
}
