//! Deterministic state machines, and the batches that they apply.

pub mod assembled;
pub mod batch;
pub mod formats;
pub mod led_time;
pub mod room;
pub mod state_machine;
pub mod work;
