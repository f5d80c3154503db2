//! Several `kvctl lock` processes compete for each of some locks, while holders and nodes fail (P13).
//!
//! The kernel decides whether two commands overlap: each one holds a file lock for as long as it lives.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::proxy::{CLIENT, Link};
use tests::work::env_or;

use super::{Process, kill_leader, kvctl};

/// Number of locks. Their holders fail at the same time, since each failure takes a whole time to live.
const LOCKS: usize = 8;
/// Number of processes that want each lock.
const CONTENDERS: usize = 3;

/// The command of a holder. It ignores SIGTERM, so `kvctl` has to kill it in time. For each line on stdin, it writes
/// with its token, and records the exit code. Its arguments are the command line of `kvctl`.
const COMMAND: &str = r#"
trap '' TERM
exec 9>>"$JOURNAL"
flock -n 9
echo "$SYNOD_TOKEN $KVCTL_PID $PPID $?" >&9
while read -r line; do
  "$@" --timeout 60s txn -c "lock $LOCK = $SYNOD_TOKEN; put $LOCK-report $SYNOD_TOKEN"
  echo $? >"$JOURNAL.$SYNOD_TOKEN"
done"#;

/// A line that a command wrote when it began.
#[derive(Clone, Copy, Debug)]
struct Holder {
    token: u32,
    kvctl_pid: u32,
    /// The process between `kvctl` and the command.
    guard_pid: u32,
    /// Whether the command of an earlier holder was still alive.
    overlaps: bool,
}

struct Lock {
    name: String,
    journal: PathBuf,
    /// The `kvctl` processes, by pid. The proxy knows them by the same number.
    contenders: BTreeMap<u32, Process>,
}

impl Lock {
    fn all(nodes: &Nodes) -> [Lock; LOCKS] {
        std::array::from_fn(|number| {
            let name = format!("lock{number}");
            Lock { journal: nodes.dir().join(&name), name, contenders: BTreeMap::new() }
        })
    }

    /// All holders so far.
    fn holders(&self) -> Vec<Holder> {
        let holder = |line: &str| {
            let numbers: Vec<u32> = line.split(' ').map_while(|word| word.parse().ok()).collect();
            let [token, kvctl_pid, guard_pid, code] = numbers[..] else { return None };
            Some(Holder { token, kvctl_pid, guard_pid, overlaps: code != 0 })
        };
        fs::read_to_string(&self.journal).unwrap_or_default().lines().filter_map(holder).collect()
    }

    /// Waits for a running holder with another token than this one. Replaces contenders that have ended.
    fn await_holder(&mut self, nodes: &Nodes, old_token: u32) -> Holder {
        until(&format!("a holder of {} after token {old_token}", self.name), TIMEOUT, || {
            let ended = self.contenders.extract_if(.., |_, process| process.0.try_wait().unwrap().is_some());
            ended.for_each(|(pid, _)| nodes.links().forget(pid));
            while self.contenders.len() < CONTENDERS {
                self.add_contender(nodes);
            }
            self.holders()
                .pop()
                .filter(|it| it.token != old_token && self.contenders.contains_key(&it.kvctl_pid))
        })
    }

    fn add_contender(&mut self, nodes: &Nodes) {
        let kvctl = kvctl(nodes);
        let kvctl = || [kvctl.get_program()].into_iter().chain(kvctl.get_args());
        let log = File::options().create(true).append(true).open(self.journal.with_extension("log")).unwrap();
        // It mustn't connect before the proxy knows its pid.
        let mut command = Command::new("sh");
        command.args(["-c", r#"read -r line && export KVCTL_PID=$$ && exec "$@""#, "sh"]).args(kvctl());
        command
            .args(["lock", &self.name, "--wait=1h", "--ttl", "9s", "--", "sh", "-c", COMMAND, "sh"])
            .args(kvctl());
        command.env("LOCK", &self.name).env("JOURNAL", &self.journal);
        let process =
            Process(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn().unwrap());
        let pid = process.0.id();
        nodes.links().belongs_to(pid, pid);
        self.contenders.insert(pid, process);
        self.send_line(pid);
    }

    fn send_line(&self, pid: u32) {
        self.contenders[&pid].0.stdin.as_ref().unwrap().write_all(b"\n").unwrap();
    }

    /// Lets a holder write with its token, and returns the exit code.
    fn write_as(&self, holder: Holder) -> u8 {
        self.send_line(holder.kvctl_pid);
        let result = self.journal.with_extension(holder.token.to_string());
        until("the result of a write", TIMEOUT, || fs::read_to_string(&result).ok()?.trim().parse().ok())
    }

    /// Lets a holder's command end, and returns the exit code of `kvctl`.
    fn finish(&mut self, holder: Holder) -> Option<i32> {
        self.contenders.remove(&holder.kvctl_pid).unwrap().0.wait().unwrap().code()
    }
}

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

/// Kills or partitions nodes for a short time, while the locks of the failed holders run out.
fn disturb(nodes: &mut Nodes, round: u32) {
    sleep(Duration::from_millis(u64::from(round) * 1_700 % 8_000));
    let all = nodes.ids();
    let group = 1 + round % 2;
    match round % 3 {
        0 => kill_leader(nodes, group),
        1 => {
            let leader = nodes.await_leader(group);
            let set = |link| {
                for other in &all {
                    nodes.links().set(leader, *other, link);
                    nodes.links().set(*other, leader, link);
                }
            };
            set(Link { cut: true, ..Link::default() });
            sleep(Duration::from_secs(3));
            set(Link::default());
        }
        _ => {
            nodes.kill(&all);
            nodes.start_all();
        }
    }
}

#[test]
#[ignore = "endurance: takes about six minutes"]
fn holders_never_overlap_through_kills_and_partitions() {
    let mut nodes = Nodes::start(Plan::new(3).proxied());
    // A connection that the proxy can't attribute to its process mustn't get around a partition.
    nodes.ids().into_iter().for_each(|node| nodes.links().cut(CLIENT, node));
    let mut locks = Lock::all(&nodes);
    let mut kills = 0;
    let mut partitions = 0;
    let mut rounds = 0;
    while kills + partitions < env_or("LOCK_FAULTS", 200) {
        let holders = locks.each_mut().map(|lock| lock.await_holder(&nodes, 0));
        for (turn, holder) in (rounds..).zip(holders) {
            let pid = holder.kvctl_pid;
            if turn % 2 == 0 {
                signal(pid, Signal::KILL);
                kills += 1;
                continue;
            }
            // Either its renewals are lost, or only the answers to them.
            for node in nodes.ids() {
                if turn % 4 == 1 { nodes.links().cut(pid, node) } else { nodes.links().cut(node, pid) }
            }
            partitions += 1;
        }
        disturb(&mut nodes, rounds);
        for (lock, failed) in locks.iter_mut().zip(holders) {
            lock.await_holder(&nodes, failed.token);
            let all = lock.holders();
            assert!(all.iter().all(|holder| !holder.overlaps), "P13: {}: {all:#?}", lock.name);
            assert!(all.is_sorted_by(|a, b| a.token < b.token), "P13: {}: {all:#?}", lock.name);
        }
        rounds += 1;
    }
    let holders: usize = locks.iter().map(|lock| lock.holders().len()).sum();
    println!("{holders} holders, {kills} killed and {partitions} cut off, during {rounds} faults of nodes");
}

#[test]
#[ignore = "endurance: takes about a minute"]
fn the_token_stops_each_write_of_a_paused_holder() {
    let nodes = Nodes::start(Plan::new(3).proxied());
    let mut locks = Lock::all(&nodes);
    let mut refused = 0;
    while refused < env_or("LOCK_PAUSES", 40) {
        let paused = locks.each_mut().map(|lock| lock.await_holder(&nodes, 0));
        for holder in paused {
            signal(holder.kvctl_pid, Signal::STOP);
            // As long as `kvctl` runs, it continues a stopped guard.
            waitpid(Pid::from_raw(holder.kvctl_pid.cast_signed()), WaitOptions::UNTRACED).unwrap();
            signal(holder.guard_pid, Signal::STOP);
        }
        for (lock, late) in locks.iter_mut().zip(paused) {
            let next = lock.await_holder(&nodes, late.token);
            assert!(next.overlaps, "the file lock shows that the paused command is alive");
            assert_eq!(lock.write_as(next), 0);
            // In the worst case the command wakes up before `kvctl` and its guard.
            assert_eq!(lock.write_as(late), 1, "P13: {late:?} writes after {next:?}");
            let report = tests::kvctl(&nodes.endpoints(), &["get", &format!("{}-report", lock.name)]);
            assert_eq!(report.trim(), next.token.to_string());
            signal(late.guard_pid, Signal::CONT);
            signal(late.kvctl_pid, Signal::CONT);
            assert_eq!([lock.finish(late), lock.finish(next)], [Some(1), Some(0)]);
            refused += 1;
        }
    }
    println!("{refused} holders were paused, and the late write of each was refused");
}
