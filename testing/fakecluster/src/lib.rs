//! A fake cluster with the real protocol and the real state machine. It has only one copy of the state, and a
//! script instead of consensus.

// A panic fails the test that uses the fake.
#![allow(clippy::unwrap_used)]

mod admin;
mod master;
mod node;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::{Access, Client, ClientOptions, Dialer};
use kvstore::command::{Op, Refusal, Reply, Request as Write, ShardId};
use kvstore::genesis::Genesis;
use kvstore::key::shard_of;
use kvstore::limits::Limits;
use kvstore::query::{self, Query};
use kvstore::store::Store;
use kvstore::txn::Conflict;
use parking_lot::Mutex;
use paxos::codec;
use paxos::ids::{Ballot, Generation, GroupId, LogTime, MonotonicTime, NodeId, Sequence, Slot};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::formats::Formats;
use paxos::rsm::led_time::LeaderClock;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::ids::{Epoch, GroupRef, Owner};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Instant;
use tonic::Status;
use wire::v1;

pub use master::Master;
use node::{Memory, Node};

/// Number of shards.
pub const SHARDS: u16 = 8;

/// The reaction of a node to its next write, whichever node leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    /// Handles it normally.
    Serve,
    /// Drops it.
    Lose,
    /// Executes it and doesn't answer.
    ExecuteOnly,
    /// Executes it and breaks the stream.
    ExecuteAndBreak,
    /// Executes it and answers twice.
    AnswerTwice,
    /// Executes it and answers after a delay.
    AnswerAfter(Duration),
    /// Refuses it.
    Refuse(v1::Code),
    /// Refuses it after a delay, because its tenant is above a rate.
    ThrottleAfter(Duration),
    /// Reports a conflict for this attempt of a transaction.
    GiveWay(Conflict),
    /// Reports a conflict after a delay.
    GiveWayAfter(Duration, Conflict),
    /// Refuses it with an unknown outcome.
    RefuseUnknown(v1::Code),
}

/// A write that a node received.
#[derive(Clone, Debug)]
pub struct Seen {
    /// The receiver.
    pub node: u32,
    /// The decoded request.
    pub request: Write,
    /// The request as it was sent.
    pub bytes: Bytes,
}

/// State that all nodes share.
pub struct World {
    /// The data of all groups. The fake checks outside of the store which group serves a shard.
    store: Mutex<Store>,
    /// The clock of the store's leader, once it has a request about keys that expire, and its last reading in µs.
    clock: Mutex<Option<(LeaderClock, u64)>>,
    began: Instant,
    /// The id of the cluster.
    id: u128,
    /// The leader of each group, or 0.
    pub leaders: Mutex<BTreeMap<u32, u32>>,
    /// The group that serves each shard.
    pub owners: Mutex<Vec<u32>>,
    /// Epoch of the owner's copy, by shard.
    pub epochs: Mutex<Vec<u64>>,
    /// Shards that are still moving to their owner.
    pub awaited: Mutex<BTreeSet<u16>>,
    /// Whether refusals omit the new owner of a shard.
    pub is_terse: AtomicBool,
    /// Whether every query for more than one key is contended.
    pub is_contended: AtomicBool,
    /// The state of the shardmaster.
    pub master: Mutex<Master>,
    /// Version of the routing table.
    pub version: AtomicU64,
    /// All writes that the nodes received.
    pub seen: Mutex<Vec<Seen>>,
    scripts: Mutex<BTreeMap<u32, VecDeque<Act>>>,
    /// The leader that a node names, if it differs from the actual one.
    pub hints: Mutex<BTreeMap<u32, u32>>,
    /// The log time that the nodes report.
    pub log_time: AtomicU64,
    nodes: [Node; 3],
    addresses: Vec<String>,
    slot: AtomicU64,
    /// Number of frames that the nodes received.
    pub frames: AtomicUsize,
    /// Number of streams that clients opened.
    pub streams: AtomicUsize,
    /// Number of stale reads.
    pub stale_reads: AtomicUsize,
    /// The node that loads a snapshot, and refuses stale reads.
    pub loading: Mutex<Option<u32>>,
    /// Number of reads with which clients looked for a leader.
    pub probes: AtomicUsize,
    /// The transactions in progress that each node reports.
    pub transactions: Mutex<BTreeMap<u32, v1::TransactionsResponse>>,
}

/// A cluster of three nodes.
pub struct Fake {
    /// The state that tests read and change.
    pub world: Arc<World>,
    dialer: Option<Dialer>,
    /// Where the nodes run if they listen on sockets.
    runtime: Option<Runtime>,
    clients: AtomicU64,
}

impl Fake {
    /// Starts three nodes in memory, and this number of groups. The first node leads all groups. Every run is
    /// the same if the test's clock is paused.
    pub fn in_memory(groups: u32) -> Fake {
        let world = World::new(
            u128::from_be_bytes([7; 16]),
            groups,
            (1..=3).map(|node| format!("node-{node}:1")).collect(),
        );
        let dialer = Some(Dialer(Arc::new(Memory(world.clone()))));
        Fake { world, dialer, runtime: None, clients: AtomicU64::new(0) }
    }

    /// Starts the same cluster on sockets.
    pub fn start(groups: u32) -> Fake {
        let listeners: Vec<TcpListener> = (0..3).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        // A client that outlives its test may find the next fake at the same port, and must not write to it.
        let id = rand::random();
        let world =
            World::new(id, groups, listeners.iter().map(|l| l.local_addr().unwrap().to_string()).collect());
        let runtime = Some(node::listen(&world, listeners));
        Fake { world, dialer: None, runtime, clients: AtomicU64::new(0) }
    }

    /// The addresses of the nodes.
    pub fn endpoints(&self) -> Vec<String> {
        self.world.addresses.clone()
    }

    /// Returns the options of a new client, with its own seed.
    pub fn options(&self) -> ClientOptions {
        let access = Access { dialer: self.dialer.clone(), ..Access::default() };
        let seed = Some(self.clients.fetch_add(1, Ordering::Relaxed));
        ClientOptions { endpoints: self.endpoints(), access, seed, ..ClientOptions::default() }
    }

    /// Connects a new client.
    pub async fn client(&self) -> Client {
        Client::connect(self.options()).await.unwrap()
    }

    /// Elects a node as the leader of all groups. 0 means no leader.
    pub fn elect(&self, node: u32) {
        self.world.leaders.lock().values_mut().for_each(|leader| *leader = node);
    }

    /// Sets the reactions of a node to its next writes.
    pub fn script(&self, node: u32, acts: &[Act]) {
        self.world.scripts.lock().entry(node).or_default().extend(acts);
    }

    /// Clears all scripts and the recorded writes.
    pub fn forget(&self) {
        self.world.scripts.lock().clear();
        self.world.seen.lock().clear();
    }

    /// Breaks all streams to a node.
    pub fn disconnect(&self, node: u32) {
        self.world.node(node).tasks.lock().abort_all();
    }

    /// Kills a node like `kill -9`.
    pub fn kill(&self, node: u32) {
        self.world.node(node).is_down.store(true, Ordering::Relaxed);
        self.disconnect(node);
    }

    /// Starts a killed node again, in memory.
    pub fn restart(&self, node: u32) {
        self.world.node(node).is_down.store(false, Ordering::Relaxed);
    }

    /// Pauses a node like SIGSTOP: its connections stay open, but it sends nothing.
    pub fn pause(&self, node: u32) {
        self.world.node(node).paused.send_replace(true);
    }

    /// Resumes a paused node.
    pub fn resume(&self, node: u32) {
        self.world.node(node).paused.send_replace(false);
    }

    /// All writes that the nodes received, without acknowledgements.
    pub fn writes(&self) -> Vec<Seen> {
        let seen = self.world.seen.lock();
        seen.iter().filter(|s| s.request.op != Op::Ack).cloned().collect()
    }

    /// Moves a shard with its data to another group.
    pub fn give(&self, shard: u16, to: u32) {
        self.world.owners.lock()[usize::from(shard)] = to;
        self.world.epochs.lock()[usize::from(shard)] += 1;
        self.world.version.fetch_add(1, Ordering::Relaxed);
    }

    /// Moves a shard to another group, where it arrives after a while.
    pub fn give_slowly(&self, shard: u16, to: u32, takes: Duration) {
        self.give(shard, to);
        self.world.awaited.lock().insert(shard);
        let world = self.world.clone();
        tokio::spawn(async move {
            tokio::time::sleep(takes).await;
            world.awaited.lock().remove(&shard);
        });
    }
}

impl Drop for Fake {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// Why a node doesn't serve a shard now.
enum Away {
    /// The group gave it away, to this owner.
    Moved(Option<Owner>),
    Awaiting,
    Refused(v1::Code),
}

type Answers = UnboundedSender<Result<v1::ServerFrame, Status>>;

impl World {
    fn new(id: u128, groups: u32, addresses: Vec<String>) -> Arc<World> {
        let ids: Vec<GroupId> = (1..=groups).map(GroupId).collect();
        let genesis = Genesis::spread(Limits::default(), SHARDS, &ids).unwrap();
        let shards: Vec<ShardId> = (0..SHARDS).map(ShardId).collect();
        Arc::new(World {
            store: Mutex::new(Store::new(Limits::default(), SHARDS, &shards)),
            clock: Mutex::default(),
            began: Instant::now(),
            id,
            leaders: Mutex::new(ids.iter().map(|g| (g.0, 1)).collect()),
            owners: Mutex::new(genesis.owners().iter().map(|g| g.0).collect()),
            epochs: Mutex::new(vec![1; usize::from(SHARDS)]),
            awaited: Mutex::default(),
            is_terse: AtomicBool::new(false),
            is_contended: AtomicBool::new(false),
            master: Mutex::default(),
            version: AtomicU64::new(1),
            seen: Mutex::default(),
            scripts: Mutex::default(),
            hints: Mutex::default(),
            log_time: AtomicU64::new(1),
            nodes: Default::default(),
            addresses,
            slot: AtomicU64::new(1),
            frames: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            stale_reads: AtomicUsize::new(0),
            loading: Mutex::default(),
            probes: AtomicUsize::new(0),
            transactions: Mutex::default(),
        })
    }

    fn node(&self, id: u32) -> &Node {
        &self.nodes[id as usize - 1]
    }

    fn hello(&self, node: u32) -> v1::Hello {
        v1::Hello {
            node,
            cluster: Bytes::copy_from_slice(&self.id.to_be_bytes()),
            routing: Some(self.routing(node)),
            key_bytes_max: 0,
            value_bytes_max: 0,
            mirror: None,
        }
    }

    fn routing(&self, node: u32) -> v1::Routing {
        let members =
            || (1..).zip(&self.addresses).map(|(node, a)| v1::Member { node, client_address: a.clone() });
        let group = |id: u32| v1::Group {
            id,
            generation: 1,
            members: members().collect(),
            leader: self.believed(node, id),
        };
        let ids: Vec<u32> = self.leaders.lock().keys().copied().collect();
        v1::Routing {
            version: self.version.load(Ordering::Relaxed),
            shards: u32::from(SHARDS),
            groups: ids.into_iter().map(group).collect(),
            owners: self.owners.lock().clone(),
            epochs: self.epochs.lock().clone(),
            config: 1,
        }
    }

    fn believed(&self, node: u32, group: u32) -> u32 {
        let truth = self.leaders.lock().get(&group).copied().unwrap_or(0);
        self.hints.lock().get(&node).copied().unwrap_or(truth)
    }

    fn frame(
        self: &Arc<Self>,
        node: u32,
        frame: v1::ClientFrame,
        answers: &Answers,
    ) -> std::ops::ControlFlow<()> {
        let mut out = Vec::new();
        for call in frame.calls {
            match call.kind {
                Some(v1::call::Kind::Write(bytes)) => {
                    let request: Write = codec::decode(&bytes).unwrap();
                    self.seen.lock().push(Seen { node, request, bytes: bytes.clone() });
                    let next = self.scripts.lock().get_mut(&node).and_then(VecDeque::pop_front);
                    match next.unwrap_or(Act::Serve) {
                        Act::Serve => out.push(self.serve(node, call.group, call.id, &bytes)),
                        Act::Lose => {}
                        Act::ExecuteOnly => {
                            self.apply(&bytes);
                        }
                        Act::ExecuteAndBreak => {
                            self.apply(&bytes);
                            return std::ops::ControlFlow::Break(());
                        }
                        Act::AnswerTwice => {
                            let answer = self.serve(node, call.group, call.id, &bytes);
                            out.extend([answer.clone(), answer]);
                        }
                        Act::AnswerAfter(delay) => {
                            self.send_after(delay, node, answers, reply(call.id, &self.apply(&bytes)));
                        }
                        Act::GiveWayAfter(delay, conflict) => {
                            let refused = reply(call.id, &Reply::Refused(Refusal::Conflict(conflict)));
                            self.send_after(delay, node, answers, refused);
                        }
                        Act::Refuse(code) => out.push(self.refuse(node, call.group, call.id, code, false)),
                        Act::ThrottleAfter(delay) => {
                            let mut answer = self.refuse(node, call.group, call.id, v1::Code::Busy, false);
                            if let Some(v1::answer::Result::Refusal(refusal)) = &mut answer.result {
                                refusal.retry_after_ms = 10;
                            }
                            self.send_after(delay, node, answers, answer);
                        }
                        Act::GiveWay(conflict) => {
                            out.push(reply(call.id, &Reply::Refused(Refusal::Conflict(conflict))));
                        }
                        Act::RefuseUnknown(code) => {
                            out.push(self.refuse(node, call.group, call.id, code, true))
                        }
                    }
                }
                Some(v1::call::Kind::Read(bytes)) => {
                    self.probes.fetch_add(usize::from(call.id >> 63 == 1), Ordering::Relaxed);
                    out.push(self.read(node, call.group, call.id, call.consistency, &bytes));
                }
                None => panic!("a call of no kind"),
            }
        }
        self.send(answers, out);
        std::ops::ControlFlow::Continue(())
    }

    fn send(&self, to: &Answers, answers: Vec<v1::Answer>) {
        if !answers.is_empty() {
            let log_time = self.log_time.load(Ordering::Relaxed);
            let _sent = to.send(Ok(v1::ServerFrame {
                answers,
                log_time,
                hello: None,
                routing: None,
                other_calls: Some(0),
            }));
        }
    }

    fn send_after(self: &Arc<Self>, delay: Duration, node: u32, to: &Answers, answer: v1::Answer) {
        let world = self.clone();
        let later = to.clone();
        self.node(node).tasks.lock().spawn(async move {
            tokio::time::sleep(delay).await;
            world.send(&later, vec![answer]);
        });
    }

    /// The owner of a shard, as reported by a group that had it before.
    fn owner(&self, shard: ShardId) -> Option<Owner> {
        let at = usize::from(shard.0);
        (!self.is_terse.load(Ordering::Relaxed)).then(|| Owner {
            group: GroupRef { group: GroupId(self.owners.lock()[at]), generation: Generation(1) },
            epoch: Epoch(self.epochs.lock()[at]),
        })
    }

    fn serve(&self, node: u32, group: u32, id: u64, bytes: &Bytes) -> v1::Answer {
        let request: Write = codec::decode(bytes).unwrap();
        match self.turn_away(node, group, request.shard, false) {
            None => reply(id, &self.apply(bytes)),
            Some(Away::Moved(owner)) => reply(id, &Reply::Refused(Refusal::WrongGroup { owner })),
            Some(Away::Awaiting) => reply(id, &Reply::Refused(Refusal::Awaiting)),
            Some(Away::Refused(code)) => self.refuse(node, self.owner_of(request.shard), id, code, false),
        }
    }

    fn read(&self, node: u32, group: u32, id: u64, consistency: i32, bytes: &Bytes) -> v1::Answer {
        let query: Query = codec::decode(bytes).unwrap();
        let shard = match &query {
            Query::Get { shard, .. } | Query::Ttl { shard, .. } => *shard,
            Query::Keys(keys) | Query::KeysAndRevisions(keys, _) => {
                self.first_foreign(group, keys.iter().map(|(shard, _)| *shard))
            }
            Query::Scan { shards, .. } | Query::ScanTtls { shards, .. } => {
                self.first_foreign(group, shards.iter().map(|cursor| cursor.shard))
            }
            Query::Range(range) => self.first_foreign(group, range.source.shards().iter().copied()),
            Query::Changed(changed) => {
                self.first_foreign(group, changed.revisions.iter().map(|(shard, _)| *shard))
            }
            Query::Pull { .. }
            | Query::Duties
            | Query::Copies
            | Query::TxnDuties
            | Query::Txns
            | Query::Activity
            | Query::Mirror(_)
            | Query::QuotaCounters
            | Query::QuotaCountersAndRounds
            | Query::Usage(_)
            | Query::Accounts
            | Query::Changes { .. }
            | Query::SharedChanges { .. }
            | Query::States { .. }
            | Query::State { .. }
            | Query::ClusterSnapshotCount
            | Query::InClusterSnapshot(..) => {
                panic!("clients may not send this query: {query:?}")
            }
        };
        let stale = consistency == v1::Consistency::Stale as i32;
        self.stale_reads.fetch_add(usize::from(stale), Ordering::Relaxed);
        let has_several_keys = matches!(&query, Query::Keys(keys) if keys.len() > 1);
        let answer = match self.turn_away(node, group, shard, stale) {
            None if has_several_keys && self.is_contended.load(Ordering::Relaxed) => {
                query::Answer::Keys(query::KeysAnswer::Contended)
            }
            None => {
                self.pass();
                self.store.lock().query(&query)
            }
            Some(Away::Moved(owner)) => query::Answer::WrongGroup { shard, owner },
            Some(Away::Awaiting) => query::Answer::Awaiting { shard },
            Some(Away::Refused(code)) => return self.refuse(node, self.owner_of(shard), id, code, false),
        };
        v1::Answer { id, result: Some(v1::answer::Result::Found(codec::encode(&answer).into())) }
    }

    /// The first shard that a group doesn't own, or else the first of all.
    fn first_foreign(&self, group: u32, shards: impl Iterator<Item = ShardId>) -> ShardId {
        shards.min_by_key(|shard| self.owner_of(*shard) == group).expect("a query names a shard")
    }

    fn owner_of(&self, shard: ShardId) -> u32 {
        self.owners.lock()[usize::from(shard.0)]
    }

    fn turn_away(&self, node: u32, group: u32, shard: ShardId, stale: bool) -> Option<Away> {
        let leads = self.leaders.lock().get(&group) == Some(&node);
        let serves = self.owner_of(shard) == group;
        match self.believed(node, group) {
            _ if leads && !serves => Some(Away::Moved(self.owner(shard))),
            _ if leads && self.awaited.lock().contains(&shard.0) => Some(Away::Awaiting),
            _ if !serves => Some(Away::Refused(v1::Code::WrongGroup)),
            _ if leads || stale && *self.loading.lock() != Some(node) => None,
            0 => Some(Away::Refused(v1::Code::NoLeader)),
            _ => Some(Away::Refused(v1::Code::NotLeader)),
        }
    }

    fn refuse(&self, node: u32, group: u32, id: u64, code: v1::Code, unknown: bool) -> v1::Answer {
        let leader = self.believed(node, group);
        let address = leader.checked_sub(1).map(|index| self.addresses[index as usize].clone());
        let outcome = if unknown { v1::Outcome::Unknown } else { v1::Outcome::NotExecuted };
        let refusal = v1::Refusal {
            code: code.into(),
            message: format!("{code:?}"),
            leader,
            leader_address: address.unwrap_or_default(),
            group,
            outcome: outcome.into(),
            ..v1::Refusal::default()
        };
        v1::Answer { id, result: Some(v1::answer::Result::Refusal(refusal)) }
    }

    fn apply(&self, bytes: &Bytes) -> Reply {
        let request: Write = codec::decode(bytes).unwrap();
        if request.op.formats() >= Formats::EXPIRY {
            self.clock.lock().get_or_insert_default();
        }
        self.pass();
        let mut batch = BatchBuilder::default();
        batch.push(bytes);
        batch.need(request.op.formats());
        self.apply_batch(batch).pop().unwrap().1
    }

    /// Lets the time of the store go on until now, with a batch every second, like the leader of a group.
    fn pass(&self) {
        let now_us = u64::try_from(self.began.elapsed().as_micros()).unwrap();
        while self.clock.lock().as_ref().is_some_and(|(_, read_us)| *read_us < now_us) {
            if let Some((_, read_us)) = &mut *self.clock.lock() {
                *read_us = now_us.min(*read_us + 1_000_000);
            }
            self.apply_batch(BatchBuilder::default());
        }
    }

    fn apply_batch(&self, mut batch: BatchBuilder) -> Vec<(RequestId, Reply)> {
        if let Some((clock, read_us)) = &mut *self.clock.lock() {
            let ballot = Ballot { round: 1, node: NodeId(1) };
            batch.tick(clock.read(ballot, MonotonicTime(*read_us)));
        }
        let time = LogTime(self.log_time.load(Ordering::Relaxed));
        let mut replies = Vec::new();
        let slot = Slot(self.slot.fetch_add(1, Ordering::Relaxed));
        self.store.lock().apply(slot, &batch.finish(time), &mut replies);
        replies
    }
}

fn reply(id: u64, reply: &Reply) -> v1::Answer {
    v1::Answer { id, result: Some(v1::answer::Result::Reply(codec::encode(reply).into())) }
}

/// The sequence numbers of these writes.
pub fn sequences(seen: &[Seen]) -> Vec<Sequence> {
    seen.iter().map(|s| s.request.sequence).collect()
}

/// Returns a key in this shard.
pub fn key_of(shard: u16) -> Vec<u8> {
    let keys = (0..).map(|n: u32| format!("key-{n}").into_bytes());
    keys.into_iter().find(|key| shard_of(key, SHARDS) == ShardId(shard)).unwrap()
}
