//! Deterministic state machines, and the batches that they apply.

pub mod assembled;
pub mod batch;
pub mod concerns;
pub mod led_time;
pub mod state_machine;
pub mod work;

pub use base::{formats, room};
