//! Finds out how a group answered the read of a command.
//!
//! The trace that the console follows has no reads and no heartbeats. So the console reads the complete trace of
//! the key's group while the command runs. That trace doesn't name keys, so the page's clients must not read in
//! this time.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use cmdline::settings::ReadConsistency;
use connections::nodes::{self, CallOptions};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Streaming;
use views::event::{Confirmation, Read};
use views::states::ReadKind;
use wire::v1::{TraceEvent, TraceLine, TraceRequest};

use super::live::{Live, unix_us};

/// Timeout for the last lines of a trace.
const LAST_LINES_WITHIN: Duration = Duration::from_secs(1);
/// Maximum number of events that are kept per node.
const EVENTS_MAX: usize = 10_000;

/// The events of each node, with their times.
type Traces = BTreeMap<u32, Vec<(u64, TraceEvent)>>;

/// Reads the traces of a group's replicas.
pub(super) struct ReadTracer {
    tasks: JoinSet<(u32, Vec<(u64, TraceEvent)>)>,
    /// The time at which the command ended.
    ended: watch::Sender<u64>,
}

impl ReadTracer {
    /// Opens the traces of the running nodes that have a replica of the group.
    pub(super) async fn start(live: &Live, reach: &CallOptions, group: u32) -> ReadTracer {
        let mut members = live.nodes();
        live.reported(|reports| {
            let is_member = |id| reports.is_up(id) && reports.chosen_end(id, group).is_some();
            members.retain(|node| node.id.is_some_and(is_member));
        });
        let request = TraceRequest { group, ..TraceRequest::default() };
        let opened = nodes::on_all(&members, reach, move |mut node| async move { node.trace(request).await });
        let mut tracer = ReadTracer { tasks: JoinSet::new(), ended: watch::Sender::new(u64::MAX) };
        for (node, lines) in members.iter().zip(opened.await) {
            if let (Some(id), Ok(lines)) = (node.id, lines) {
                let events = collect(lines, tracer.ended.subscribe());
                tracer.tasks.spawn(async move { (id, events.await) });
            }
        }
        tracer
    }

    /// Notes that the command has ended.
    pub(super) fn end(&self) {
        self.ended.send_replace(unix_us(SystemTime::now()));
    }

    /// Describes the read. Returns `None` if the traces don't show how it was answered.
    pub(super) async fn read(mut self, consistency: ReadConsistency, leader: Option<u32>) -> Option<Read> {
        let mut traces = Traces::new();
        while let Ok(Some(Ok((node, events)))) = timeout(LAST_LINES_WITHIN, self.tasks.join_next()).await {
            traces.insert(node, events);
        }
        describe(&traces, consistency, leader)
    }
}

/// Collects the events until the end of the command. The next heartbeat shows that there are no more.
async fn collect(mut lines: Streaming<TraceLine>, ended: watch::Receiver<u64>) -> Vec<(u64, TraceEvent)> {
    let mut events = Vec::new();
    while let Ok(Some(line)) = lines.message().await {
        if line.unix_us > *ended.borrow() {
            break;
        }
        let Some(event) = line.event else { continue };
        let is_needed = event.read_received.or(event.read_confirmed).or(event.read_round).is_some();
        if is_needed && events.len() < EVENTS_MAX {
            events.push((line.unix_us, event));
        }
    }
    events
}

fn describe(traces: &Traces, consistency: ReadConsistency, leader: Option<u32>) -> Option<Read> {
    let confirmed = || traces.keys().find_map(|node| confirmed(traces, *node));
    match consistency {
        ReadConsistency::Linearizable => confirmed(),
        // A leader without a lease asks the others, too.
        ReadConsistency::Lease => confirmed().or_else(|| {
            let leader = leader.filter(|leader| traces.contains_key(leader))?;
            Some(Read { kind: ReadKind::Lease, leader: Some(leader), ..Read::default() })
        }),
        ReadConsistency::Stale => Some(Read { kind: ReadKind::Stale, ..Read::default() }),
    }
}

/// The last read that a node answered after a round of heartbeats.
fn confirmed(traces: &Traces, leader: u32) -> Option<Read> {
    let events = traces.get(&leader)?;
    let end = events.iter().rposition(|(_, event)| event.read_confirmed.is_some())?;
    let read = events[end].1.read_confirmed;
    let begin = events[..end].iter().rposition(|(_, event)| event.read_received == read)?;
    let began = events[begin].0;
    let events = &events[begin..=end];
    let first_round = events.iter().find_map(|(_, event)| round(event, "sent", "Heartbeat"));
    let mut confirmations: Vec<Confirmation> = Vec::new();
    for (back, ack) in events {
        let Some(acked) = round(ack, "got", "HeartbeatAck").filter(|it| Some(*it) >= first_round) else {
            continue;
        };
        let mut follower = traces.get(&ack.peer).into_iter().flatten();
        let got = follower.find(|(_, event)| round(event, "got", "Heartbeat") == Some(acked));
        if let Some((got, _)) = got.filter(|_| confirmations.iter().all(|known| known.node != ack.peer)) {
            let got_us = got.saturating_sub(began);
            let back_us = back.saturating_sub(began);
            confirmations.push(Confirmation { node: ack.peer, got_us, back_us });
        }
    }
    let took_us = events.last()?.0.saturating_sub(began);
    Some(Read { kind: ReadKind::Quorum, leader: Some(leader), took_us, confirmations, ..Read::default() })
}

/// The round of a heartbeat or of its answer, if the event is of this kind.
fn round(event: &TraceEvent, kind: &str, message: &str) -> Option<u64> {
    event.read_round.filter(|_| event.kind == kind && event.message == message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heartbeat(us: u64, kind: &str, peer: u32, message: &str, round: u64) -> (u64, TraceEvent) {
        let kind = kind.to_owned();
        let message = message.to_owned();
        (us, TraceEvent { kind, peer, message, read_round: Some(round), ..TraceEvent::default() })
    }

    #[test]
    fn only_heartbeats_after_the_read_confirm_it() {
        let leader = vec![
            (100, TraceEvent { read_received: Some(7), ..TraceEvent::default() }),
            heartbeat(101, "sent", 2, "Heartbeat", 5),
            heartbeat(110, "got", 3, "HeartbeatAck", 4),
            heartbeat(300, "got", 2, "HeartbeatAck", 5),
            (301, TraceEvent { read_confirmed: Some(7), ..TraceEvent::default() }),
        ];
        let got = |us, round| vec![heartbeat(us, "got", 1, "Heartbeat", round)];
        let traces = Traces::from([(1, leader), (2, got(200, 5)), (3, got(90, 4))]);
        let read = describe(&traces, ReadConsistency::Lease, Some(1)).unwrap();
        assert_eq!((read.kind, read.leader, read.took_us), (ReadKind::Quorum, Some(1), 201));
        assert_eq!(read.confirmations, [Confirmation { node: 2, got_us: 100, back_us: 200 }]);
    }

    #[test]
    fn a_read_without_heartbeats_used_the_lease_only_if_the_leader_was_traced() {
        let traces = Traces::from([(1, Vec::new())]);
        let kind = |consistency, leader| describe(&traces, consistency, Some(leader)).map(|read| read.kind);
        assert_eq!(kind(ReadConsistency::Lease, 1), Some(ReadKind::Lease));
        assert_eq!([kind(ReadConsistency::Lease, 2), kind(ReadConsistency::Linearizable, 1)], [None, None]);
    }
}
