//! Clients with sessions. The sequence, time stamp and acknowledgement of a request are fixed at its first
//! attempt.

use std::collections::{BTreeMap, BTreeSet};

use kvstore::command::{Op, Refusal, Reply, Request, ShardId};
use kvstore::key::shard_of;
use kvstore::query::{Query, ShardCursor};
use paxos::ids::{ClientId, LogTime, Sequence};
use paxos::rsm::state_machine::RequestId;
use shardmaster::ids::GroupRef;

use crate::shard::text;
use crate::shard::trace::{Fact, Line};

/// A request, as its client sees it.
#[derive(Clone, Debug)]
pub struct Call {
    /// The request.
    pub request: Request,
    /// Number of times that the client has sent it.
    pub attempts: u32,
    /// The latest reply. A retry discards a refusal that isn't final.
    pub reply: Option<Reply>,
}

/// A client's session.
#[derive(Debug, Default)]
struct Client {
    /// All requests, by sequence.
    calls: BTreeMap<u64, Call>,
    /// The requests without a final answer.
    open: BTreeSet<u64>,
    /// The highest log time in an answer.
    newest_log_time: LogTime,
}

/// All clients of a world.
#[derive(Debug, Default)]
pub(super) struct Clients {
    all: BTreeMap<ClientId, Client>,
    /// Requests without an answer yet, and the group whose leader is to answer each.
    waiting: BTreeSet<(GroupRef, ClientId, Sequence)>,
    /// The clients whose next reply will be lost.
    pub(super) losing: BTreeSet<ClientId>,
}

impl Clients {
    /// Creates a client's next request. A new client takes its first time stamp from the clock.
    pub(super) fn request(&mut self, id: ClientId, op: Op, shards: u16, now: LogTime) -> Request {
        let client =
            self.all.entry(id).or_insert_with(|| Client { newest_log_time: now, ..Client::default() });
        let sequence = client.calls.len() as u64 + 1;
        let first_key = match &op {
            Op::Txn(txn) => txn.first_key(),
            op => op.key(),
        };
        let shard = first_key.map_or(ShardId(0), |key| shard_of(key, shards));
        let oldest = client.open.iter().find(|open| client.calls[open].request.shard == shard);
        let request = Request {
            client: id,
            sequence: Sequence(sequence),
            ack_through: Sequence(oldest.copied().unwrap_or(sequence) - 1),
            sent_at: client.newest_log_time,
            shard,
            op,
        };
        client.open.insert(sequence);
        client.calls.insert(sequence, Call { request: request.clone(), attempts: 0, reply: None });
        request
    }

    /// Returns a request as it was first sent; the last one if no sequence is given.
    pub(super) fn asked(&self, id: ClientId, sequence: Option<Sequence>) -> Option<Request> {
        let calls = &self.all.get(&id)?.calls;
        let sequence = sequence.unwrap_or(Sequence(calls.len() as u64));
        calls.get(&sequence.0).map(|call| call.request.clone())
    }

    /// Returns the calls of each client, oldest first.
    pub(super) fn calls(&self) -> BTreeMap<ClientId, Vec<&Call>> {
        self.all.iter().map(|(id, client)| (*id, client.calls.values().collect())).collect()
    }

    fn call(&mut self, request: &Request) -> Option<&mut Call> {
        self.all.get_mut(&request.client)?.calls.get_mut(&request.sequence.0)
    }

    /// A client sends a request, new or again.
    pub(super) fn on_attempt(&mut self, request: &Request) {
        if let Some(call) = self.call(request) {
            call.attempts += 1;
            call.reply.take_if(|reply| !is_final(reply));
        }
    }

    /// Returns all requests without a final answer, oldest first.
    pub(super) fn open(&self) -> Vec<Request> {
        let open =
            |client: &Client| client.open.iter().map(|open| client.calls[open].request.clone()).collect();
        let mut open: Vec<Request> = self.all.values().flat_map::<Vec<Request>, _>(open).collect();
        open.sort_by_key(|request| (request.sent_at, request.client, request.sequence));
        open
    }

    /// A client gives up all its open requests. Its next request acknowledges them.
    pub(super) fn give_up(&mut self, id: ClientId) {
        if let Some(client) = self.all.get_mut(&id) {
            client.open.clear();
        }
        self.waiting.retain(|(_, client, _)| *client != id);
    }

    /// A client waits for an answer from the leader of a group.
    pub(super) fn wait(&mut self, at: GroupRef, id: RequestId) {
        self.waiting.insert((at, id.client, id.sequence));
    }

    /// Whether a client waits for this answer.
    pub(super) fn waits(&self, at: GroupRef, id: RequestId) -> bool {
        self.waiting.contains(&(at, id.client, id.sequence))
    }

    /// A client stops waiting. Returns whether it waited.
    pub(super) fn stop_waiting(&mut self, at: GroupRef, id: RequestId) -> bool {
        self.waiting.remove(&(at, id.client, id.sequence))
    }

    /// The leader of a group is gone. Returns the requests that waited for its answer.
    pub(super) fn lose_leader(&mut self, at: GroupRef) -> Vec<(ClientId, Sequence)> {
        let lost = self.waiting.extract_if(.., |(group, ..)| *group == at);
        lost.map(|(_, client, sequence)| (client, sequence)).collect()
    }

    /// A client gets an answer that a group gave at a log time.
    pub(super) fn on_answer(&mut self, request: &Request, reply: &Reply, log_time: LogTime) {
        let client = self.all.entry(request.client).or_default();
        client.newest_log_time = client.newest_log_time.max(log_time);
        if is_final(reply) {
            client.open.remove(&request.sequence.0);
        }
        if let Some(call) = self.call(request) {
            call.reply = Some(reply.clone());
        }
    }
}

/// Whether the client won't repeat the request after this answer.
fn is_final(reply: &Reply) -> bool {
    let Reply::Refused(refusal) = reply else { return true };
    match refusal {
        Refusal::Busy(_)
        | Refusal::WrongGroup { .. }
        | Refusal::Awaiting
        | Refusal::Conflict(_)
        | Refusal::FromTheFuture => false,
        Refusal::AlreadyAcknowledged
        | Refusal::SessionExpired
        | Refusal::SequenceReused
        | Refusal::Invalid => true,
        Refusal::Quota(refusal) => refusal.reason.is_full(),
        // Scripts put no room into their batches.
        Refusal::NoRoom(_) => false,
    }
}

/// A read of a client.
#[derive(Clone, Debug)]
pub(super) struct Reading {
    pub(super) shard: ShardId,
    pub(super) query: Query,
    /// Its words in traces.
    words: String,
}

impl Reading {
    /// Reads a key.
    pub(super) fn key(key: Vec<u8>, shards: u16) -> Reading {
        let shard = shard_of(&key, shards);
        let words = text::full_key(&key, shards);
        Reading { shard, query: Query::Get { shard, key }, words }
    }

    /// Reads all pairs of a shard.
    pub(super) fn scan(shard: ShardId) -> Reading {
        let shards = vec![ShardCursor { shard, after: None }];
        let query = Query::Scan { shards, prefix: Vec::new(), limit: 1_000, keys_only: false };
        Reading { shard, query, words: format!("scan of {shard}") }
    }

    /// Returns the line that reports the result of the read at a group.
    pub(super) fn line(&self, at: GroupRef, result: &str) -> Line {
        let text = format!("{} {}: {result}", text::group(at), self.words);
        if matches!(self.query, Query::Get { .. }) { Fact::Read.line(text) } else { text.into() }
    }
}
