//! Two ways to keep a second copy of a store, small enough to read in ten minutes. The guide's chapters on
//! naive replication and on primary and backup explain them; Synod itself replicates with `paxos`.
//!
//! Read the files in this order:
//!
//! - [`store`]: the data, and why a request that is sent twice runs once;
//! - [`net`]: nodes and the messages between them, in the hands of a test;
//! - [`naive`]: the server answers, then copies. A crash in between loses an acknowledged write;
//! - [`view`]: a service that decides who is primary and who is backup;
//! - [`pair`]: primary and backup, which lose nothing and never disagree, but can get stuck.
//!
//! `cargo run -p replication --example story` tells a failover in plain words. The scripts in
//! `tests/golden/replication` show each message. The package `model` visits every state that these protocols
//! can reach.

pub mod naive;
pub mod net;
pub mod pair;
pub mod store;
pub mod view;
