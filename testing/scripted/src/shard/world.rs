//! The shardmaster, the groups, their clients, and the messages between them. Every effect comes from the
//! shipped state machines. This file delivers their messages, simulates lost messages and leaders, and
//! reports all changes.

use std::collections::BTreeMap;

use kvstore::command::{BusyReason, Op, Refusal, Reply, Request, ShardId};
use kvstore::entry::{GroupCommand, GroupRequest};
use kvstore::handoff::{HandoffCommand, Item, Pulled};
use kvstore::limits::Limits;
use kvstore::query::Answer;
use kvstore::store::Store;
use kvstore::txn::{TxnAnswer, TxnCommand, TxnDuty};
use paxos::ids::{Ballot, ClientId, GroupId, Incarnation, LogTime, MonotonicTime, NodeId, Sequence, Slot};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::concerns::{Duties, Queries, Time};
use paxos::rsm::formats::Formats;
use paxos::rsm::led_time::LeaderClock;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::command::{Command, Reply as MasterReply, Request as MasterRequest};
use shardmaster::group::{Member, NodeInfo};
use shardmaster::ids::GroupRef;
use shardmaster::master::Master;

use crate::queue::Queue;
use crate::shard::checker::ShardChecker;
use crate::shard::clients::{Clients, Reading};
use crate::shard::follower::Follower;
use crate::shard::message::{Body, Message, Party};
use crate::shard::trace::{Fact, Line};
use crate::shard::{language, text, view};
use crate::violation::{Violation, listed};

mod batches;
mod cluster_snapshots;
mod faults;
pub(super) mod inspection;
mod watches;

/// The client id of all requests that don't come from clients.
const AGENT: ClientId = ClientId(1 << 100);
/// Number of registered nodes.
const NODES: u32 = 9;
/// Maximum time between two batches of a group in which keys expire, in ms.
const PAUSE_MS_MAX: u64 = 1_000;
/// Maximum number of rounds in which a world may still change.
const ROUNDS_MAX: usize = 1_000;
/// Maximum number of times that clients repeat their requests until all are answered.
const PASSES_MAX: usize = 50;

/// The initial state of a world.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) shards: u16,
    /// Number of groups. Each serves an equal part of the shards.
    pub(super) groups: u32,
    pub(super) limits: Limits,
    pub(super) master: shardmaster::limits::Limits,
    pub(super) rules: Rules,
}

/// The rules for transactions with which a group begins.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rules {
    /// Those of a real group from its first transaction with another group on.
    Bundles,
    /// Those before it, until the script turns bundles on.
    Legacy,
}

/// A group, as its applied state. An entry is chosen and applied in the step that delivers it, which is what
/// consensus guarantees. So a leader can only lose its messages in transit.
pub(super) struct Group {
    store: Store,
    /// Slot of the next entry.
    end: Slot,
    /// Whether it has a leader and a majority.
    pub(super) up: bool,
    /// Time by which its clock is behind, in ms.
    pub(super) behind_ms: u64,
    /// The ballot of its leader, and the clock with which the leader counts led time.
    ballot: Ballot,
    clock: LeaderClock,
    /// The leader and the time of the last batch's tick, and whether that batch changed the led time.
    last_tick: Option<(Ballot, MonotonicTime)>,
    has_new_led_time: bool,
    /// A paused leader: its state, and its messages in transit.
    paused: Option<(Store, Vec<Message>)>,
    /// Another replica, if the script has started one.
    follower: Option<Follower>,
    /// The replies that its leader keeps while the group is closed for a cluster snapshot.
    withheld: Vec<(Request, Reply)>,
}

/// Makes the batch for an entry at a log time.
pub(super) type MakeBatch = Box<dyn FnMut(&[u8], LogTime) -> Vec<u8>>;

/// The whole cluster.
pub(super) struct World {
    pub(super) master: Master,
    master_end: Slot,
    pub(super) master_up: bool,
    pub(super) groups: BTreeMap<GroupRef, Group>,
    limits: Limits,
    rules: Rules,
    /// The requests that will arrive in one batch at each group, while a script lists them.
    gathered: Option<Vec<(GroupRef, Request)>>,
    pub(super) net: Queue<Message>,
    /// Messages that were delivered, but whose duty isn't done yet. They are repeated only once nothing else
    /// changes.
    given: Vec<Message>,
    pub(super) clients: Clients,
    /// Reads that wait for locks, with their groups.
    reads: Vec<(GroupRef, Reading)>,
    pub(super) checker: ShardChecker,
    /// The last cluster snapshot that was begun.
    cluster_snapshot: Option<cluster_snapshots::SnapshotAttempt>,
    pub(super) clock_ms: u64,
    sequence: u64,
    /// The trace since it was last taken.
    pub(super) lines: Vec<Line>,
    /// The first violation of a property. Nothing is delivered after it.
    pub(super) violation: Option<Violation>,
    /// Makes the batches of groups, if a test changes them. Then only P5 must hold.
    pub(super) hostile: Option<MakeBatch>,
}

impl Group {
    fn new(rules: Rules, limits: &Limits, shards: u16, owned: &[ShardId]) -> Group {
        let store = match rules {
            Rules::Bundles => Store::new(limits.clone(), shards, owned),
            Rules::Legacy => Store::without_bundles(limits.clone(), shards, owned),
        };
        let ballot = Ballot { round: 1, node: NodeId(1) };
        let clock = LeaderClock::default();
        Group {
            store,
            end: Slot(1),
            up: true,
            behind_ms: 0,
            ballot,
            clock,
            last_tick: None,
            has_new_led_time: false,
            paused: None,
            follower: None,
            withheld: Vec::new(),
        }
    }

    /// Applies the next batch, and returns its replies.
    fn apply(&mut self, batch: Vec<u8>) -> Vec<(RequestId, Reply)> {
        let mut replies = Vec::new();
        self.store.apply(self.end, &batch, &mut replies);
        self.end = self.end.next();
        if let Some(follower) = &mut self.follower {
            follower.receive(batch, &self.store);
        }
        replies
    }

    /// Builds the batch for some entries, as a leader does.
    fn batch_of(&mut self, entries: &[Vec<u8>], time: LogTime, now_ms: u64) -> Vec<u8> {
        let mut batch = BatchBuilder::default();
        let formats = entries.iter().map(|entry| formats_of(entry)).max().unwrap_or(Formats::BASE);
        for entry in entries {
            batch.push(entry);
        }
        batch.need(formats);
        // Only scripts about an upgrade have groups without bundles.
        if self.store.has_bundles() {
            batch.need(Formats::NEWEST);
        }
        let has_begun = self.clock.last(self.ballot).is_some();
        if has_begun || formats >= Formats::EXPIRY || self.store.counts_time() {
            batch.tick(self.clock.read(self.ballot, MonotonicTime(now_ms * 1000)));
        }
        let tick = self.clock.last(self.ballot).map(|now| (self.ballot, now));
        self.has_new_led_time = std::mem::replace(&mut self.last_tick, tick) != tick;
        batch.finish(time)
    }

    /// When its leader proposes an empty batch, in ms.
    fn wakes_at(&self) -> Option<u64> {
        let wakes_in_ms = self.store.wakes_in_ms().filter(|_| self.up)?.min(PAUSE_MS_MAX);
        Some(self.clock.last(self.ballot).map_or(0, |last| last.0 / 1000 + wakes_in_ms))
    }

    /// Another leader takes over. Its clock has nothing to do with that of the last one.
    fn change_leader(&mut self) {
        self.ballot.round += 1;
        self.withheld.clear();
    }
}

impl World {
    pub(super) fn new(settings: &Settings) -> World {
        let Settings { shards, groups, limits, master, rules } = settings;
        let ids: Vec<GroupId> = (1..=*groups).map(GroupId).collect();
        let owner = |shard: u16| ids[usize::from(shard) * ids.len() / usize::from(*shards)];
        let owners: Vec<GroupId> = (0..*shards).map(owner).collect();
        let master = Master::with_limits(master.clone(), *shards, &ids, &founders(), owners);
        let mut world = World {
            master,
            master_end: Slot(1),
            master_up: true,
            groups: BTreeMap::new(),
            limits: limits.clone(),
            rules: *rules,
            gathered: None,
            net: Queue::default(),
            given: Vec::new(),
            clients: Clients::default(),
            reads: Vec::new(),
            checker: ShardChecker::default(),
            cluster_snapshot: None,
            clock_ms: 0,
            sequence: 0,
            lines: Vec::new(),
            violation: None,
            hostile: None,
        };
        for at in world.master.groups().map(|group| group.group_ref) {
            let owned = (0..*shards).filter(|shard| owner(*shard) == at.group).map(ShardId);
            world.groups.insert(at, Group::new(*rules, limits, *shards, &owned.collect::<Vec<_>>()));
        }
        for Member { node, incarnation } in (1..=NODES).map(member) {
            let peer = String::new();
            let client = String::new();
            let http = String::new();
            world.apply_master(Command::Register(NodeInfo { node, incarnation, peer, client, http }));
        }
        world.master_end = Slot(1);
        world.lines.clear();
        world
    }

    /// Returns the current generation of a group.
    pub(super) fn group(&self, id: GroupId) -> Result<GroupRef, String> {
        let found = self.groups.keys().copied().find(|at| at.group == id);
        found.ok_or_else(|| format!("{id} isn't there"))
    }

    fn note(&mut self, line: impl Into<Line>) {
        self.lines.push(line.into());
    }

    pub(super) fn note_all(&mut self, lines: impl IntoIterator<Item = String>) {
        self.lines.extend(lines.into_iter().map(Line::from));
    }

    fn view(&self, at: GroupRef) -> view::View {
        self.groups.get(&at).map(|group| view::group(&group.store)).unwrap_or_default()
    }

    /// Records the first violation.
    fn record_verdict(&mut self, verdict: Result<(), Violation>) {
        if let Err(what) = verdict
            && (self.hostile.is_none() || what.property == "P5")
        {
            self.violation.get_or_insert(what);
        }
    }

    fn check(&mut self) {
        let stores = self.groups.iter().map(|(at, group)| (*at, &group.store));
        let verdict = self.checker.check(&self.master, stores);
        self.record_verdict(verdict);
    }

    // The shardmaster.

    fn apply_master(&mut self, command: Command) -> Option<MasterReply> {
        self.sequence += 1;
        let id = RequestId { client: AGENT, sequence: Sequence(self.sequence) };
        let before = view::master(&self.master);
        let mut batch = BatchBuilder::default();
        batch.need(command.formats());
        batch.push(&MasterRequest { id, command }.encode());
        let batch = batch.finish(LogTime(self.clock_ms));
        let mut replies = Vec::new();
        self.master.apply(self.master_end, &batch, &mut replies);
        self.master_end = self.master_end.next();
        self.lines.extend(view::changed(&before, &view::master(&self.master)));
        self.host_groups();
        replies.pop().map(|(_, reply)| reply)
    }

    /// Nodes host exactly the groups that the shardmaster names.
    fn host_groups(&mut self) {
        let named: Vec<GroupRef> = self.master.groups().map(|group| group.group_ref).collect();
        self.groups.retain(|at, _| named.contains(at));
        for at in named {
            let new = || Group::new(self.rules, &self.limits, self.master.shard_count(), &[]);
            self.groups.entry(at).or_insert_with(new);
        }
    }

    /// Runs a command of an administrator.
    pub(super) fn govern(&mut self, command: Command, words: &str) {
        let ordered = Fact::Ordered(words.to_string());
        if !self.master_up {
            return self.note(ordered.line(format!("m <- {words}: down")));
        }
        self.note(ordered.line(format!("m {} <- {words}", self.master_end)));
        match self.apply_master(command) {
            Some(MasterReply::Refused(refusal)) => self.note(format!("  refused: {refusal}")),
            Some(MasterReply::Changed { already: true, .. }) => self.note("  already so".to_string()),
            Some(MasterReply::Changed { config, changes, .. }) => {
                let shards: Vec<String> = changes.iter().map(|c| c.shard.0.to_string()).collect();
                self.note(format!("  map {}: shards that change: {}", config.0, shards.join(" ")));
            }
            Some(MasterReply::Done) | None => {}
        }
        self.check();
    }

    /// All shards that are moving or waiting, with the reasons that users see.
    pub(super) fn migrations(&self) -> Vec<String> {
        let migrations = self.master.migrations().into_iter();
        migrations.map(|m| format!("{} {}: {}", m.shard, m.state.word(), m.reason)).collect()
    }

    // Requests and reads.

    /// Sends a client's new request.
    pub(super) fn write(&mut self, client: ClientId, op: Op, at: Option<GroupId>) -> Result<(), String> {
        let request = self.clients.request(client, op, self.master.shard_count(), LogTime(self.clock_ms));
        self.attempt(&request, at)
    }

    /// Sends many requests of a client. They leave no trace, and the state is checked only after the last one.
    pub(super) fn write_all(&mut self, client: ClientId, ops: Vec<Op>) -> Result<(), String> {
        let lines = self.lines.len();
        for op in ops {
            let request = self.clients.request(client, op, self.master.shard_count(), LogTime(self.clock_ms));
            let at = self.asked(request.shard, None)?;
            let replies = self.apply(at, &[paxos::codec::encode(&request)]);
            self.answer_clients(at, replies, Some(RequestId { client, sequence: request.sequence }));
        }
        self.lines.truncate(lines);
        self.check();
        Ok(())
    }

    /// The group that is asked about a shard: the given one, or the owner that the shardmaster knows.
    fn asked(&self, shard: ShardId, at: Option<GroupId>) -> Result<GroupRef, String> {
        let owner = || self.master.owner(shard).map(|owner| owner.group).ok_or_else(|| format!("no {shard}"));
        at.map_or_else(owner, |id| self.group(id))
    }

    /// Sends a request, new or again.
    pub(super) fn attempt(&mut self, request: &Request, at: Option<GroupId>) -> Result<(), String> {
        let at = self.asked(request.shard, at)?;
        self.clients.on_attempt(request);
        let Some(group) = self.groups.get(&at) else { return Ok(()) };
        let to = text::group(at);
        let from = text::client(request.client);
        let what = self.words_of(request);
        if !group.up {
            let text = format!("{to} <- {from} {what}: down");
            self.note(Line { text, facts: vec![Fact::Requested, Fact::Undelivered(what)] });
            return Ok(());
        }
        if let Some(gathered) = &mut self.gathered {
            gathered.push((at, request.clone()));
            return Ok(());
        }
        let end = group.end;
        let before = group.store.clone();
        self.note(Fact::Requested.line(format!("{to} {end} <- {from} {what}")));
        let id = RequestId { client: request.client, sequence: request.sequence };
        let replies = self.apply(at, &[paxos::codec::encode(request)]);
        let own = replies.iter().find(|(of, _)| *of == id).map(|(_, reply)| reply.clone());
        if own.is_none() {
            self.note(Fact::Waits.line("  waits"));
            self.clients.wait(at, id);
        }
        self.answer_clients(at, replies, Some(id));
        self.lines.extend(view::stepped(&view::group(&before), &self.view(at)));
        if own.is_some_and(|own| leaves_no_trace(&own)) {
            self.check_unchanged(at, &before, || ShardChecker::refusal_recorded(at, request));
        }
        self.act(at);
        self.check();
        Ok(())
    }

    /// The sequence and the operation of a request.
    fn words_of(&self, request: &Request) -> String {
        let op = language::request(&request.op, self.master.shard_count());
        format!("{} {op}", request.sequence)
    }

    /// Checks that a request without an effect left the state unchanged, except for the log time and the led time.
    fn check_unchanged(&mut self, at: GroupRef, before: &Store, violation: impl FnOnce() -> Violation) {
        let store = self.groups.get(&at).filter(|group| !group.has_new_led_time).map(|group| &group.store);
        if store.is_some_and(|store| store != before && store.log_time() == before.log_time()) {
            self.record_verdict(Err(violation()));
        }
    }

    /// Sends a read. It waits for transactions that may change what it reads.
    pub(super) fn read(&mut self, reading: Reading, at: Option<GroupId>) -> Result<(), String> {
        let at = self.asked(reading.shard, at)?;
        let Some(group) = self.groups.get(&at) else { return Ok(()) };
        if !group.up {
            self.note(reading.line(at, "down"));
        } else if group.store.is_blocked(&reading.query, false) {
            self.note(reading.line(at, "waits"));
            self.reads.push((at, reading));
        } else {
            self.answer_read(at, &reading);
        }
        Ok(())
    }

    fn answer_read(&mut self, at: GroupRef, reading: &Reading) {
        let Some(group) = self.groups.get(&at) else { return };
        let answer = group.store.query(&reading.query);
        let verdict = self.checker.on_read(&reading.query, &answer, self.master.shard_count());
        self.record_verdict(verdict);
        let answer = match answer {
            Answer::Value(Some((value, version))) => format!("{} v{version}", text::lossy(&value)),
            Answer::Value(None) => "absent".to_string(),
            Answer::Page(pages) => {
                let pairs = pages.into_iter().flat_map(|page| page.pairs);
                let pairs =
                    pairs.map(|pair| Item::Key { key: pair.key, value: Some((pair.version, pair.value)) });
                format!("[{}]", pairs.map(|pair| text::item(&pair)).collect::<Vec<_>>().join(", "))
            }
            Answer::WrongGroup { owner, .. } => text::wrong_group(owner),
            Answer::Awaiting { .. } => "refused: shard is on its way".to_string(),
            other => format!("{other:?}"),
        };
        self.note(reading.line(at, &answer));
    }

    /// Gives clients the answers of a step, in order. `own` is the request that the step applied.
    fn answer_clients(&mut self, at: GroupRef, replies: Vec<(RequestId, Reply)>, own: Option<RequestId>) {
        let log_time = self.groups.get(&at).map(|group| group.store.log_time()).unwrap_or_default();
        let mut last = None;
        for (id, reply) in replies {
            let client = text::client(id.client);
            let Some(request) = self.clients.asked(id.client, Some(id.sequence)) else {
                self.record_verdict(Err(Violation::new(
                    "P9",
                    format!("{client} gets a reply without a request."),
                )));
                continue;
            };
            let verdict = self.checker.on_reply(&request, &reply);
            self.record_verdict(verdict);
            if self.withhold(at, &request, &reply, own == Some(id)) {
                continue;
            }
            let words = language::reply(&reply);
            let waited = self.clients.stop_waiting(at, id);
            if own == Some(id) {
                self.send_reply(&request, &reply, &words, log_time);
            } else if waited {
                self.send_reply(&request, &reply, &format!("{} {words}", id.sequence), log_time);
            } else if last != Some(id) {
                self.note(format!("  nobody waits for {client} {}: {words}", id.sequence));
            }
            last = Some(id);
        }
    }

    /// Sends a reply. It arrives at once, unless the script has said that it is lost.
    fn send_reply(&mut self, request: &Request, reply: &Reply, words: &str, log_time: LogTime) {
        let to = text::client(request.client);
        let is_lost = self.clients.losing.remove(&request.client);
        let text = if is_lost { format!("{words}: lost") } else { words.to_string() };
        let line = format!("  -> {to} {text}");
        self.note(Fact::Replied { to, text, reply: reply.clone(), is_lost }.line(line));
        if is_lost {
            return;
        }
        self.clients.on_answer(request, reply, log_time);
        self.checker.on_answer_received(RequestId { client: request.client, sequence: request.sequence });
    }

    // Groups.

    /// Puts a batch into the log of a group, where it is chosen and applied. Returns all replies of this
    /// step.
    fn apply(&mut self, at: GroupRef, entries: &[Vec<u8>]) -> Vec<(RequestId, Reply)> {
        let Some(group) = self.groups.get_mut(&at) else { return Vec::new() };
        let time = LogTime(self.clock_ms.saturating_sub(group.behind_ms));
        if let Some(make) = &mut self.hostile {
            return entries.iter().flat_map(|entry| group.apply(make(entry, time))).collect();
        }
        let batch = group.batch_of(entries, time, self.clock_ms);
        group.apply(batch)
    }

    /// Lets time pass. Leaders propose empty batches where keys expire, and where transactions wait for a bundle.
    pub(super) fn pass(&mut self, ms: u64) {
        let end = self.clock_ms + ms;
        loop {
            let wakes = self.groups.iter().filter_map(|(at, group)| Some((group.wakes_at()?, *at)));
            let Some((wakes_at, at)) = wakes.min().filter(|(wakes_at, _)| *wakes_at <= end) else { break };
            self.clock_ms = self.clock_ms.max(wakes_at);
            self.checker.set_time(self.clock_ms);
            self.wake(at);
        }
        self.clock_ms = end;
        self.checker.set_time(end);
    }

    /// Applies a command of a group, its own or another one. Returns the reply to it.
    fn log(&mut self, at: GroupRef, command: GroupCommand) -> Option<Reply> {
        self.sequence += 1;
        let request = GroupRequest { client: AGENT, sequence: Sequence(self.sequence), command };
        let mut replies = self.apply(at, &[request.encode()]);
        let own = replies.extract_if(.., |(id, _)| *id == request.id()).last();
        self.answer_clients(at, replies, None);
        own.map(|(_, reply)| reply)
    }

    /// Applies a command about a transaction, and reports what it changes.
    fn log_txn(&mut self, at: GroupRef, command: TxnCommand) -> Option<TxnAnswer> {
        let before = self.view(at);
        let reply = self.log(at, command.into());
        self.lines.extend(view::stepped(&before, &self.view(at)));
        match reply {
            Some(reply) if self.withholds(at, &reply) => None,
            Some(Reply::CrossGroup(answer)) => Some(*answer),
            _ => {
                let text = format!("{} gives another group an answer that it can't use.", text::group(at));
                self.record_verdict(Err(Violation::new("P10", text)));
                None
            }
        }
    }

    /// After a step, the leader sends what became due, and answers the reads that waited for this step.
    fn act(&mut self, at: GroupRef) {
        self.send_withheld(at);
        let Some(group) = self.groups.get_mut(&at) else { return };
        let due = group.store.due();
        let pending = group.store.txn_duties();
        let served: Vec<ShardId> = group.store.shards().collect();
        for duty in due {
            // If the shard froze in this step, its next owner repeats the message. And a `Refuse` may get
            // lost: the coordinator would find out by itself.
            let sender = match &duty.command {
                TxnCommand::Vote { shard, .. } => *shard,
                command => command.attempt().home,
            };
            let is_courtesy = matches!(duty.command, TxnCommand::Refuse { .. });
            let is_recorded =
                pending.contains(&duty) || pending.iter().any(|it| overtakes(&it.command, &duty.command));
            if !is_recorded && !is_courtesy && served.contains(&sender) {
                self.record_verdict(Err(self.checker.unrecorded(at, &duty.command)));
            }
            if let Some(message) = self.addressed(at, duty)
                && !self.net.messages.contains(&message)
            {
                self.answer(message);
            }
        }
        let Some(group) = self.groups.get(&at) else { return };
        let is_free = |(there, reading): &mut (GroupRef, Reading)| {
            *there == at && !group.store.is_blocked(&reading.query, true)
        };
        let free: Vec<_> = self.reads.extract_if(.., is_free).collect();
        for (at, reading) in &free {
            self.answer_read(*at, reading);
        }
    }

    // Duties and messages.

    /// Returns the messages for all pending duties of the shardmaster, and of each group with a leader.
    pub(super) fn duties(&self) -> Vec<Message> {
        let orders = self.master.duties().into_iter().filter(|_| self.master_up).map(|duty| Message {
            from: Party::Master,
            to: Party::Group(duty.to),
            body: Body::Command(HandoffCommand::Order(duty.order)),
        });
        let leaders = self.groups.iter().filter(|(_, group)| group.up);
        orders.chain(leaders.flat_map(|(at, group)| self.duties_of(*at, &group.store))).collect()
    }

    /// Returns the messages for a group's pending duties in some state: to the source of each copy that it
    /// stages, and because of transactions.
    fn duties_of(&self, at: GroupRef, store: &Store) -> Vec<Message> {
        let mut messages = Vec::new();
        for duty in store.duties() {
            let from = Party::Group(at);
            let to = Party::Group(duty.from);
            let commands = duty.messages(at).into_iter().map(Body::Command);
            messages.extend(commands.chain([Body::Pull(duty)]).map(|body| Message { from, to, body }));
        }
        messages.extend(store.txn_duties().into_iter().filter_map(|duty| self.addressed(at, duty)));
        messages
    }

    /// A duty about a transaction, for the group that serves its shard according to the shardmaster.
    fn addressed(&self, at: GroupRef, duty: TxnDuty) -> Option<Message> {
        let owner = self.master.owner(duty.to)?;
        Some(Message { from: Party::Group(at), to: Party::Group(owner.group), body: Body::Txn(duty) })
    }

    /// Sends the messages for pending duties that aren't in transit yet. If a party is named, sends all of
    /// its messages. Otherwise only sends urgent ones that weren't delivered before.
    pub(super) fn send(&mut self, only: Option<Party>) {
        let mut pending = self.duties();
        pending.retain(|message| match only {
            Some(party) => message.from == party,
            None => message.is_urgent() && !self.given.contains(message),
        });
        self.put(pending);
    }

    fn put(&mut self, messages: Vec<Message>) {
        for message in messages {
            if !self.net.messages.contains(&message) {
                self.note(format!("{} -> {} {message}", message.from, message.to));
                self.net.messages.push(message);
            }
        }
    }

    /// Sends a consequence of the current step.
    fn answer(&mut self, message: Message) {
        let mut line = Line::from(format!("  -> {} {message}", message.to));
        if let Body::Answered(_, answer) = &message.body {
            line.facts.push(Fact::Answered(answer.clone()));
        }
        self.note(line);
        self.net.messages.push(message);
    }

    /// Delivers the messages in transit that `selector` selects, in order. Returns how many.
    pub(super) fn deliver(&mut self, selector: impl FnMut(&Message) -> bool) -> usize {
        let messages = self.net.take(selector);
        for message in &messages {
            if self.violation.is_none() {
                self.deliver_one(message);
            }
        }
        messages.len()
    }

    pub(super) fn deliver_one(&mut self, message: &Message) {
        let from = message.from;
        let to = message.to;
        let end = match to {
            Party::Master => self.master_up.then_some(self.master_end).ok_or("down"),
            Party::Group(at) => match self.groups.get(&at) {
                Some(group) => group.up.then_some(group.end).ok_or("down"),
                None => Err("no such group any more"),
            },
        };
        match (end, to) {
            (Err(why), _) => {
                let fact = Fact::Undelivered(message.to_string());
                self.note(fact.line(format!("{to} <- {from} {message}: {why}")));
            }
            (Ok(end), Party::Master) => {
                self.note(received(message, end));
                if let (Party::Group(from), Body::Report(report)) = (from, &message.body) {
                    self.apply_master(Command::Report { from, report: *report });
                }
            }
            (Ok(end), Party::Group(at)) => self.on_message(at, end, message),
        }
        self.check();
    }

    fn on_message(&mut self, at: GroupRef, end: Slot, message: &Message) {
        let from = message.from;
        let to = message.to;
        let entry = received(message, end);
        match &message.body {
            Body::Command(command) => {
                self.note(entry);
                self.on_command(at, command.clone(), message);
            }
            Body::Pull(duty) => {
                self.note(format!("{to} <- {from} {message}"));
                let Some(group) = self.groups.get(&at) else { return };
                if group.store.is_blocked(&duty.pull(), false) {
                    return self.note("  closed: no answer".to_string());
                }
                let answer = group.store.query(&duty.pull());
                match (duty.take(answer.clone()), answer) {
                    (Some(command), _) => {
                        self.answer(Message { from: to, to: from, body: Body::Command(command) });
                    }
                    (None, Answer::Pulled(Pulled::Gone)) => self.note("  gone".to_string()),
                    (None, Answer::Pulled(Pulled::NotStarted)) => self.note("  not started".to_string()),
                    (None, _) => self.note("  nothing new".to_string()),
                }
            }
            Body::Txn(duty) => {
                self.note(entry);
                let Some(answer) = self.log_txn(at, duty.command.clone()) else { return };
                if duty.take(answer.clone()).is_some() {
                    let body = Body::Answered(duty.clone(), answer);
                    self.answer(Message { from: to, to: from, body });
                } else {
                    let text = format!("  {}", language::answer_words(&answer));
                    self.note(Fact::Answered(answer).line(text));
                    self.given.push(message.clone());
                }
                self.act(at);
            }
            Body::Answered(duty, answer) => {
                if let Some(command) = duty.take(answer.clone()) {
                    self.note(entry);
                    self.log_txn(at, command);
                    self.act(at);
                }
            }
            Body::Report(_) => {}
        }
    }

    fn on_command(&mut self, at: GroupRef, command: HandoffCommand, message: &Message) {
        let Some(before) = self.groups.get(&at).map(|group| group.store.clone()) else { return };
        if let HandoffCommand::Chunk(chunk) = &command {
            self.checker.last_chunk = Some((before.clone(), chunk.items.clone()));
        }
        let is_freeze = matches!(command, HandoffCommand::Freeze { .. });
        let Some(Reply::Handoff(reply)) = self.log(at, command.into()) else { return };
        let changed = view::changed(&view::group(&before), &self.view(at));
        match (reply.applied, is_freeze) {
            (false, _) if changed.is_empty() => self.note(Fact::NoEffect.line("  no effect")),
            (true, true) if changed.is_empty() => {
                self.note("  too much is left: writes have a ceiling".to_string());
            }
            (_, _) => self.lines.extend(changed),
        }
        if !reply.applied {
            let text =
                || format!("A repeated or outdated message has changed the state of {}.", text::group(at));
            self.check_unchanged(at, &before, || Violation::new("P9", text()));
        }
        let report = reply.report;
        match report.filter(|_| !self.withholds(at, &Reply::Handoff(reply))) {
            Some(report) => {
                let from = Party::Group(at);
                let to = Party::Master;
                let body = Body::Report(report);
                self.answer(Message { from, to, body });
            }
            None => self.given.push(message.clone()),
        }
        self.act(at);
    }

    /// Lets a group log its reaction to duties that take too long.
    pub(super) fn expire(&mut self, at: GroupRef, then: fn(&TxnDuty) -> Option<TxnCommand>) {
        let Some(group) = self.groups.get(&at).filter(|group| group.up) else { return };
        let mut commands: Vec<TxnCommand> = group.store.txn_duties().iter().filter_map(then).collect();
        commands.dedup();
        for command in commands {
            let to = text::group(at);
            let end = self.groups.get(&at).map_or(Slot(0), |group| group.end);
            let text = format!("{to} {end} <- {to} {}", language::command(&command));
            self.note(Fact::TimedOut(Box::new(command.clone())).line(text));
            self.log_txn(at, command);
            self.act(at);
            self.check();
        }
    }

    // The end.

    /// Sends the messages for all pending duties, and delivers them with all consequences.
    pub(super) fn round(&mut self) {
        self.send(None);
        while !self.net.messages.is_empty() {
            self.deliver(|_| true);
        }
    }

    /// Runs rounds until they change nothing, even if all pending messages are repeated. Then every shard
    /// must be served, unless something waits for a fault to end.
    pub(super) fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let before = self.hashes();
            let lines = self.lines.len();
            self.round();
            if self.hashes() != before {
                continue;
            }
            self.given.clear();
            self.put(self.duties());
            self.round();
            if self.hashes() == before {
                // The last rounds only repeated messages.
                self.lines.truncate(lines);
                break;
            }
        }
        let txns = self.txns();
        let verdict = if self.master.is_at_rest() && txns.is_empty() {
            self.note("at rest".to_string());
            let stores = self.groups.iter().map(|(at, group)| (*at, &group.store));
            self.checker.check_rest(&self.master, stores)
        } else {
            // A group that is closed for a cluster snapshot sends nothing until it opens.
            let all_up =
                self.master_up && self.groups.values().all(|group| group.up && !group.store.is_closed());
            let stuck = !txns.is_empty() && all_up && self.net.held.is_empty();
            self.note_all(self.migrations().into_iter().chain(txns));
            let text =
                "All messages have arrived, but a transaction never ends. Clients wait forever for its keys.";
            if stuck { Err(Violation::new("P10", text)) } else { Ok(()) }
        };
        self.record_verdict(verdict);
    }

    fn hashes(&self) -> (u128, Vec<u128>) {
        (self.master.state_hash(), self.groups.values().map(|group| group.store.state_hash()).collect())
    }

    /// The transactions at all groups, and the requests that wait for them.
    fn txns(&self) -> Vec<String> {
        let lines = |(at, group): (&GroupRef, &Group)| {
            let view = view::txns(&group.store);
            view::lines(&view).map(|line| format!("{} {line}", text::group(*at))).collect::<Vec<_>>()
        };
        self.groups.iter().flat_map(lines).collect()
    }

    /// Clients repeat their requests until all are answered. Then there must be no locks and no pending
    /// duties.
    pub(super) fn finish(&mut self) -> Result<(), String> {
        for _ in 0..PASSES_MAX {
            self.settle();
            let open = self.clients.open();
            if self.violation.is_some() {
                return Ok(());
            }
            if open.is_empty() && self.reads.is_empty() && self.txns().is_empty() {
                self.note("all is answered".to_string());
                return Ok(());
            }
            for request in open {
                self.attempt(&request, None)?;
                self.settle();
            }
        }
        let left = listed(self.clients.open().iter().map(|request| text::client(request.client)));
        self.record_verdict(Err(Violation::new("P10", format!("No retry of {left} ever gets a reply."))));
        Ok(())
    }

    /// Shows the state of the shardmaster and of the groups, for one shard or for all.
    pub(super) fn show(&mut self, only: Option<ShardId>) {
        let views = std::iter::once(("m".to_string(), view::master(&self.master)));
        let groups = self.groups.iter().map(|(at, group)| (text::group(*at), view::group(&group.store)));
        let is_selected = |line: &String| {
            only.is_none_or(|shard| {
                // The queue belongs to the whole group.
                [format!("{shard}:"), format!("{shard} "), "queue ".to_string()]
                    .iter()
                    .any(|it| line.starts_with(it))
            })
        };
        let lines = views.chain(groups).flat_map(|(party, view)| {
            let lines = view::lines(&view).filter(is_selected);
            lines.map(|line| format!("{party} {line}")).collect::<Vec<_>>()
        });
        self.note_all(lines.collect::<Vec<_>>());
    }
}

/// Returns the line for a message that becomes the entry of a slot.
fn received(message: &Message, slot: Slot) -> Line {
    let Message { from, to, body } = message;
    Fact::Received(Box::new(body.clone())).line(format!("{to} {slot} <- {from} {message}"))
}

/// Whether a decision makes a Prepare obsolete. An attempt may be aborted in the batch in which it begins, and then its
/// leader sends both.
fn overtakes(decide: &TxnCommand, prepare: &TxnCommand) -> bool {
    matches!((decide, prepare), (TxnCommand::Decide { .. }, TxnCommand::Prepare { .. }))
        && (decide.attempt(), decide.to()) == (prepare.attempt(), prepare.to())
}

/// The members of the first groups.
fn founders() -> [Member; 3] {
    [1, 2, 3].map(member)
}

fn member(node: u32) -> Member {
    Member { node: NodeId(node), incarnation: Incarnation(u64::from(node)) }
}

/// The formats that a release must support to read an entry of a group.
fn formats_of(entry: &[u8]) -> Formats {
    match GroupRequest::decode(entry) {
        Ok(request) => request.formats(),
        Err(_) => Request::read(entry).map_or(Formats::BASE, |request| request.op.formats()),
    }
}

/// Whether the state must stay the same after this reply. Requests that are refused because of their session
/// may still remove other sessions.
fn leaves_no_trace(reply: &Reply) -> bool {
    let Reply::Refused(refusal) = reply else { return false };
    match refusal {
        Refusal::WrongGroup { .. }
        | Refusal::Awaiting
        | Refusal::Busy(BusyReason::Moving | BusyReason::Locked | BusyReason::Transactions) => true,
        Refusal::Busy(BusyReason::Sessions | BusyReason::Window)
        | Refusal::AlreadyAcknowledged
        | Refusal::SessionExpired
        | Refusal::FromTheFuture
        | Refusal::SequenceReused
        | Refusal::Conflict(_)
        | Refusal::NoRoom(_)
        | Refusal::Quota(_)
        | Refusal::Invalid => false,
    }
}
