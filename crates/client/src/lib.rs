//! The client library of Synod, a sharded, replicated key-value store.
//!
//! A [`Client`] reads and writes keys, scans them by prefix, and runs transactions. All operations are
//! linearizable by default, and each write is executed at most once, even when the client retries it.
//!
//! ```no_run
//! use client::{Client, ClientOptions, Consistency, ScanOptions};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), client::Error> {
//!     let endpoints = vec!["127.0.0.1:7101".to_string()];
//!     let client = Client::connect(ClientOptions { endpoints, ..ClientOptions::default() }).await?;
//!
//!     client.put(b"fruit/apple", b"red").await?;
//!     client.append(b"fruit/apple", b" or green").await?;
//!     println!("{} sold", client.incr(b"sold", 3).await?.value);
//!     let apple = client.get(b"fruit/apple", Consistency::Lease).await?;
//!     assert_eq!(apple.map(|found| found.value), Some(b"red or green".to_vec()));
//!
//!     let mut scan = client.scan(b"fruit/", ScanOptions::default());
//!     while let Some(pairs) = scan.next_page().await? {
//!         pairs.iter().for_each(|pair| println!("{}", String::from_utf8_lossy(&pair.key)));
//!     }
//!     client.close().await;
//!     Ok(())
//! }
//! ```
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
//!
//! # Transactions
//!
//! A [`Transaction`] reads and changes up to 4,096 keys atomically, on any shards:
//!
//! ```no_run
//! # async fn example(client: client::Client) -> Result<(), client::Error> {
//! use client::Transaction;
//! let buy = Transaction::new()
//!     .when_value(b"seat/12a", b"free")
//!     .put(b"seat/12a", b"ann")
//!     .incr(b"sold", 1)
//!     .otherwise()
//!     .get(b"seat/12a");
//! let reply = client.transact(buy).await?;
//! println!("{}", if reply.held { "yours" } else { "taken" });
//! # Ok(())
//! # }
//! ```
//!
//! A transaction is a write like any other: it is retried with the same bytes and executed at most once. An
//! attempt that conflicts with another transaction has no effect and is retried after a short random delay.
//! The transaction keeps its age over all attempts, and older transactions win, so it can't starve.
//!
//! Conditions compare values byte by byte; [`Client::transact_if`] compares numbers. [`Client::multi_get`],
//! [`Client::multi_put`] and [`Client::swap`] are atomic too.
//!
//! # Watching keys
//!
//! [`Client::watch`] reports each change of a key, or of all keys with a prefix, also over broken connections, leader
//! changes and moves of shards.
//!
//! # Locks and elections
//!
//! [`Client::lock`] takes a lock that ends by itself if its holder vanishes, and [`Client::campaign`] elects one of
//! several programs. Both return a [`Claim`], which is renewed in the background. Its [token](Claim::token) grows with
//! each holder, so that others can refuse a holder that was paused.
//!
//! # Snapshots and backups
//!
//! Each page of a [`Scan`] is atomic per shard, but the scan as a whole isn't. [`Client::snapshot`] reads all keys as
//! they were at one moment. A [`Backup`] is a snapshot in a file, and [`Client::restore`] loads it into a new cluster.
//!
//! # Types of other packages
//!
//! The types in the signatures of this crate are re-exported, such as [`ClientId`] and [`NodeId`]. The [`Shardmaster`] and
//! [`admin()`] use the gRPC messages of the package `wire`, which may get new fields in any release.
//!
//! # Limitations
//!
//! - A transaction can't choose its keys from values that it reads. Call [`Client::read_keys`] first, then run a
//!   transaction that checks with [`Transaction::when_version`] and [`KeyExpiry::when_deadline`] that nothing has changed.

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
mod link_channels;
mod metadata;
mod monitor;
mod options;
mod read_keys;
mod results;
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
pub use client::{Claim, ClaimOptions, Client, Pair, Scan, Tx, TxScan};
pub use contention::Contention;
pub use error::{Cause, Error, ErrorKind, Outcome, StorageLimit};
pub use expiry::{Deadline, KeyExpiry, Ttl};
pub use extra_time::resolve_throttled_writes;
#[doc(hidden)]
pub use extra_time::resolve_writes;
pub use options::{ClientOptions, Consistency, Cursors, ScanOptions};
pub use read_keys::{KeyState, KeysRead};
pub use results::{Number, Versioned, Written};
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
