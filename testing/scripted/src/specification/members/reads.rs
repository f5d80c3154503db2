//! The actions and clauses of `model/proof/reads`, for each read that is under way. Those files explain them.

use std::collections::{BTreeMap, BTreeSet};

use paxos::Replica;
use paxos::ids::{Ballot, NodeId, Slot};
use paxos::io::{Input, ReadId, Reply};
use paxos::message::{Command, Envelope, Message};

use super::state::State;
use super::{Guards, Step};
use crate::specification::{Deviation, is_majority};

/// The names of the actions of the specification of reads.
pub const READ_ACTIONS: [&str; 6] =
    ["arrive", "begin_round", "acknowledge", "confirm", "ask_leader", "answer_follower"];
/// The clauses that are evaluated when a read is confirmed.
pub const READ_CLAUSES: [&str; 2] = ["replaced_leaders_get_no_quorum", "confirmed_reads_are_fresh"];
/// The other clauses. They repeat the guards, or are about the `end` of a round, which only its confirmation shows.
pub const IMPLIED_READ_CLAUSES: [&str; 4] =
    ["the_read_arrives_first", "earlier_slots_are_a_prefix", "rounds_have_leaders", "rounds_cover_the_past"];

type Allowed = Result<(), Deviation>;

/// The reads that their nodes haven't confirmed or refused yet. Their ids must differ in the whole group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Reads {
    open: BTreeMap<ReadId, Read>,
    /// The highest round that each ballot has sent in a heartbeat.
    rounds: BTreeMap<Ballot, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Read {
    node: NodeId,
    is_at_follower: bool,
    earlier_end: Slot,
    round: Option<Round>,
    acknowledged: BTreeSet<(NodeId, Ballot)>,
    confirmed: Vec<Slot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Round {
    ballot: Ballot,
    /// No heartbeat with this number or a higher one was sent before the round began.
    number: u64,
    /// The leader's `chosen_end` when the round began.
    chosen_end: Slot,
    /// The end of the slots that any node had passed then.
    passed_end: Slot,
}

impl Round {
    fn begin<C: Command>(state: &State<C>, leader: &Replica<C>, number: u64) -> Round {
        Round {
            ballot: leader.promised(),
            number,
            chosen_end: leader.chosen_end(),
            passed_end: state.passed_end(),
        }
    }
}

impl Reads {
    pub(super) fn step<C: Command>(&mut self, state: &State<C>, step: &Step<C>) -> Allowed {
        let node = step.after.node();
        if let Input::Read(id) | Input::FollowerRead(id) = step.input {
            let is_at_follower = matches!(step.input, Input::FollowerRead(_));
            self.open.insert(*id, Read::arrive(node, is_at_follower, state.passed_end()));
        }
        self.begin_rounds(state, step);
        for envelope in &step.out.sends {
            self.on_sent(state, step.before, envelope)?;
        }
        for reply in &step.out.replies {
            let (Reply::ReadAt { id, .. } | Reply::ReadRefused { id, .. }) = reply else { continue };
            if let (Some(read), Reply::ReadAt { needs, .. }) = (self.open.remove(id), reply) {
                read.confirm(state, *needs)?;
            }
        }
        Ok(())
    }

    /// A leader begins a round for a new read, and for those that it has kept from its last ballot.
    fn begin_rounds<C: Command>(&mut self, state: &State<C>, step: &Step<C>) {
        let Some(ballot) = step.after.leading() else { return };
        let number = self.rounds.get(&ballot).map_or(0, |sent| sent + 1);
        for read in self.open.values_mut().filter(|read| read.node == ballot.node && !read.is_at_follower) {
            if read.round.is_none_or(|round| round.ballot != ballot) {
                read.round = Some(Round::begin(state, step.after, number));
                // The leader has promised its own ballot, so it acknowledges at once.
                read.acknowledged.insert((ballot.node, ballot));
            }
        }
    }

    fn on_sent<C: Command>(&mut self, state: &State<C>, sender: &Replica<C>, sent: &Envelope<C>) -> Allowed {
        let has_left = |ballot| sender.promised() > ballot || state.has_left(sent.from, ballot);
        let acknowledge = |read: &mut Read, action, ballot| {
            read.acknowledged.insert((sent.from, ballot));
            Guards(sent.from, action).require(!has_left(ballot), "it has promised no higher ballot")
        };
        if let Message::Heartbeat { ballot, round, .. } = sent.message {
            let highest = self.rounds.entry(ballot).or_default();
            *highest = round.max(*highest);
        } else if let Message::HeartbeatAck { ballot, round, .. } = sent.message {
            for read in self.open.values_mut() {
                if read.round.is_some_and(|begun| begun.ballot == ballot && begun.number <= round) {
                    acknowledge(read, "acknowledge", ballot)?;
                }
            }
        } else if let Message::ReadIndex { ballot, id, .. } = sent.message {
            let read = self.open.get_mut(&id);
            let read = read.ok_or(Guards(sent.from, "ask_leader").missing("the read has arrived"))?;
            acknowledge(read, "ask_leader", ballot)?;
        } else if let Message::ReadIndexResponse { id, needs: Some(end) } = sent.message
            && let Some(read) = self.open.get_mut(&id)
        {
            read.answer_follower(state, sender, end)?;
        }
        Ok(())
    }
}

impl Read {
    /// "it is new", because each read has its own state.
    fn arrive(node: NodeId, is_at_follower: bool, earlier_end: Slot) -> Read {
        let acknowledged = BTreeSet::new();
        Read { node, is_at_follower, earlier_end, round: None, acknowledged, confirmed: Vec::new() }
    }

    fn answer_follower<C: Command>(&mut self, state: &State<C>, leader: &Replica<C>, end: Slot) -> Allowed {
        let (node, ballot) = (leader.node(), leader.promised());
        let guards = Guards(node, "answer_follower");
        guards.require(leader.leading().is_some(), "it leads")?;
        waits_below(state, guards, Round::begin(state, leader, 0), end)?;
        guards.require(self.acknowledged.contains(&(self.node, ballot)), "the follower has asked")?;
        guards.require(!state.has_left(node, ballot), "it has promised no higher ballot")?;
        guards.require(
            state.has_quorum(ballot, &[node, self.node].into_iter().collect()),
            "the two are a quorum",
        )?;
        guards.require(!stops_below(state, ballot, end), "it has passed no change")?;
        self.confirmed.push(end);
        Ok(())
    }

    /// The node replies that the read needs the slots below `end`. A follower only passes on its leader's answer.
    fn confirm<C: Command>(&self, state: &State<C>, end: Slot) -> Allowed {
        let guards = Guards(self.node, "confirm");
        if self.is_at_follower {
            guards.require(self.confirmed.contains(&end), "its leader has answered")?;
            return self.check_clauses(state, end);
        }
        let round = self.round.ok_or(guards.missing("the round has begun"))?;
        let ballot = round.ballot;
        waits_below(state, Guards(self.node, "begin_round"), round, end)?;
        // So "it counts its own voters".
        let is_confirmed =
            is_majority(state.voters_of(ballot), |node| self.acknowledged.contains(&(node, ballot)));
        guards.require(is_confirmed, "a quorum has acknowledged")?;
        guards.require(!stops_below(state, ballot, end), "it has adopted no change")?;
        self.check_clauses(state, end)
    }

    fn check_clauses<C: Command>(&self, state: &State<C>, end: Slot) -> Allowed {
        let mut earlier = state.log().take_while(|(slot, _, _)| *slot < self.earlier_end);
        let refuses_lower = earlier.all(|(_, ballot, chosen)| {
            let has_decided = |node| chosen.decided.as_ref().is_some_and(|quorum| quorum.contains(node));
            !self.acknowledged.iter().any(|(node, lower)| *lower < ballot && has_decided(*node))
        });
        let broken = READ_CLAUSES.into_iter().zip([refuses_lower, self.earlier_end <= end]).find(|it| !it.1);
        broken.map_or(Ok(()), |(name, _)| Err(Deviation::Clause(name)))
    }
}

/// The leader has fixed `end` when the round began. An answer to a follower counts as a round without heartbeats.
fn waits_below<C: Command>(state: &State<C>, guards: Guards, round: Round, end: Slot) -> Allowed {
    let Round { ballot, chosen_end, passed_end, .. } = round;
    let leader = state.leader(ballot);
    guards.require(leader.is_some_and(|(it, _)| state.begun[it.membership].since < end), "it leads")?;
    guards.require(state.is_filled_below(ballot, end), "it has filled these slots")?;
    let is_above_reports = state.reports(ballot, end).next().is_none();
    guards.require(is_above_reports || stops_below(state, ballot, end), "the read waits for all reports")?;
    guards.require(chosen_end <= end, "the read waits for its chosen_end")?;
    let misses_own = state
        .log()
        .any(|(slot, chosen_at, _)| chosen_at == ballot && (chosen_end..passed_end).contains(&slot));
    if misses_own { Err(Deviation::Clause("leaders_learn_first")) } else { Ok(()) }
}

fn stops_below<C: Command>(state: &State<C>, ballot: Ballot, end: Slot) -> bool {
    state.change_of(ballot).is_some_and(|slot| slot < end)
}
