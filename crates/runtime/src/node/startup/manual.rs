//! Starts a node without the tasks of its turns and its log, so that a fault test decides when each of them runs.

use std::sync::Arc;

use paxos::Replica;
use paxos::ids::Incarnation;
use paxos::io::Input;
use paxos::message::{Envelope, Payload};
use paxos::rsm::state_machine::StateMachine;
use tonic::service::Routes;

use super::{StartError, open};
use crate::genesis::Genesis;
use crate::log::Log;
use crate::node::Node;
use crate::options::NodeOptions;
use crate::peers::inbound::Arrival;
use crate::record::GroupInstance;

impl<S: StateMachine + Default> Node<S> {
    /// Recovers a node. A new one gets `genesis` without asking its peers. The platform must drop the tasks of the start.
    pub(crate) async fn start_manually(
        options: NodeOptions,
        genesis: impl FnOnce(Incarnation) -> Genesis,
    ) -> Result<Node<S>, StartError> {
        let (mut node, ..) = open(options, Arc::new(|_| S::default()), Routes::default()).await?;
        node.on_genesis(genesis(node.identity.incarnation()));
        Ok(node)
    }

    /// Runs a turn in which these messages arrive.
    pub(crate) fn run_turn(&mut self, messages: Vec<(GroupInstance, Envelope<Payload>)>) {
        let arrivals =
            messages.into_iter().map(|(instance, envelope)| Arrival::Envelope { instance, envelope });
        self.network.arrivals.extend(arrivals.collect(), 0);
        self.turn();
    }

    /// Steps a replica, if it exists. The next turn commits its writes.
    pub(crate) fn step_replica(&mut self, instance: GroupInstance, input: Input<Payload>) {
        if let Some(index) = self.index_of_instance(instance) {
            self.step(index, input);
        }
    }

    /// A running replica, and its state hash.
    pub(crate) fn replica(&self, instance: GroupInstance) -> Option<(&Replica<Payload>, u128)> {
        let hosted = &self.hosted[self.index_of_instance(instance)?];
        Some((&hosted.replica, hosted.machine.state_hash()))
    }

    pub(crate) fn log_mut(&mut self) -> &mut Log {
        &mut self.log
    }
}
