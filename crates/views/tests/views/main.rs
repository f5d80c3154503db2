//! Tests of the whole crate: golden files, and random events of a simulated cluster.

mod cluster;
mod commands;
mod drawing;
mod golden;
mod overview;
mod script;
mod traffic;
