//! Explains the violations of a group by its history.

use paxos::ids::{Ballot, NodeId, Slot};
use paxos::message::{Command, Entry};
use paxos::quorum::{Members, NodeSet};

use super::GroupChecker;
use crate::violation::{Statement, Violation, listed};

pub(super) fn name<C: Command>(entry: &Entry<C>) -> String {
    match entry {
        Entry::Batch(_) => format!("`{}`", entry.summary()),
        Entry::Noop => "an empty entry".to_string(),
        Entry::Membership(_) => "a change of the voters".to_string(),
    }
}

pub(crate) fn wrong_members(node: NodeId, known: &Members, right: &Members) -> Violation {
    let mut role = "voters";
    let mut lists = [known, right].map(|it| listed(it.voters.iter()));
    if known.voters == right.voters {
        role = "nodes of the group";
        lists = [known, right].map(|it| listed(it.voters.iter().chain(it.standbys.iter())));
    }
    let [known, right] = lists;
    let mistake = if known == right {
        "is wrong about the last change of the group's nodes".to_string()
    } else {
        format!("believes that the {role} are {known}, but they are {right}")
    };
    let text = format!(
        "{node} {mistake}. Nodes that disagree on this could form two separate majorities, and each could \
         overwrite writes that the other has confirmed to clients."
    );
    Violation::new("P4", text).at(node, "has the wrong members")
}

impl<C: Command> GroupChecker<C> {
    /// Describes the last change of the members below `end`.
    pub(super) fn last_change(&self, end: Slot) -> Option<Statement> {
        let (slot, change) = self.changes.range(..end).next_back()?;
        let verdict = if self.membership(end).since == *slot {
            ""
        } else if self.membership(*slot).since == change.after {
            " It changes several voters at once, so it must be ignored."
        } else {
            " It was proposed before another change took effect, so it is outdated and must be ignored."
        };
        let text = format!("A change of the group's nodes was chosen for slot {}.{verdict}", slot.0);
        Some(Statement { text, step: self.story.choices.get(slot).map(|(step, _)| *step) })
    }

    /// The ballots that have proposed an entry for a slot, lowest first.
    fn ballots_of(&self, slot: Slot, entry: &Entry<C>) -> impl Iterator<Item = Ballot> {
        let all = self.proposed.range((slot, Ballot::default())..(slot.next(), Ballot::default()));
        all.filter(move |(_, proposed)| *proposed == entry).map(|((_, ballot), _)| *ballot)
    }

    /// A leader has executed an entry. If it has only adopted the entry, no client waits there for the reply.
    pub(crate) fn replies(&mut self, ballot: Ballot, slot: Slot, entry: &Entry<C>) {
        if self.step.is_some() && self.ballots_of(slot, entry).next().is_none_or(|first| first == ballot) {
            self.story.replies.insert(slot);
        }
    }

    fn told(&self, slot: Slot) -> Option<Statement> {
        let entry = self.chosen.get(&slot).filter(|_| slot < self.acknowledged_end)?;
        let step = self.story.acknowledgements.range(slot.next()..).next().map(|(_, step)| *step);
        let text = match entry {
            Entry::Batch(_) if self.story.replies.contains(&slot) => {
                format!("A client was told that {} is stored.", name(entry))
            }
            _ => format!(
                "The leader executed {} in slot {}, so clients may have seen it.",
                name(entry),
                slot.0
            ),
        };
        Some(Statement { text, step })
    }

    /// `nodes` have chosen an entry for a slot that has another one.
    pub(super) fn chosen_twice(&self, nodes: &NodeSet, slot: Slot, entry: &Entry<C>) -> Violation {
        let first = name(&self.chosen[&slot]);
        let second = name(entry);
        let choice = self.story.choices.get(&slot);
        let voters = match choice {
            Some((_, voters)) if voters.len() == 1 => format!("{}, the only voter,", listed(voters.iter())),
            Some((_, voters)) => format!("A majority of the voters ({})", listed(voters.iter())),
            None => "A majority of the voters".to_string(),
        };
        let text = format!("{voters} chose {first} for slot {}, which is final.", slot.0);
        let chosen = Statement { text, step: choice.map(|(step, _)| *step) };
        let told = self.told(slot);
        let harm = match told {
            _ if !matches!(self.chosen[&slot], Entry::Batch(_)) => {
                "Clients could get different answers from different nodes.".to_string()
            }
            Some(_) => format!("Later reads can miss {first}."),
            None => format!("A client could be told that {first} is stored, and later reads would miss it."),
        };
        let text = format!("Then {} chose {second} for the same slot. {harm}", listed(nodes.iter()));
        Violation::new("P4", text).after(told).after([chosen])
    }

    pub(super) fn never_chosen(&self, node: NodeId, slot: Slot, entry: &Entry<C>) -> Violation {
        let newest = self
            .ballots_of(slot, entry)
            .filter_map(|ballot| self.voted.get_key_value(&(slot, ballot)))
            .last();
        let voters =
            newest.and_then(|((_, ballot), _)| self.voters.get(ballot)).unwrap_or(self.first.voters());
        let votes = newest.map(|(_, votes)| votes.clone()).unwrap_or_default();
        let (valid, others): (Vec<_>, Vec<_>) = votes.iter().partition(|node| voters.contains(*node));
        let valid = if valid.is_empty() { "none".to_string() } else { format!("only {}", listed(valid)) };
        let others: String = others.iter().map(|node| format!(" {node} isn't a voter.")).collect();
        let entry = name(entry);
        let text = format!(
            "{node} takes {entry} for chosen, and would tell a client that it is stored. But of the voters, \
             {valid} saved a vote for it on disk, and a majority is {} of {}.{others} \
             Another entry could still win slot {}, and {entry} would be lost.",
            voters.len() / 2 + 1,
            voters.len(),
            slot.0
        );
        let early =
            self.story.early_votes.iter().find(|((of, voter), _)| *of == slot && !votes.contains(*voter));
        let early = early.map(|((_, voter), step)| Statement {
            text: format!("{voter} reported a vote that wasn't on its disk."),
            step: Some(*step),
        });
        Violation::new(if early.is_some() { "P0, P4" } else { "P4" }, text)
            .at(node, "has too few votes")
            .after(early)
    }

    /// A read has missed the slots from `end` to `floor`.
    pub(super) fn stale_read(&self, node: NodeId, floor: Slot, end: Slot) -> Violation {
        let write = self.chosen.range(end..floor).find(|(_, entry)| matches!(entry, Entry::Batch(_)));
        let (slot, missed) = write.map_or((end, format!("slot {}", end.0)), |(slot, it)| (*slot, name(it)));
        let text = format!(
            "A later read at {node} doesn't see {missed}. A read must see every write that was confirmed before it began."
        );
        Violation::new("P7", text).at(node, format!("read misses {missed}")).after(self.told(slot))
    }
}
