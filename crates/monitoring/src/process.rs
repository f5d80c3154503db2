//! The metrics of this process, under the names that all Prometheus libraries use.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::page::{Counter, Gauge, Page};

/// Returns a registry that has the metrics of this process.
pub fn registry() -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Process));
    registry
}

/// Memory of this process, in bytes; 0 if it is unknown.
pub fn memory_bytes() -> u64 {
    memory_stats::memory_stats().map_or(0, |stats| stats.physical_mem as u64)
}

#[derive(Debug)]
struct Process;

impl Collector for Process {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = Page(encoder);
        let time = clock_gettime(ClockId::ProcessCPUTime);
        let seconds = time.tv_sec as f64 + time.tv_nsec as f64 / 1e9;
        page.metric("process_cpu_seconds", "CPU time of the process", Counter(seconds))?;
        page.metric(
            "process_resident_memory_bytes",
            "Resident memory of the process",
            Gauge(memory_bytes()),
        )?;
        if let Ok(open) = std::fs::read_dir("/proc/self/fd").or_else(|_| std::fs::read_dir("/dev/fd")) {
            page.metric("process_open_fds", "Open file descriptors", Gauge(open.count() as u64))?;
        }
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        page.metric("process_max_fds", "Maximum number of open file descriptors", Gauge(limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_reported_in_bytes() {
        let touched = std::hint::black_box(vec![1_u8; 16 << 20]);
        assert!((touched.len() as u64..64 << 30).contains(&memory_bytes()));
    }
}
