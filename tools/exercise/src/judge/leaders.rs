//! Random runs whose unit is a leader's turn, however many ticks and messages a program needs for one.
//!
//! In a turn, a bare majority elects a node, the node gets a few requests, and its entries reach some followers. Figure 8
//! of the Raft paper is three turns: n1 stores `a` alone, n3 stores something else alone, and n1 returns and copies `a`
//! to n2. At the moment at which a client gets a result, the nodes that know least try to overturn it. Here n3 succeeds.

mod cluster;
mod habits;

use self::cluster::{Cluster, Copies, DELIVERIES_MAX, Group, Outcome};
pub(super) use self::habits::Habits;
use super::dice::Dice;
use crate::operation::Operation;
use crate::run::Run;
use crate::setting::{Exercise, Name};

/// Maximum number of heartbeats for a follower to catch up. Each may go back or forward by only one entry.
const HEARTBEATS_MAX: usize = 10;
/// Maximum number of heartbeats in a row that change no follower's disk.
const IDLE_HEARTBEATS_MAX: usize = 4;
/// Maximum number of old messages that are tried on a follower. Each costs a call of the program.
const OLD_MESSAGES_MAX: usize = 4;

/// The history of a node in this run.
struct Member {
    name: Name,
    /// The last turn in which it stored entries, and the number of times that it did so in this turn.
    knowledge: (usize, usize),
    /// The first packet of its last campaign.
    campaign: Option<usize>,
}

struct Director<'a, 'b> {
    cluster: Cluster<'a, 'b>,
    habits: &'a Habits,
    dice: Dice,
    members: Vec<Member>,
    /// The leader of each turn so far.
    leaders: Vec<Name>,
    /// A node that began to campaign together with the last leader.
    rival: Option<Name>,
    /// A call of an earlier turn, which its client retries after each message to the leader.
    impatient: Option<usize>,
    /// The probability that nodes restart before an election, in percent.
    restart: u8,
    /// The probability that old messages arrive when they could do harm, in percent.
    stale: u8,
    /// Whether the run makes only the usual choices. There are few such runs, so the cache soon has all their answers.
    is_plain: bool,
}

/// Plays a few turns.
pub(super) fn with_changes(run: &mut Run<'_>, seed: u64, habits: &Habits) -> Outcome {
    let mut dice = Dice::new(seed);
    let (copies, stale) = match dice.below(20) {
        0..8 => (Copies::None, 0),
        8 => (Copies::None, 50),
        9 => (Copies::Immediate, 0),
        _ => (Copies::Late, 85),
    };
    let is_plain = dice.chance(65);
    let turns = if is_plain { 3 } else { dice.pick(&[2, 3, 3, 3, 4, 4, 5]) };
    let mut director = Director {
        members: run
            .world
            .names()
            .iter()
            .map(|name| Member { name, knowledge: (0, 0), campaign: None })
            .collect(),
        cluster: Cluster::new(run, copies),
        habits,
        leaders: Vec::new(),
        rival: None,
        impatient: None,
        restart: if is_plain { 0 } else { dice.pick(&[0, 60]) },
        is_plain,
        stale,
        dice,
    };
    for remaining in (0..turns).rev() {
        let Some(group) = director.change_leader()? else { break };
        director.send_requests(&group)?;
        let followers = if remaining == 0 { group.followers.clone() } else { director.choose_reach(&group) };
        director.replicate(&Group { followers, ..group })?;
    }
    Ok(())
}

impl Director<'_, '_> {
    /// Returns the next leader with its voters, unless two candidates fail.
    fn change_leader(&mut self) -> Outcome<Option<Group>> {
        let mut fallback = None;
        for _ in 0..2 {
            let checkpoint = self.cluster.checkpoint();
            let rival = self.rival.take();
            let leader = rival.or(fallback).unwrap_or_else(|| self.choose_leader());
            let mut group = self.weakest_majority(leader);
            if !self.leaders.is_empty() && self.deviate(20) {
                group.followers = self.any_others(leader, group.followers.len());
            }
            self.maybe_restart(&group)?;
            if let Some(since) = self.member(leader).campaign
                && (rival.is_some() || self.deviate(15))
            {
                group.since = since;
                self.habits.vote(&mut self.cluster, &group)?;
            } else if !self.hold_election(&mut group)? {
                self.cluster.restore(checkpoint);
                self.rival = None;
                // The voter that knows most has the best chance.
                fallback = group.followers.last().copied();
                continue;
            }
            self.leaders.push(leader);
            self.member(leader).knowledge = (self.leaders.len(), usize::MAX);
            return Ok(Some(group));
        }
        Ok(None)
    }

    /// Prefers the leader before the last one, and then the nodes that have missed most.
    fn choose_leader(&mut self) -> Name {
        match self.leaders.clone()[..] {
            [] if !self.deviate(15) => self.members[0].name,
            [.., earlier, _] if !self.deviate(50) => earlier,
            [.., last] if !self.deviate(35) => {
                let others = self.members.iter().rev().filter(|member| member.name != last);
                others.min_by_key(|member| member.knowledge).map_or(last, |member| member.name)
            }
            _ => self.dice.pick(self.cluster.run.world.names()),
        }
    }

    fn hold_election(&mut self, group: &mut Group) -> Outcome<bool> {
        let outsider = self.others(group.leader).into_iter().rfind(|node| !group.followers.contains(node));
        self.rival = outsider.filter(|_| self.deviate(15 + self.restart / 3));
        if let Some(rival) = self.rival {
            self.member(rival).campaign = Some(self.cluster.now());
            self.habits.nominate(&mut self.cluster, &Group { leader: rival, ..group.clone() })?;
        }
        let Some(since) = self.habits.elect(&mut self.cluster, group, &[])? else { return Ok(false) };
        group.since = since;
        self.member(group.leader).campaign = Some(since);
        Ok(true)
    }

    fn maybe_restart(&mut self, group: &Group) -> Outcome {
        if !self.leaders.is_empty() && self.dice.chance(self.restart) {
            self.cluster.reboot(&group.followers)?;
            if self.dice.chance(30) {
                self.cluster.reboot(&[group.leader])?;
            }
        }
        Ok(())
    }

    fn send_requests(&mut self, group: &Group) -> Outcome {
        let waiting = self.cluster.run.world.history.calls.iter().position(|call| call.reply.is_none());
        self.impatient = None;
        let commits_first =
            if self.habits.waits_for_commit { self.dice.chance(60) } else { self.deviate(15) };
        if commits_first {
            self.catch_up(group)?;
        }
        self.impatient = waiting.filter(|_| self.dice.chance(30));
        if let Some(call) = waiting
            && self.deviate(30)
        {
            self.cluster.retry(call, group.leader)?;
        }
        // A long first log leaves positions behind that later leaders fill in other ways.
        let counts = match self.leaders.len() {
            // The committed first entry stays, so the log must be longer to outgrow those of two more leaders.
            1 if commits_first => [0, 1, 1, 2, 2, 3, 3, 3],
            1 => [0, 1, 1, 1, 2, 2, 2, 3],
            _ => [0, 0, 0, 1, 1, 1, 1, 2],
        };
        for _ in usize::from(self.habits.campaigns_on_request)..self.dice.pick(&counts) {
            if self.is_store() && self.cluster.results() > 0 && self.deviate(20) {
                self.cluster.request(group.leader, Operation::Read(0))?;
            } else {
                self.cluster.write(group.leader)?;
            }
        }
        self.habits.vote(&mut self.cluster, group)?;
        for id in self.stale_packets(group) {
            self.cluster.deliver(id)?;
        }
        self.check_results(group.leader, group.since)
    }

    /// Returns the followers that the leader's entries reach.
    fn choose_reach(&mut self, group: &Group) -> Vec<Name> {
        let minority = &group.followers[..group.followers.len() - 1];
        let previous = self.leaders.iter().copied().rfind(|leader| *leader != group.leader);
        match (self.dice.below(10), previous) {
            (0..3, _) => Vec::new(),
            (3..7, None) | (3, Some(_)) => minority.to_vec(),
            (4..7, Some(previous)) => [minority, &[previous]].concat(),
            (7, _) => group.followers.clone(),
            (8, _) => self.others(group.leader),
            _ => {
                let count = 1 + self.dice.below(group.followers.len());
                self.any_others(group.leader, count)
            }
        }
    }

    /// Connects the followers, mostly one after the other.
    fn replicate(&mut self, group: &Group) -> Outcome {
        let mut connected = Group { followers: Vec::new(), ..group.clone() };
        self.flow(&connected)?;
        let size = if self.deviate(30) { self.members.len() } else { 1 };
        for followers in group.followers.chunks(size) {
            connected.followers.extend(followers);
            // The first messages are lost, so the follower begins with a heartbeat.
            if self.deviate(20) {
                connected.since = self.cluster.now();
            }
            self.catch_up(&connected)?;
        }
        Ok(())
    }

    /// Lets messages and heartbeats flow for as long as they change the followers' disks.
    fn catch_up(&mut self, group: &Group) -> Outcome {
        self.flow(group)?;
        let mut useful = self.cluster.checkpoint();
        let mut idle = 0;
        for _ in 0..HEARTBEATS_MAX {
            let before = self.cluster.node(group.leader).digests();
            if idle == IDLE_HEARTBEATS_MAX || !self.habits.beat(&mut self.cluster, group.leader)? {
                break;
            }
            idle += 1;
            if self.flow(group)? {
                useful = self.cluster.checkpoint();
                idle = 0;
            } else if self.cluster.node(group.leader).digests() == before {
                break;
            }
        }
        self.cluster.restore(useful);
        Ok(())
    }

    /// Delivers the group's messages, and challenges each result. Returns whether a disk changed or a result arrived.
    fn flow(&mut self, group: &Group) -> Outcome<bool> {
        let results = self.cluster.results();
        let mut has_stored = false;
        self.check_results(group.leader, group.since)?;
        for _ in 0..DELIVERIES_MAX {
            let Some(packet) = self.cluster.next(group, |_| true) else { break };
            let receiver = packet.message.to;
            let [state, disk] = self.cluster.node(receiver).digests();
            let since = self.cluster.now();
            self.cluster.transmit(&packet, group)?;
            if self.cluster.node(receiver).disk.digest != disk {
                has_stored = true;
                let turn = self.leaders.len();
                let member = self.member(receiver);
                let (_, count) = member.knowledge.max((turn, 0));
                member.knowledge = (turn, count.saturating_add(1));
            }
            self.check_results(group.leader, since)?;
            if receiver == group.leader && self.cluster.node(receiver).state.digest != state {
                self.probe(receiver)?;
            }
        }
        Ok(has_stored || self.cluster.results() > results)
    }

    /// Asks for the result of an earlier call. A leader may execute it without knowing that its client still waits.
    fn probe(&mut self, leader: Name) -> Outcome {
        let Some(call) = self.impatient else { return Ok(()) };
        self.aside(|director| {
            let since = director.cluster.now();
            director.cluster.retry(call, leader)?;
            director.check_results(leader, since)
        })
    }

    fn check_results(&mut self, leader: Name, since: usize) -> Outcome {
        if self.cluster.deliver_replies(since)? {
            self.aside(|director| director.challenge(leader))?;
        }
        Ok(())
    }

    /// Tries to get a result that contradicts the one that this leader has just given.
    fn challenge(&mut self, leader: Name) -> Outcome {
        if self.dice.chance(self.stale / 2) {
            self.roll_back_followers(leader)?;
        }
        let others = self.others(leader);
        // If a whole majority seems to lack something, its best member can be elected without it.
        let median = others[others.len() / 2];
        let most = self.member(others[others.len() - 1]).knowledge;
        let is_fragile = self.member(median).knowledge < most;
        for (rank, node) in others.into_iter().enumerate() {
            let Member { campaign, knowledge: (turn, _), .. } = *self.member(node);
            let former_campaign = campaign.filter(|_| turn < self.leaders.len());
            if let Some(since) = former_campaign {
                self.aside(|director| director.resume(node, since))?;
            }
            if rank == 0 || (is_fragile && node == median) || former_campaign.is_some() || self.deviate(10) {
                self.aside(|director| director.take_over(node))?;
            }
        }
        Ok(())
    }

    /// Delivers the old messages that shorten a follower's disk.
    fn roll_back_followers(&mut self, leader: Name) -> Outcome {
        for node in self.others(leader) {
            if self.member(node).knowledge.0 < self.leaders.len() {
                continue;
            }
            for id in self.cluster.held(node, usize::MAX).into_iter().rev().take(OLD_MESSAGES_MAX) {
                let checkpoint = self.cluster.checkpoint();
                let length = self.cluster.node(node).disk.text.len();
                self.cluster.deliver(id)?;
                if self.cluster.node(node).disk.text.len() >= length {
                    self.cluster.restore(checkpoint);
                }
            }
        }
        Ok(())
    }

    /// Lets a former leader or candidate continue as if nothing had happened.
    fn resume(&mut self, node: Name, since: usize) -> Outcome {
        let group = self.weakest_majority(node);
        self.maybe_restart(&group)?;
        if self.is_store() && self.dice.chance(40) {
            self.cluster.request(node, Operation::Read(0))?;
            // The messages of later leaders would depose it.
            let campaigns = self.members.iter().filter_map(|member| member.campaign);
            let end = campaigns.filter(|other| *other > since).min().unwrap_or(since);
            for id in self.cluster.held(node, end) {
                self.cluster.deliver(id)?;
            }
        } else {
            self.cluster.write(node)?;
        }
        self.finish(&Group { since, ..group })
    }

    fn take_over(&mut self, node: Name) -> Outcome {
        let group = self.weakest_majority(node);
        self.maybe_restart(&group)?;
        let stale = self.stale_packets(&group);
        let Some(since) = self.habits.elect(&mut self.cluster, &group, &stale)? else { return Ok(()) };
        if self.is_store() && self.dice.chance(30) {
            self.cluster.request(node, Operation::Read(0))?;
        } else if !self.habits.campaigns_on_request {
            self.cluster.write(node)?;
        }
        self.finish(&Group { since, ..group })
    }

    /// Works without faults until the newest call has its result, or nothing moves.
    fn finish(&mut self, group: &Group) -> Outcome {
        let call = self.cluster.run.world.history.calls.len() - 1;
        for round in 0..HEARTBEATS_MAX {
            let delivered = self.cluster.flow(group, |_| true)?;
            self.cluster.deliver_replies(group.since)?;
            let is_answered = self.cluster.run.world.history.calls[call].reply.is_some();
            let is_ignored = round > 0
                && !group.followers.iter().all(|node| delivered.iter().any(|message| message.from == *node));
            if is_answered || is_ignored || !self.habits.beat(&mut self.cluster, group.leader)? {
                break;
            }
            // The leader may have ignored the request while it wasn't ready.
            if round == 1 {
                self.cluster.retry(call, group.leader)?;
            }
        }
        Ok(())
    }

    /// Sometimes returns the old answers that are in transit to the group's leader.
    fn stale_packets(&mut self, group: &Group) -> Vec<usize> {
        if !self.leaders[..self.leaders.len() - 1].contains(&group.leader) || !self.dice.chance(self.stale) {
            return Vec::new();
        }
        let packets =
            self.cluster.run.world.network.packets.iter().take_while(|packet| packet.id < group.since);
        let answers = packets.filter(|packet| {
            packet.message.to == group.leader && !self.habits.is_replication(&packet.message)
        });
        answers.map(|packet| packet.id).collect()
    }

    /// Decides whether to make an unusual choice.
    fn deviate(&mut self, percent: u8) -> bool {
        !self.is_plain && self.dice.chance(percent)
    }

    /// Plays something, and takes it back unless it violates a property.
    fn aside(&mut self, play: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let checkpoint = self.cluster.checkpoint();
        play(self)?;
        self.cluster.restore(checkpoint);
        Ok(())
    }

    /// Returns a bare majority of a node and the others that know least.
    fn weakest_majority(&self, leader: Name) -> Group {
        let mut followers = self.others(leader);
        followers.truncate(self.members.len() / 2);
        Group { leader, followers, since: self.cluster.now() }
    }

    /// Returns the other nodes, beginning with the one that knows least.
    fn others(&self, node: Name) -> Vec<Name> {
        let mut others: Vec<_> = self.members.iter().filter(|member| member.name != node).collect();
        others.sort_by_key(|member| member.knowledge);
        others.iter().map(|member| member.name).collect()
    }

    fn any_others(&mut self, node: Name, count: usize) -> Vec<Name> {
        let mut others = self.others(node);
        while others.len() > count {
            others.remove(self.dice.below(others.len()));
        }
        others
    }

    fn member(&mut self, name: Name) -> &mut Member {
        self.members.iter_mut().find(|member| member.name == name).expect("the name is from this world")
    }

    fn is_store(&self) -> bool {
        self.cluster.run.world.exercise == Exercise::Store
    }
}
