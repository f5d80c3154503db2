//! The client of Synod, a sharded, replicated key-value store. Reads and writes are linearizable, and a write takes effect
//! at most once, however often the client retries it.
//!
//! ```no_run
//! #[tokio::main]
//! async fn main() -> synod::Result<()> {
//!     let db = synod::connect("127.0.0.1:7101,127.0.0.1:7102").await?;
//!     db.put("greeting", "hello").await?;
//!     if let Some(found) = db.get("greeting").await? {
//!         println!("{} (version {})", found.text()?, found.version);
//!     }
//!     db.close().await;
//!     Ok(())
//! }
//! ```
//!
//! A [`Client`] is cheap to clone, so connect once for the whole program. It retries through elections, broken connections
//! and moves of shards for five seconds. [`Client::connect`] takes other [options](ClientOptions), such as [TLS](access).
//!
//! | feature | adds |
//! |---|---|
//! | `testing` | `synod::testing`: clusters with faults inside your tests |
//! | `service` | `synod::service`: a replicated service from a type of your own |
//!
//! # Store JSON
//!
//! Keys and values are text or bytes. The methods with `_json` convert values with serde.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> testcluster::TestResult {
//! # let cluster = testcluster::TestCluster::builder().mode(testcluster::Mode::Sim).seed(1).shards(4).start().await?;
//! # let db = cluster.client().await?;
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Item {
//!     stock: u32,
//! }
//!
//! db.put_json("item/tea", &Item { stock: 5 }).await?;
//! let tea: Option<Item> = db.get_json("item/tea").await?;
//! assert_eq!(tea.map(|tea| tea.stock), Some(5));
//! # Ok(())
//! # }
//! ```
//!
//! # Change several keys atomically
//!
//! [`Client::run`] makes a function one transaction. If another client changes what the function has read, it runs again.
//! Its error type may be any that converts from [`Error`].
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> testcluster::TestResult {
//! # let cluster = testcluster::TestCluster::builder().mode(testcluster::Mode::Sim).seed(1).shards(4).start().await?;
//! # let db = cluster.client().await?;
//! # db.put_json("stock/tea", &5).await?;
//! let order = db.run(async |tx| -> synod::Result<Option<u64>> {
//!     let stock: u32 = tx.get_json("stock/tea").await?.unwrap_or(0);
//!     if stock == 0 {
//!         return Ok(None);
//!     }
//!     let id = tx.get_json("last-order").await?.unwrap_or(0) + 1;
//!     tx.put_json("stock/tea", &(stock - 1));
//!     tx.put_json("last-order", &id);
//!     tx.put(format!("order/{id:020}"), "tea");
//!     tx.put(format!("customer/ann/{id:020}"), ""); // an index
//!     Ok(Some(id))
//! });
//! assert_eq!(order.await?, Some(1));
//! # Ok(())
//! # }
//! ```
//!
//! If you know the keys and conditions beforehand, a [`Transaction`] needs fewer round trips.
//!
//! # List keys
//!
//! A [`Scan`] shows one moment of all shards. Keys are sorted byte by byte, so pad numbers with zeros.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> testcluster::TestResult {
//! # let cluster = testcluster::TestCluster::builder().mode(testcluster::Mode::Sim).seed(1).shards(4).start().await?;
//! # let db = cluster.client().await?;
//! # for id in 1..=30 { db.put(format!("order/{id:020}"), id.to_string()).await?; }
//! let newest = db.scan("order/").reverse().limit(20).all().await?;
//! assert_eq!(newest[0].text()?, "30");
//! let older = db.scan("order/").reverse().before(&newest[19].key).limit(20).all().await?;
//! assert_eq!(older.len(), 10);
//!
//! let mut scan = db.scan("order/"); // any number of keys; `into_stream` makes it a `Stream`
//! while let Some(entry) = scan.next().await? {
//!     println!("{} = {}", entry.key_text()?, entry.text()?);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Follow changes
//!
//! A [`Cache`] keeps the keys of a prefix in memory, and a [watch] reports each change.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> testcluster::TestResult {
//! # let cluster = testcluster::TestCluster::builder().mode(testcluster::Mode::Sim).seed(1).shards(4).start().await?;
//! # let db = cluster.client().await?;
//! let mut prices = db.cache("price/").await?;
//! db.put_json("price/tea", &3).await?;
//! prices.changed().await?;
//! assert_eq!(prices.get_json("price/tea")?, Some(3)); // no network
//!
//! let mut watch = db.watch("price/", Default::default()).await?;
//! db.delete("price/tea").await?;
//! assert_eq!(watch.next().await?.kind, synod::watch::WatchKind::Deleted);
//! # Ok(())
//! # }
//! ```
//!
//! # Elect a worker
//!
//! [`Client::lead`] runs its work in one program at a time, and stops it when the lock is at risk. [`Claim::run`] writes only
//! while the lock is held, and [`retry`] stands for election again. [`Client::lock`] returns a plain lock, which is released when it is dropped.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> testcluster::TestResult {
//! # let cluster = testcluster::TestCluster::builder().mode(testcluster::Mode::Sim).seed(1).shards(4).start().await?;
//! # let db = cluster.client().await?;
//! let ship = async |claim: &synod::Claim| {
//!     let leader = db.leader("shipper").await?.expect("this program leads");
//!     assert_eq!(leader.text()?, "10.0.0.7:8080");
//!     claim.run(async |tx| -> synod::Result<()> {
//!         tx.incr("shipped", 1);
//!         Ok(())
//!     }).await
//! };
//! synod::retry(|| db.lead("shipper", "10.0.0.7:8080", ship)).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Handle errors
//!
//! An [`Error`] has a [kind](ErrorKind) and an [outcome](Outcome). Only a write whose outcome is unknown may have changed
//! something. To repeat it safely, give the operation an id first, and let its transaction check and store that id. Then
//! [`retry`] can repeat it until it succeeds.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> testcluster::TestResult {
//! # let cluster = testcluster::TestCluster::builder().mode(testcluster::Mode::Sim).seed(1).shards(4).start().await?;
//! # let db = cluster.client().await?;
//! let pay_once = async |tx: &mut synod::Tx| -> synod::Result<()> {
//!     if tx.get("payment/42").await?.is_none() {
//!         tx.put("payment/42", "done");
//!         tx.incr("balance", -30);
//!     }
//!     Ok(())
//! };
//! # cluster.lose_next_reply(&db)?;
//! synod::retry(|| db.run(pay_once)).await?;
//! assert_eq!(db.get_json("balance").await?, Some(-30));
//! # Ok(())
//! # }
//! ```

#[cfg(feature = "service")]
#[doc(inline)]
pub use ::service;
#[doc(inline)]
pub use client::{
    Cache, Claim, ClaimOptions, Client, ClientOptions, Consistency, Entry, Error, ErrorKind, Outcome, Result,
    Scan, Transaction, Ttl, Tx, TxnReply, TxnResult, Versioned, connect, retry,
};
#[cfg(feature = "testing")]
#[doc(inline)]
pub use testcluster as testing;

/// The events of [`Client::watch`], and its options.
pub mod watch {
    #[doc(inline)]
    pub use client::{Watch, WatchCursor, WatchEvent, WatchFrom, WatchKind, WatchOptions, WatchedKeys};
}

/// TLS and tokens, for [`ClientOptions::access`].
pub mod access {
    #[doc(inline)]
    pub use client::{Access, Identity, Tls, Token};
}

/// Snapshots of a whole cluster, and backups. Begin with [`Client::snapshot`] or [`Client::restore`].
pub mod backup {
    #[doc(inline)]
    pub use client::{
        Backup, BackupFileError, BackupHeader, BackupPart, BackupPosition, BackupReader, BackupWriter,
        ClusterSnapshotId, Restore, Snapshot, SnapshotEntry, SnapshotOptions, SnapshotScan,
    };
}

/// Groups, shards and nodes. Begin with [`Client::shardmaster`] or [`Client::routing`].
///
/// These calls use the gRPC messages of the package `synod-wire`, which may get new fields in any release.
pub mod admin {
    #[doc(inline)]
    pub use client::{
        ConfigNum, Epoch, Generation, Group, GroupId, GroupRef, Location, Member, NodeId, Routing, ShardId,
        Shardmaster, Status, admin, shardmaster,
    };
}

/// The types that few programs name: results, parts of transactions, sessions, traces and transports.
pub mod raw {
    #[doc(inline)]
    pub use client::{
        Attempt, Authorized, Bearer, BorrowedSession, Carry, Cause, Channel, ClientId, Compare, Condition,
        Contention, Deadline, Dial, Dialer, KeyExpiry, KeyParts, KeyState, KeysRead, LogTime, Number,
        NumberCompare, Relation, Sequence, StorageLimit, Timeouts, TraceParent, TxScan, Txn, TxnError, TxnOp,
        Written, resolve_throttled_writes, traced,
    };
}
