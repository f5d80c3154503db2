//! Finds and signals the descendants of this process.
//!
//! On Linux, a subreaper becomes the parent of its orphaned descendants, so none of them can escape, and `/proc` lists
//! them. Other systems have only process groups.

use std::collections::BTreeMap;
use std::fs;

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, getpid, kill_process, kill_process_group, test_kill_process_group,
    waitid,
};

/// Maximum pid on Linux.
const PID_MAX: i32 = 1 << 22;

/// A line of the process table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: Pid,
    parent: i32,
    group: i32,
}

/// Makes this process the parent of its orphaned descendants, or ends that. Returns `false` if the system can't do it.
#[cfg(target_os = "linux")]
pub(super) fn adopt_orphans(adopts: bool) -> bool {
    rustix::process::set_child_subreaper(adopts.then(getpid)).is_ok()
}

#[cfg(not(target_os = "linux"))]
pub(super) fn adopt_orphans(_adopts: bool) -> bool {
    false
}

/// Whether this process has a child that it hasn't waited for.
pub(super) fn has_children() -> bool {
    is_waitable(WaitId::All)
}

/// Whether a process group has a member.
pub(super) fn exists(group: Pid) -> bool {
    test_kill_process_group(group) != Err(rustix::io::Errno::SRCH)
}

/// Lists the descendants of this process, without those in `spared` and their descendants. Parents come before their
/// children. Returns `None` if there is no process table.
pub(super) fn list(spared: &[Pid]) -> Option<Vec<Process>> {
    let own = getpid();
    // The table may be that of another pid namespace.
    parse(&fs::read_to_string("/proc/self/stat").ok()?).filter(|process| process.pid == own)?;
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let numbered =
        entries.filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit));
    // The name of a process needn't be UTF-8.
    let table = numbered
        .filter_map(|entry| parse(&String::from_utf8_lossy(&fs::read(entry.path().join("stat")).ok()?)));
    Some(below(own, table.filter(|process| !spared.contains(&process.pid))))
}

/// Sends one signal to a process group, and another one to all descendants outside of it.
pub(super) fn signal(group: Option<Pid>, to_group: Option<Signal>, to_others: Signal) {
    let others = list(&[]).unwrap_or_default();
    // Errors say that a process has ended, or belongs to another user.
    if let Some((group, signal)) = group.zip(to_group) {
        let _gone = kill_process_group(group, signal);
    }
    for process in others.iter().filter(|process| process.group != Pid::as_raw(group)) {
        let _gone = kill_process(process.pid, to_others);
    }
}

/// Finds a child without a process table, by trying each pid. Those of children mostly follow the own one closely.
pub(super) fn find_child() -> Option<Pid> {
    let own = getpid().as_raw_nonzero().get();
    let mut pids = (own + 1..=PID_MAX).chain(1..own).filter_map(Pid::from_raw);
    has_children().then(|| pids.find(|pid| is_waitable(WaitId::Pid(*pid))))?
}

fn is_waitable(id: WaitId<'_>) -> bool {
    waitid(id, WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT).is_ok()
}

fn below(root: Pid, table: impl Iterator<Item = Process>) -> Vec<Process> {
    let mut children: BTreeMap<i32, Vec<Process>> = BTreeMap::new();
    for process in table {
        children.entry(process.parent).or_default().push(process);
    }
    let (mut found, mut parents) = (Vec::new(), vec![root]);
    while let Some(parent) = parents.pop() {
        for child in children.remove(&parent.as_raw_nonzero().get()).unwrap_or_default() {
            parents.push(child.pid);
            found.push(child);
        }
    }
    found
}

/// Parses `/proc/<pid>/stat`: the pid, the name in parentheses, the state, the parent and the group.
fn parse(stat: &str) -> Option<Process> {
    let pid = Pid::from_raw(stat.split_once(' ')?.0.parse().ok()?)?;
    let mut numbers = stat.rsplit_once(')')?.1.split_whitespace().skip(1).map(|field| field.parse().ok());
    Some(Process { pid, parent: numbers.next()??, group: numbers.next()?? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descendants_are_found_in_any_group_and_under_any_name() {
        let table = ["10 (guard) S 1 10", "9 (a) S 7 (b) S 12 9", "12 (sh) S 10 12", "13 (other) S 1 12"];
        let found = below(Pid::from_raw(10).unwrap(), table.into_iter().filter_map(parse));
        let found: Vec<_> = found.iter().map(|it| (it.pid.as_raw_nonzero().get(), it.group)).collect();
        assert_eq!(found, [(12, 12), (9, 9)]);
    }
}
