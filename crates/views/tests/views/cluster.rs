//! A small model of a cluster that produces the events of its nodes: writes, a leader's death, an election, a
//! shard's move and a transaction. Delays are random, but the same for each seed.

use std::collections::BTreeMap;

use views::event::{
    Detail, Entry, Event, GroupMembers, Load, Map, Move, Outcome, Replica, Request, Txn, TxnPart, What,
};
use views::merge::Merger;

/// 2026-12-21 12:00:00 UTC.
pub(crate) const BEGAN: u64 = 1_797_854_400_000_000;
const MS: u64 = 1000;

/// An event before it is merged.
struct Told {
    t: u64,
    at: String,
    group: Option<u32>,
    is_traced: bool,
    what: What,
}

struct Group {
    nodes: Vec<u32>,
    leader: u32,
    ballot: (u64, u32),
    /// Since when it leads.
    since: u64,
    /// Earlier leaders, with the end of their time.
    before: Vec<(u64, u32, (u64, u32))>,
    /// The next free slot.
    next: u64,
    /// The entry of the slot before it.
    last: String,
    /// The ballot of each slot.
    ballots: BTreeMap<u64, String>,
    /// When each replica applied each slot, as far as it isn't long ago.
    applied: BTreeMap<u32, Vec<(u64, u64)>>,
}

/// A cluster in which each group has three replicas.
pub(crate) struct Cluster {
    seed: u64,
    groups: BTreeMap<u32, Group>,
    events: Vec<Told>,
    /// When nodes went down, and how the page was told.
    down: BTreeMap<u32, u64>,
    sequences: BTreeMap<String, u64>,
    /// The last numbers of each replica. Only changes are reported.
    reported: BTreeMap<(u32, u32), Replica>,
}

fn client_id(name: &str) -> String {
    format!("{:08x}{:024x}", 0xc0de_0000u32 + name[1..].parse::<u32>().unwrap_or(0), 0)
}

fn node_name(node: u32) -> String {
    format!("n{node}")
}

impl Cluster {
    pub(crate) fn new(seed: u64, nodes: u32, groups: u32) -> Cluster {
        let mut cluster = Cluster {
            seed,
            groups: BTreeMap::new(),
            events: Vec::new(),
            down: BTreeMap::new(),
            sequences: BTreeMap::new(),
            reported: BTreeMap::new(),
        };
        for id in 0..=groups {
            let members: Vec<u32> =
                (0..3).map(|index| (id + index * nodes.div_ceil(3)) % nodes + 1).collect();
            let leader = members[id as usize % 3];
            let next = if id == 0 { 40 } else { 500 };
            let applied = members.iter().map(|node| (*node, vec![(0, next - 1)])).collect();
            let mut nodes = members;
            nodes.sort_unstable();
            cluster.groups.insert(
                id,
                Group {
                    nodes,
                    leader,
                    ballot: (1, leader),
                    since: 0,
                    before: Vec::new(),
                    next,
                    last: String::new(),
                    ballots: BTreeMap::new(),
                    applied,
                },
            );
        }
        for node in 1..=nodes {
            cluster.own(0, &node_name(node), None, What::Node { up: true, text: String::new() });
        }
        cluster.map(1, 1, "genesis", &[]);
        cluster
    }

    /// A number below `below`.
    pub(crate) fn random(&mut self, below: u64) -> u64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33) % below
    }

    /// Time on the way to another node, or to the disk, in µs.
    fn way(&mut self) -> u64 {
        60 + self.random(120)
    }

    fn sync(&mut self) -> u64 {
        150 + self.random(300)
    }

    /// Adds an event that the console itself saw.
    pub(crate) fn own(&mut self, t: u64, at: &str, group: Option<u32>, what: What) {
        self.events.push(Told { t, at: at.into(), group, is_traced: false, what });
    }

    fn emit(&mut self, t: u64, node: u32, group: u32, what: What) {
        if self.down.get(&node).is_none_or(|since| t < *since) {
            self.events.push(Told { t, at: node_name(node), group: Some(group), is_traced: true, what });
        }
    }

    /// The assignment of shards. `moved` are shards with another owner.
    pub(crate) fn map(&mut self, t: u64, config: u64, change: &str, moved: &[(u32, u32)]) {
        let shard_groups = (self.groups.len() as u32 - 1).max(1);
        let mut owners: Vec<(u32, u32)> = Vec::new();
        for shard in 0..256 {
            let moved = moved.iter().find(|(of, _)| *of == shard).map(|(_, to)| *to);
            let owner = moved.unwrap_or(shard * shard_groups / 256 + 1);
            match owners.last_mut() {
                Some((count, group)) if *group == owner => *count += 1,
                _ => owners.push((1, owner)),
            }
        }
        let groups = self.groups.iter().map(|(id, group)| GroupMembers {
            id: *id,
            generation: 1,
            nodes: group.nodes.clone(),
        });
        let map = Map { config, change: change.into(), owners, groups: groups.collect() };
        self.own(t, "cluster", None, What::Map(map));
    }

    /// A leader proposes requests. Returns when it knows that they are chosen, or `None` without a majority.
    pub(crate) fn propose(&mut self, t: u64, id: u32, requests: Vec<Request>) -> Option<u64> {
        let group = self.groups.get_mut(&id)?;
        let leader = group.leader;
        let slot = group.next;
        let followers = group.nodes.clone();
        let b = format!("b{}.{}", group.ballot.0, group.ballot.1);
        group.next += 1;
        // A new leader proposes the last entry again.
        let text = requests.first().map_or(group.last.clone(), |request| request.text.clone());
        group.last.clone_from(&text);
        group.ballots.insert(slot, b.clone());
        let detail = |kind: &str, text: String| Detail {
            kind: kind.into(),
            b: Some(b.clone()),
            s: Some(slot),
            text,
            ..Detail::default()
        };
        let accept = detail("Accept", format!("{text} chosen_end=s{slot}"));
        let vote = detail("Accepted", text.clone());
        let accepted = detail("Accepted", String::new());
        let sent = |peer: u32, detail: &Detail, synced| What::Sent {
            peer: node_name(peer),
            detail: detail.clone(),
            synced,
        };
        if !requests.is_empty() {
            self.emit(t, leader, id, What::Proposed { requests, more: 0 });
        }
        let followers: Vec<u32> = followers.into_iter().filter(|node| *node != leader).collect();
        for follower in &followers {
            self.emit(t, leader, id, sent(*follower, &accept, false));
        }
        self.emit(t, leader, id, What::Wrote { detail: vote.clone() });
        let own = t + self.sync();
        self.emit(own, leader, id, sent(leader, &accepted, true));
        self.emit(own, leader, id, What::Got { peer: node_name(leader), detail: accepted.clone() });
        let mut votes = vec![own];
        let mut voters = Vec::new();
        for follower in followers {
            let arrives = t + self.way();
            if self.down.get(&follower).is_some_and(|since| arrives >= *since) {
                continue;
            }
            self.emit(arrives, follower, id, What::Got { peer: node_name(leader), detail: accept.clone() });
            self.emit(arrives, follower, id, What::Wrote { detail: vote.clone() });
            let durable = arrives + self.sync();
            self.emit(durable, follower, id, sent(leader, &accepted, true));
            let back = durable + self.way();
            self.emit(back, leader, id, What::Got { peer: node_name(follower), detail: accepted.clone() });
            votes.push(back);
            voters.push(follower);
        }
        votes.sort_unstable();
        let chosen = *votes.get(1)? + 1;
        if self.down.get(&leader).is_some_and(|since| chosen >= *since) {
            return None;
        }
        let later = chosen + 20 * MS + self.random(20 * MS);
        for (node, at) in voters.into_iter().map(|node| (node, later)).chain([(leader, chosen)]) {
            self.emit(at, node, id, What::Chosen { s: slot, text: text.clone() });
            if let Some(applied) = self.groups.get_mut(&id).and_then(|group| group.applied.get_mut(&node)) {
                applied.push((at, slot));
                applied.drain(..applied.len().saturating_sub(100));
            }
        }
        Some(chosen)
    }

    /// A client of the page writes a key. Returns when it has its answer.
    pub(crate) fn write(&mut self, t: u64, client: &str, key: &str, group: u32) -> Option<u64> {
        let sequence = self.sequences.entry(client.to_owned()).or_default();
        *sequence += 1;
        let sequence = *sequence;
        let text = format!("put \"{key}\" (3 B)");
        let request = Request { client: client_id(client), sequence, text: text.clone(), step: None };
        let mut asked = t;
        if self.down.get(&self.groups.get(&group)?.leader).is_some_and(|since| since + 250 * MS < t) {
            self.elect(group)?;
        }
        for attempt in 1.. {
            let leader = self.groups.get(&group)?.leader;
            let node = node_name(leader);
            let client_id = client_id(client);
            let ask = What::Asked {
                node,
                key: None,
                client: client_id.clone(),
                sequence,
                attempt,
                text: text.clone(),
            };
            self.own(asked, client, Some(group), ask);
            // Nobody leads between two leaders.
            let since = self.groups.get(&group)?.since;
            if asked < since {
                asked = since + 5 * MS + self.random(10 * MS);
                continue;
            }
            let arrives = asked + self.way();
            if let Some(chosen) = self.propose(arrives, group, vec![request.clone()]) {
                let end = chosen + self.way();
                let took_us = end - t;
                let outcome = Outcome::Done;
                let text = text.clone();
                let answer =
                    What::Answered { client: client_id, sequence, attempts: attempt, took_us, outcome, text };
                self.own(end, client, Some(group), answer);
                return Some(end);
            }
            asked = asked.max(self.elect(group)?) + 10 * MS;
        }
        None
    }

    /// A follower takes over from a leader that is down. Returns when it leads.
    fn elect(&mut self, id: u32) -> Option<u64> {
        let group = self.groups.get(&id)?;
        let since = *self.down.get(&group.leader)?;
        let alive: Vec<u32> =
            group.nodes.iter().copied().filter(|node| !self.down.contains_key(node)).collect();
        let [voter, winner] = alive[..] else { return None };
        let old = group.leader;
        let all = group.nodes.clone();
        let round = group.ballot.0 + 1;
        let last = group.next - 1;
        let b = format!("b{round}.{winner}");
        let mut t = since + 300 * MS + self.random(100 * MS);
        let detail = |kind: &str, text: String| Detail {
            kind: kind.into(),
            b: Some(b.clone()),
            s: None,
            text,
            ..Detail::default()
        };
        let role = |name: &str| What::Role { role: name.into(), b: b.clone() };
        self.emit(t - 2 * MS, winner, id, What::Timer { name: "LeaderSilent".into() });
        self.emit(t, winner, id, What::Timer { name: "Election".into() });
        for (question, answer, words, is_durable) in [
            ("PreVote", "PreVoteResponse", "yes promised=b1.1".to_owned(), false),
            ("Prepare", "Promise", format!("chosen_end=s{last} [s{last}:b1.1=…]"), true),
        ] {
            if is_durable {
                self.emit(t, winner, id, What::Wrote { detail: detail("Promised", String::new()) });
                t += self.sync();
            }
            for peer in all.iter().filter(|node| **node != winner) {
                let peer = node_name(*peer);
                let detail = detail(question, format!("chosen_end=s{last}"));
                self.emit(t, winner, id, What::Sent { peer, detail, synced: is_durable });
            }
            t += self.way();
            let question = detail(question, format!("chosen_end=s{last}"));
            self.emit(t, voter, id, What::Got { peer: node_name(winner), detail: question });
            if is_durable {
                self.emit(t, voter, id, What::Wrote { detail: detail("Promised", String::new()) });
                t += self.sync();
            }
            let answer = detail(answer, words);
            let peer = node_name(winner);
            self.emit(t, voter, id, What::Sent { peer, detail: answer.clone(), synced: is_durable });
            t += self.way();
            self.emit(t, winner, id, What::Got { peer: node_name(voter), detail: answer });
        }
        self.emit(t, winner, id, role("leader"));
        let group = self.groups.get_mut(&id)?;
        group.before.push((t, group.leader, group.ballot));
        group.leader = winner;
        group.ballot = (round, winner);
        group.since = t;
        let was_chosen = group.applied.get(&old).is_some_and(|slots| slots.iter().any(|(_, s)| *s == last));
        // The last slot may have been chosen, so it is proposed again.
        if !was_chosen {
            group.next = last;
            self.propose(t, id, Vec::new());
        }
        Some(t)
    }

    /// Kills a node with a command of the page. The next write finds another leader.
    pub(crate) fn kill(&mut self, t: u64, node: u32) {
        self.down.insert(node, t);
        let line = format!("fault kill --node {node}");
        let output = format!("node {node} (pid 13123) killed\n");
        self.own(t + 3 * MS, "cluster", None, What::Command { line, output, exit: 0 });
        let text = "no answer".to_owned();
        self.own(t + 400 * MS, &node_name(node), None, What::Node { up: false, text });
    }

    /// Somebody runs a command in the page.
    pub(crate) fn ran(&mut self, t: u64, line: &str) {
        let line = line.to_owned();
        let output = String::new();
        self.own(t, "cluster", None, What::Command { line, output, exit: 0 });
    }

    /// Starts a node again. It has caught up when it answers.
    pub(crate) fn start(&mut self, t: u64, node: u32) {
        self.down.remove(&node);
        for group in self.groups.values_mut().filter(|group| group.nodes.contains(&node)) {
            group.applied.insert(node, vec![(t, group.next - 1)]);
        }
        let line = format!("fault start --node {node}");
        let output = format!("node {node} is ready\n");
        self.own(t, &node_name(node), None, What::Node { up: true, text: String::new() });
        self.own(t + MS, "cluster", None, What::Command { line, output, exit: 0 });
    }

    /// Asks all running nodes for their numbers, each at another moment. Group 1 is in focus, so its slots are
    /// reported, too.
    pub(crate) fn poll(&mut self, t: u64) {
        for id in self.groups.keys().copied().collect::<Vec<_>>() {
            for node in self.groups[&id].nodes.clone() {
                let read = t + self.random(100 * MS);
                let delay = 2 * MS + self.random(10 * MS);
                if self.down.get(&node).is_some_and(|since| read >= *since) {
                    continue;
                }
                let group = &self.groups[&id];
                let slots = group.applied[&node].iter().filter(|(at, _)| *at <= read);
                let applied = slots.map(|(_, slot)| slot + 1).max().unwrap_or(1);
                let from = if id == 1 { applied.saturating_sub(12).max(1) } else { applied };
                let entry = |s: u64| Entry {
                    s,
                    b: group.ballots.get(&s).cloned().unwrap_or_default(),
                    text: format!("put {s}"),
                    hash: format!("{s:x}"),
                    retry: String::new(),
                };
                let now = (u64::MAX, group.leader, group.ballot);
                let (_, leader, ballot) =
                    group.before.iter().copied().chain([now]).find(|(end, ..)| read < *end).unwrap_or(now);
                let numbers = Replica {
                    generation: 1,
                    role: if leader == node { "leader".into() } else { "follower".into() },
                    b: format!("b{}.{}", ballot.0, ballot.1),
                    chosen: applied,
                    applied,
                    compacted: 0,
                    hash: format!("{:032x}", u128::from(applied * 7919) << 96),
                    keys: 9,
                    from,
                    slots: (from..applied).map(|_| 'a').collect(),
                    entries: (from..applied).map(entry).collect(),
                };
                if self.reported.insert((node, id), numbers.clone()).as_ref() != Some(&numbers) {
                    self.own(read + delay, &node_name(node), Some(id), What::Replica(numbers));
                }
            }
        }
    }

    /// Measurements of the page's clients.
    pub(crate) fn load(&mut self, t: u64, writes: u64, longest_us: u64) {
        let load =
            Load { period_us: 500 * MS, writes, reads: writes, p99_us: 900, longest_us, ..Load::default() };
        self.own(t, "cluster", None, What::Load(load));
    }

    /// A shard moves from group 1 to another group.
    pub(crate) fn move_shard(&mut self, t: u64, shard: u32, to: u32) -> Option<u64> {
        let step = |text: String| vec![Request { text, ..Request::default() }];
        let id = format!("shard: ShardId({shard}), epoch: Epoch(7)");
        let moving = |state: &str, percent| {
            let state = state.into();
            What::Moving { shards: vec![Move { shard, from: 1, to, state, percent }] }
        };
        let mut t = self.propose(t, 0, step(format!("move {shard} to g{to}")))? + MS;
        self.own(t, "cluster", None, moving("waiting", 0));
        let from = "from: GroupRef { group: GroupId(1), generation: Generation(1) }";
        t = self.propose(t, to, step(format!("order Stage {{ {id}, {from} }}")))? + MS;
        t = self.propose(t, 1, step(format!("start shard {shard} e7 to g{to}.1")))? + MS;
        for percent in [40, 80] {
            t = self.propose(t, to, step(format!("chunk of 200 items of shard {shard} e7")))? + 2 * MS;
            self.own(t, "cluster", None, moving("copying", percent));
        }
        t = self.propose(t, 1, step(format!("freeze shard {shard} e7, staged through change 0")))? + MS;
        t = self.propose(t, to, step(format!("chunk of 3 items of shard {shard} e7, the last one")))? + MS;
        t = self.propose(t, 0, step(format!("g{to}.1 reports Moved {{ {id} }}")))? + MS;
        self.map(t, 2, &format!("move {shard} -> {to}"), &[(shard, to)]);
        t = self.propose(t, 1, step(format!("order Release {{ {id} }}")))? + MS;
        t = self.propose(t, 0, step(format!("g1.1 reports Released {{ {id} }}")))? + MS;
        self.own(t, "cluster", None, What::Moving { shards: Vec::new() });
        Some(t)
    }

    /// A client of the page pays from an account in group 1 to one in group 2.
    pub(crate) fn pay(&mut self, t: u64, client: &str) -> Option<u64> {
        let sequence = self.sequences.entry(client.to_owned()).or_default();
        *sequence += 1;
        let sequence = *sequence;
        let id = client_id(client);
        let txn = format!("c{}#{sequence}", &id[..8]);
        let step = |text: &str| {
            vec![Request { text: format!("txn {txn} try 47/{sequence}: {text}"), ..Request::default() }]
        };
        let text = "txn: incr \"demo/ann\" -1, incr \"demo/max\" 1".to_owned();
        let ask = What::Asked {
            node: node_name(self.groups.get(&1)?.leader),
            key: None,
            client: id.clone(),
            sequence,
            attempt: 1,
            text: text.clone(),
        };
        self.own(t, client, Some(1), ask);
        let words = "txn \"demo/ann\", 2 keys: 0 compares, 2 then, 0 else".to_owned();
        let first = Request { client: id.clone(), sequence, text: words, step: None };
        let part = |group, shard, state: &str| TxnPart { shard, group, state: state.into() };
        let mut at = self.propose(t + 100, 1, vec![first])? + 100;
        at = self.propose(at, 2, step("prepare shard 200, 1 keys"))? + 100;
        let locked = Txn {
            id: txn.clone(),
            keys: vec!["demo/ann".into(), "demo/max".into()],
            parts: vec![part(1, 47, "undecided"), part(2, 200, "prepared")],
            since_ms: 1,
        };
        self.own(at, "cluster", None, What::Txns { txns: vec![locked] });
        at = self.propose(at, 1, step("shard 200 has voted, lock 1"))? + 100;
        let answer = What::Answered {
            client: id,
            sequence,
            attempts: 1,
            took_us: at - t,
            outcome: Outcome::Done,
            text,
        };
        self.own(at, client, Some(1), answer);
        at = self.propose(at, 2, step("commit shard 200, 1 writes, lock 1"))? + 100;
        at = self.propose(at, 1, step("shard 200 is done"))? + 100;
        self.own(at, "cluster", None, What::Txns { txns: Vec::new() });
        Some(at)
    }

    /// Merges all events. `take` is called for each millisecond in which something arrives.
    pub(crate) fn merged(mut self) -> Vec<Event> {
        let mut merger = Merger::new(BEGAN);
        let mut merged = Vec::new();
        self.events.sort_by_key(|event| event.t);
        let mut taken = 0;
        for Told { t, at, group, is_traced, what } in self.events {
            let now = BEGAN + t;
            match views::event::node_id(&at).filter(|_| is_traced) {
                Some(node) => merger.traced(now, node, now, group.unwrap_or_default(), what),
                None => merger.own(now, &at, group, what),
            }
            if t / MS > taken {
                taken = t / MS;
                merged.extend(merger.take(now));
            }
        }
        merged.extend(merger.take(BEGAN + (taken + 10_000) * MS));
        merged
    }
}
