//! Multi-Paxos as a pure state machine.
//!
//! A [`Replica`] has one entry point, [`Replica::step`]. It takes an [`io::Input`] and the current time, and
//! returns an [`io::Output`]: messages to send, records to write, timers to set and entries to apply. This
//! crate uses no clock, thread, socket, file or random number generator, so the same code runs in production,
//! in golden scripts and in the model checker.
//!
//! The protocol is Multi-Paxos as in L. Lamport, "Paxos Made Simple" (2001), §2-3, with the leader's lease
//! and check-quorum of R. van Renesse and D. Altinbuken, "Paxos Made Moderately Complex" (2015), §4.
//!
//! Comments name the property that a step keeps, such as P4 for agreement. `ARCHITECTURE.md` defines P0 to P25.
//!
//! Lines that begin with `seeded::bug!` are deliberate mistakes for tests, which normal builds leave out. Skip them.

pub mod durable;
pub mod invariants;
pub mod io;
pub mod limits;
pub mod log;
pub mod message;
pub mod quorum;
pub mod replica;
pub mod rsm;
pub mod salvage;
mod seeded;
pub mod trace;

pub use base::{codec, ids, mutants};
pub use replica::Replica;
