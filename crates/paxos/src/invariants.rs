//! Checks of the properties P0 to P5, P7 and P10. Tests, golden scripts and models run them after every step.
//!
//! [`violated`] compares the current states of the replicas. [`Monitor`] checks the sequence of steps of one
//! replica between two starts.

mod grants;
mod proposals;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::durable::Durable;
use crate::ids::{Ballot, NodeId, Slot};
use crate::io::{Input, Output, Timer, Write};
use crate::log::SlotState;
use crate::message::{Command, Entry, Envelope, Message};
use crate::quorum::Membership;
use crate::replica::{FIRST_SLOT, Replica};
use grants::Grants;
use proposals::OpenProposals;

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The id of the property.
    pub property: &'static str,
    /// Describes the violation.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.detail)
    }
}

fn violation(property: &'static str, detail: String) -> Option<Violation> {
    Some(Violation { property, detail })
}

/// Checks P2 to P5 for the replicas of a group.
pub fn violated<'a, C: Command + 'a>(
    replicas: impl IntoIterator<Item = &'a Replica<C>>,
) -> Option<Violation> {
    let mut voted: BTreeMap<(Slot, Ballot), &Entry<C>> = BTreeMap::new();
    let mut chosen: BTreeMap<Slot, &Entry<C>> = BTreeMap::new();
    for replica in replicas {
        let node = replica.node();
        for (slot, held) in replica.log().from(Slot::default()) {
            if let Some((ballot, entry)) = &held.vote {
                if *ballot > replica.promised() {
                    let promised = replica.promised();
                    return violation(
                        "P2",
                        format!(
                            "{node} voted in slot {} at ballot {ballot}, but has only promised {promised}",
                            slot.0
                        ),
                    );
                }
                if *voted.entry((slot, *ballot)).or_insert(entry) != entry {
                    return violation(
                        "P3",
                        format!("Slot {} has votes for two entries at ballot {ballot}", slot.0),
                    );
                }
            }
            if let Some(entry) = &held.chosen
                && *chosen.entry(slot).or_insert(entry) != entry
            {
                return violation("P4", format!("Two entries are chosen for slot {}", slot.0));
            }
        }
        if replica.applied_end() > replica.chosen_end() {
            return violation("P5", format!("{node} has executed an entry that isn't chosen"));
        }
    }
    None
}

/// Records the writes and promises of one replica since its start, and whether a voter rejected its ballot.
#[derive(Clone, Debug)]
pub struct Monitor<C> {
    durable: Durable<C>,
    /// Slots below were applied before the last start. The replica may have lost that state since.
    trimmed_end: Slot,
    promised: Ballot,
    chosen_end: Slot,
    applied_end: Slot,
    membership: Arc<Membership>,
    leading: Option<Ballot>,
    /// Whether a voter rejected the ballot at which the replica leads. Assumed if the replica already led
    /// when the monitor was created.
    refused: bool,
    proposals: OpenProposals<C>,
    grants: Grants,
}

impl<C: Command> Monitor<C> {
    /// Starts with a replica that was recovered from `durable`.
    pub fn new(replica: &Replica<C>, durable: Durable<C>) -> Monitor<C> {
        Monitor {
            durable,
            trimmed_end: replica.log().compacted_end(),
            promised: replica.promised(),
            chosen_end: replica.chosen_end(),
            applied_end: replica.applied_end(),
            membership: replica.membership().clone(),
            leading: replica.leading(),
            refused: replica.leading().is_some(),
            proposals: OpenProposals::of(replica),
            grants: Grants::of(replica),
        }
    }

    /// Starts with a replica whose durable state is unknown, and derives it from the replica's log.
    pub fn of(replica: &Replica<C>) -> Monitor<C> {
        let votes =
            replica.log().from(FIRST_SLOT).filter_map(|(slot, held)| Some((slot, held.vote.clone()?)));
        let durable = Durable { promised: replica.promised(), votes: votes.collect(), ..Durable::default() };
        Monitor::new(replica, durable)
    }

    /// Checks a step: P0, P1, that no end moves backwards, that each vote was requested (P3), that the members
    /// are those that the chosen entries have made (P4), the assumptions of commit notices (P4) and leases (P7), and
    /// that a leader gives up only ballots that were rejected (P10).
    pub fn violated(&mut self, input: &Input<C>, replica: &Replica<C>, out: &Output<C>) -> Option<Violation> {
        self.stepped(input, replica, out).or_else(|| self.whole(replica))
    }

    /// Like [`Monitor::violated`], but checks only the slots that the step wrote and those that aren't
    /// applied yet. For long runs, which should also call [`Monitor::whole`] from time to time.
    pub fn stepped(&mut self, input: &Input<C>, replica: &Replica<C>, out: &Output<C>) -> Option<Violation> {
        self.gave_up(input, replica)
            .or_else(|| not_asked_for(input, replica, out))
            .or_else(|| self.members(input, replica, out))
            .or_else(|| self.ends(replica, out))
            .or_else(|| self.written(replica, out))
            .or_else(|| self.dropped(replica))
            .or_else(|| self.proposals.check_step(replica, out))
            .or_else(|| self.grants.check_step(input, replica, out))
    }

    /// Checks that a leader gives up its ballot only after a rejection of this very ballot (P10).
    fn gave_up(&mut self, input: &Input<C>, replica: &Replica<C>) -> Option<Violation> {
        let before = std::mem::replace(&mut self.leading, replica.leading());
        let refused = match input {
            Input::Receive(Envelope { message: Message::Preempted { ballot, .. }, .. }) => Some(*ballot),
            _ => None,
        };
        self.refused |= refused.is_some() && refused == before;
        if before == self.leading {
            return None;
        }
        let for_a_refusal = refused.is_some() || matches!(input, Input::Expired(Timer::Heartbeat));
        let was_refused = std::mem::take(&mut self.refused);
        let ballot = before.filter(|_| for_a_refusal && !was_refused)?;
        violation(
            "P10",
            format!("{} stops leading, although no node has refused its ballot {ballot}", replica.node()),
        )
    }

    /// Checks that the members are those of the last snapshot, as changed by the entries chosen since (P4). A
    /// replica without state doesn't know all of them.
    fn members(&mut self, input: &Input<C>, replica: &Replica<C>, out: &Output<C>) -> Option<Violation> {
        let mut from = self.chosen_end;
        if let Input::Installed(end, membership) = input {
            let first = || Arc::new(replica.first_membership());
            from = *end;
            self.membership = membership.clone().unwrap_or_else(first);
        }
        let delivered =
            out.chosen.iter().filter(|(slot, _)| *slot >= from).map(|(slot, entry)| (*slot, entry));
        let held = replica.log().range(from..replica.chosen_end());
        let held = held.filter_map(|(slot, held)| Some((slot, held.chosen.as_ref()?)));
        let changes: BTreeMap<Slot, _> = delivered
            .chain(held)
            .filter_map(|(slot, entry)| match entry {
                Entry::Membership(change) => Some((slot, change)),
                Entry::Noop | Entry::Batch(_) => None,
            })
            .collect();
        for (slot, change) in changes {
            if let Some(next) = self.membership.next(slot, change) {
                self.membership = Arc::new(next);
            }
        }
        if replica.state_lost() {
            self.membership = replica.membership().clone();
        }
        let known = replica.membership();
        let made = &self.membership;
        if known == made {
            return None;
        }
        let node = replica.node();
        let known = &known.members;
        let made = &made.members;
        violation("P4", format!("{node} knows the members {known}, and the chosen ones are {made}"))
    }

    fn ends(&mut self, replica: &Replica<C>, out: &Output<C>) -> Option<Violation> {
        let node = replica.node();
        for write in &out.writes {
            if let Write::ChosenEnd(end) = write
                && *end > replica.chosen_end()
            {
                return violation(
                    "P0",
                    format!("{node} has written to disk that an undecided slot is chosen"),
                );
            }
            self.durable.replay(write.clone());
        }
        if replica.promised() < self.promised {
            return violation(
                "P1",
                format!("{node} took back its promise {} for {}", self.promised, replica.promised()),
            );
        }
        if replica.chosen_end() < self.chosen_end || replica.applied_end() < self.applied_end {
            return violation("P5", format!("{node} has forgotten chosen entries"));
        }
        self.promised = replica.promised();
        self.chosen_end = replica.chosen_end();
        self.applied_end = replica.applied_end();
        if self.durable.promised != replica.promised() {
            let written = self.durable.promised;
            return violation("P0", format!("{node} promised {}, but wrote {written}", replica.promised()));
        }
        None
    }

    fn written(&self, replica: &Replica<C>, out: &Output<C>) -> Option<Violation> {
        out.writes.iter().find_map(|write| match write {
            Write::Accepted { slot, .. } | Write::Chosen { slot, .. } => {
                self.durable_part(replica.node(), *slot, replica.log().get(*slot)?)
            }
            Write::Promised(_) | Write::ChosenEnd(_) | Write::Installed(_) => None,
        })
    }

    /// Checks that written votes and chosen entries stay in memory until they are applied. Other replicas may
    /// depend on them (P0).
    fn dropped(&self, replica: &Replica<C>) -> Option<Violation> {
        let node = replica.node();
        let log = replica.log();
        let open = replica.applied_end().max(self.trimmed_end)..;
        let mut votes = self.durable.votes.range(open.clone());
        if let Some((slot, (_, entry))) = votes.find(|(slot, _)| log.vote(**slot).is_none()) {
            return violation(
                "P0",
                format!(
                    "{node} has forgotten its vote for `{}` in slot {}, which it hasn't executed yet",
                    entry.summary(),
                    slot.0
                ),
            );
        }
        let mut chosen = self.durable.chosen.range(open);
        let (slot, _) = chosen.find(|(slot, _)| log.chosen(**slot).is_none())?;
        violation("P0", format!("{node} has forgotten slot {}, which it hasn't executed yet", slot.0))
    }

    /// Checks that a replay of all writes gives the replica's log (P0).
    pub fn whole(&self, replica: &Replica<C>) -> Option<Violation> {
        let mut slots = replica.log().from(FIRST_SLOT);
        slots.find_map(|(slot, held)| self.durable_part(replica.node(), slot, held))
    }

    fn durable_part(&self, node: NodeId, slot: Slot, held: &SlotState<C>) -> Option<Violation> {
        if self.durable.votes.get(&slot) != held.vote.as_ref() {
            return violation("P0", format!("{node} has another vote in slot {} than it wrote", slot.0));
        }
        let written = self.durable.chosen.get(&slot);
        if written.is_some_and(|entry| held.chosen.as_ref() != Some(entry)) {
            return violation("P0", format!("{node} wrote another chosen entry for slot {}", slot.0));
        }
        None
    }
}

/// Checks that each vote answers an Accept, or is a leader's own vote for a proposal in the same step.
/// Entries learnt from others are never votes (P3).
fn not_asked_for<C: Command>(input: &Input<C>, replica: &Replica<C>, out: &Output<C>) -> Option<Violation> {
    let node = replica.node();
    let alone = replica.voters().len() == 1;
    let accepts = |envelope: &Envelope<C>, vote: (Ballot, Slot, &Entry<C>)| match &envelope.message {
        Message::Accept { ballot, slot, entry, .. } => (*ballot, *slot, entry) == vote,
        _ => false,
    };
    out.writes.iter().find_map(|write| {
        let Write::Accepted { slot, ballot, entry } = write else { return None };
        let vote = (*ballot, *slot, entry);
        let asked = matches!(input, Input::Receive(envelope) if accepts(envelope, vote));
        let proposes = ballot.node == node && (alone || out.sends.iter().any(|sent| accepts(sent, vote)));
        if asked || proposes {
            return None;
        }
        let vote = format!("a vote for `{}` in slot {} at ballot {ballot}", entry.summary(), slot.0);
        violation("P3", format!("{node} records {vote}, although it got no request to vote for it"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::MonotonicTime;
    use crate::limits::Limits;
    use crate::quorum::{Members, Voters};
    use crate::replica::{Config, Recovered};

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn ballot(round: u64, node: NodeId) -> Ballot {
        Ballot { round, node }
    }

    fn receive(message: Message<u8>) -> Input<u8> {
        Input::Receive(Envelope { from: OTHER, to: ME, message })
    }

    fn accept(ballot: Ballot, value: u8) -> Message<u8> {
        Message::Accept { ballot, slot: FIRST_SLOT, entry: Entry::Batch(value), chosen_end: FIRST_SLOT }
    }

    fn vote(ballot: Ballot, value: u8) -> Output<u8> {
        let writes = vec![Write::Accepted { slot: FIRST_SLOT, ballot, entry: Entry::Batch(value) }];
        Output { writes, ..Output::default() }
    }

    fn config() -> Arc<Config> {
        let voters = Voters::new([1, 2, 3].map(NodeId));
        Arc::new(Config { me: ME, voters, limits: Limits::default() })
    }

    struct Watched {
        replica: Replica<u8>,
        monitor: Monitor<u8>,
    }

    impl Watched {
        fn new() -> Watched {
            let replica = Replica::new(config());
            let monitor = Monitor::new(&replica, Durable::default());
            Watched { replica, monitor }
        }

        /// Replaces the replica with one that was recovered from its writes.
        fn recover(&mut self, state_end: Slot, trimmed_end: Slot) {
            let durable = self.monitor.durable.clone();
            let recovered = Recovered { durable, state_end, trimmed_end, restarted: false, membership: None };
            self.replica = Replica::recover(config(), recovered);
        }

        /// Runs a step and checks it.
        fn step(&mut self, input: Input<u8>) -> Option<&'static str> {
            let out = self.replica.step(MonotonicTime(0), input.clone());
            self.check_step(&input, &out)
        }

        /// Checks a step that the replica didn't run, as if it had this input and output.
        fn check_step(&mut self, input: &Input<u8>, out: &Output<u8>) -> Option<&'static str> {
            self.monitor.violated(input, &self.replica, out).map(|violation| violation.property)
        }

        /// A leader at its first ballot, with a proposal in flight.
        fn leading() -> Watched {
            let mut watched = Watched::new();
            let pre_vote = |ballot| Message::PreVoteResponse {
                ballot,
                granted: true,
                promised: Ballot::ZERO,
                leader: None,
                chosen_end: FIRST_SLOT,
                compacted_end: FIRST_SLOT,
            };
            let promise = |ballot| Message::Promise {
                ballot,
                chosen_end: FIRST_SLOT,
                compacted_end: FIRST_SLOT,
                known: Vec::new(),
                chunk: 0,
                chunks: 1,
            };
            let mine = ballot(1, ME);
            let own = Envelope { from: ME, to: ME, message: promise(mine) };
            for input in [
                Input::Start,
                Input::Expired(Timer::Election),
                receive(pre_vote(mine)),
                Input::Receive(own),
                receive(promise(mine)),
                Input::Propose(7),
            ] {
                assert_eq!(watched.step(input), None);
            }
            assert_eq!(watched.replica.leading(), Some(mine));
            watched
        }
    }

    #[test]
    fn a_vote_that_nobody_asked_for_is_noticed() {
        let theirs = ballot(3, OTHER);
        let mut watched = Watched::new();
        assert_eq!(watched.step(receive(accept(theirs, 8))), None);
        for (asked, voted) in [((theirs, 8), (theirs, 9)), ((theirs, 8), (ballot(4, OTHER), 8))] {
            let input = receive(accept(asked.0, asked.1));
            assert_eq!(Watched::new().check_step(&input, &vote(voted.0, voted.1)), Some("P3"));
        }
        assert_eq!(
            Watched::new().check_step(&Input::Start, &vote(theirs, 8)),
            Some("P3"),
            "learnt in another way"
        );
        let own = vote(ballot(1, ME), 8);
        assert_eq!(
            Watched::new().check_step(&Input::Propose(8), &own),
            Some("P3"),
            "proposed to nobody else"
        );
    }

    #[test]
    fn a_vote_that_is_dropped_before_it_is_applied_is_noticed() {
        let theirs = ballot(3, OTHER);
        let mut watched = Watched::new();
        assert_eq!(watched.step(receive(accept(theirs, 8))), None);
        watched.recover(FIRST_SLOT, FIRST_SLOT.next());
        assert_eq!(watched.check_step(&Input::Expired(Timer::LeaderSilent), &Output::default()), Some("P0"));
        watched.recover(FIRST_SLOT.next(), FIRST_SLOT.next());
        assert_eq!(watched.check_step(&Input::Expired(Timer::LeaderSilent), &Output::default()), None);
    }

    #[test]
    fn slots_of_a_lost_checkpoint_may_be_missing() {
        let slot = FIRST_SLOT;
        let ballot = ballot(3, OTHER);
        let mut durable = Durable::default();
        durable.replay(Write::Accepted { slot, ballot, entry: Entry::Batch(8) });
        let state_end = FIRST_SLOT;
        let trimmed_end = FIRST_SLOT.next();
        let durable = durable.clone();
        let restarted = true;
        let membership = None;
        let recovered = Recovered { durable: durable.clone(), state_end, trimmed_end, restarted, membership };
        let replica = Replica::recover(config(), recovered);
        let monitor = Monitor::new(&replica, durable);
        assert_eq!(Watched { replica, monitor }.step(Input::Start), None);
    }

    #[test]
    fn a_chosen_entry_dropped_before_apply_is_detected() {
        let mut watched = Watched::new();
        let writes = vec![Write::Chosen { slot: FIRST_SLOT, entry: Entry::Batch(8) }];
        assert_eq!(watched.check_step(&Input::Start, &Output { writes, ..Output::default() }), Some("P0"));
    }

    #[test]
    fn members_that_the_log_does_not_explain_are_noticed() {
        let members = Members { voters: Voters::new([ME]), ..Members::default() };
        let snapshot = Arc::new(Membership { since: FIRST_SLOT, members });
        let end = FIRST_SLOT.next();
        let mut watched = Watched::new();
        assert_eq!(watched.step(Input::Installed(end, Some(snapshot.clone()))), None);
        assert_eq!(watched.check_step(&Input::Installed(end, None), &Output::default()), Some("P4"));
        assert_eq!(
            Watched::new().check_step(&Input::Installed(end, Some(snapshot)), &Output::default()),
            Some("P4")
        );
    }

    #[test]
    fn a_ballot_given_up_for_the_refusal_of_another_is_noticed() {
        let refusal = |refused| {
            let promised = ballot(9, OTHER);
            let leader = None;
            receive(Message::Preempted { ballot: refused, promised, leader })
        };
        let deposed = |refusals: &[Input<u8>], last: &Input<u8>| {
            let mut watched = Watched::leading();
            for input in refusals {
                assert_eq!(watched.check_step(input, &Output::default()), None);
            }
            watched.recover(FIRST_SLOT, FIRST_SLOT);
            watched.check_step(last, &Output::default())
        };
        let of_this = refusal(ballot(1, ME));
        let of_another = refusal(ballot(0, ME));
        let heartbeat = Input::Expired(Timer::Heartbeat);
        assert_eq!(deposed(&[], &of_another), Some("P10"));
        assert_eq!(deposed(&[of_another], &heartbeat), Some("P10"));
        assert_eq!(deposed(std::slice::from_ref(&of_this), &heartbeat), None);
        assert_eq!(deposed(&[], &of_this), None);
        assert_eq!(deposed(&[], &Input::Expired(Timer::CheckQuorum)), None, "for another reason");
    }
}
