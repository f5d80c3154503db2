//! Reports the inputs and outputs of the replicas' steps to the live trace, and keeps those of elections.

use std::sync::Arc;

use paxos::ids::{GroupId, NodeId, Slot};
use paxos::io::{Input, Output, Write};
use paxos::message::{Command, Envelope, Payload};
use paxos::replica::RoleKind;
use paxos::rsm::concerns::NodeMachine;
use paxos::trace::{Event, Topic, Writer};

use crate::env::Env;
use crate::node::api::{PastLine, Shared, TraceLine};
use crate::node::group_replica::GroupReplica;
use crate::node::trace::past::{self, PastEvents};
use crate::node::trace::sampler::Sampler;
use crate::node::trace::slot_events::{SlotEventKind, SlotEvents};

/// Maximum number of requests that are described for a proposed batch. A batch may have thousands, and a reader
/// looks at a few.
const REQUESTS_MAX: usize = 16;

/// Describes the steps of a node.
pub(crate) struct StepTracer {
    env: Env,
    node: NodeId,
    shared: Arc<Shared>,
    /// Chooses what readers of a sample of the trace get.
    sampler: Sampler,
    pub(crate) past: PastEvents,
    pub(crate) slots: SlotEvents,
    /// Whether the present step belongs to an election, so that its events are kept.
    keeps_step: bool,
}

impl StepTracer {
    pub(crate) fn new(env: Env, node: NodeId, shared: Arc<Shared>) -> StepTracer {
        StepTracer {
            env,
            node,
            shared,
            sampler: Sampler::default(),
            past: PastEvents::default(),
            slots: SlotEvents::default(),
            keeps_step: false,
        }
    }

    /// Reports the input of a step. Returns the replica's role before the step.
    pub(crate) fn on_input(
        &mut self,
        hosted: &GroupReplica<impl NodeMachine>,
        input: &Input<Payload>,
    ) -> RoleKind {
        self.keeps_step = past::is_kept(input);
        if !self.is_wanted() {
            return hosted.replica.role_kind();
        }
        self.sampler.on_time(self.env.unix_us());
        let replica = &hosted.replica;
        self.report(hosted, Topic::of_input(input, replica.next_slot()), |writer| {
            let mut event = writer.input(input);
            if let (Input::Propose(batch), Event::Proposed { requests, more_requests, fields, .. }) =
                (input, &mut event)
            {
                (*requests, *more_requests) = hosted.state().describe_requests(&batch.0, REQUESTS_MAX);
                *fields = hosted.state().describe_fields(&batch.0, REQUESTS_MAX);
            }
            event
        });
        replica.role_kind()
    }

    /// Reports the output of a step, except the messages that wait for the disk. `role_before` is the result
    /// of [`StepTracer::on_input`].
    pub(crate) fn on_output(
        &mut self,
        hosted: &GroupReplica<impl NodeMachine>,
        role_before: RoleKind,
        out: &Output<Payload>,
    ) {
        let replica = &hosted.replica;
        let has_new_role = replica.role_kind() != role_before;
        self.keeps_step |= has_new_role;
        if !self.is_wanted() {
            return;
        }
        if has_new_role {
            let name = replica.role_name();
            let ballot = replica.promised();
            self.report(hosted, Topic::Other, |_| Event::Role { name, ballot });
        }
        for envelope in &out.sends {
            self.report(hosted, Topic::of_message(&envelope.message), |writer| writer.sent(envelope, false));
        }
        for write in &out.writes {
            self.report(hosted, Topic::of_write(write), |writer| writer.write(write));
        }
        for (slot, entry) in &out.chosen {
            self.report(hosted, Topic::Slot(*slot), |writer| writer.chosen(*slot, entry));
            self.sampler.on_applied();
        }
        for reply in &out.replies {
            self.report(hosted, Topic::of_reply(reply), |writer| writer.reply(reply));
        }
    }

    /// Reports messages that had to wait for the disk, and are sent now.
    pub(crate) fn on_released(
        &mut self,
        hosted: &GroupReplica<impl NodeMachine>,
        envelopes: &[Envelope<Payload>],
    ) {
        self.keeps_step = envelopes.iter().any(|sent| Topic::of_message(&sent.message) == Topic::Other);
        if self.is_wanted() {
            for envelope in envelopes {
                let topic = Topic::of_message(&envelope.message);
                self.report(hosted, topic, |writer| writer.sent(envelope, true));
            }
        }
    }

    /// Records the event of a slot that a write stands for.
    pub(crate) fn on_write(&mut self, group: GroupId, write: &Write<Payload>) {
        match write {
            Write::Accepted { slot, ballot, .. } => self.note(group, *slot, SlotEventKind::Accepted(*ballot)),
            Write::Chosen { slot, .. } => self.note(group, *slot, SlotEventKind::Learnt),
            Write::Promised(_) | Write::ChosenEnd(_) | Write::Installed(_) => {}
        }
    }

    pub(crate) fn on_applied(&mut self, group: GroupId, slot: Slot) {
        self.note(group, slot, SlotEventKind::Applied);
    }

    fn note(&mut self, group: GroupId, slot: Slot, kind: SlotEventKind) {
        self.slots.record(group, slot, kind, self.env.unix_us());
    }

    fn is_wanted(&self) -> bool {
        self.keeps_step || self.shared.trace.is_read()
    }

    fn report(
        &mut self,
        hosted: &GroupReplica<impl NodeMachine>,
        topic: Topic,
        event: impl Fn(&Writer<'_, Payload>) -> Event,
    ) {
        let instance = hosted.instance;
        let batch = |batch: &Payload| hosted.state().describe(&batch.0).unwrap_or_else(|| batch.summary());
        if self.keeps_step && topic == Topic::Other {
            let event = event(&Writer(&batch));
            let text = format!("{} {} {event}", instance.0, self.node);
            self.past.record(instance.0, &event, PastLine { unix_us: self.env.unix_us(), text });
        }
        self.shared.trace.send(self.sampler.includes(topic), || TraceLine {
            unix_us: self.env.unix_us(),
            group: instance.0,
            node: self.node,
            topic,
            event: Arc::new(event(&Writer(&batch))),
            slot_divisor: self.sampler.divisor,
        });
    }
}
