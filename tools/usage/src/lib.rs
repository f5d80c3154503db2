//! The report of `kvctl usage`. It uses neither the network nor a clock.
//!
//! A [`Sample`] holds the cumulative counters of all nodes. [`folder`] reads stored samples in the order that
//! `timeline` finds, and [`Totals`] adds up their differences. A [`Report`] has the tables, with `costs` and `advice`,
//! and [`page`] shows it with charts.

mod advice;
mod chart;
mod costs;
mod counters;
pub mod dates;
pub mod folder;
mod money;
mod node;
pub mod page;
mod prices;
mod report;
mod sample;
pub mod table;
mod timeline;
pub mod toml_file;
mod totals;
mod views;

pub use advice::Advice;
pub use money::Money;
pub use prices::Prices;
pub use report::Report;
pub use sample::{Sample, SampleError};
pub use totals::Totals;

/// The reason why there is no report.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The folder can't be listed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// No difference can be computed. Contains the notes on skipped files.
    #[error("a report needs two samples of a node in its period{}", .0.iter().flat_map(|note| ["; ", note]).collect::<String>())]
    TooFewSamples(Vec<String>),
    /// The selection doesn't name exactly one of these clusters.
    #[error("choose one of these clusters with --cluster: {}", .0.join(", "))]
    WhichCluster(Vec<String>),
    /// The price list lacks this node.
    #[error("the price list has no price for n{0}: set `hourly`, or add n{0} to [nodes]")]
    NoPrice(u32),
}
