//! The few things that Paxos, the state machines and the clients all share. The crate does no I/O and reads no clock.

pub mod codec;
pub mod formats;
pub mod ids;
pub mod mutants;
pub mod room;
