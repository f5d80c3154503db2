//! The metrics that every node has.

mod counters;
mod security;
mod status;

use std::fmt;

pub use counters::histogram;
use monitoring::page::{Gauge, Page, label};
use monitoring::process;
use paxos::rsm::formats::Formats;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Registry;
use runtime::api::{Counters, NodeStatus};

use crate::ports::context::PortContext;

/// Returns the metrics of the process, and those that `write` adds.
pub fn registry(write: impl Fn(&mut Page<'_>) -> fmt::Result + Send + Sync + 'static) -> Registry {
    let mut registry = process::registry();
    registry.sub_registry_with_prefix("synod").register_collector(Box::new(Scrape(write)));
    registry
}

/// Writes the metrics of a node. Without a status, those of its replicas are left out.
///
/// # Errors
/// If the page can't be written.
pub fn write(
    page: &mut Page<'_>,
    node: &Counters,
    ports: &PortContext,
    status: Option<&NodeStatus>,
    is_ready: bool,
) -> fmt::Result {
    let build = vec![label("version", env!("CARGO_PKG_VERSION")), label("formats", Formats::NEWEST.0)];
    let help = "Always 1; the labels are the release, and the newest format version that it reads";
    page.family("build_info", help, [(build, Gauge(true))])?;
    page.metric("ready", "Whether /readyz succeeds", Gauge(is_ready))?;
    page.metric("memory_bytes", "Resident memory of the process", Gauge(process::memory_bytes()))?;
    counters::write(page, node, ports)?;
    security::write(page, &ports.security)?;
    status.map_or(Ok(()), |status| status::write(page, status))
}

struct Scrape<F>(F);

impl<F> fmt::Debug for Scrape<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Scrape")
    }
}

impl<F: Fn(&mut Page<'_>) -> fmt::Result + Send + Sync + 'static> Collector for Scrape<F> {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        (self.0)(&mut Page(encoder))
    }
}
