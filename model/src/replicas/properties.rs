//! The properties of replicas, as predicates over one state. `ARCHITECTURE.md` defines their ids.

use paxos::ids::{Ballot, Slot};
use paxos::invariants;
use paxos::io::Timer;
use paxos::message::{Entry, Envelope, Message};
use paxos::quorum::NodeSet;
use paxos::replica::FIRST_SLOT;
use scripted::specification::{self, Deviation};
use stateright::Property;

use crate::network::Network;
use crate::replicas::bounds::{Bounds, PerNode};
use crate::replicas::facts::Facts;
use crate::replicas::node::{Node, end_of, refuses_as_outdated};
use crate::search::{Search, World};

/// The shipped replica asserts and its own monitors agree (P0 to P5).
pub const P0: &str = "P0-P5: no assertion fails, writes replay to the replica";
/// The promises that a node confirmed are on its disk.
pub const P1: &str = "P1: no promise is taken back, on disk either";
/// A promise reports every vote below it.
pub const P2: &str = "P2: nothing is accepted below a promise";
/// Over all proposals ever sent.
pub const P3: &str = "P3: one ballot, one entry per slot";
/// Over all votes ever sent, and what replicas handed out.
pub const P4: &str = "P4: one entry chosen per slot, the one handed out";
/// In every state, so a crash at any moment finds it.
pub const P6: &str = "P6: a quorum's disks hold what is chosen";
/// Only where the members are fixed. A step that no action allows is a fault, and violates [`P0`].
pub const INVARIANT: &str = "P4: the inductive invariant of the proof holds";
/// Only where the members change.
pub const MEMBERS: &str = "P4: a replica's members are those that its chosen entries have made";
/// Expected where the members change, and several nodes campaign.
pub(crate) const REFUSED: &str = "a candidate is refused, since there are other members";

/// The parts of a state that the properties read.
pub struct View<'a> {
    pub(crate) bounds: &'a Bounds,
    /// The nodes, by index.
    pub nodes: PerNode<&'a Node>,
    /// Together, they have the messages that may still arrive.
    pub(crate) networks: PerNode<&'a Network<Envelope<u8>>>,
    /// The facts that follow from all messages so far.
    pub facts: &'a Facts,
    /// Number of crashes so far.
    pub crashes: u8,
}

impl View<'_> {
    /// The first clause of the inductive invariant that is false.
    pub(crate) fn deviation(&self) -> Option<Deviation> {
        let history = self.facts.history.as_ref()?;
        let nodes: PerNode<_> = self.nodes.iter().map(|node| node.state()).collect();
        specification::check_state(&nodes, history).err()
    }

    fn messages(&self) -> impl Iterator<Item = &Envelope<u8>> {
        self.networks.iter().flat_map(|network| network.iter()).map(|sent| &sent.value)
    }
}

/// A model of replicas, with or without reductions.
pub trait Observe: World {
    /// The parts of a state that the properties read.
    fn view<'a>(&'a self, state: &'a Self::State) -> View<'a>;
}

/// A property with a predicate over a [`View`]. The checker takes only plain functions, so a closure can't wrap one.
macro_rules! property {
    ($expectation:ident, $name:expr, $predicate:expr) => {
        Property::<Search<W>>::$expectation($name, |model, state| {
            let predicate: fn(&View) -> bool = $predicate;
            predicate(&model.view(state))
        })
    };
}

/// The properties of a model within `bounds`.
pub(crate) fn all<W: Observe>(bounds: &Bounds) -> Vec<Property<Search<W>>> {
    let mut all = vec![
        Property::<Search<W>>::always(P0, |model, state| {
            state.fault.is_none() && replicas_agree(&model.view(state))
        }),
        property!(always, P1, promises_are_durable),
        property!(always, P2, nothing_below_the_promise),
        property!(always, P3, |state| !state.facts.two_entries),
        property!(always, P4, one_chosen),
        property!(always, P6, chosen_is_durable),
        property!(sometimes, "an entry is chosen and applied", |state| applied(state) > 0),
    ];
    if bounds.changes.happen() {
        all.extend(of_changes(bounds));
        return all;
    }
    if bounds.is_specified() {
        all.push(property!(always, INVARIANT, |state| state.deviation().is_none()));
    }
    if bounds.timers.contains(&Timer::Heartbeat) || bounds.last_slot > FIRST_SLOT {
        all.push(
            property!(sometimes, "all replicas apply an entry", |state| applied(state) == state.nodes.len())
        );
    }
    // Where there are checkpoints, the first value and its leader belong to what came before.
    let begins = bounds.checkpoints == 0;
    if begins && bounds.proposals.iter().filter(|values| **values > 0).count() > 1 {
        all.push(property!(sometimes, "the first value can win", |state| wins(state, 11)));
        all.push(property!(sometimes, "the second value can win", |state| wins(state, 21)));
    }
    if bounds.proposals[2] > 0 {
        all.push(property!(sometimes, "the third value can win", |state| wins(state, 31)));
    }
    if begins && bounds.campaigns.iter().filter(|ballots| **ballots > 0).count() > 1 {
        all.push(property!(sometimes, "a second leader adopts", |state| state.facts.adopted));
    }
    if bounds.proposals[0] > 1 && bounds.campaigns[1] > 0 {
        all.push(property!(sometimes, "a second leader fills a hole", |state| state.facts.hole_filled));
    }
    if bounds.checkpoints > 0 {
        all.push(property!(sometimes, "a node that lags installs a snapshot", |state| {
            // It has applied an entry that neither its log nor a checkpoint has.
            let mut unsaved = state.nodes.iter().filter(|node| node.checkpoint.is_empty());
            unsaved.any(|node| !node.applied.is_empty() && !node.written().chosen.contains_key(&FIRST_SLOT))
        }));
    }
    if bounds.checkpoints > 0 && bounds.crashing.contains(&true) {
        all.push(property!(
            sometimes,
            "after all crashes more is applied where the log was trimmed",
            |state| {
                let more = |node: &Node| node.applied.len() > node.checkpoint.len();
                let trimmed = state.nodes.iter().filter(|node| node.trimmed_end > FIRST_SLOT);
                state.crashes == state.bounds.crashes && trimmed.into_iter().any(|node| more(node))
            }
        ));
    }
    if bounds.crashes > 0 {
        all.push(property!(sometimes, "an entry is chosen in spite of all crashes", |state| {
            state.crashes == state.bounds.crashes && !state.facts.chosen.is_empty()
        }));
    }
    all
}

/// The properties of a model in which the members change.
fn of_changes<W: Observe>(bounds: &Bounds) -> Vec<Property<Search<W>>> {
    let mut all = vec![
        property!(always, MEMBERS, members_are_chosen),
        property!(sometimes, "the last members choose a value", last_members_choose),
    ];
    if bounds.campaigns.iter().filter(|ballots| **ballots > 0).count() > 1 {
        all.push(property!(sometimes, REFUSED, |state| {
            let mut present = state.nodes.iter().filter(|node| !node.away);
            present.any(|node| state.messages().any(|sent| refuses_as_outdated(&node.replica, sent)))
        }));
    }
    if bounds.changes.requests.iter().filter(|requests| !requests.is_empty()).count() > 1 {
        all.push(property!(sometimes, "a change is chosen too late, and has no effect", |state| {
            let is_change = |slot: &&Slot| matches!(first_chosen(state, **slot), Some(Entry::Membership(_)));
            state.facts.chosen.keys().filter(is_change).count() >= state.facts.memberships.len()
        }));
        all.push(property!(sometimes, "a leader adopts its own removal, and hands over", |state| {
            state.messages().any(|sent| matches!(sent.message, Message::Transfer { .. }))
        }));
    }
    if bounds.changes.moves == 1 {
        all.push(property!(sometimes, "a node that joined has a state, and is a voter", |state| {
            votes_after_moves(state, 1)
        }));
    } else if bounds.changes.moves > 1 {
        all.push(property!(
            sometimes,
            "a node that dropped its replica has a state again, and is a voter",
            |state| votes_after_moves(state, 2)
        ));
    }
    if bounds.crashes > 0 {
        all.push(property!(
            sometimes,
            "after the crash, a chosen change is adopted and chosen again",
            |state| {
                state
                    .facts
                    .chosen
                    .values()
                    .any(|chosen| matches!(chosen[..], [_, (_, Entry::Membership(_)), ..]))
            }
        ));
    }
    all
}

/// Whether a voter with a state has left or joined at least this number of times.
fn votes_after_moves(state: &View, moves: u8) -> bool {
    let is_voter = |node: &Node| node.replica.membership().voters().contains(node.replica.node());
    state.nodes.iter().any(|node| node.moves >= moves && !node.applied.is_empty() && is_voter(node))
}

fn members_are_chosen(state: &View) -> bool {
    state.nodes.iter().filter(|node| !node.away).all(|node| {
        let chosen =
            state.facts.memberships.iter().rfind(|members| members.since < node.replica.chosen_end());
        chosen == Some(node.replica.membership())
    })
}

/// Whether a value is chosen after as many changes as one leader may propose.
fn last_members_choose(state: &View) -> bool {
    let facts = state.facts;
    let changes = state.bounds.changes.requests.iter().map(|requests| requests.len()).max();
    let Some(last) = facts.memberships.get(changes.unwrap_or(0)) else { return false };
    let mut chosen = facts.chosen.values().flatten();
    chosen.any(|(ballot, entry)| matches!(entry, Entry::Batch(_)) && facts.members.get(ballot) == Some(last))
}

fn replicas_agree(state: &View) -> bool {
    invariants::violated(state.nodes.iter().map(|node| &node.replica)).is_none()
}

fn promises_are_durable(state: &View) -> bool {
    state.nodes.iter().all(|node| {
        let confirmed = state.facts.confirmed.get(&node.replica.node());
        confirmed.is_none_or(|ballot| node.durable.promised >= *ballot)
    })
}

fn nothing_below_the_promise(state: &View) -> bool {
    let mut disks = state.nodes.iter().map(|node| &node.durable);
    !state.facts.broken_promise
        && disks.all(|disk| disk.votes.values().all(|(ballot, _)| *ballot <= disk.promised))
}

fn one_chosen(state: &View) -> bool {
    let is_chosen = |slot: Slot, entry: &Entry<u8>| first_chosen(state, slot) == Some(entry);
    !state.facts.two_chosen
        && state.nodes.iter().all(|node| {
            let mut known = node.replica.log().from(FIRST_SLOT);
            let mut applied = (FIRST_SLOT.0..).map(Slot).zip(&node.applied);
            let mut recoverable = node.durable.chosen.range(end_of(&node.checkpoint)..);
            known.all(|(slot, held)| held.chosen.as_ref().is_none_or(|entry| is_chosen(slot, entry)))
                && applied.all(|(slot, entry)| is_chosen(slot, entry))
                && recoverable.all(|(slot, entry)| is_chosen(*slot, entry))
        })
}

fn first_chosen<'a>(state: &View<'a>, slot: Slot) -> Option<&'a Entry<u8>> {
    state.facts.chosen.get(&slot)?.first().map(|(_, entry)| entry)
}

/// The disks of a quorum of the voters that chose an entry hold it. Nodes that have left hold nothing, so it is also
/// enough if each quorum of the present voters includes a disk that holds it.
fn chosen_is_durable(state: &View) -> bool {
    let facts = state.facts;
    facts.chosen.iter().all(|(slot, at)| {
        at.iter().all(|(ballot, entry)| {
            let holders = state.nodes.iter().filter(|node| holds(node, *slot, *ballot, entry));
            let holders: NodeSet = holders.map(|node| node.replica.node()).collect();
            let present = facts.present.voters();
            facts.members.get(ballot).is_some_and(|members| members.voters().is_quorum(&holders))
                || !present.is_quorum(&present.nodes().without(&holders))
        })
    })
}

/// Whether the disk of a node holds a chosen entry.
fn holds(node: &Node, slot: Slot, ballot: Ballot, entry: &Entry<u8>) -> bool {
    let voted = node.durable.votes.get(&slot);
    end_of(&node.checkpoint) > slot
        || voted.is_some_and(|(voted_at, held)| *voted_at >= ballot && held == entry)
}

/// Number of replicas that have handed out an entry to apply.
fn applied(state: &View) -> usize {
    state.nodes.iter().filter(|node| node.replica.applied_end() > FIRST_SLOT).count()
}

fn wins(state: &View, value: u8) -> bool {
    first_chosen(state, FIRST_SLOT) == Some(&Entry::Batch(value))
}
