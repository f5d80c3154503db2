//! Computes the default memory limit for a node's data: a share of the memory that the cgroup or the machine
//! allows.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use paxos::limits::Limits;
use runtime::options::Bounds;

use super::Config;
use super::program::Program;

/// The store's default limit for data, as a percentage of the memory. The blocks of the data take up to a third more.
const STORE_PERCENT: u64 = 45;
/// The memory of a store without data, in bytes.
const BASE_BYTES: u64 = 32 * MIB;
/// A service's default limit for data is the memory divided by this, because it can't measure its
/// memory, and builds a fetched state beside the old one.
const SHARE: u64 = 4;
/// The maximum size of each buffer whose size isn't configured is the limit for data divided by this.
const BUFFER_SHARE: u64 = 4;
const MIB: u64 = 1 << 20;

/// Returns the limits of a node. If no limit for data is configured, it is derived from the available memory.
/// Buffers are reduced if there is little memory. `is_real` means that the node doesn't run on a simulated
/// machine.
pub(super) fn fitted(config: &Config, program: Program, is_real: bool) -> (Bounds, Limits) {
    let memory = if is_real { available() } else { None };
    fitted_to(config, program, memory.map_or(0, |memory| memory / neighbours(config)))
}

/// Like [`fitted`], for a node with this many bytes of memory; 0 if that is unknown.
fn fitted_to(config: &Config, program: Program, memory: u64) -> (Bounds, Limits) {
    let mut bounds = config.bounds.clone();
    let mut limits = config.limits.clone();
    if bounds.state_bytes == 0 {
        bounds.state_bytes = memory / SHARE;
    }
    match program {
        // A service may be unable to read a snapshot, and must then still have its state.
        Program::Service(_) => bounds.spool_bytes = u64::MAX,
        Program::Store if memory == 0 => {}
        // The data that a configured limit admits must never make the memory look scarce.
        Program::Store if config.bounds.state_bytes > 0 => {
            bounds.memory_bytes = memory.max(bounds.state_bytes.saturating_mul(3));
        }
        Program::Store => {
            bounds.memory_bytes = memory.saturating_sub(BASE_BYTES).max(memory / 4 * 3);
            bounds.state_bytes = bounds.memory_bytes / 100 * STORE_PERCENT;
            bounds.counts_overhead = true;
            // Each group has its own buffers.
            let groups = u64::from(config.groups).max(2);
            shrink(&mut bounds, &mut limits, (memory / SHARE / BUFFER_SHARE / groups).max(MIB));
        }
    }
    if let Some(state) = bounds.state_bytes_max() {
        shrink(&mut bounds, &mut limits, (state / BUFFER_SHARE).max(MIB));
    }
    (bounds, limits)
}

/// Returns the number of nodes on this machine, including this one. They have the same host in the
/// configuration.
fn neighbours(config: &Config) -> u64 {
    let host = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_string());
    let own = config.nodes.iter().find(|node| node.id == config.node).and_then(|node| host(&node.peer));
    config.nodes.iter().filter(|node| host(&node.peer) == own).count().max(1) as u64
}

/// Reduces bounds that have their default values to at most `most` bytes.
fn shrink(bounds: &mut Bounds, limits: &mut Limits, most: u64) {
    let defaults = Bounds::default();
    let limit_defaults = Limits::default();
    let count = usize::try_from(most).unwrap_or(usize::MAX);
    for (bound, default) in
        [(&mut bounds.queue_bytes, defaults.queue_bytes), (&mut bounds.outbox_bytes, defaults.outbox_bytes)]
    {
        if *bound == default {
            *bound = default.min(count);
        }
    }
    for (bound, default) in [
        (&mut bounds.unsynced_bytes, defaults.unsynced_bytes),
        (&mut bounds.checkpoint_log_bytes, defaults.checkpoint_log_bytes),
        (&mut limits.window_bytes, limit_defaults.window_bytes),
        (&mut limits.keep_bytes_max, limit_defaults.keep_bytes_max),
    ] {
        if *bound == default {
            *bound = default.min(most);
        }
    }
    limits.keep_bytes_max = limits.keep_bytes_max.max(limits.keep_bytes_min);
}

/// Returns the memory available to this process, in bytes: the limit of its cgroup, or the memory of the
/// machine if that is lower.
fn available() -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(path).ok();
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| total_of(&text)).or_else(total_by_sysctl);
    cgroup_limit(&read).into_iter().chain(machine).min()
}

/// Parses the total memory in `/proc/meminfo`.
fn total_of(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the total memory on macOS, which has no `/proc`.
fn total_by_sysctl() -> Option<u64> {
    let output = Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output().ok()?;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok()
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors, for cgroups of version 1 or 2.
fn cgroup_limit(read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    // Lines like `4:memory:/a/b` (version 1) and `0::/a/b` (version 2).
    let hierarchies = groups.lines().filter_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let controllers = fields.next()?;
        let path = fields.next()?;
        match controllers {
            "" => Some(("cgroup2", path, &["memory.max", "memory.high"][..])),
            _ if controllers.split(',').any(|name| name == "memory") => {
                Some(("cgroup", path, &["memory.limit_in_bytes"][..]))
            }
            _ => None,
        }
    });
    let limits = hierarchies.flat_map(|(kind, path, files)| {
        let directories = directories(&mounts, kind, path);
        directories.into_iter().flat_map(move |directory| files.iter().map(move |file| directory.join(file)))
    });
    // Without a limit, the file contains `max` instead of a number.
    limits.filter_map(|file| read(&file)?.trim().parse().ok()).min()
}

/// Returns the visible directories of a cgroup and its ancestors.
fn directories(mounts: &str, kind: &str, cgroup: &str) -> Vec<PathBuf> {
    // `32 23 0:30 ROOT MOUNT_POINT OPTIONS - TYPE SOURCE SUPER_OPTIONS`, with optional fields before the
    // dash.
    let found = mounts.lines().find_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut fields = mount.split(' ').skip(3);
        let root = fields.next()?;
        let point = fields.next()?;
        let mut words = file_system.split(' ');
        let is_kind = words.next() == Some(kind);
        let has_memory = kind == "cgroup2" || words.next_back()?.split(',').any(|option| option == "memory");
        (is_kind && has_memory).then_some((root, Path::new(point)))
    });
    let Some((root, point)) = found else { return Vec::new() };
    // In a container, the root of the mount may be the container's own cgroup.
    let below = Path::new(cgroup).strip_prefix(root).unwrap_or(Path::new(""));
    below.ancestors().map(|part| point.join(part)).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::NodeEntry;
    use super::*;

    fn limit(files: &[(&str, &str)]) -> Option<u64> {
        let files: BTreeMap<PathBuf, String> =
            files.iter().map(|(path, text)| (PathBuf::from(path), (*text).to_string())).collect();
        cgroup_limit(&|path| files.get(path).cloned())
    }

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_those_above_it_counts() {
        let version_2 = [
            ("/proc/self/cgroup", "0::/pods/node\n"),
            ("/proc/self/mountinfo", "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw\n"),
            ("/sys/fs/cgroup/pods/node/memory.max", "max\n"),
            ("/sys/fs/cgroup/pods/node/memory.high", "400\n"),
            ("/sys/fs/cgroup/pods/memory.max", "300\n"),
        ];
        assert_eq!(limit(&version_2), Some(300));
        assert_eq!(limit(&version_2[..3]), None, "no limit at all");
        let version_1 = [
            ("/proc/self/cgroup", "9:name=systemd:/\n4:cpu,memory:/synod\n0::/\n"),
            (
                "/proc/self/mountinfo",
                "33 32 0:30 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
                 36 32 0:33 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n",
            ),
            ("/sys/fs/cgroup/memory/synod/memory.limit_in_bytes", "200\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        assert_eq!(limit(&version_1), Some(200));
        assert_eq!(limit(&[]), None, "not Linux");
    }

    #[test]
    fn a_container_sees_its_own_cgroup_as_the_root() {
        let files = [
            ("/proc/self/cgroup", "4:memory:/docker/abc\n"),
            (
                "/proc/self/mountinfo",
                "36 32 0:33 /docker/abc /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n",
            ),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "500\n"),
        ];
        assert_eq!(limit(&files), Some(500));
    }

    #[test]
    fn the_memory_of_the_machine_is_read() {
        assert_eq!(total_of("MemTotal:       24684164 kB\nMemFree: 1 kB\n"), Some(24_684_164 * 1024));
    }

    #[test]
    fn nodes_on_one_host_share_its_memory() {
        let mut config = Config::example();
        assert_eq!(neighbours(&config), 3);
        config.nodes[1].peer = "10.0.0.2:7202".to_string();
        assert_eq!(neighbours(&config), 2);
        config.nodes = vec![NodeEntry { id: 9, ..NodeEntry::default() }];
        assert_eq!(neighbours(&config), 1);
    }

    #[test]
    fn only_the_default_limit_of_the_store_counts_allocated_memory() {
        let mut config = Config::example();
        let limit = |config: &Config, program| {
            let (bounds, _) = fitted_to(config, program, 1024 * MIB);
            (bounds.state_bytes / MIB, bounds.counts_overhead, bounds.memory_bytes / MIB)
        };
        assert_eq!(limit(&config, Program::Store), (446, true, 992));
        assert_eq!(limit(&config, Program::Service("queue")), (256, false, 0));
        config.bounds.state_bytes = 600 * MIB;
        assert_eq!(limit(&config, Program::Store), (600, false, 1800));
    }

    #[test]
    fn buffers_shrink_with_the_limit_unless_they_are_configured() {
        let mut config = Config::example();
        config.bounds.state_bytes = 64 * MIB;
        config.bounds.outbox_bytes = 100 << 20;
        let (bounds, limits) = fitted(&config, Program::Store, true);
        assert_eq!(
            (bounds.state_bytes, bounds.queue_bytes, bounds.outbox_bytes),
            (64 * MIB, 16 << 20, 100 << 20)
        );
        assert_eq!((limits.keep_bytes_max, bounds.checkpoint_log_bytes), (16 * MIB, 16 * MIB));
        config.bounds.state_bytes = 1 << 40;
        assert_eq!(fitted(&config, Program::Store, true).1, config.limits, "there is plenty");
        config.bounds.state_bytes = 0;
        assert_eq!(
            fitted(&config, Program::Store, false),
            (config.bounds, config.limits),
            "a simulated machine has no limit"
        );
    }
}
