//! The properties of leases, as predicates over one state. `ARCHITECTURE.md` defines their ids.

use paxos::ids::{Ballot, NodeId, Slot};
use paxos::invariants;
use stateright::Property;

use crate::lease::bounds::Bounds;
use crate::lease::node::Node;
use crate::lease::{Lease, State};
use crate::replicas::node::refuses_as_outdated;
use crate::search::Search;

/// The shipped replica asserts and its own monitors agree.
pub const P0: &str = "P0-P5: no assertion fails, writes replay to the replica";
/// Checked wherever a node holds a lease, since it could answer a read at once.
pub const P7_LEASE: &str = "P7: who holds a lease has applied all that was acknowledged";
/// Checked at the end of the round.
pub const P7_ROUND: &str = "P7: a read after a round needs all that was acknowledged before it";
/// Follows from the other two. It is a property of its own because a lease is meant to be the only one.
pub const ONE_LEASE: &str = "no two ballots have leases at the same time";
/// A write at the new owner is acknowledged only after Activate, which comes after the Freeze.
pub const P8: &str =
    "P8: no lease of the source answers once the Freeze is acknowledged, unless it is applied";

type P = Property<Search<Lease>>;

/// The properties of a model within `bounds`.
pub(super) fn all(bounds: &Bounds) -> Vec<P> {
    let mut all = vec![
        P::always(P0, |_, state| {
            let replicas = state.nodes.iter().map(|node| &node.replica);
            state.fault.is_none() && invariants::violated(replicas).is_none()
        }),
        P::always(P7_LEASE, |_, state| leaseholders_applied(state, state.acked)),
        P::always(P7_ROUND, |_, state| !state.stale),
        P::always(ONE_LEASE, |_, state| leases(state).count() < 2),
        P::always(P8, |_, state| state.frozen.is_none_or(|end| leaseholders_applied(state, end))),
        P::sometimes("the first leader holds a lease", |_, state| {
            leases(state).any(|(node, _)| node.replica.node() == NodeId(1))
        }),
        P::sometimes("the next leader holds a lease while the first one leads unaware", |_, state| {
            leases(state).any(|(_, ballot)| ballot.node != NodeId(1)) && first_leads(state)
        }),
    ];
    if bounds.proposals[1] > 0 {
        all.push(P::sometimes(
            "the Freeze is acknowledged while the first leader leads unaware",
            |_, state| state.frozen.is_some() && first_leads(state),
        ));
    }
    if bounds.reads.iter().chain(&bounds.follower_reads).any(|reads| *reads > 0) {
        all.push(P::sometimes("a read is answered after a round", |_, state| {
            state.nodes.iter().any(|node| node.answered)
        }));
    }
    if bounds.crashes.iter().any(|crashes| *crashes > 0) {
        all.push(P::sometimes("a node that crashed votes for the next leader", |_, state| {
            state.nodes.iter().any(|node| node.spent.crashes > 0 && node.replica.promised().round > 1)
        }));
    }
    if bounds.changes.happen() {
        all.push(P::sometimes(
            "other members decide while a leader of the first ones leads unaware",
            |_, state| {
                let decides = |node: &Node| {
                    let since = node.replica.membership().since;
                    since > Slot::default() && node.replica.applied_end() > since.next()
                };
                let is_unaware = |node: &Node| {
                    node.replica.leading().is_some() && node.replica.membership().since == Slot::default()
                };
                state.nodes.iter().any(|node| is_unaware(node))
                    && state.nodes.iter().any(|node| decides(node))
            },
        ));
    }
    if !bounds.changes.requests[0].is_empty() {
        all.push(P::sometimes("a candidate is refused, since there are other members", |_, state| {
            let refuses =
                |node: &Node| state.network.iter().any(|sent| refuses_as_outdated(&node.replica, sent));
            state.nodes.iter().any(|node| refuses(node))
        }));
    }
    if bounds.transfers > 0 {
        all.push(P::sometimes("the successor leads within the lease that was given up", |_, state| {
            state.ticks == 0 && leaders(state).any(|ballot| ballot.round > 1)
        }));
    }
    all
}

/// The nodes that hold a lease, with its ballot.
fn leases(state: &State) -> impl Iterator<Item = (&Node, Ballot)> + '_ {
    state.nodes.iter().filter_map(|node| Some((&node.value, node.lease()?)))
}

fn leaseholders_applied(state: &State, end: Slot) -> bool {
    leases(state).all(|(node, _)| node.replica.applied_end() >= end)
}

fn leaders(state: &State) -> impl Iterator<Item = Ballot> + '_ {
    state.nodes.iter().filter_map(|node| node.replica.leading())
}

/// Whether node 1 leads at its first ballot.
fn first_leads(state: &State) -> bool {
    leaders(state).any(|ballot| (ballot.round, ballot.node) == (1, NodeId(1)))
}
