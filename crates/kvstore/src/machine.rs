//! The state machine of any group: the shardmaster for group 0, a store for every other group. The same nodes
//! host both kinds, and write them to the same log.

mod concerns;

use std::collections::BTreeMap;
use std::ops::Range;

use paxos::codec;
use paxos::ids::{GroupId, LogTime, Sequence, Slot};
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::{Page, RequestId, RestoreError, StateMachine};
use shardmaster::ids::{SHARDMASTER, ShardId};
use shardmaster::master::Master;

use crate::entry::GroupRequest;
use crate::session::Head;
use crate::store::Store;
use crate::txn::{Attempt, TxnDuty};
use crate::{command, extensions, query};

/// The replicated state of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Machine {
    /// The shardmaster, for group 0.
    Master(Box<Master>),
    /// A store, for a group that serves shards.
    Store(Box<Store>),
}

/// The reply to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// From the shardmaster.
    Master(shardmaster::command::Reply),
    /// From a store.
    Store(command::Reply),
}

/// A read of the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// For the shardmaster.
    Master(shardmaster::query::Query),
    /// For a store.
    Store(query::Query),
    /// A client's query for a store on this node. If the value is large, the answer contains only its size,
    /// so that the client's request can wait until there is room for the value.
    SizeLimited(query::Query),
    /// A query that takes long, which another thread answers. For a large value, this is the second query.
    Large(query::Query),
    /// A query for a store on this node, from its leader: the sizes of the votes that an attempt has received.
    ReadSoFar(Attempt),
    /// A query for a store on this node: the numbers of transactions in these attempts.
    BundleSizes(Vec<Attempt>),
    /// A query for a store on this node: which changes its changelogs contain.
    Changelogs,
    /// A query for a store on this node: what the session table knows about a request in the log.
    StoredReply(LoggedRequest),
}

/// The fields by which the session table recognizes a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoggedRequest {
    /// The shard that stores the reply.
    pub shard: ShardId,
    /// The client and its sequence number.
    pub id: RequestId,
    /// The client's stamp.
    pub sent_at: LogTime,
    /// The hash that all attempts of the request share.
    pub hash: u64,
}

/// The answer to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// From the shardmaster.
    Master(shardmaster::query::Answer),
    /// From a store.
    Store(query::Answer),
    /// To [`Query::SizeLimited`] if the value is large. It can be read with [`Query::Large`].
    Large {
        /// The query.
        query: query::Query,
        /// Size of the value, in bytes.
        bytes: usize,
    },
    /// To [`Query::ReadSoFar`]: the size of the values from each participant, in bytes.
    ReadSoFar(BTreeMap<ShardId, u64>),
    /// To [`Query::BundleSizes`]. Decided attempts have 0.
    BundleSizes(Vec<usize>),
    /// To [`Query::Changelogs`]: for each shard with recorded changes, the version before the first of them and that of
    /// the last.
    Changelogs(Vec<(ShardId, Range<u64>)>),
    /// To [`Query::StoredReply`]: the reply that a retry would get, or `None` if the retry would be executed.
    StoredReply(Option<command::Reply>),
}

/// The id of a request between groups, which matches its reply, and the formats that a release must support
/// to read the request. `None` if the bytes aren't such a request.
pub fn about_request(group: GroupId, request: &[u8]) -> Option<(RequestId, Formats)> {
    match group {
        SHARDMASTER => {
            let request = shardmaster::command::Request::decode(request).ok()?;
            Some((request.id, request.command.formats()))
        }
        _ => GroupRequest::decode(request).ok().map(|request| (request.id(), request.formats())),
    }
}

impl Query {
    /// Whether a follower with the same slots gives the leader's answer. The time to live of a key depends on the leader's
    /// clock, and replicas may differ in their pins and in their lists of removals.
    pub fn is_for_followers(&self) -> bool {
        match self {
            Query::Store(query::Query::Range(range)) | Query::SizeLimited(query::Query::Range(range)) => {
                !matches!(range.source, query::Source::Pin { .. })
            }
            Query::Store(query) | Query::SizeLimited(query) => {
                matches!(query, query::Query::Get { .. } | query::Query::Scan { .. })
            }
            _ => false,
        }
    }

    /// Encodes the query for another node.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Query::Master(query) => codec::encode(query),
            Query::Store(query) => codec::encode(query),
            // These queries are never sent to another node.
            Query::SizeLimited(_)
            | Query::Large(_)
            | Query::ReadSoFar(_)
            | Query::BundleSizes(_)
            | Query::Changelogs
            | Query::StoredReply(_) => Vec::new(),
        }
    }

    /// Decodes a query to this group, encoded by [`Query::encode`]. `None` for any other bytes.
    pub fn decode(group: GroupId, bytes: &[u8]) -> Option<Query> {
        match group {
            SHARDMASTER => codec::decode(bytes).ok().map(Query::Master),
            _ => codec::decode(bytes).ok().map(Query::Store),
        }
    }
}

impl Reply {
    /// Encodes the reply for another node.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Reply::Master(reply) => codec::encode(reply),
            Reply::Store(reply) => codec::encode(reply),
        }
    }

    /// Decodes a reply of this group, encoded by [`Reply::encode`]. `None` for any other bytes.
    pub fn decode(group: GroupId, bytes: &[u8]) -> Option<Reply> {
        match group {
            SHARDMASTER => codec::decode(bytes).ok().map(Reply::Master),
            _ => codec::decode(bytes).ok().map(Reply::Store),
        }
    }
}

impl Answer {
    /// Encodes the answer for another node.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Answer::Master(answer) => codec::encode(answer),
            Answer::Store(answer) => codec::encode(answer),
            Answer::Large { .. }
            | Answer::ReadSoFar(_)
            | Answer::BundleSizes(_)
            | Answer::Changelogs(_)
            | Answer::StoredReply(_) => Vec::new(),
        }
    }

    /// Decodes an answer of this group, encoded by [`Answer::encode`]. `None` for any other bytes.
    pub fn decode(group: GroupId, bytes: &[u8]) -> Option<Answer> {
        match group {
            SHARDMASTER => codec::decode(bytes).ok().map(Answer::Master),
            _ => codec::decode(bytes).ok().map(Answer::Store),
        }
    }
}

impl Machine {
    /// The store, unless this is the shardmaster.
    pub fn store(&self) -> Option<&Store> {
        match self {
            Machine::Store(store) => Some(store),
            Machine::Master(_) => None,
        }
    }

    fn store_mut(&mut self) -> Option<&mut Store> {
        match self {
            Machine::Store(store) => Some(store),
            Machine::Master(_) => None,
        }
    }

    /// The shardmaster, unless this is a store.
    pub fn master(&self) -> Option<&Master> {
        match self {
            Machine::Master(master) => Some(master),
            Machine::Store(_) => None,
        }
    }
}

fn stored_reply(store: &Store, request: &LoggedRequest) -> Option<command::Reply> {
    let LoggedRequest { shard, id: RequestId { client, sequence }, sent_at, hash } = *request;
    let head = Head { client, sequence, ack_through: Sequence(0), sent_at, request_hash: hash };
    match store.shard(shard) {
        Ok(shard) => shard.sessions().check(&head, false, &store.context(store.limits())),
        Err(not_serving) => Some(command::Reply::Refused(not_serving.refusal())),
    }
}

impl StateMachine for Machine {
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;
    type Due = TxnDuty;

    fn apply(&mut self, slot: Slot, batch: &[u8], replies: &mut Vec<(RequestId, Reply)>) {
        match self {
            Machine::Master(master) => {
                let mut own = Vec::new();
                master.apply(slot, batch, &mut own);
                replies.extend(own.into_iter().map(|(id, reply)| (id, Reply::Master(reply))));
            }
            Machine::Store(store) => {
                store.apply_each(batch, |id, reply| replies.push((id, Reply::Store(reply))));
            }
        }
    }

    fn query(&self, query: &Query) -> Answer {
        match (self, query) {
            (Machine::Master(master), Query::Master(query)) => Answer::Master(master.query(query)),
            (Machine::Store(store), Query::Store(query) | Query::Large(query)) => {
                Answer::Store(store.query_visible(query))
            }
            (Machine::Store(store), Query::SizeLimited(query)) => match store.query_size_limited(query) {
                Ok(answer) => Answer::Store(answer),
                Err(bytes) => Answer::Large { query: query.clone(), bytes },
            },
            (Machine::Store(store), Query::ReadSoFar(attempt)) => {
                Answer::ReadSoFar(store.read_so_far(attempt))
            }
            (Machine::Store(store), Query::BundleSizes(attempts)) => {
                Answer::BundleSizes(attempts.iter().map(|attempt| store.bundled(attempt).len()).collect())
            }
            (Machine::Store(store), Query::Changelogs) => {
                Answer::Changelogs(extensions::changelog_spans(store))
            }
            (Machine::Store(store), Query::StoredReply(request)) => {
                Answer::StoredReply(stored_reply(store, request))
            }
            // A query names its group, so the following combinations don't occur.
            (
                Machine::Master(_),
                Query::Store(_)
                | Query::SizeLimited(_)
                | Query::Large(_)
                | Query::ReadSoFar(_)
                | Query::BundleSizes(_)
                | Query::Changelogs
                | Query::StoredReply(_),
            ) => Answer::Store(query::Answer::Invalid),
            (Machine::Store(_), Query::Master(_)) => Answer::Store(query::Answer::Invalid),
        }
    }

    fn log_time(&self) -> LogTime {
        match self {
            Machine::Master(master) => master.log_time(),
            Machine::Store(store) => store.log_time(),
        }
    }

    fn state_hash(&self) -> u128 {
        match self {
            Machine::Master(master) => master.state_hash(),
            Machine::Store(store) => store.state_hash(),
        }
    }

    fn state_bytes(&self) -> u64 {
        match self {
            Machine::Master(master) => master.state_bytes(),
            Machine::Store(store) => store.state_bytes(),
        }
    }

    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
        match self {
            Machine::Master(master) => master.pages(),
            Machine::Store(store) => store.pages(),
        }
    }

    fn restore(self, pages: &mut dyn Iterator<Item = Page>) -> Result<Machine, RestoreError> {
        match self {
            Machine::Master(master) => Ok(Machine::Master(Box::new(master.restore(pages)?))),
            Machine::Store(store) => Ok(Machine::Store(Box::new(store.restore(pages)?))),
        }
    }
}
