//! The conventions that `kvctl` shares with the programs in `tools/`. [`settings`] determines the value of each global
//! flag, [`failure`] defines error messages and exit codes, and [`output`] writes results.

pub mod demo;
pub mod durable;
pub mod failure;
pub mod files;
pub mod job_control;
pub mod output;
pub mod settings;
pub mod variables;
