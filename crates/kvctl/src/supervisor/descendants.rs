//! Finds and signals the descendants of this process.
//!
//! On Linux, a subreaper becomes the parent of its orphaned descendants, so none of them can escape, and `/proc` lists
//! them. Other systems have only process groups.

use std::collections::{BTreeMap, BTreeSet};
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
    /// Whether it is stopped, and not known to be so by SIGSTOP.
    may_await_terminal: bool,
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
    Some(below(getpid(), table()?.filter(|process| !spared.contains(&process.pid))))
}

/// Whether a member of a process group seems to have stopped because it needs the terminal.
pub(super) fn awaits_terminal(group: Pid) -> bool {
    let is_member = |process: &Process| process.group == group.as_raw_nonzero().get();
    table().is_some_and(|mut table| table.any(|process| is_member(&process) && process.may_await_terminal))
}

/// Whether no member of a process group has a parent in another group of its session, such as a shell. Returns `false` if
/// there is no process table.
pub(super) fn is_orphaned(group: Pid) -> bool {
    let Some(table) = table() else { return false };
    let members: Vec<_> = table.filter(|process| process.group == group.as_raw_nonzero().get()).collect();
    let is_outside = |parent: &Pid| members.iter().all(|member| member.pid != *parent);
    !members.iter().any(|member| {
        let parent = Pid::from_raw(member.parent).filter(is_outside);
        // The table may hide the processes of other users.
        parent.is_some_and(|parent| session(parent).is_none_or(|its| Some(its) == session(member.pid)))
    })
}

/// Reads the session from the table. Unlike `getsid`, this copes with a session of another pid namespace.
fn session(pid: Pid) -> Option<String> {
    let stat = fs::read(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    Some(String::from_utf8_lossy(&stat).rsplit_once(')')?.1.split_whitespace().nth(3)?.to_owned())
}

fn table() -> Option<impl Iterator<Item = Process>> {
    let own = getpid();
    // The table may be that of another pid namespace.
    parse(&fs::read_to_string("/proc/self/stat").ok()?).filter(|process| process.pid == own)?;
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let numbered =
        entries.filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit));
    // The name of a process needn't be UTF-8.
    Some(
        numbered
            .filter_map(|entry| parse(&String::from_utf8_lossy(&fs::read(entry.path().join("stat")).ok()?))),
    )
}

/// Sends one signal to a process group, and another one to all descendants outside of it, except for those in `spared`
/// and their descendants.
pub(super) fn signal(group: Option<Pid>, to_group: Option<Signal>, to_others: Signal, spared: &[Pid]) {
    let others = list(spared).unwrap_or_default();
    // Errors say that a process has ended, or belongs to another user.
    if let Some((group, signal)) = group.zip(to_group) {
        let _gone = kill_process_group(group, signal);
    }
    for process in others.iter().filter(|process| process.group != Pid::as_raw(group)) {
        let _gone = kill_process(process.pid, to_others);
    }
}

/// Lists the descendants that have this first argument, without those that descend from another one.
pub(super) fn topmost_with(argument: &str) -> Vec<Pid> {
    let has_argument = |pid: &Pid| {
        let line = fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).unwrap_or_default();
        line.split(|byte| *byte == 0).nth(1) == Some(argument.as_bytes())
    };
    let mut found = Vec::new();
    let mut covered = BTreeSet::new();
    for process in list(&[]).unwrap_or_default() {
        if !covered.contains(&process.parent) {
            if !has_argument(&process.pid) {
                continue;
            }
            found.push(process.pid);
        }
        covered.insert(process.pid.as_raw_nonzero().get());
    }
    found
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
    let mut found = Vec::new();
    let mut parents = vec![root];
    while let Some(parent) = parents.pop() {
        for child in children.remove(&parent.as_raw_nonzero().get()).unwrap_or_default() {
            parents.push(child.pid);
            found.push(child);
        }
    }
    found
}

/// Parses `/proc/<pid>/stat`: the pid, the name in parentheses, the state, the parent and the group. Field 52 has
/// the signal that stopped the process, until its parent has asked for it.
fn parse(stat: &str) -> Option<Process> {
    let pid = Pid::from_raw(stat.split_once(' ')?.0.parse().ok()?)?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let is_stopped = fields.next()? == "T";
    let parent = fields.next()?.parse().ok()?;
    let group = fields.next()?.parse().ok()?;
    let signal = fields.nth(52 - 6).and_then(|field| field.parse().ok());
    Some(Process {
        pid,
        parent,
        group,
        may_await_terminal: is_stopped && signal != Some(Signal::STOP.as_raw()),
    })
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
