//! Starts Synod clusters in your own tests, injects faults, and checks what clients saw.
//!
//! ```no_run
//! # mod synod { pub use testcluster as testing; pub use testcluster::client::*; }
//! use synod::testing::TestCluster;
//!
//! #[tokio::test]
//! async fn a_write_survives_its_leader() -> Result<(), Box<dyn std::error::Error>> {
//!     let cluster = TestCluster::builder().groups(2).replicas(3).seed(42).start().await?;
//!     let client = cluster.client().await?;
//!     client.put("k", "v").await?;
//!     let leader = cluster.wait().leader(1).await?;
//!     let down = cluster.crash(leader).await?;
//!     client.append("k", "w").await?;
//!     down.heal().await?;
//!     cluster.check().all().await?;
//!     Ok(())
//! }
//! ```
//!
//! # Modes
//!
//! The same test runs in each [`Mode`]:
//!
//! - *Live*: every node is a thread of the test process, with its own tokio runtime, real files, and real
//!   sockets on loopback.
//! - *Process*: every node is a `kvserver` process. Build the program first, see [`Builder::binary`].
//! - *Sim*: every node runs on a simulated machine, in the runtime of the test, with a paused clock.
//!
//! If a mode can't do something, the call returns [`Error::Unsupported`]. `SYNOD_MODE` selects the mode of
//! tests that don't set one.
//!
//! # Faults
//!
//! [`TestCluster::crash`], [`pause`](TestCluster::pause), [`partition`](TestCluster::partition),
//! [`isolate`](TestCluster::isolate), [`one_way`](TestCluster::one_way), [`slow`](TestCluster::slow),
//! [`lossy`](TestCluster::lossy), [`doubled`](TestCluster::doubled) and [`shuffled`](TestCluster::shuffled)
//! return a [`Fault`] once it is in effect. Dropping it heals the fault. The faults in force add up. In mode
//! Sim, disks, clocks and connections can fail, too. [`TestCluster::cut_off`],
//! [`delay_requests`](TestCluster::delay_requests), [`drop_replies`](TestCluster::drop_replies) and
//! [`lose_next_reply`](TestCluster::lose_next_reply) hit one client. A test that fails shows a timeline of its last faults
//! and calls.
//!
//! # Time
//!
//! In mode Sim, time passes only while the test waits for it. So a test of what happens after minutes takes
//! milliseconds. This one shows that a program that was paused can't write any more when another one has its lock:
//!
//! ```
//! # mod synod { pub use testcluster as testing; pub use testcluster::client::*; }
//! use synod::{ClaimOptions, ErrorKind, Transaction};
//! use synod::testing::{Mode, TestCluster};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = TestCluster::builder().mode(Mode::Sim).seed(42).start().await?;
//! let (one, other) = (cluster.client().await?, cluster.client().await?);
//! let claim = one.lock("nightly", ClaimOptions::default()).await?;
//! let late = claim.guard(Transaction::new().put("report", "late"));
//! // Nobody renews the claim any more, as if its program were paused.
//! claim.abandon();
//! let next = other.lock("nightly", ClaimOptions::default()).await?;
//! assert_eq!(one.transact(late).await.unwrap_err().kind, ErrorKind::LockLost);
//! assert!(next.is_held());
//! # cluster.stop().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Randomness
//!
//! The seed decides everything that this library draws: the operations of a [`Workload`],
//! [`TestCluster::any_fault`], and the numbers that you draw from [`TestCluster::rng`]. In mode Sim it
//! decides the whole run, to the last byte. In the other modes threads and messages interleave differently
//! each time. A cluster prints its seed at the start, and each failed wait or check prints it again, with the
//! command that repeats the test. [`Builder::seeds`] runs a test with many seeds.
//!
//! # Checks
//!
//! The cluster records the calls of all clients from [`TestCluster::client`] and [`TestCluster::client_options`].
//! [`Check::all`] checks that some order of these calls explains every answer, that idle replicas hold the same data,
//! that no transaction left a lock, and that every shard has one owner.
//!
//! # Your own state machine
//!
//! [`TestGroup`] replicates any [`paxos::rsm::state_machine::StateMachine`].

mod cluster;
mod driver;
mod error;
mod fault;
mod fault_kind;
mod group;
mod host;
mod link;
mod mode;
mod recorder;
#[cfg(feature = "service")]
mod services;
mod supervisor;
mod view;
mod workers;

/// The client library, so that a test needs no other dependency.
#[doc(hidden)]
pub use client;
/// The types of [`Recorder::record`] and of the checker's results.
pub use history;
/// The library for a replicated service of your own, which [`TestService`] tests.
#[cfg(feature = "service")]
#[doc(hidden)]
pub use service;

pub use cluster::{
    Builder, Check, CheckError, ClientLinks, Report, SeedError, Seeds, Summary, TestCluster, TestResult,
    Wait, Workload, simulated_configs,
};
pub use error::{Error, Replay, SEED_VARIABLE, TimedOut};
pub use fault::Fault;
pub use fault_kind::{FaultKind, InForce, TXN_STEPS};
pub use group::{GroupError, TestGroup};
pub use history::prng::Prng;
pub use kvserver::config::Config;
pub use link::ClientHandle;
pub use mode::{BINARY_VARIABLE, MODE_VARIABLE, Mode};
pub use recorder::{Recorded, Recorder, outcome_of};
#[cfg(feature = "service")]
pub use services::{ServiceCheck, ServiceReport, TestService, Violation};
pub use supervisor::{NodeState, Supervisor};
pub use view::{NodeView, Replica, View};

/// Parts that Synod's own test harnesses share with this crate. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::host::addresses::{free_ports, own_loopback};
    pub use crate::host::process::NodeProcess;
    pub use crate::workers::{Worker, Workers};
}
