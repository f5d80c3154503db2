//! The judge of the exercises. A learner writes one function, and [`judge()`] looks for a run that breaks it.
//!
//! The judge holds the state of all nodes, so it can go back and cache answers. It knows nothing about the
//! learner's protocol, and checks only what clients see. Only `process` and `sources` do I/O.

pub mod action;
pub mod json;
mod judge;
pub mod message;
pub mod operation;
#[cfg(unix)]
pub mod process;
pub mod recording;
mod rules;
pub mod run;
mod setting;
pub mod solution;
pub mod sources;
pub mod violation;
pub mod world;

pub use judge::{Failure, Options, Passed, Progress, Report, judge};
pub use rules::Rules;
pub use setting::{Exercise, KEYS, Name};
pub use solution::{Output, Program};
