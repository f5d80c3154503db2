//! Tests of the client library against a fake cluster, with the real protocol, the real state machine, and
//! faults on demand. Time is simulated.

// Helper functions of tests may unwrap too.
#![allow(clippy::unwrap_used)]

mod attempts;
mod claims;
mod endpoints;
mod exactly_once;
mod failover;
mod flow;
mod guards;
mod moving;
mod operations;
mod outcomes;
mod read_keys;
mod transactions;
mod watch_cursors;
mod watch_failures;
mod watch_nodes;
mod watches;
