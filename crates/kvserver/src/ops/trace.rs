//! Provides the live trace as a stream of lines, for gRPC and for server-sent events. A reader that is too
//! slow loses lines, and gets the number of lost lines.

use std::sync::Arc;

use daemon::lifecycle::Phase;
use kvstore::explain::Step;
use paxos::ids::{Ballot, GroupId, Slot};
use paxos::rsm::concerns::RequestSummary;
use paxos::trace::{Detail, Event, Topic, Vote};
use runtime::api::{TraceLine, TraceReader};
use tokio::sync::broadcast::error::RecvError;
use wire::v1;

use crate::node::context::{NodeContext, cluster_bytes};

/// The lines that a reader wants. By default all.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wanted {
    /// Only those of this group.
    pub(crate) group: Option<GroupId>,
    /// Without heartbeats.
    pub(crate) without_routine: bool,
    /// Only a sample, see [`runtime::api::Trace`].
    pub(crate) sampled: bool,
}

impl Wanted {
    fn includes(&self, line: &TraceLine) -> bool {
        self.group.is_none_or(|group| group == line.group)
            && !(self.without_routine && line.topic == Topic::Heartbeat)
    }
}

/// A trace line, and the number of lost lines before it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Traced {
    pub(crate) line: TraceLine,
    pub(crate) lost_before: u64,
}

/// Reads the trace of a node.
pub(crate) struct Tracing {
    context: Arc<NodeContext>,
    lines: TraceReader,
    wanted: Wanted,
}

impl Tracing {
    /// Reads the lines from now on.
    pub(crate) fn new(context: Arc<NodeContext>, wanted: Wanted) -> Tracing {
        let lines = context.node.trace(wanted.sampled);
        Tracing { context, lines, wanted }
    }

    /// Returns the next line, or `None` when the process stops.
    pub(crate) async fn next(&mut self) -> Option<Traced> {
        let context = self.context.clone();
        tokio::select! {
            biased;
            () = context.lifecycle.reached(Phase::Draining) => None,
            next = self.next_line() => next,
        }
    }

    async fn next_line(&mut self) -> Option<Traced> {
        let mut lost_before = 0;
        loop {
            match self.lines.next().await {
                Ok(line) if self.wanted.includes(&line) => return Some(Traced { line, lost_before }),
                Ok(_) => {}
                Err(RecvError::Lagged(lost)) => lost_before += lost,
                Err(RecvError::Closed) => return None,
            }
        }
    }
}

impl Traced {
    /// The line as a message. Readers of a sample don't get the text, which repeats the event.
    pub(crate) fn to_wire(&self, sampled: bool) -> v1::TraceLine {
        let Traced { line, lost_before } = self;
        v1::TraceLine {
            line: if sampled { String::new() } else { line.to_string() },
            lost_before: *lost_before,
            unix_us: line.unix_us,
            event: Some(v1::TraceEvent { group: line.group.0, ..event(&line.event) }),
            slot_divisor: if sampled { line.slot_divisor } else { 0 },
        }
    }
}

fn event(event: &Event) -> v1::TraceEvent {
    let base = |kind: &str| v1::TraceEvent { kind: kind.to_string(), ..v1::TraceEvent::default() };
    let other = || v1::TraceEvent { text: event.to_string(), ..base("other") };
    match event {
        Event::Sent { to, message, synced } => {
            v1::TraceEvent { peer: to.0, synced: *synced, ..with_detail(base("sent"), message) }
        }
        Event::Got { from, message } => v1::TraceEvent { peer: from.0, ..with_detail(base("got"), message) },
        Event::Wrote(record) => with_detail(base("wrote"), record),
        Event::Expired(timer) => v1::TraceEvent { message: format!("{timer:?}"), ..base("timer") },
        Event::Proposed { batch, requests, more_requests, fields } => v1::TraceEvent {
            text: batch.clone(),
            requests: traced_requests(requests, fields),
            more_requests: *more_requests as u64,
            ..base("proposed")
        },
        Event::Role { name, ballot } => {
            v1::TraceEvent { message: name.to_string(), ..with_ballot(base("role"), *ballot) }
        }
        Event::Chosen { slot, entry } => {
            v1::TraceEvent { text: entry.clone(), ..with_slot(base("chosen"), *slot) }
        }
        Event::Read(id) => v1::TraceEvent { read_received: Some(id.0), ..other() },
        Event::ReadAt(id, _) => v1::TraceEvent { read_confirmed: Some(id.0), ..other() },
        Event::Other(_) => other(),
    }
}

fn with_detail(event: v1::TraceEvent, detail: &Detail) -> v1::TraceEvent {
    let event = v1::TraceEvent { message: detail.kind.to_string(), text: detail.text.clone(), ..event };
    let event = v1::TraceEvent {
        read_round: detail.read_round,
        granted: detail.granted,
        chosen_end: detail.chosen_end.map(|end| end.0),
        votes: detail.votes.iter().map(vote).collect(),
        ..event
    };
    let event = detail.ballot.into_iter().fold(event, with_ballot);
    detail.slot.into_iter().fold(event, with_slot)
}

fn vote(vote: &Vote) -> v1::TracedVote {
    v1::TracedVote {
        slot: vote.slot.0,
        chosen: vote.ballot.is_none(),
        ballot_round: vote.ballot.map_or(0, |ballot| ballot.round),
        ballot_node: vote.ballot.map_or(0, |ballot| ballot.node.0),
        entry: vote.entry.clone(),
    }
}

fn with_ballot(event: v1::TraceEvent, ballot: Ballot) -> v1::TraceEvent {
    v1::TraceEvent { ballot_round: ballot.round, ballot_node: ballot.node.0, has_ballot: true, ..event }
}

fn with_slot(event: v1::TraceEvent, slot: Slot) -> v1::TraceEvent {
    v1::TraceEvent { slot: slot.0, has_slot: true, ..event }
}

fn traced_requests(requests: &[RequestSummary], fields: &[u8]) -> Vec<v1::TracedRequest> {
    let mut steps = paxos::codec::decode::<Vec<Option<Step>>>(fields).unwrap_or_default().into_iter();
    requests.iter().map(|summary| request(summary, steps.next().flatten())).collect()
}

fn request(request: &RequestSummary, step: Option<Step>) -> v1::TracedRequest {
    let traced = |Step { kind, name, shard, attempt, keys, key }| v1::TracedStep {
        kind,
        name,
        shard: shard.into(),
        attempt,
        keys,
        key: key.into(),
    };
    v1::TracedRequest {
        client: cluster_bytes(request.id.map(|id| id.client.0)),
        sequence: request.id.map_or(0, |id| id.sequence.0),
        text: request.text.clone(),
        step: step.map(traced),
    }
}

#[cfg(test)]
mod tests {
    use paxos::ids::{ClientId, NodeId, Sequence};
    use paxos::io::{ReadId, Timer};
    use paxos::rsm::state_machine::RequestId;

    use super::*;
    use crate::fake::{FakeNode, line, run};

    #[test]
    fn only_wanted_lines_are_sent() {
        let node = Arc::new(FakeNode::default());
        let wanted = Wanted { group: Some(GroupId(1)), without_routine: true, ..Wanted::default() };
        let mut tracing = Tracing::new(FakeNode::parts(&node, |_| {}).context, wanted);
        let heartbeat = TraceLine { topic: Topic::Heartbeat, ..line(1, "a heartbeat") };
        for line in [line(2, "of another group"), heartbeat, line(1, "mine")] {
            node.trace.send(true, || line);
        }
        assert_eq!(run(tracing.next()), Some(Traced { line: line(1, "mine"), lost_before: 0 }));
    }

    #[test]
    fn a_slow_reader_gets_the_number_of_lost_lines() {
        let node = Arc::new(FakeNode::default());
        let context = FakeNode::parts(&node, |_| {}).context;
        let mut tracing = Tracing::new(context.clone(), Wanted::default());
        // The fake node's channel holds four lines.
        for n in 0..6 {
            node.trace.send(true, || line(1, &format!("line {n}")));
        }
        assert_eq!(run(tracing.next()), Some(Traced { line: line(1, "line 2"), lost_before: 2 }));
        context.lifecycle.enter(Phase::Draining);
        while run(tracing.next()).is_some() {}
    }

    #[test]
    fn a_line_is_sent_as_text_and_in_fields_or_only_in_fields() {
        let traced = Traced { line: line(3, "start"), lost_before: 2 };
        let event = v1::TraceEvent {
            group: 3,
            kind: "other".to_string(),
            text: "start".to_string(),
            ..v1::TraceEvent::default()
        };
        let whole = v1::TraceLine {
            line: "g3 n1 start".to_string(),
            lost_before: 2,
            unix_us: 1,
            event: Some(event),
            slot_divisor: 0,
        };
        assert_eq!(traced.to_wire(false), whole);
        assert_eq!(traced.to_wire(true), v1::TraceLine { line: String::new(), slot_divisor: 4, ..whole });
    }

    #[test]
    fn reads_and_promises_have_typed_fields() {
        assert_eq!(event(&Event::Read(ReadId(5))).read_received, Some(5));
        assert_eq!(event(&Event::ReadAt(ReadId(5), Slot(7))).read_confirmed, Some(5));
        let ballots = [None, Some(Ballot { round: 2, node: NodeId(3) })];
        let votes = ballots.map(|ballot| Vote { slot: Slot(7), ballot, entry: String::new() }).to_vec();
        let message = Detail { chosen_end: Some(Slot(6)), votes, ..Detail::default() };
        let promise = event(&Event::Got { from: NodeId(2), message });
        let votes: Vec<_> =
            promise.votes.iter().map(|v| (v.slot, v.chosen, v.ballot_round, v.ballot_node)).collect();
        assert_eq!((promise.chosen_end, votes), (Some(6), vec![(7, true, 0, 0), (7, false, 2, 3)]));
    }

    #[test]
    fn events_keep_their_fields_on_the_wire() {
        let ballot = Ballot { round: 2, node: NodeId(3) };
        let slot = Slot(7);
        let accept = Detail {
            kind: "Accept",
            ballot: Some(ballot),
            slot: Some(slot),
            text: "noop chosen_end=s7".to_string(),
            ..Detail::default()
        };
        let promised = Detail { kind: "Promised", slot: None, text: String::new(), ..accept.clone() };
        let id = RequestId { client: ClientId(0xab), sequence: Sequence(5) };
        let described = |id| RequestSummary { id, text: "put".to_string() };
        let batch = "put and 19 more".to_string();
        let requests = vec![described(Some(id)), described(None)];
        let fields = paxos::codec::encode(&vec![None, Some(Step::default())]);
        let events = [
            Event::Sent { to: NodeId(1), message: accept.clone(), synced: true },
            Event::Got { from: NodeId(2), message: accept },
            Event::Wrote(promised),
            Event::Expired(Timer::Election),
            Event::Proposed { batch, requests, more_requests: 18, fields },
            Event::Role { name: "leader", ballot },
            Event::Chosen { slot, entry: "noop".to_string() },
        ]
        .map(|described| event(&described));
        let short = events.each_ref().map(|event| {
            let ballot = event.has_ballot.then_some((event.ballot_round, event.ballot_node));
            let slot = event.has_slot.then_some(event.slot);
            (&*event.kind, event.peer, &*event.message, ballot, slot, &*event.text)
        });
        let ballot = Some((2, 3));
        let expected = [
            ("sent", 1, "Accept", ballot, Some(7), "noop chosen_end=s7"),
            ("got", 2, "Accept", ballot, Some(7), "noop chosen_end=s7"),
            ("wrote", 0, "Promised", ballot, None, ""),
            ("timer", 0, "Election", None, None, ""),
            ("proposed", 0, "", None, None, "put and 19 more"),
            ("role", 0, "leader", ballot, None, ""),
            ("chosen", 0, "", None, Some(7), "noop"),
        ];
        assert_eq!(short, expected);
        assert!(events[4].requests[0].step.is_none());
        assert!(events[4].requests[1].step.is_some());
        assert!(events[0].synced);
        assert!(!events[1].synced);
        let requests: Vec<_> = events[4].requests.iter().map(|r| (r.client.len(), r.sequence)).collect();
        assert_eq!((requests, events[4].more_requests), (vec![(16, 5), (0, 0)], 18));
    }
}
