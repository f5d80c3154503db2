//! Small helpers that the tests of several packages share.

pub mod docgen;
pub mod process;
pub mod signals;
pub mod wait;
