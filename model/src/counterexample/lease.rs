//! Translates the actions of the models of leases into commands. A script has the default lease, so the model's
//! units of time are scaled to it.

use paxos::ids::NodeId;
use paxos::limits::Limits;
use paxos::message::{Envelope, Message};
use scripted::group::CLOCK_START_US;

use super::recorder::{Ending, Recorder, describe};
use crate::lease::bounds::{Bounds, LEASE};
use crate::lease::node::{Event, Node};
use crate::lease::{Action, Lease};
use crate::replicas::bounds::node_id;
use crate::search::Run;

/// Records a run.
pub(super) fn translate(recorder: &mut Recorder, bounds: &Bounds, run: &Run<Lease>) -> Result<(), Ending> {
    let drift_ppm = bounds.config(node_id(0)).limits.drift_ppm;
    recorder.start(&bounds.changes, &format!("leases=true drift_ppm={drift_ppm}"))?;
    for (index, (state, action)) in run.steps.iter().enumerate() {
        match action {
            Action::At(at, event) => {
                let happens_again = run.steps[index + 1..].iter().any(|(_, other)| other == action);
                act(recorder, bounds, &state.nodes[*at], event, happens_again)?;
            }
            Action::Tick(rates) => {
                for (node, units) in state.nodes.iter().zip(rates) {
                    act(recorder, bounds, node, &Event::Tick(*units), false)?;
                }
            }
        }
    }
    // The model checks the answer of each node that could read under its lease.
    for node in run.end.nodes.iter().filter(|node| node.lease().is_some()) {
        recorder.run(&format!("read {} lease", node.replica.node()))?;
    }
    recorder.compare(run.end.nodes.iter().map(|node| &node.replica))
}

fn act(
    recorder: &mut Recorder,
    bounds: &Bounds,
    node: &Node,
    event: &Event,
    happens_again: bool,
) -> Result<(), Ending> {
    let id = node.replica.node();
    match event {
        Event::Deliver(sent) => {
            let same = (describe(sent), sent_at(sent).map(|units| CLOCK_START_US + micros(units)));
            recorder.deliver(sent, |queued| (describe(queued), sent_at(queued)) == same, happens_again)
        }
        Event::Expired(timer) => {
            let queued = recorder.net().queue.messages.len();
            recorder.expire(id, *timer)?;
            grant_pre_vote(recorder, id, queued)
        }
        Event::Propose => recorder.propose(id),
        Event::Read => recorder.run(&format!("read {id}")),
        Event::FollowerRead => recorder.run(&format!("read {id} follower")),
        Event::Transfer(to) => recorder.run(&format!("transfer {id} {to}")),
        Event::Change => {
            let desired = bounds.changes.request(id.0 as usize - 1, node.spent.changes);
            recorder.change(&node.replica, &desired.expect("the model asks within its bounds"))
        }
        Event::Crash => recorder.crash(id),
        Event::Tick(units) => recorder.run(&format!("advance {id} {}us", micros(*units))),
    }
}

/// Answers a pre-vote that was queued at or after this position with yes, as the model does. One answer makes a
/// quorum.
fn grant_pre_vote(recorder: &mut Recorder, id: NodeId, position: usize) -> Result<(), Ending> {
    let Some(&Envelope { to, message: Message::PreVote { ballot, .. }, .. }) =
        recorder.net().queue.messages.get(position)
    else {
        return Ok(());
    };
    recorder.forge(to, id, &format!("PreVoteResponse {ballot}"))
}

/// The time from which a message counts a lease. Descriptions leave it out.
fn sent_at<C>(sent: &Envelope<C>) -> Option<u64> {
    let (Message::Heartbeat { sent_at, .. } | Message::HeartbeatAck { sent_at, .. }) = sent.message else {
        return None;
    };
    sent_at.map(|time| time.0)
}

fn micros(units: u64) -> u64 {
    units * Limits::default().lease_us / LEASE
}
