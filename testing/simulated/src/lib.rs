//! Simulated machines, disks, clocks and a network in memory, all controlled by one seed. Simulations run the
//! production node on them.
//!
//! A [`World`] needs a single-threaded tokio runtime with paused time: when all tasks are idle, time jumps to
//! the next timer. Each [`Machine`] has a disk that can lose unsynced data and a clock that may drift and
//! jump. When a machine crashes, all tasks of its node end. Machines and clients communicate over links that
//! can be cut, blocked and slowed down. The same seed and the same calls produce the same run.
//!
//! The simulation replaces only the platform of `runtime::env`, no part of the node itself.

mod call;
mod clock;
mod life;
mod links;
mod machine;
mod net;
mod pipe;
mod trace;
mod world;

pub use call::Outside;
pub use links::{REMOTE, Traffic};
pub use machine::Machine;
pub use trace::Trace;
pub use world::{UnsuitableRuntime, World, WorldOptions};
