//! Simulates whole clusters in virtual time, with the shipped nodes and the shipped client library. A plan
//! decides the faults of disks, clocks and the network. The same plan always gives the same run.
//!
//! - [`plan`] describes a run as data. A plan has a text form, or is generated from a seed.
//! - [`run`] carries out a plan.
//! - [`observer`] receives the events of all nodes, [`observation`] defines what the checkers get.
//! - [`checkers`] check the properties P0 to P12, P14, P16, P18, P19 and P22. The clients that take locks check P13 and
//!   P23, and a run with two clusters checks P15. Probes check P24, and an operator P25, where the [`layout`] demands it.
//! - [`figures`] and [`features`] count what has happened in runs.
//! - [`minimize`] removes everything from a plan that its failure doesn't need.

pub mod checkers;
pub mod features;
pub mod figures;
pub mod layout;
pub mod minimize;
pub mod observation;
pub mod observer;
pub mod plan;
pub mod run;
