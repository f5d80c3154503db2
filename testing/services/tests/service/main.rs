//! Tests of the crate `service`, on simulated machines and on processes.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

mod changed;
mod checks;
mod command_line;
mod durability;
mod endpoints;
mod ports;
mod processes;
mod simulated;
mod unreadable;
