//! The records that a node writes to the log, and the state that replaying them restores.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};
use paxos::codec;
use paxos::durable::Durable;
use paxos::ids::{Ballot, Generation, GroupId, NodeId, Slot};
use paxos::io::Write;
use paxos::log::Log;
use paxos::message::Payload;
use paxos::mutants::{self, Mutant};
use paxos::quorum::{Membership, Voters};
use paxos::replica::Recovered;

use crate::genesis::Genesis;

/// A group and its generation. Messages and records of different generations of a group are never mixed.
pub type GroupInstance = (GroupId, Generation);

/// The instance under which the node's own records are stored. No group has this generation.
pub(crate) const NODE: GroupInstance = (GroupId(0), Generation(0));

/// Whether a message or record of one group instance is meant for a replica of the other.
pub(crate) fn is_same(claim: GroupInstance, here: GroupInstance) -> bool {
    claim == here || claim.0 == here.0 && mutants::is_on(Mutant::GenerationIgnored)
}

/// A record of the log. The group instance that it belongs to is stored outside of it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "()")]
pub(crate) enum LogRecord {
    /// A change of a replica's durable state.
    Write(Write<Payload>),
    /// Summary of what older segments contain about a replica. Written at the start of each segment, and after
    /// each checkpoint.
    State {
        promised: Ballot,
        /// Unused, and written as 0. Earlier releases stored a value that may be ahead of the following records, so it
        /// must confirm no vote (P4).
        chosen_end: Slot,
        /// Slots below this one were trimmed, because a checkpoint includes them.
        trimmed_end: Slot,
    },
    /// The Genesis of the cluster. Written at the start of each segment. Belongs to [`NODE`].
    Genesis(Genesis),
    /// This node has a replica of this group instance. Durable before the first step of the replica, and
    /// repeated at the start of each segment.
    Hosted {
        /// The voters of the group.
        voters: Vec<NodeId>,
    },
    /// This generation of the group and all earlier ones were dropped on this node for good, and their
    /// records are ignored. Repeated at the start of each segment, permanently.
    Dropped,
    /// This node has a replica that joined an existing group. Durable before the first step of the replica, and
    /// repeated at the start of each segment. Earlier records of the same group instance don't count.
    Joined(Joining),
    /// This node has left the group, and has dropped its replica. Earlier records of the same group instance
    /// don't count. Repeated at the start of each segment, until the node joins again or the group ends.
    Left(Departure),
}

/// The remains of a replica that the node dropped because it left the group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Departure {
    /// The membership that doesn't name the node any more. Only a later one lets it join again.
    pub(crate) since: Slot,
    /// The promise. It must never be taken back (P1).
    pub(crate) promised: Ballot,
    /// The replica has voted for no slot from here on. Peers remember votes that are gone now.
    pub(crate) voted_end: Slot,
}

/// The circumstances in which a replica joined an existing group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Joining {
    /// The chosen membership that names this node.
    pub(crate) membership: Arc<Membership>,
    /// The remains of the node's last replica of this group. Everything is 0 if it had none.
    pub(crate) before: Departure,
}

impl Joining {
    /// The state with which the replica begins.
    pub(crate) fn recovered(&self) -> Recovered<Payload> {
        Recovered::joining(self.membership.clone(), self.before.promised)
    }
}

/// A replica that belongs to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostedInstance {
    pub(crate) generation: Generation,
    /// The first voters of the group. For a replica that joined later, the voters at that time.
    pub(crate) voters: Vec<NodeId>,
    /// `None` if the replica began together with the group.
    pub(crate) joining: Option<Joining>,
}

impl HostedInstance {
    /// The voters for the configuration of the replica.
    pub(crate) fn voters(&self) -> Voters {
        Voters::new(self.voters.iter().copied())
    }

    /// The newest known membership: that of the restored state, or the one with which the replica joined.
    /// `None` if the group still has its first voters.
    pub(crate) fn newest(&self, restored: Option<Arc<Membership>>) -> Option<Arc<Membership>> {
        let joined = self.joining.as_ref().map(|joining| joining.membership.clone());
        restored.into_iter().chain(joined).max_by_key(|membership| membership.since)
    }
}

/// The group instances of which this node has replicas, and those that it left or dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupInstances {
    pub(crate) hosted: BTreeMap<GroupId, HostedInstance>,
    /// The highest dropped generation of each group.
    dropped: BTreeMap<GroupId, Generation>,
    /// The groups that this node has left, with their generations.
    left: BTreeMap<GroupId, (Generation, Departure)>,
}

impl GroupInstances {
    /// Adds a replica of `instance`, unless that generation was dropped.
    pub(crate) fn host(&mut self, instance: GroupInstance, voters: Vec<NodeId>) {
        if !self.is_over(instance) {
            let (group, generation) = instance;
            self.hosted.insert(group, HostedInstance { generation, voters, joining: None });
        }
    }

    /// Adds a replica that joins an existing group. Returns whether it is a new one.
    pub(crate) fn join(&mut self, instance: GroupInstance, joining: Joining) -> bool {
        let (group, generation) = instance;
        let since = joining.membership.since;
        let is_same = |hosted: &HostedInstance| {
            let joined = hosted.joining.as_ref().map(|joining| joining.membership.since);
            (hosted.generation, joined) == (generation, Some(since))
        };
        if self.is_over(instance) || self.hosted.get(&group).is_some_and(is_same) {
            return false;
        }
        self.left.remove(&group);
        let voters = joining.membership.voters().iter().collect();
        self.hosted.insert(group, HostedInstance { generation, voters, joining: Some(joining) });
        true
    }

    /// Removes the replica of a group that this node has left.
    pub(crate) fn leave(&mut self, instance: GroupInstance, departure: Departure) {
        let (group, generation) = instance;
        if !self.is_over(instance) {
            self.left.insert(group, (generation, departure));
            self.hosted.remove(&group);
        }
    }

    /// The remains of the replica that this node dropped when it left `instance`; `None` if it never left, or
    /// has joined again.
    pub(crate) fn departure(&self, (group, generation): GroupInstance) -> Option<Departure> {
        self.left.get(&group).filter(|(left, _)| *left == generation).map(|(_, departure)| *departure)
    }

    /// The generation of `group` that this node has left.
    pub(crate) fn left(&self, group: GroupId) -> Option<Generation> {
        self.left.get(&group).map(|(generation, _)| *generation)
    }

    /// The end of the slots for which an earlier replica of `instance` on this node may have voted. Its votes
    /// were dropped when the node left the group.
    pub(crate) fn dropped_votes_end(&self, instance: GroupInstance) -> Slot {
        let hosted = self.hosted.get(&instance.0).filter(|hosted| hosted.generation == instance.1);
        let before = hosted.and_then(|hosted| hosted.joining.as_ref()).map(|joining| joining.before);
        before.or(self.departure(instance)).map_or(Slot::default(), |departure| departure.voted_end)
    }

    /// Adds the groups of Genesis that this node hasn't left, if `node` is a founder. The log has no record
    /// that names them.
    pub(crate) fn host_founded(&mut self, genesis: &Genesis, node: NodeId) {
        if genesis.incarnation_of(node).is_none() {
            return;
        }
        let voters: Vec<NodeId> = genesis.voters.iter().map(|(node, _)| *node).collect();
        for group in &genesis.groups {
            let instance = (*group, genesis.generation);
            if !self.hosted.contains_key(group) && self.departure(instance).is_none() {
                self.host(instance, voters.clone());
            }
        }
    }

    /// Drops `instance` and all earlier generations of the group.
    pub(crate) fn end(&mut self, (group, generation): GroupInstance) {
        let highest = self.dropped.entry(group).or_default();
        *highest = generation.max(*highest);
        if self.hosted.get(&group).is_some_and(|hosted| hosted.generation <= generation) {
            self.hosted.remove(&group);
        }
        if self.left(group).is_some_and(|left| left <= generation) {
            self.left.remove(&group);
        }
    }

    /// The highest generation of `group` that was dropped. Generation 0, which no group has, always counts as
    /// dropped.
    pub(crate) fn dropped(&self, group: GroupId) -> Generation {
        self.dropped.get(&group).copied().unwrap_or_default()
    }

    /// Whether `instance` was dropped.
    pub(crate) fn is_over(&self, (group, generation): GroupInstance) -> bool {
        generation <= self.dropped(group)
    }

    /// Whether this node has a replica of `instance`.
    pub(crate) fn is_hosted(&self, (group, generation): GroupInstance) -> bool {
        self.hosted.get(&group).is_some_and(|hosted| hosted.generation == generation)
    }

    /// The records that repeat this at the start of each segment.
    pub(crate) fn records(&self) -> impl Iterator<Item = (GroupInstance, LogRecord)> + '_ {
        let dropped =
            self.dropped.iter().map(|(group, generation)| ((*group, *generation), LogRecord::Dropped));
        let left = self
            .left
            .iter()
            .map(|(group, (generation, departure))| ((*group, *generation), LogRecord::Left(*departure)));
        let hosted = self.hosted.iter().map(|(group, hosted)| {
            let record = match &hosted.joining {
                Some(joining) => LogRecord::Joined(joining.clone()),
                None => LogRecord::Hosted { voters: hosted.voters.clone() },
            };
            ((*group, hosted.generation), record)
        });
        dropped.chain(left).chain(hosted)
    }
}

/// The state restored from the log.
#[derive(Debug, Default)]
pub(crate) struct Replayed {
    pub(crate) genesis: Option<Genesis>,
    pub(crate) instances: GroupInstances,
    /// Every group instance that wrote records. The entries of dropped ones are empty.
    pub(crate) groups: BTreeMap<GroupInstance, ReplayedGroup>,
    /// Total length of all records, in bytes.
    pub(crate) bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct ReplayedGroup {
    pub(crate) durable: Durable<Payload>,
    pub(crate) trimmed_end: Slot,
}

impl Replayed {
    /// Applies one record. Records must be applied in log order.
    pub(crate) fn replay(&mut self, instance: GroupInstance, bytes: &[u8]) -> Result<(), codec::CodecError> {
        let record = codec::decode::<LogRecord>(bytes)?;
        self.bytes += bytes.len() as u64;
        let is_over = self.instances.is_over(instance);
        match record {
            LogRecord::Genesis(genesis) => self.genesis = Some(genesis),
            LogRecord::Dropped => self.end(instance),
            LogRecord::Hosted { voters } => self.instances.host(instance, voters),
            LogRecord::Joined(joining) if joining.membership.since.0 == u64::MAX => {
                return Err(codec::CodecError::Malformed("a membership without a next slot".to_string()));
            }
            LogRecord::Joined(joining) => {
                let Recovered { durable, trimmed_end, .. } = joining.recovered();
                // The record is repeated, and then says nothing new.
                if self.instances.join(instance, joining) {
                    self.groups.insert(instance, ReplayedGroup { durable, trimmed_end });
                }
            }
            LogRecord::Left(departure) => {
                self.instances.leave(instance, departure);
                self.groups.insert(instance, ReplayedGroup::default());
            }
            // The entry is needed to release the segments of this instance.
            LogRecord::Write(_) | LogRecord::State { .. } if is_over => {
                self.groups.entry(instance).or_default();
            }
            // A promise, a vote, a chosen entry, or a note on earlier votes. `paxos::durable` combines them.
            LogRecord::Write(write) => self.groups.entry(instance).or_default().durable.replay(write),
            // This record stands for deleted segments. It restores their promise (P1), but confirms no vote (P4).
            LogRecord::State { promised, chosen_end, trimmed_end } => {
                let replayed = self.groups.entry(instance).or_default();
                replayed.durable.replay(Write::Promised(promised));
                if mutants::is_on(Mutant::StateConfirmsVotes) {
                    replayed.durable.replay(Write::ChosenEnd(chosen_end));
                }
                // A checkpoint covers the slots below. Some of their records may be gone, so the rest is dropped, too.
                replayed.trimmed_end = replayed.trimmed_end.max(trimmed_end);
                replayed.durable.trim(trimmed_end);
            }
        }
        Ok(())
    }

    fn end(&mut self, instance: GroupInstance) {
        self.instances.end(instance);
        let (group, generation) = instance;
        for (_, replayed) in self.groups.range_mut((group, Generation(0))..=(group, generation)) {
            *replayed = ReplayedGroup::default();
        }
    }
}

/// The slot of a write, which keeps its segment alive.
pub(crate) fn slot_of(write: &Write<Payload>) -> Option<Slot> {
    match write {
        Write::Accepted { slot, .. } | Write::Chosen { slot, .. } => Some(*slot),
        // Each segment repeats the promise. The others concern only earlier records, which are deleted first.
        Write::Promised(_) | Write::ChosenEnd(_) | Write::Installed(_) => None,
    }
}

/// Copies of a replica's votes and chosen entries from `start` on. They don't depend on any earlier record.
pub(crate) fn copied_writes(log: &Log<Payload>, start: Slot) -> Vec<Write<Payload>> {
    let mut writes = Vec::new();
    for (slot, held) in log.from(start) {
        if let Some((ballot, entry)) = held.vote.clone() {
            writes.push(Write::Accepted { slot, ballot, entry });
        }
        if let Some(entry) = held.chosen.clone() {
            writes.push(Write::Chosen { slot, entry });
        }
    }
    writes
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos::message::Entry;

    const GROUP: GroupId = GroupId(3);

    fn replayed(records: &[(u64, LogRecord)]) -> Replayed {
        let mut replayed = Replayed::default();
        for (generation, record) in records {
            replayed.replay((GROUP, Generation(*generation)), &codec::encode(record)).unwrap();
        }
        replayed
    }

    fn vote(round: u64) -> LogRecord {
        let ballot = Ballot { round, node: NodeId(1) };
        LogRecord::Write(Write::Accepted { slot: Slot(5), ballot, entry: Entry::Noop })
    }

    fn hosted() -> LogRecord {
        LogRecord::Hosted { voters: vec![NodeId(1)] }
    }

    fn is_vote_chosen(records: &[LogRecord]) -> bool {
        let records: Vec<_> = records.iter().map(|record| (1, record.clone())).collect();
        replayed(&records).groups[&(GROUP, Generation(1))].durable.chosen.contains_key(&Slot(5))
    }

    /// The start of a segment, as release 0.5.0 wrote it.
    const STATE: LogRecord =
        LogRecord::State { promised: Ballot::ZERO, chosen_end: Slot(51), trimmed_end: Slot(1) };
    const INSTALLED: LogRecord = LogRecord::Write(Write::Installed(Slot(50)));
    const CHOSEN_END: LogRecord = LogRecord::Write(Write::ChosenEnd(Slot(51)));

    #[test]
    fn a_segment_that_begins_with_a_snapshot_confirms_no_skipped_vote() {
        assert!(is_vote_chosen(&[vote(1), STATE, CHOSEN_END]));
        assert!(!is_vote_chosen(&[vote(1), STATE, INSTALLED, CHOSEN_END]));
    }

    #[test]
    fn a_copied_vote_needs_a_later_confirmation() {
        assert!(!is_vote_chosen(&[STATE, CHOSEN_END, vote(1)]));
        assert!(is_vote_chosen(&[vote(1), INSTALLED, vote(1), CHOSEN_END]));
    }

    #[test]
    fn a_new_generation_inherits_nothing() {
        let replayed =
            replayed(&[(1, hosted()), (1, vote(9)), (1, LogRecord::Dropped), (2, hosted()), (2, vote(1))]);
        assert!(replayed.instances.is_hosted((GROUP, Generation(2))));
        assert!(replayed.groups[&(GROUP, Generation(1))].durable.votes.is_empty());
        assert_eq!(replayed.groups[&(GROUP, Generation(2))].durable.promised.round, 1);
    }

    #[test]
    fn records_of_a_dropped_generation_are_ignored() {
        let replayed = replayed(&[(4, LogRecord::Dropped), (3, hosted()), (3, vote(9))]);
        assert_eq!(replayed.instances.hosted, BTreeMap::new());
        assert_eq!(replayed.groups[&(GROUP, Generation(3))].durable.promised, Ballot::ZERO);
        assert_eq!(replayed.instances.dropped(GROUP), Generation(4));
    }

    /// A record of a node that joins, or has left, by the membership of slot `since`.
    fn joined(since: u64, promised: u64) -> LogRecord {
        let membership = Membership { since: Slot(since), ..Membership::first(Voters::new([NodeId(1)])) };
        let before =
            Departure { promised: Ballot { round: promised, node: NodeId(2) }, ..Departure::default() };
        LogRecord::Joined(Joining { membership: Arc::new(membership), before })
    }

    fn left(since: u64, promised: u64) -> LogRecord {
        let promised = Ballot { round: promised, node: NodeId(2) };
        LogRecord::Left(Departure { since: Slot(since), promised, voted_end: Slot(6) })
    }

    #[test]
    fn a_rejoining_replica_keeps_its_promise_but_no_old_votes() {
        let instance = (GROUP, Generation(1));
        let away = replayed(&[(1, hosted()), (1, vote(9)), (1, left(20, 9))]);
        assert!(!away.instances.is_hosted(instance));
        assert!(away.groups[&instance].durable.votes.is_empty());
        assert_eq!(away.instances.departure(instance).unwrap().promised.round, 9);
        let genesis = Genesis::new(vec![(NodeId(1), Default::default())], vec![GROUP], Vec::new());
        let mut instances = away.instances;
        instances.host_founded(&genesis, NodeId(1));
        assert!(!instances.is_hosted(instance), "a founder that left isn't a member again");

        let again = [(1, hosted()), (1, vote(9)), (1, left(20, 9)), (1, joined(30, 9)), (1, vote(11))];
        // A new segment repeats the record. The votes since then count.
        let repeated = [&again[..], &[(1, joined(30, 9))]].concat();
        for records in [&again[..], &repeated] {
            let replayed = replayed(records);
            let ReplayedGroup { durable, trimmed_end } = &replayed.groups[&instance];
            assert!(replayed.instances.is_hosted(instance));
            assert_eq!((*trimmed_end, durable.votes.len(), durable.promised.round), (Slot(31), 1, 11));
        }
    }

    #[test]
    fn the_records_of_a_segment_say_all_again() {
        let others = [(1, LogRecord::Dropped), (2, joined(30, 9))];
        for records in [&others[..], &[(1, hosted()), (1, left(20, 9))]] {
            says_all_again(&replayed(records));
        }
        says_all_again(&replayed(&[(1, LogRecord::Dropped), (2, hosted())]));
    }

    fn says_all_again(before: &Replayed) {
        let mut after = Replayed::default();
        for (instance, record) in before.instances.records() {
            after.replay(instance, &codec::encode(&record)).unwrap();
        }
        assert_eq!(after.instances, before.instances);
    }

    #[test]
    fn genesis_is_no_record_of_group_0() {
        let genesis = Genesis::new(Vec::new(), vec![GroupId(0)], Vec::new());
        let mut replayed = Replayed::default();
        replayed.replay(NODE, &codec::encode(&LogRecord::Genesis(genesis.clone()))).unwrap();
        replayed.replay((GroupId(0), Generation(1)), &codec::encode(&LogRecord::Dropped)).unwrap();
        assert_eq!((replayed.genesis, replayed.groups.len()), (Some(genesis), 0));
    }
}
