//! The decoded answers of nodes.

use base::ids::NodeId;
use types::command::Reply;
use types::ids::Owner;
use types::query::Answer;
use wire::v1::Code;

use crate::error::StorageLimit;

/// The answer to one attempt.
#[derive(Debug)]
pub(crate) enum Response {
    /// Reply to a write, from the log.
    Reply(Reply),
    /// Answer to a read, from the state.
    Found(Answer),
    /// The node refused the request. The engine handles this; callers never get it.
    Refused(Box<Refused>),
    /// The group that the caller named is gone, or doesn't serve the shards.
    Elsewhere,
    /// An answer that this client can't decode.
    Malformed,
}

/// The refusal of a node.
#[derive(Clone, Debug)]
pub(crate) struct Refused {
    pub(crate) code: Code,
    pub(crate) message: String,
    /// The leader that the node names, with its address.
    pub(crate) leader: Option<(NodeId, String)>,
    /// For `WrongGroup`: the owner of the shard, with epoch 0 if the epoch is unknown.
    pub(crate) owner: Option<Owner>,
    /// Whether the attempt may be executed in spite of the refusal.
    pub(crate) unknown: bool,
    /// For `TooLarge`: whether a node has no memory for more data.
    pub(crate) state_full: bool,
    /// For `TooLarge` and `Busy`: the tenant whose limit is the cause, or nothing.
    pub(crate) tenant: String,
    /// For `TooLarge`: the limit that this tenant has reached, if the node names it.
    pub(crate) limit: Option<StorageLimit>,
    /// For `Busy`: the pause for a tenant above its rate, otherwise 0.
    pub(crate) retry_after_ms: u32,
}
