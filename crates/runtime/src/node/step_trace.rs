//! Reports the inputs and outputs of the replicas' steps to the live trace.

use std::sync::Arc;

use paxos::io::{Input, Output};
use paxos::message::{Command, Envelope, Payload};
use paxos::replica::RoleKind;
use paxos::rsm::state_machine::StateMachine;
use paxos::trace::{Event, Topic, Writer};

use crate::node::Node;
use crate::node::group_replica::GroupReplica;
use crate::node::trace::TraceLine;

/// Maximum number of requests that are described for a proposed batch.
const REQUESTS_MAX: usize = 16;

impl<S: StateMachine> Node<S> {
    /// Reports the input of a step. Returns the replica's role before the step, or `None` if
    /// nobody reads the trace.
    pub(super) fn trace_input(&mut self, index: usize, input: &Input<Payload>) -> Option<RoleKind> {
        if !self.shared.trace.is_read() {
            return None;
        }
        self.sampler.on_time(self.env().unix_us());
        let GroupReplica { replica, machine, .. } = &self.hosted[index];
        self.report(index, Topic::of_input(input, replica.next_slot()), |writer| {
            let mut event = writer.input(input);
            if let (Input::Propose(batch), Event::Proposed { requests, more_requests, fields, .. }) =
                (input, &mut event)
            {
                (*requests, *more_requests) = machine.describe_requests(&batch.0, REQUESTS_MAX);
                *fields = machine.describe_fields(&batch.0, REQUESTS_MAX);
            }
            event
        });
        Some(replica.role_kind())
    }

    /// Reports the output of a step, except the messages that wait for the disk. `role_before` is the result
    /// of [`Node::trace_input`].
    pub(super) fn trace_output(&mut self, index: usize, role_before: RoleKind, out: &Output<Payload>) {
        let replica = &self.hosted[index].replica;
        let (name, ballot) = (replica.role_name(), replica.promised());
        if replica.role_kind() != role_before {
            self.report(index, Topic::Other, |_| Event::Role { name, ballot });
        }
        for envelope in &out.sends {
            self.report(index, Topic::of_message(&envelope.message), |writer| writer.sent(envelope, false));
        }
        for write in &out.writes {
            self.report(index, Topic::of_write(write), |writer| writer.write(write));
        }
        for (slot, entry) in &out.chosen {
            self.report(index, Topic::Slot(*slot), |writer| writer.chosen(*slot, entry));
            self.sampler.on_applied();
        }
        for reply in &out.replies {
            self.report(index, Topic::of_reply(reply), |writer| writer.reply(reply));
        }
    }

    /// Reports messages that had to wait for the disk, and are sent now.
    pub(super) fn trace_released(&self, index: usize, envelopes: &[Envelope<Payload>]) {
        if self.shared.trace.is_read() {
            for envelope in envelopes {
                let topic = Topic::of_message(&envelope.message);
                self.report(index, topic, |writer| writer.sent(envelope, true));
            }
        }
    }

    fn report(&self, index: usize, topic: Topic, event: impl FnOnce(&Writer<'_, Payload>) -> Event) {
        let GroupReplica { instance, machine, .. } = &self.hosted[index];
        let batch = |batch: &Payload| machine.describe(&batch.0).unwrap_or_else(|| batch.summary());
        self.shared.trace.send(self.sampler.includes(topic), || TraceLine {
            unix_us: self.env().unix_us(),
            group: instance.0,
            node: self.options.node,
            topic,
            event: Arc::new(event(&Writer(&batch))),
            slot_divisor: self.sampler.divisor,
        });
    }
}
