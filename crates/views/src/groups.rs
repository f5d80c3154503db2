//! The groups and their replicas: who leads, and which slots each replica holds.
//!
//! The numbers of a replica come from two sources: nodes report them when asked, and their traces show what
//! has changed since then. Both are late by different times, so neither is compared with the other.
//!
//! A group that was removed may be created again with the same number. Each of them has its own generation.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::event::{self, Detail, Map, Members, Replica};
use crate::nodes::Nodes;
use crate::picture::{Focus, Group, Member, ReplicaRow};
use crate::states::{MemberState, MessageKind, Role};

/// Number of slots that are shown.
const SHOWN: u64 = 12;
/// Maximum number of slots of a replica or group that are remembered beyond what is chosen.
const SLOTS_MAX: usize = 64;
/// Maximum number of groups. Further ones aren't shown.
const GROUPS_MAX: usize = 1000;
/// Period over which the rate of a group is measured.
const RATE_US: u64 = 5_000_000;
/// A replica is behind if it lacks slots that were chosen this long ago. Numbers of replicas are that old at
/// most.
const BEHIND_US: u64 = 3_000_000;
/// How long the trace of a replica counts more than a report, which may be older.
const TRACED_US: u64 = 1_000_000;
/// A replica that leads this long after its leader asked it to take over does so for this reason.
const HANDED_OVER_US: u64 = 2_000_000;
/// By how many slots of its sample the trace of a replica may be late. A replica that lacks more is behind.
const SAMPLES_LATE: u64 = 4;

type Ballot = (u64, u32);

/// All groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct Groups {
    groups: BTreeMap<u32, State>,
    has_map: bool,
    /// The time at which a group last got another leader or lost it.
    unsettled: u64,
}

/// Another replica leads a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeaderChange {
    pub(crate) t: u64,
    pub(crate) group: u32,
    /// The new leader.
    pub(crate) node: u32,
    /// The leader before.
    pub(crate) before: u32,
    /// If the old leader handed the group over: how many groups more than the new one it led.
    pub(crate) surplus: Option<usize>,
}

#[derive(Clone, Debug, Default)]
struct State {
    generation: u64,
    /// Whether the newest assignment has the group. Nodes report a new group a little earlier, and a removed one
    /// for a while.
    is_assigned: bool,
    /// The members as the assignment lists them.
    members: Vec<u32>,
    /// The members that don't vote yet.
    standbys: Vec<u32>,
    shards: u32,
    replicas: BTreeMap<u32, Held>,
    leader: Option<Leader>,
    /// The newest change of the leader; the first leader isn't one.
    change: Option<LeaderChange>,
    /// The replica that the leader asked to take over, and when.
    successor: Option<(u64, u32)>,
    /// The end of the chosen slots at some times, oldest first.
    ends: VecDeque<(u64, u64)>,
    entries: BTreeMap<u64, Voted>,
}

#[derive(Clone, Copy, Debug)]
struct Leader {
    node: u32,
    ballot: Ballot,
    is_leading: bool,
}

/// The entry of a slot.
#[derive(Clone, Debug, Default)]
struct Voted {
    ballot: Option<Ballot>,
    text: String,
    /// The mark of a retry. Only reports have it, not traces.
    retry: Option<String>,
}

impl Voted {
    fn describe(&self) -> String {
        self.retry.as_ref().map_or_else(|| self.text.clone(), |retry| format!("{} ({retry})", self.text))
    }
}

/// The log and the state of a replica.
#[derive(Clone, Debug, Default)]
struct Held {
    role: Option<Role>,
    promised: Option<Ballot>,
    chosen: u64,
    applied: u64,
    compacted: u64,
    hash: String,
    keys: u64,
    /// Slots from `chosen` on that aren't empty: `v` or `c`.
    above: BTreeMap<u64, char>,
    /// The time at which the trace last showed a slot.
    traced: Option<u64>,
}

impl Held {
    /// The state of a slot. `every` is the sample of the node's trace.
    fn cell(&self, slot: u64, every: u64) -> char {
        match slot {
            _ if slot < self.compacted => '-',
            _ if slot < self.applied => 'a',
            _ if slot < self.chosen => 'c',
            // Messages arrive in order, so a vote that isn't in the sample came before the next one that is.
            _ => match self.above.range(slot..slot.saturating_add(every)).next() {
                Some((next, letter)) if *next == slot => *letter,
                Some(_) => 'v',
                None => '.',
            },
        }
    }

    fn end(&self) -> u64 {
        self.above.last_key_value().map_or(self.chosen, |(slot, _)| slot.saturating_add(1)).max(self.chosen)
    }

    /// The slots below `end`, as runs with the same state.
    fn runs(&self, end: u64, every: u64) -> Vec<(u64, char)> {
        let votes = self.above.keys().flat_map(|slot| [*slot, slot.saturating_add(1)]);
        let ends = [self.compacted, self.applied, self.chosen].into_iter().chain(votes);
        let ends: BTreeSet<u64> = ends.map(|it| it.min(end)).filter(|it| *it > 1).collect();
        ends.into_iter().map(|end| (end, self.cell(end - 1, every))).collect()
    }

    fn voted(&mut self, slot: u64, letter: char) {
        if slot >= self.chosen && self.above.get(&slot) != Some(&'c') {
            self.above.insert(slot, letter);
            trim(&mut self.above);
        }
    }

    fn chose(&mut self, end: u64) {
        self.chosen = self.chosen.max(end);
        self.above = self.above.split_off(&self.chosen);
    }
}

/// Removes the lowest slots if there are too many.
fn trim<T>(slots: &mut BTreeMap<u64, T>) {
    while slots.len() > SLOTS_MAX {
        slots.pop_first();
    }
}

impl State {
    fn nodes(&self) -> Vec<u32> {
        if self.members.is_empty() { self.replicas.keys().copied().collect() } else { self.members.clone() }
    }

    fn end(&self) -> u64 {
        self.replicas.values().map(|held| held.chosen).max().unwrap_or(0)
    }

    /// Remembers how far the group is, about twice a second.
    fn sample(&mut self, t: u64) {
        if self.ends.back().is_none_or(|(last, _)| last.saturating_add(400_000) <= t) {
            self.ends.push_back((t, self.end()));
            while self.ends.len() > 2 && self.ends[1].0.saturating_add(RATE_US) <= t {
                self.ends.pop_front();
            }
        }
    }

    /// The end of the chosen slots some time ago, with the time of this sample.
    fn end_before(&self, t: u64, ago_us: u64) -> Option<(u64, u64)> {
        self.ends.iter().rev().find(|(at, _)| at.saturating_add(ago_us) <= t).copied()
    }

    fn rate(&self, t: u64) -> f64 {
        let since = self.end_before(t, RATE_US).or(self.ends.front().copied());
        let Some((at, end)) = since.filter(|(at, _)| at.saturating_add(1_000_000) <= t) else { return 0.0 };
        // Without a sample in between, nothing was chosen until recently.
        let period = (t - at).min(RATE_US);
        let rate = self.end().saturating_sub(end) as f64 * 1e6 / period as f64;
        (rate * 10.0).round() / 10.0
    }

    fn behind(&self, node: u32, t: u64) -> u64 {
        let (Some(held), Some((_, end))) = (self.replicas.get(&node), self.end_before(t, BEHIND_US)) else {
            return 0;
        };
        end.saturating_sub(held.applied)
    }

    fn leader(&self, nodes: &Nodes) -> Option<Leader> {
        self.leader.filter(|leader| leader.is_leading && nodes.runs_now(leader.node))
    }

    /// Whether the replica of a node can vote. One that has stopped answers questions, but doesn't vote.
    fn votes(&self, node: u32, nodes: &Nodes) -> bool {
        nodes.runs_now(node) && self.replicas.get(&node).is_none_or(|held| held.role != Some(Role::Stopped))
    }

    fn serves(&self, nodes: &Nodes) -> bool {
        let all = self.nodes();
        all.iter().filter(|node| self.votes(**node, nodes)).count() > all.len() / 2
    }

    /// The end of the slots that are shown.
    fn shown_end(&self, nodes: &Nodes) -> u64 {
        let newest = self.replicas.values().map(Held::end).max().unwrap_or(0);
        // The slots between two of a sample are unknown until the next one, and would look empty.
        let is_late = |node: u32, held: &Held| {
            let lacks = newest - held.end();
            let every = nodes.sample(node);
            every > 1 && nodes.runs_now(node) && lacks <= every.saturating_mul(SAMPLES_LATE)
        };
        let late = self.replicas.iter().filter(|(node, held)| is_late(**node, held));
        late.map(|(_, held)| held.end()).min().unwrap_or(newest)
    }

    fn entry(&mut self, slot: u64, ballot: Option<Ballot>, text: &str) {
        let entry = self.entries.entry(slot).or_default();
        if entry.text.is_empty() || ballot > entry.ballot {
            *entry = Voted { ballot: ballot.or(entry.ballot), text: text.to_owned(), retry: None };
            trim(&mut self.entries);
        }
    }
}

impl Groups {
    fn group(&mut self, id: u32) -> Option<&mut State> {
        let has_room = self.groups.len() < GROUPS_MAX;
        match self.groups.entry(id) {
            Entry::Occupied(group) => Some(group.into_mut()),
            Entry::Vacant(free) => has_room.then(|| free.insert(State::default())),
        }
    }

    /// The group of a report, unless the report is about an earlier group with the same number.
    fn of_generation(&mut self, id: u32, generation: u64) -> Option<&mut State> {
        let group = self.group(id)?;
        if group.generation < generation {
            *group = State { generation, is_assigned: group.is_assigned, ..State::default() };
        }
        (group.generation == generation).then_some(group)
    }

    /// All groups of the assignment, or those with replicas as long as there is no assignment.
    fn assigned(&self) -> impl Iterator<Item = (&u32, &State)> {
        self.groups.iter().filter(|(id, group)| group.is_assigned || !self.has_map || **id == 0)
    }

    /// Takes the assignment of shards, with the members of all groups.
    pub(crate) fn map(&mut self, map: &Map) {
        self.has_map = true;
        self.groups.retain(|id, _| *id == 0 || map.groups.iter().any(|group| group.id == *id));
        for group in &map.groups {
            if let Some(state) = self.of_generation(group.id, group.generation) {
                state.is_assigned = true;
                state.members.clone_from(&group.nodes);
                state.replicas.retain(|node, _| group.nodes.contains(node) || state.standbys.contains(node));
            }
        }
        self.groups.values_mut().for_each(|group| group.shards = 0);
        for (shards, owner) in &map.owners {
            if let Some(group) = self.groups.get_mut(owner) {
                group.shards = group.shards.saturating_add(*shards);
            }
        }
    }

    /// Takes the standbys of all groups.
    pub(crate) fn standbys(&mut self, members: &Members) {
        for group in &members.groups {
            if let Some(state) = self.groups.get_mut(&group.id) {
                state.standbys.clone_from(&group.standbys);
            }
        }
    }

    /// Takes the numbers of a replica.
    pub(crate) fn reported(&mut self, t: u64, node: u32, id: u32, numbers: &Replica) -> Option<LeaderChange> {
        let group = self.of_generation(id, numbers.generation)?;
        let held = group.replicas.entry(node).or_default();
        let is_older = held.traced.is_some_and(|at| at.saturating_add(TRACED_US) > t);
        if !is_older {
            // A report lists only some slots. Other votes stay, unless the replica has lost data.
            let listed = numbers.from..numbers.from.saturating_add(numbers.slots.len() as u64);
            held.above.retain(|slot, _| !listed.contains(slot) && numbers.chosen >= held.chosen);
            held.applied = 0;
            held.chosen = 0;
            held.promised = None;
        }
        held.role = Some(numbers.role.clone());
        held.applied = held.applied.max(numbers.applied);
        held.compacted = numbers.compacted;
        held.hash.clone_from(&numbers.hash);
        held.keys = numbers.keys;
        held.chose(numbers.chosen);
        for (index, letter) in (0..).zip(numbers.slots.chars()).filter(|(_, c)| ['v', 'c'].contains(c)) {
            held.voted(numbers.from.saturating_add(index), letter);
        }
        for entry in &numbers.entries {
            group.entry(entry.s, event::ballot(&entry.b), &entry.text);
            if let Some(voted) = group.entries.get_mut(&entry.s)
                && voted.text == entry.text
                && !entry.retry.is_empty()
            {
                voted.retry = Some(entry.retry.clone());
            }
        }
        group.sample(t);
        event::ballot(&numbers.b).and_then(|ballot| self.role(t, node, id, &numbers.role, ballot))
    }

    /// A replica took another role.
    pub(crate) fn role(
        &mut self,
        t: u64,
        node: u32,
        id: u32,
        role: &Role,
        ballot: Ballot,
    ) -> Option<LeaderChange> {
        let group = self.group(id)?;
        let held = group.replicas.entry(node).or_default();
        held.role = Some(role.clone());
        held.promised = held.promised.max(Some(ballot));
        let leads = *role == Role::Leader;
        if let Some(leader) = &mut group.leader
            && (!leads || leader.ballot >= ballot)
        {
            // Reports may be older than the trace: then their ballot is lower, or the replica is still a
            // candidate.
            let is_newer = ballot > leader.ballot || (ballot == leader.ballot && *role != Role::Candidate);
            if leader.node == node && is_newer && leader.is_leading != leads {
                leader.is_leading = leads;
                self.unsettled = t;
            }
            return None;
        }
        if !leads {
            return None;
        }
        let before = group.leader.replace(Leader { node, ballot, is_leading: true });
        let successor = group.successor.take();
        self.unsettled = t;
        let before = before.filter(|before| before.node != node)?.node;
        let is_successor =
            successor.is_some_and(|(at, to)| to == node && at.saturating_add(HANDED_OVER_US) >= t);
        // The new leader already counts as such.
        let surplus = is_successor.then(|| (self.led(before) + 2).saturating_sub(self.led(node)));
        let change = Some(LeaderChange { t, group: id, node, before, surplus });
        self.group(id)?.change.clone_from(&change);
        change
    }

    /// Number of groups that a node leads.
    fn led(&self, node: u32) -> usize {
        let leaders = self.assigned().filter_map(|(_, group)| group.leader);
        leaders.filter(|leader| leader.node == node && leader.is_leading).count()
    }

    /// The leader of a group asked this node to take over.
    pub(crate) fn asked_to_lead(&mut self, t: u64, node: u32, id: u32) {
        if let Some(group) = self.group(id) {
            group.successor = Some((t, node));
        }
    }

    /// A replica wrote a record to its log.
    pub(crate) fn wrote(&mut self, t: u64, node: u32, id: u32, record: &Detail) {
        let Some(group) = self.group(id) else { return };
        let held = group.replicas.entry(node).or_default();
        held.traced = Some(t);
        // A vote is a promise, too.
        held.promised = held.promised.max(record.b.as_deref().and_then(event::ballot));
        match (&record.kind, record.s) {
            (MessageKind::Accepted, Some(slot)) => held.voted(slot, 'v'),
            (MessageKind::Chosen, Some(slot)) => held.voted(slot, 'c'),
            (MessageKind::ChosenEnd | MessageKind::Installed, _) => {
                let end = record.to_chosen_end();
                held.chose(end);
                // A snapshot contains what these slots did.
                if record.kind == MessageKind::Installed {
                    held.applied = held.applied.max(end);
                }
                return;
            }
            _ => return,
        }
        if let Some(slot) = record.s {
            group.entry(slot, record.b.as_deref().and_then(event::ballot), &record.text);
        }
    }

    /// A replica applied a slot.
    pub(crate) fn applied(&mut self, t: u64, node: u32, id: u32, slot: u64, text: &str) {
        let Some(group) = self.group(id) else { return };
        let held = group.replicas.entry(node).or_default();
        held.traced = Some(t);
        let end = slot.saturating_add(1);
        held.chose(end);
        held.applied = held.applied.max(end);
        group.entry(slot, None, text);
    }

    /// The nodes with a replica of a group.
    pub(crate) fn members(&self, id: u32) -> Vec<u32> {
        self.groups.get(&id).map(State::nodes).unwrap_or_default()
    }

    /// Whether this node led a group at time `t`.
    pub(crate) fn was_led_by(&self, id: u32, node: u32, t: u64) -> bool {
        self.groups.get(&id).is_some_and(|group| {
            let later = group.change.as_ref().filter(|change| change.t >= t).map(|change| change.before);
            later.or(group.leader.map(|leader| leader.node)) == Some(node)
        })
    }

    /// The lowest shard group that this node led at time `t`, or else has a replica of.
    pub(crate) fn of_node(&self, node: u32, t: u64) -> Option<u32> {
        let shard_groups = || self.assigned().filter(|(id, _)| **id > 0);
        let led = shard_groups().find(|(id, _)| self.was_led_by(**id, node, t));
        led.or_else(|| shard_groups().find(|(_, group)| group.nodes().contains(&node))).map(|(id, _)| *id)
    }

    /// The first shard group, or the shardmaster if there is none.
    pub(crate) fn first(&self) -> u32 {
        self.assigned().map(|(id, _)| *id).find(|id| *id > 0).unwrap_or(0)
    }

    pub(crate) fn exists(&self, id: u32) -> bool {
        self.assigned().any(|(known, _)| *known == id)
    }

    /// Number of keys in the groups that store some.
    pub(crate) fn keys(&self) -> u64 {
        let groups = self.assigned().filter(|(id, _)| **id > 0);
        groups.map(|(_, group)| group.replicas.values().map(|held| held.keys).max().unwrap_or(0)).sum()
    }

    /// The newest change of a leader.
    pub(crate) fn change(&self) -> Option<&LeaderChange> {
        self.assigned().filter_map(|(_, group)| group.change.as_ref()).max_by_key(|change| change.t)
    }

    /// The newest change of the leader of one group.
    pub(crate) fn change_in(&self, id: u32) -> Option<&LeaderChange> {
        self.groups.get(&id)?.change.as_ref()
    }

    /// A group whose replicas have all answered, and none of them leads. It is `preferred` if possible.
    pub(crate) fn without_leader(&self, nodes: &Nodes, preferred: u32) -> Option<u32> {
        let is_known = |group: &State| {
            group.nodes().iter().all(|node| group.replicas.get(node).is_some_and(|held| held.role.is_some()))
        };
        let groups = self.assigned().filter(|(_, group)| is_known(group) && group.leader(nodes).is_none());
        groups.map(|(id, _)| *id).min_by_key(|id| *id != preferred)
    }

    /// Since when each group has had the same leader. `None` if one has no leader or no majority now.
    pub(crate) fn settled_since(&self, nodes: &Nodes) -> Option<u64> {
        let works = |group: &State| group.leader(nodes).is_some() && group.serves(nodes);
        self.assigned().all(|(_, group)| works(group)).then_some(self.unsettled)
    }

    /// The nodes with a replica that has stopped, though they answer.
    pub(crate) fn stopped(&self, nodes: &Nodes) -> BTreeSet<u32> {
        let replicas = self.assigned().flat_map(|(_, group)| &group.replicas);
        let stopped =
            replicas.filter(|(node, held)| held.role == Some(Role::Stopped) && nodes.runs_now(**node));
        stopped.map(|(node, _)| *node).collect()
    }

    pub(crate) fn picture(&self, nodes: &Nodes, t: u64) -> Vec<Group> {
        self.assigned().map(|(id, group)| group_picture(*id, group, nodes, t)).collect()
    }

    /// Shows a group slot by slot.
    pub(crate) fn focus(&self, id: u32, nodes: &Nodes, t: u64) -> Focus {
        let Some(group) = self.groups.get(&id) else { return Focus { group: id, ..Focus::default() } };
        let end = group.shown_end(nodes);
        // Slot 0 has no entry.
        let from = end.saturating_sub(SHOWN).max(1);
        let slots = from..from.saturating_add(SHOWN);
        let voters = group.nodes();
        let row_of = |node: &u32| row(*node, group.replicas.get(node), &slots, nodes, t);
        let standbys = group.standbys.iter().filter(|node| !voters.contains(node));
        let standbys = standbys.map(|node| ReplicaRow { role: Role::Standby, ..row_of(node) });
        let rows = voters.iter().map(row_of).chain(standbys);
        let mut ballots: Vec<(u64, String)> = Vec::new();
        let mut before = None;
        for (slot, Voted { ballot, .. }) in group.entries.range(slots.clone()) {
            if let Some((round, node)) = ballot.filter(|_| *ballot != before) {
                ballots.push((*slot, format!("b{round}.{node}")));
                before = *ballot;
            }
        }
        let entries = group.entries.range(slots.clone()).filter(|(_, entry)| !entry.text.is_empty());
        Focus {
            group: id,
            from,
            count: SHOWN,
            ballots,
            replicas: rows.collect(),
            entries: entries.map(|(slot, entry)| (*slot, entry.describe())).collect(),
            client: None,
        }
    }
}

fn row(node: u32, held: Option<&Held>, slots: &std::ops::Range<u64>, nodes: &Nodes, t: u64) -> ReplicaRow {
    let up = nodes.runs_now(node);
    let silent_ms = nodes.silent_ms(node, t);
    let Some(held) = held.filter(|held| held.role.is_some() || held.end() > 0) else {
        return ReplicaRow { node, role: Role::Unknown, up, silent_ms, ..ReplicaRow::default() };
    };
    let promised = held.promised.filter(|(round, _)| *round > 0);
    ReplicaRow {
        node,
        role: held.role.clone().unwrap_or(Role::Unknown),
        up,
        silent_ms,
        promised: promised.map_or(String::new(), |(round, node)| format!("b{round}.{node}")),
        end: held.end(),
        earlier: held.runs(slots.start, nodes.sample(node)),
        slots: slots.clone().map(|slot| held.cell(slot, nodes.sample(node))).collect(),
        applied: held.applied,
        hash: held.hash.clone(),
    }
}

fn group_picture(id: u32, group: &State, nodes: &Nodes, t: u64) -> Group {
    let leader = group.leader(nodes);
    let mut behind = 0;
    let members = group.nodes().into_iter().map(|node| {
        let votes = group.votes(node, nodes);
        let lacks = if votes { group.behind(node, t) } else { 0 };
        behind = behind.max(lacks);
        let mark = match leader {
            _ if !votes => MemberState::Down,
            Some(leader) if leader.node == node => MemberState::Leader,
            _ if lacks > 0 => MemberState::Behind,
            _ => MemberState::Follower,
        };
        Member { node, mark }
    });
    Group {
        id,
        name: if id == 0 { "shardmaster".into() } else { format!("group {id}") },
        members: members.collect(),
        leader: leader.map(|leader| leader.node),
        ballot: leader
            .map_or(String::new(), |Leader { ballot: (round, node), .. }| format!("b{round}.{node}")),
        serves: group.serves(nodes),
        rate: group.rate(t),
        shards: group.shards,
        behind,
    }
}

#[cfg(test)]
mod tests;
