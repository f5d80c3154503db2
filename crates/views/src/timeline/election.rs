//! Finds the facts of an election among the events: its beginning, the pre-votes that failed, and the votes that
//! the promises report.

use std::collections::BTreeMap;

use super::history::History;
use crate::event::{Detail, Event, Vote, What, ballot};
use crate::nodes::{Moment, Nodes};
use crate::states::{MessageKind, Role, TimerKind};

/// Maximum time between two steps of one election: an outage, the timeouts of replicas, and the victory.
const PAUSE_US: u64 = 3_000_000;

/// Whether the replica missed its leader.
pub(super) fn is_timer(event: &Event) -> bool {
    matches!(event.what, What::Timer { .. })
}

/// Whether the leader asked the replica to take over.
pub(super) fn is_request(event: &Event) -> bool {
    matches!(&event.what, What::Got { detail, .. } if detail.kind == MessageKind::Transfer)
}

/// Whether the replica became the leader.
pub(super) fn is_victory(event: &Event) -> bool {
    matches!(event.what, What::Role { role: Role::Leader, .. })
}

/// Returns the beginning of the election that ends with `won`: the outage of a member that led to it, or else
/// the first timeout, or the request to take over.
pub(super) fn beginning(won: &Event, history: &History, nodes: &Nodes, members: &[u32]) -> Option<Moment> {
    let is_near = |earlier: u64, later: u64| earlier.saturating_add(PAUSE_US) >= later;
    let before = |n: u64| history.range(0, n.saturating_sub(1)).rev();
    let mut recent = before(won.n).take_while(|event| is_near(event.t, won.t));
    let mut first = recent
        .find(|event| event.g == won.g && event.at == won.at && (is_timer(event) || is_request(event)))?;
    if is_request(first) {
        first = first.cause.and_then(|sent| history.range(sent, sent).next()).unwrap_or(first);
    } else {
        for event in before(first.n).filter(|event| event.g == won.g) {
            if is_victory(event) || matches!(event.what, What::Chosen { .. }) || !is_near(event.t, first.t) {
                break;
            }
            if is_timer(event) {
                first = event;
            }
        }
    }
    let outages = nodes.outages_since(first.t).filter(|outage| members.contains(&outage.node));
    let causes =
        outages.map(|outage| outage.from).filter(|from| from.t <= first.t && is_near(from.t, first.t));
    Some(causes.max().unwrap_or(Moment { n: first.n, t: first.t }))
}

/// Returns the timeouts after which a replica asked for pre-votes in vain.
pub(super) fn failed_pre_votes<'a>(events: &[&'a Event]) -> Vec<&'a Event> {
    // The last timeout of each replica, and whether it has asked the others since then.
    let mut rounds: BTreeMap<&str, (&Event, bool)> = BTreeMap::new();
    let mut failed = Vec::new();
    for &event in events {
        let at = event.at.as_str();
        let lost = match &event.what {
            What::Timer { name: TimerKind::Election } => rounds.insert(at, (event, false)),
            What::Sent { detail, .. } if detail.kind == MessageKind::PreVote => {
                rounds.entry(at).and_modify(|(_, has_asked)| *has_asked = true);
                None
            }
            What::Wrote { detail } if detail.kind == MessageKind::Promised => {
                let candidate = detail.b.as_deref().and_then(ballot).map(|(_, node)| node);
                rounds.remove(at).filter(|_| candidate != event.node())
            }
            _ => None,
        };
        if let Some((timer, true)) = lost {
            failed.push(timer);
        }
    }
    failed.sort_by_key(|timer| timer.n);
    failed
}

/// Returns what a leader adopts from these promises: in each slot that may not be chosen yet, the vote with the
/// highest ballot.
pub(super) fn adopted(promises: &[&Detail]) -> Vec<Vote> {
    let chosen_end = promises.iter().map(|promise| promise.to_chosen_end()).max().unwrap_or(0);
    let mut votes: Vec<Vote> = promises.iter().flat_map(|promise| promise.to_votes()).collect();
    votes.retain(|vote| vote.s >= chosen_end);
    // A chosen entry has no ballot, and comes first.
    votes.sort_by_key(|vote| (vote.s, vote.b.as_deref().map(ballot).map(std::cmp::Reverse)));
    votes.dedup_by_key(|vote| vote.s);
    votes
}

/// Names the slots of some votes: `512` or `512 to 514`.
pub(super) fn slots(votes: &[Vote]) -> Option<String> {
    let first = votes.first()?.s;
    let last = votes.last()?.s;
    Some(if first == last { first.to_string() } else { format!("{first} to {last}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_adopts_the_highest_vote_of_each_slot_that_is_not_known_to_be_chosen() {
        let legacy = |text: &str| Detail { text: text.to_owned(), ..Detail::default() };
        let vote = Vote { s: 7, b: Some("b1.1".to_owned()), entry: "noop".to_owned() };
        let adopted = adopted(&[
            &legacy("chosen_end=s4 [s4:b1.1=put \"old\" (1 B) s5:b2.2=put \"a] b\" (1 B) s6:b9.1=noop]"),
            &legacy("chosen_end=s5 [s5:b1.1=put \"x\" (1 B) s6:chosen=delete \"k\"] chunk=1/2"),
            &Detail { chosen_end: Some(3), votes: vec![vote], ..legacy("chosen_end=s9 [s9:b1.1=ignored]") },
        ]);
        let entries: Vec<&str> = adopted.iter().map(|vote| vote.entry.as_str()).collect();
        assert_eq!(entries, ["put \"a] b\" (1 B)", "delete \"k\"", "noop"]);
        assert_eq!(slots(&adopted).as_deref(), Some("5 to 7"));
        assert_eq!(slots(&legacy("chosen_end=s3 []").to_votes()), None);
    }
}
