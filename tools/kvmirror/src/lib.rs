//! Keeps a second cluster equal to a recent moment of the first, and changes their roles (P15). This library is for the
//! program `kvmirror`, the model and the simulator, and may change in any release.
//!
//! A process stores nothing. It claims all shards with a ballot, reads their states, and decides the next step from
//! these alone. So any process can finish what another one began.
//!
//! - [`plan`] decides the next step, without I/O.
//! - [`cluster_snapshot`], [`round`], [`comparison`] and [`lost`] read a snapshot of the primary, and find what
//!   differs from it.
//! - `cluster` has the calls to one cluster, and `session` executes steps under one ballot.
//! - `settings` compares what a mirror doesn't copy, such as tenants and users. `protection` keeps data from a
//!   cluster that protects it less.
//! - [`Mirror`] has the commands. It waits for other processes, and begins a new session after a failure.

#[cfg(feature = "network")]
mod cluster;
pub mod cluster_snapshot;
pub mod comparison;
mod error;
#[cfg(feature = "network")]
mod event;
pub mod lost;
#[cfg(feature = "network")]
mod mirror;
pub mod plan;
#[cfg(feature = "network")]
mod protection;
pub mod round;
#[cfg(feature = "network")]
mod session;
#[cfg(feature = "network")]
mod settings;

#[cfg(feature = "network")]
pub use cluster::Survey;
pub use error::{Error, Protection, Refusal};
#[cfg(feature = "network")]
pub use event::{Environment, Event};
#[cfg(feature = "network")]
pub use mirror::{Failover, Mirror};
#[cfg(feature = "network")]
pub use session::Verified;
#[cfg(feature = "network")]
pub use settings::SettingDifference;
