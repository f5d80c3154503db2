//! Checks that a step of a replica is a sequence of the actions in `model/proof/agreement/actions.py`.
//!
//! Each function takes the changes and messages that only its action can explain, and checks the guards. It reads only
//! this step, so a model checks each different step once. Some guards need earlier messages, which the replica has
//! collected: promises, votes and a commit notice. These collections may grow only by the message of the step.
//!
//! The driver sends `after_sync` and syncs the writes. The clauses check that part, and the content of snapshots.

use std::collections::BTreeMap;

use paxos::Replica;
use paxos::durable::Durable;
use paxos::ids::{Ballot, NodeId, Slot};
use paxos::io::{Input, Output, Write};
use paxos::message::{CaughtUpEntry, Command, Entry, Known, Message};
use paxos::replica::{FIRST_SLOT, Promised, RoleKind};

use super::plan::Plan;
use super::{Deviation, is_majority, recovery};

/// The action that has no guards, and so is always allowed.
const UNGUARDED: &str = "step_down";
/// The action that [`check_trim`] checks.
const TRIM: &str = "trim";
/// The action that [`check_restart`] checks.
const RESTART: &str = "restart";

/// The error is the condition that doesn't hold.
type Allowed = Result<(), &'static str>;
type Action<S> = (&'static str, fn(&S) -> Allowed);

/// Checks a step, given the replica before and after it.
///
/// # Errors
/// The first action whose guards don't hold.
pub fn check_step<C: Command>(
    before: &Replica<C>,
    input: &Input<C>,
    after: &Replica<C>,
    out: &Output<C>,
) -> Result<(), Deviation> {
    Step { before, input, after, out }.check(Step::ACTIONS)
}

/// Like [`check_step`], but without `elect`: a new leader adopts nothing above a change of the members.
pub(super) fn check_step_of_any_members<C: Command>(
    before: &Replica<C>,
    input: &Input<C>,
    after: &Replica<C>,
    out: &Output<C>,
) -> Result<(), Deviation> {
    Step { before, input, after, out }.check(Step::ACTIONS.into_iter().filter(|(name, _)| *name != "elect"))
}

/// Checks the `trimmed_end` of a disk. `learnt_end` is a `chosen_end` that its node has had.
///
/// # Errors
/// The action `trim` doesn't allow this end.
pub fn check_trim(node: NodeId, trimmed_end: Slot, learnt_end: Slot) -> Result<(), Deviation> {
    let deviation = |guard| Deviation::Action { node, name: TRIM, guard };
    require(trimmed_end <= learnt_end.max(FIRST_SLOT), "it has learnt the slots").map_err(deviation)
}

/// Checks a replica that was just recovered from a disk. `learnt_end` is a `chosen_end` that its node has had before.
///
/// # Errors
/// The action `restart` has another result.
pub fn check_restart<C: Command>(
    replica: &Replica<C>,
    disk: &Durable<C>,
    trimmed_end: Slot,
    learnt_end: Slot,
) -> Result<(), Deviation> {
    let log = replica.log();
    let start = log.compacted_end();
    let is_recovered = replica.role_kind() == RoleKind::Follower
        && replica.promised() == disk.promised
        && recovery::is_copy_of(replica, disk);
    let deviation = |guard| Deviation::Action { node: replica.node(), name: RESTART, guard };
    require(start >= trimmed_end, "it begins above the trimmed slots").map_err(deviation)?;
    require(start <= learnt_end.max(FIRST_SLOT), "it has learnt the slots").map_err(deviation)?;
    require(is_recovered, "its memory is a copy of its disk").map_err(deviation)?;
    // Recovery ends with the action `advance`.
    let mut passed = (start.0..replica.chosen_end().0).map(Slot);
    require(passed.all(|slot| log.chosen(slot).is_some()), "there is no hole")
        .map_err(|guard| Deviation::Action { node: replica.node(), name: "advance", guard })
}

/// The names of the actions.
pub fn action_names() -> Vec<&'static str> {
    Step::<u8>::ACTIONS.into_iter().map(|(name, _)| name).chain([UNGUARDED, TRIM, RESTART]).collect()
}

fn require(holds: bool, guard: &'static str) -> Allowed {
    if holds { Ok(()) } else { Err(guard) }
}

struct Step<'a, C: Command> {
    before: &'a Replica<C>,
    input: &'a Input<C>,
    after: &'a Replica<C>,
    out: &'a Output<C>,
}

impl<C: Command> Step<'_, C> {
    const ACTIONS: [Action<Self>; 18] = [
        ("raise_promise", Self::raise_promise),
        ("campaign", Self::campaign),
        ("send_prepare", Self::send_prepare),
        ("report", Self::report),
        ("send_promise", Self::send_promise),
        ("elect", Self::elect),
        ("vote", Self::vote),
        ("propose", Self::propose),
        ("send_notice", Self::send_notice),
        ("learn_from_quorum", Self::learn_from_quorum),
        ("learn_from_notice", Self::learn_from_notice),
        ("announce", Self::announce),
        ("catch_up", Self::catch_up),
        ("advance", Self::advance),
        ("install", Self::install),
        ("compact", Self::compact),
        ("sync_promise", Self::sync_promise),
        ("sync_vote", Self::sync_vote),
    ];

    fn check(&self, actions: impl IntoIterator<Item = Action<Self>>) -> Result<(), Deviation> {
        for (name, check) in actions {
            check(self).map_err(|guard| Deviation::Action { node: self.after.node(), name, guard })?;
        }
        Ok(())
    }

    fn raise_promise(&self) -> Allowed {
        require(self.after.promised() >= self.before.promised(), "the ballot is new")?;
        require(self.after.leading().is_none_or(|ballot| ballot == self.after.promised()), "it steps down")
    }

    fn campaign(&self) -> Allowed {
        let Some(collected) = self.after.collected_promises() else { return Ok(()) };
        let ballot = self.after.promised();
        require(ballot.node == self.after.node(), "the ballot is its own")?;
        if ballot > self.before.promised() {
            return require(collected.is_empty(), "it begins without promises");
        }
        require(self.before.is_candidate(), "the ballot is new")
    }

    fn send_prepare(&self) -> Allowed {
        require(
            !self.sent_at_once().any(|sent| matches!(sent, Message::Prepare { .. })),
            "the ballot is durable",
        )?;
        for sent in self.sent() {
            let Message::Prepare { ballot, chosen_end, .. } = sent else { continue };
            require(self.after.is_candidate() && *ballot == self.after.promised(), "the ballot is its own")?;
            require(*chosen_end <= self.after.chosen_end(), "it asks for all its open slots")?;
        }
        Ok(())
    }

    fn report(&self) -> Allowed {
        let mut reports = BTreeMap::new();
        let mut start = None;
        for sent in self.sent() {
            let Message::Promise { ballot, chosen_end, known, .. } = sent else { continue };
            require(*ballot == self.after.promised(), "it has promised")?;
            require(*chosen_end >= self.after.chosen_end(), "it begins at its chosen_end")?;
            reports.extend(known.iter().map(|(slot, known)| (*slot, known)));
            start = Some(*chosen_end);
        }
        let Some(mut start) = start else { return Ok(()) };
        if let Some((_, Message::Prepare { chosen_end, .. })) = self.received() {
            start = start.max(*chosen_end);
        }
        for (slot, held) in self.after.log().from(start) {
            let vote = match reports.remove(&slot) {
                Some(Known::Accepted(ballot, entry)) => Some((*ballot, entry.clone())),
                Some(Known::Chosen(_)) => continue,
                None => None,
            };
            require(vote == held.vote, "it reports its votes")?;
        }
        require(reports.is_empty(), "it reports its votes")
    }

    fn send_promise(&self) -> Allowed {
        require(
            !self.sent_at_once().any(|sent| matches!(sent, Message::Promise { .. })),
            "the promise is durable",
        )?;
        for sent in self.sent() {
            let Message::Promise { ballot, .. } = sent else { continue };
            let is_asked = matches!(self.received(), Some((_, Message::Prepare { ballot: asked, .. })) if asked == ballot);
            require(is_asked || self.after.is_candidate(), "the ballot is prepared")?;
        }
        Ok(())
    }

    fn elect(&self) -> Allowed {
        if let Some(collected) = self.after.collected_promises() {
            let is_received = collected.is_empty()
                || Some(collected) == self.before.collected_promises()
                || *collected == self.promises();
            return require(is_received, "its promises have arrived");
        }
        let Some(ballot) = self.after.leading().filter(|_| !self.keeps_leading()) else { return Ok(()) };
        require(self.before.is_candidate() && self.before.promised() == ballot, "it is a candidate")?;
        let promises = self.promises();
        let has_promised = |node| promises.get(&node).is_some_and(is_complete);
        require(is_majority(self.before.voters(), has_promised), "a quorum has promised")?;
        let complete: Vec<_> = promises.values().filter(|promise| is_complete(promise)).collect();
        let plan = Plan::of_promises(&complete, self.before.chosen_end());
        require(self.follows(&plan), "it adopts the highest votes")
    }

    fn propose(&self) -> Allowed {
        let mut next = FIRST_SLOT;
        for (slot, ballot, _) in self.proposals() {
            require(self.after.leading() == Some(ballot), "it leads")?;
            require(slot >= self.after.chosen_end(), "the slot is open")?;
            let is_used_up = Plan::of_leader(self.after).is_some_and(|plan| plan.excludes(slot));
            require(slot >= next && is_used_up, "it proposes once for each slot")?;
            next = slot.next();
        }
        if let Some(plan) = Plan::of_leader(self.before).filter(|_| self.keeps_leading()) {
            require(self.follows(&plan), "the entry is allowed")?;
        }
        let is_proposed = |ballot: Ballot, slot, entry| {
            ballot.node == self.after.node() && self.has_vote(slot, ballot, entry)
        };
        for sent in self.sent() {
            let Message::Accept { ballot, slot, entry, .. } = sent else { continue };
            require(is_proposed(*ballot, *slot, entry), "each Accept has its proposal")?;
        }
        let mut open = self.after.open_proposals();
        require(
            open.all(|(slot, entry, _)| is_proposed(self.after.promised(), slot, entry)),
            "it remembers its proposals",
        )
    }

    fn vote(&self) -> Allowed {
        for (slot, ballot, entry) in self.votes() {
            let is_asked = matches!(self.received(), Some((_, Message::Accept { ballot: b, slot: s, entry: e, .. }))
                if (*b, *s, e) == (ballot, slot, entry));
            require(is_asked || self.after.leading() == Some(ballot), "the entry is proposed")?;
            require(ballot == self.after.promised(), "it has promised no higher ballot")?;
            let is_kept = self.after.log().vote(slot).is_some_and(|(held, _)| *held == ballot);
            require(is_kept || slot < self.after.chosen_end(), "it keeps the vote")?;
        }
        for (slot, held) in self.after.log().from(FIRST_SLOT) {
            let Some((ballot, entry)) = &held.vote else { continue };
            require(self.has_vote(slot, *ballot, entry), "it writes the vote")?;
        }
        Ok(())
    }

    fn send_notice(&self) -> Allowed {
        for (ballot, end) in self.sent().filter_map(notice_in) {
            let is_true =
                |leader: &Replica<C>| leader.leading() == Some(ballot) && end <= leader.chosen_end();
            require(is_true(self.before) || is_true(self.after), "it leads, and sends its chosen_end")?;
        }
        Ok(())
    }

    fn learn_from_quorum(&self) -> Allowed {
        for (slot, _, votes) in self.after.open_proposals() {
            require(votes.iter().all(|node| self.has_accepted(node, slot)), "its votes have arrived")?;
        }
        let Some((_, Message::Accepted { .. })) = self.received() else { return Ok(()) };
        for (slot, entry) in self.learnt() {
            let is_open = self.before.open_proposals().any(|(s, e, _)| (s, e) == (slot, entry));
            require(is_open, "it has proposed the entry")?;
            require(
                is_majority(self.before.voters(), |node| self.has_accepted(node, slot)),
                "a quorum has voted",
            )?;
        }
        Ok(())
    }

    fn learn_from_notice(&self) -> Allowed {
        let received = self.received().and_then(|(_, message)| notice_in(message));
        let notices = [self.before.kept_notice(), received];
        let kept = self.after.kept_notice();
        require(kept.is_none() || notices.contains(&kept), "its notice has arrived")?;
        if received.is_none() {
            return Ok(());
        }
        for (slot, entry) in self.learnt() {
            let mut covering = notices.iter().flatten().filter(|(_, end)| slot < *end).peekable();
            require(covering.peek().is_some(), "a notice covers the slot")?;
            require(
                covering.any(|(ballot, _)| self.has_vote(slot, *ballot, entry)),
                "it has voted at this ballot",
            )?;
        }
        Ok(())
    }

    fn announce(&self) -> Allowed {
        let log = self.before.log();
        let announce = |slot, entry| require(log.chosen(slot) == Some(entry), "it has learnt the entry");
        for sent in self.sent() {
            if let Message::Promise { known, .. } = sent {
                for (slot, known) in known {
                    if let Known::Chosen(entry) = known {
                        announce(*slot, entry)?;
                    }
                }
            } else if let Message::CatchUpResponse { from, entries, .. } = sent {
                for (slot, caught) in (from.0..).map(Slot).zip(entries) {
                    announce(slot, self.resolve(slot, caught).ok_or("it has the vote that it names")?)?;
                }
            }
        }
        Ok(())
    }

    fn catch_up(&self) -> Allowed {
        let (from, entries) = match self.received() {
            // The other two ways to learn.
            Some((_, Message::Accepted { .. } | Message::Accept { .. } | Message::Heartbeat { .. })) => {
                return Ok(());
            }
            Some((_, Message::CatchUpResponse { from, entries, .. })) => (*from, &entries[..]),
            _ => (FIRST_SLOT, &[][..]),
        };
        for (slot, entry) in self.learnt() {
            let caught = (from.0..).map(Slot).zip(entries).find(|(other, _)| *other == slot);
            let announced = caught.and_then(|(_, caught)| self.resolve(slot, caught));
            require(announced == Some(entry), "the entry is announced")?;
        }
        Ok(())
    }

    fn advance(&self) -> Allowed {
        let mut start = self.before.chosen_end();
        let end = self.after.chosen_end();
        require(end >= start, "its chosen_end grows")?;
        if let Input::Installed(installed, _) = self.input {
            start = start.max(*installed);
        }
        require((start.0..end.0).all(|slot| self.known(Slot(slot)).is_some()), "there is no hole")?;
        self.proposals_have_won(start, end)
    }

    fn install(&self) -> Allowed {
        let Input::Installed(end, _) = self.input else { return Ok(()) };
        self.proposals_have_won(self.before.chosen_end(), *end)
    }

    fn compact(&self) -> Allowed {
        let mut open = self.before.log().from(self.after.chosen_end());
        let is_kept = open.all(|(slot, held)| held.vote.is_none() || self.after.log().vote(slot).is_some());
        require(is_kept, "the slots are chosen")
    }

    /// The highest ballot in the writes is the new promise, so that the sync makes it durable.
    fn sync_promise(&self) -> Allowed {
        let written = self.out.writes.iter().filter_map(|write| match write {
            Write::Promised(ballot) | Write::Accepted { ballot, .. } => Some(*ballot),
            Write::Chosen { .. } | Write::ChosenEnd(_) | Write::Installed(_) => None,
        });
        require(
            written.fold(self.before.promised(), Ballot::max) == self.after.promised(),
            "it writes its promise",
        )
    }

    fn sync_vote(&self) -> Allowed {
        require(
            !self.sent_at_once().any(|sent| matches!(sent, Message::Accepted { .. })),
            "the vote is durable",
        )?;
        for sent in self.sent() {
            let Message::Accepted { ballot, slot } = *sent else { continue };
            let is_old = self.before.log().vote(slot).is_some_and(|(held, _)| *held == ballot);
            require(is_old || self.votes().any(|(s, b, _)| (s, b) == (slot, ballot)), "the vote is written")?;
        }
        Ok(())
    }

    fn proposals_have_won(&self, start: Slot, end: Slot) -> Allowed {
        let Some(ballot) = self.after.leading() else { return Ok(()) };
        // A leader votes for each of its proposals.
        for (slot, held) in self.before.log().range(start..end) {
            if let Some((_, entry)) = held.vote.as_ref().filter(|(voted_at, _)| *voted_at == ballot) {
                require(self.known(slot) == Some(entry), "a leader's proposals have won")?;
            }
        }
        Ok(())
    }

    fn keeps_leading(&self) -> bool {
        self.after.leading().is_some() && self.after.leading() == self.before.leading()
    }

    /// Whether a plan allows the proposals of this step, and all that the leader may still make.
    fn follows(&self, plan: &Plan<C>) -> bool {
        self.proposals().all(|(slot, _, entry)| plan.allows(slot, entry))
            && Plan::of_leader(self.after).is_some_and(|rest| plan.includes(&rest))
    }

    /// The candidate's promises, with the chunk that arrives in this step.
    fn promises(&self) -> BTreeMap<NodeId, Promised<C>> {
        let mut promises = self.before.collected_promises().cloned().unwrap_or_default();
        if let Some((from, Message::Promise { ballot, chosen_end, known, chunk, chunks, .. })) =
            self.received()
            && *ballot == self.before.promised()
        {
            let earlier =
                promises.remove(&from).filter(|it| (it.chosen_end, it.chunks) == (*chosen_end, *chunks));
            let (mut arrived, mut reports) = earlier.map(|it| (it.arrived, it.known)).unwrap_or_default();
            arrived.insert(*chunk);
            reports.extend(known.iter().cloned());
            promises
                .insert(from, Promised { chosen_end: *chosen_end, chunks: *chunks, arrived, known: reports });
        }
        promises
    }

    /// Whether the leader has received a node's Accepted for its proposal, in this step or before.
    fn has_accepted(&self, node: NodeId, slot: Slot) -> bool {
        let Some(ballot) = self.before.leading() else { return false };
        self.received() == Some((node, &Message::Accepted { ballot, slot }))
            || self.before.open_proposals().any(|(other, _, votes)| other == slot && votes.contains(node))
    }

    /// The entry that an item of a catch-up stands for at this replica.
    fn resolve<'a>(&'a self, slot: Slot, caught: &'a CaughtUpEntry<C>) -> Option<&'a Entry<C>> {
        match caught {
            CaughtUpEntry::Entry(entry) => Some(entry),
            CaughtUpEntry::Same(ballot) => {
                self.before.log().vote(slot).filter(|(held, _)| held == ballot).map(|(_, entry)| entry)
            }
        }
    }

    /// The entries that the replica takes for chosen since this step.
    fn learnt(&self) -> impl Iterator<Item = (Slot, &Entry<C>)> {
        let held =
            self.after.log().from(FIRST_SLOT).filter_map(|(slot, held)| Some((slot, held.chosen.as_ref()?)));
        let applied = self.out.chosen.iter().map(|(slot, entry)| (*slot, entry));
        let written = self.out.writes.iter().filter_map(|write| match write {
            Write::Chosen { slot, entry } => Some((*slot, entry)),
            Write::Promised(_) | Write::Accepted { .. } | Write::ChosenEnd(_) | Write::Installed(_) => None,
        });
        held.chain(applied)
            .chain(written)
            .filter(|(slot, entry)| self.before.log().chosen(*slot) != Some(*entry))
    }

    /// The chosen entry of a slot, if the replica could read it in this step.
    fn known(&self, slot: Slot) -> Option<&Entry<C>> {
        self.before.log().chosen(slot).or_else(|| Some(self.learnt().find(|(other, _)| *other == slot)?.1))
    }

    /// The votes that this step writes.
    fn votes(&self) -> impl Iterator<Item = (Slot, Ballot, &Entry<C>)> {
        self.out.writes.iter().filter_map(|write| match write {
            Write::Accepted { slot, ballot, entry } => Some((*slot, *ballot, entry)),
            Write::Promised(_) | Write::Chosen { .. } | Write::ChosenEnd(_) | Write::Installed(_) => None,
        })
    }

    /// The proposals of this step. A leader votes for each one.
    fn proposals(&self) -> impl Iterator<Item = (Slot, Ballot, &Entry<C>)> {
        self.votes().filter(|(_, ballot, _)| ballot.node == self.after.node())
    }

    /// Whether the replica had this vote before the step, or writes it.
    fn has_vote(&self, slot: Slot, ballot: Ballot, entry: &Entry<C>) -> bool {
        self.before.log().vote(slot).is_some_and(|(b, e)| (*b, e) == (ballot, entry))
            || self.votes().any(|vote| vote == (slot, ballot, entry))
    }

    fn received(&self) -> Option<(NodeId, &Message<C>)> {
        let Input::Receive(envelope) = self.input else { return None };
        Some((envelope.from, &envelope.message))
    }

    fn sent(&self) -> impl Iterator<Item = &Message<C>> {
        self.sent_at_once().chain(self.out.after_sync.iter().map(|envelope| &envelope.message))
    }

    fn sent_at_once(&self) -> impl Iterator<Item = &Message<C>> {
        self.out.sends.iter().map(|envelope| &envelope.message)
    }
}

fn is_complete<C>(promise: &Promised<C>) -> bool {
    (0..promise.chunks).all(|chunk| promise.arrived.contains(&chunk))
}

/// The ballot and the end of the commit notice in a message.
fn notice_in<C>(message: &Message<C>) -> Option<(Ballot, Slot)> {
    let (Message::Accept { ballot, chosen_end, .. } | Message::Heartbeat { ballot, chosen_end, .. }) =
        message
    else {
        return None;
    };
    Some((*ballot, *chosen_end))
}
