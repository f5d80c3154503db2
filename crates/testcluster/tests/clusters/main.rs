//! Tests of live and simulated test clusters.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

mod caches;
mod client_links;
mod elections;
mod every_method;
mod followers;
mod live;
mod modes;
mod overload;
mod own_program;
mod own_state_machine;
mod placement;
mod ranges;
mod run;
mod seeds;
mod sharded;
mod sim;
mod slow_links;
mod timeline;
mod values;
