//! The parts of monitoring that nodes and tools share. [`page`] writes the metrics page, [`process`] adds the standard
//! metrics of a process, and [`consul`] lets Prometheus find the page.

pub mod consul;
pub mod page;
pub mod process;
