//! Runs the layers of the test suite with each bug of [`paxos::mutants`], until one notices the bug. The layer in
//! the [`table`] runs first, and then the others, from the cheapest on. Before that, all layers must pass without a bug.
//!
//! Each layer runs in a process of its own, so no bug outlives its run. An assertion of the shipped code that
//! ends the process also counts as noticing the bug.

mod layers;
mod report;
mod runs;
pub mod table;

pub use layers::{At, Found, LAYERS, Layer};
pub use report::{caught, is_good, json, text};
pub use runs::{Caught, Options, Outcome, Row, all, run_here};
