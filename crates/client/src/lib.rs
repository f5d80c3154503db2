//! The client library of Synod. Programs use it through the crate `synod`, whose front page introduces it.
//!
//! # What happens to a call
//!
//! All callers of a [`Client`] and its clones share one long-lived stream per node. Calls that are made at
//! the same time are sent in one frame, so the cost per call falls with the number of callers.
//!
//! The client sends a call to the leader of the group that serves its key, and retries it until
//! [`ClientOptions::timeout`]. Every retry sends the same bytes:
//!
//! - After a redirect or a broken stream, the client retries at once.
//! - After a refusal, it retries with exponential backoff and jitter. Retries to a busy or slow group
//!   also wait for a retry budget, which successful calls refill.
//! - When a node doesn't respond for half a second ([`ClientOptions::silence`]), the client looks for the
//!   current leader and sends the call there.
//!
//! While a group has no leader, its calls wait in a queue, and the client sends small probes to the members
//! to find the new leader.
//!
//! # Exactly once
//!
//! Each client has a session. A write carries the session's id and a sequence number. The shard keeps the
//! reply until the session acknowledges it, so a retried write gets the stored reply and isn't executed
//! again.
//!
//! [`Error::outcome`] tells whether a failed write took effect, over all its attempts. It is
//! [`Outcome::NotExecuted`] only if every attempt was refused. Dropping the future of a write abandons the
//! write: it may still take effect until the session's next write to the same shard.
//!
//! # While shards move
//!
//! Each shard has an epoch that grows with each move. When a group has given a shard away, it names the new
//! owner, and the client sends the call there at once. When a group is still receiving a shard, the client
//! retries a few milliseconds later. Outdated owners, with a lower epoch, are ignored.
//! [`Client::shardmaster`] requests moves and reports their progress.

mod access;
mod admin;
mod attempt;
mod background;
mod backoff;
mod boot_time;
mod borrowed;
mod call;
mod client;
mod contention;
mod engine;
mod error;
mod expiry;
mod extra_time;
mod json;
mod link_channels;
mod metadata;
mod monitor;
mod options;
mod read_keys;
mod results;
mod retry;
mod retry_budget;
mod routing;
mod shardmaster;
mod snapshot;
mod stream;
mod survey;
mod trace;
mod transaction;
mod watch;
mod watch_channels;

pub use access::{Access, Authorized, Bearer, Dialer, Identity, Tls, Token};
#[doc(hidden)]
pub use access::{probe, take_over_client_faults};
pub use admin::{admin, shardmaster};
pub use attempt::Attempt;
pub use base::ids::{ClientId, Generation, GroupId, LogTime, NodeId, Sequence};
#[doc(hidden)]
pub use boot_time::BootTime;
pub use borrowed::BorrowedSession;
pub use client::{Cache, Claim, ClaimOptions, Client, Scan, Tx, TxScan, connect};
pub use contention::Contention;
pub use error::{Cause, Error, ErrorKind, Outcome, Result, StorageLimit};
pub use expiry::{Deadline, KeyExpiry, Ttl};
pub use extra_time::resolve_throttled_writes;
#[doc(hidden)]
pub use extra_time::resolve_writes;
pub use options::{ClientOptions, Consistency};
pub use read_keys::{KeyParts, KeyState, KeysRead};
pub use results::{Entry, Number, Versioned, Written};
pub use retry::retry;
#[doc(hidden)]
pub use retry_budget::RetryBudget;
pub use routing::{Group, Location, Member, Routing};
#[doc(hidden)]
pub use shardmaster::FirstLayout;
pub use shardmaster::Shardmaster;
#[doc(hidden)]
pub use snapshot::MirrorCalls;
pub use snapshot::{
    Backup, BackupFileError, BackupReader, BackupWriter, Restore, Snapshot, SnapshotOptions, SnapshotScan,
};
#[doc(hidden)]
pub use survey::Survey;
pub use tonic::Status;
pub use trace::traced;
#[doc(hidden)]
pub use transaction::is_guarded;
pub use transaction::{NumberCompare, Transaction, Txn};
pub use types::backup::{Header as BackupHeader, Part as BackupPart, Position as BackupPosition};
pub use types::cluster_snapshot::{ClusterSnapshotId, Entry as SnapshotEntry};
pub use types::command::ShardId;
pub use types::ids::{ConfigNum, Epoch, GroupRef};
pub use types::query::WatchedKeys;
pub use types::txn::Compare;
pub use types::txn::{FirstCondition as Condition, Relation, TxnError, TxnOp, TxnReply, TxnResult};
pub use watch::{Watch, WatchCursor, WatchEvent, WatchFrom, WatchKind, WatchOptions};
pub use wire::channel::{Carry, Channel, Dial, Timeouts};
pub use wire::traceparent::TraceParent;
