//! `lock` and `elect`: exit codes, and what is left of a command when `kvctl` is killed, paused or cut off.

// The tests read `/proc`, and expect a subreaper.
#![cfg(target_os = "linux")]

mod terminal;

use std::io::{BufRead as _, BufReader, Read as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{ChildStdout, Command, Output, Stdio};
use std::time::{Duration, Instant};

use fakecluster::Fake;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use test_helpers::process::Process;

use crate::{kvctl, kvctl_at, result_of, run, run_until_timeout, until};

/// A running `kvctl` and the output of its command.
struct Holder {
    /// When it is killed, its guard ends the command.
    process: Process,
    output: BufReader<ChildStdout>,
}

impl Holder {
    /// Starts `kvctl` with a shell script as the command. The script begins by printing its pid and its token.
    fn start(cluster: &Fake, arguments: &[&str], script: &str) -> (Holder, u32, u64) {
        let script = format!("echo $$; echo $SYNOD_TOKEN; {script}");
        let mut command = kvctl(cluster, &[arguments, &["--", "sh", "-c", &script]].concat());
        let mut child = command.process_group(0).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let mut holder = Holder { process: Process(child), output };
        let pid = holder.number();
        let token = holder.number();
        (holder, u32::try_from(pid).unwrap(), token)
    }

    /// The next line of the command, which is a number.
    fn number(&mut self) -> u64 {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim().parse().unwrap_or_else(|_| panic!("{line:?} is no number"))
    }

    /// The next line of the command, which is a pid.
    fn pid(&mut self) -> u32 {
        u32::try_from(self.number()).unwrap()
    }

    fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    fn end(mut self) -> (i32, String) {
        let mut stderr = Vec::new();
        if let Some(mut pipe) = self.process.0.stderr.take() {
            pipe.read_to_end(&mut stderr).unwrap();
        }
        let (code, _, stderr) =
            result_of(&Output { status: self.process.0.wait().unwrap(), stdout: Vec::new(), stderr });
        (code, stderr)
    }
}

/// A script that starts a process in another group and an orphan in another session. Each prints its pid.
const ESCAPES: &str =
    "(setsid sh -c 'echo $$; exec sleep 300' &); timeout 300 sh -c 'echo $$; exec sleep 300'; exit";

/// The fields of a process's status that follow its name.
fn status(pid: u32) -> Option<Vec<String>> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    Some(stat.rsplit_once(')')?.1.split_whitespace().map(str::to_owned).collect())
}

/// The state letter of a process, or `None` if it has ended.
fn state(pid: u32) -> Option<char> {
    status(pid)?[0].chars().next().filter(|letter| !['Z', 'X'].contains(letter))
}

fn await_end(pid: u32) {
    until(&format!("process {pid} ends"), || state(pid).is_none());
}

fn guard_of(command: u32) -> Pid {
    Pid::from_raw(status(command).unwrap()[1].parse().unwrap()).unwrap()
}

#[test]
fn ctrl_z_at_any_moment_of_the_start_is_harmless() {
    let cluster = Fake::start(1);
    for _ in 0..20 {
        let mut command = kvctl(&cluster, &["lock", "a", "--ttl", "10m", "--", "true"]);
        let mut child = command.process_group(0).spawn().unwrap();
        let group = Pid::from_child(&child);
        for _ in 0..200 {
            if child.try_wait().unwrap().is_some() {
                break;
            }
            // A new child is in this group for only a few microseconds, so the stops must follow each other closely.
            for _ in 0..500 {
                kill_process_group(group, Signal::TSTP).unwrap();
            }
            kill_process_group(group, Signal::CONT).unwrap();
            std::thread::sleep(Duration::from_micros(100));
        }
        until("kvctl ends", || {
            let has_ended = child.try_wait().unwrap().is_some();
            if !has_ended {
                kill_process_group(group, Signal::CONT).unwrap();
            }
            has_ended
        });
        assert!(child.wait().unwrap().success());
    }
}

#[test]
fn a_command_runs_while_nobody_else_has_the_lock() {
    let cluster = Fake::start(2);
    let (code, stdout, stderr) = run(&cluster, &["lock", "a", "--", "sh", "-c", "echo $SYNOD_TOKEN; exit 7"]);
    assert_eq!((code, stdout.as_str()), (7, "1\n"), "{stderr}");
    assert_eq!(run(&cluster, &["get", "a"]).0, 3, "the lock is free");

    let (holder, pid, token) = Holder::start(&cluster, &["lock", "a"], "exec sleep 300");
    let (code, _, stderr) = run(&cluster, &["lock", "a", "--", "true"]);
    let held = format!("error[LOCK_HELD]: \"a\" is held by \"process {} on ", holder.process.0.id());
    assert_eq!(code, 4, "{code} {stderr}");
    assert!(stderr.starts_with(&held), "{code} {stderr}");
    // On a slow machine, a short wait may end before the cluster has answered.
    let tries = ["--wait=1s", "--wait=10s", "--wait=60s"].into_iter();
    let mut tries = tries.map(|wait| run(&cluster, &["-o", "json", "lock", wait, "a", "--", "true"]));
    let (code, _, stderr) = tries.find(|(code, _, _)| *code != 5).unwrap();
    let error: serde_json::Value = serde_json::from_str(&stderr).unwrap();
    assert_eq!((code, error["error"]["code"].as_str()), (4, Some("LOCK_HELD")));

    // A write with the token works only while the lock is held.
    let write = format!("version a = {token}; put report done");
    assert_eq!(run(&cluster, &["txn", "-c", &write]).0, 0);
    let waiting = kvctl(&cluster, &["lock", "a", "--wait", "--", "echo", "mine"]).spawn().unwrap();
    kill_process(Pid::from_raw(i32::try_from(pid).unwrap()).unwrap(), Signal::TERM).unwrap();
    assert_eq!(holder.end().0, 143);
    assert_eq!(result_of(&waiting.wait_with_output().unwrap()).1, "mine\n");
    assert_eq!(run(&cluster, &["txn", "-c", &write]).0, 4);
}

#[test]
fn a_lock_is_held_until_the_whole_process_group_has_ended() {
    let cluster = Fake::start(1);
    let (mut holder, command, _) = Holder::start(&cluster, &["lock", "a"], "sleep 300 & echo $!; exit 3");
    let background = holder.pid();
    await_end(command);
    assert_eq!(run(&cluster, &["lock", "a", "--", "true"]).0, 4);
    kill_process(Pid::from_raw(i32::try_from(background).unwrap()).unwrap(), Signal::TERM).unwrap();
    assert_eq!(holder.end().0, 3);
}

#[test]
fn wrong_usage_is_refused_before_anything_is_contacted() {
    let node = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    node.set_nonblocking(true).unwrap();
    let address = node.local_addr().unwrap().to_string();
    for (words, part) in [
        (&["lock", "a", "--", "no-such-program"][..], "there is no program \"no-such-program\""),
        (&["lock", "a", "--", "cd /srv && make"], "sh -c"),
        (&["lock", "", "--", "true"], "is a variable unset?"),
        (&["lock", "a", "--ttl", "2s", "--", "true"], "9s at least"),
        (&["lock", "a", "true"], "--"),
        (&["lock", "a", "--"], "is a variable unset?"),
        (&["lock", "a", "--prefix", "b"], "lock list"),
        (&["elect", "a", "--", "true"], "<VALUE>"),
        (&["elect", "a", "me"], "kvctl elect NAME VALUE -- COMMAND"),
    ] {
        let (code, _, stderr) = result_of(&kvctl_at(&address, words).output().unwrap());
        assert_eq!(code, 2, "{words:?}: {code} {stderr}");
        assert!(stderr.contains(part), "{words:?}: {code} {stderr}");
        assert!(node.accept().is_err(), "{words:?} has connected");
    }
}

#[test]
fn a_signal_to_kvctl_ends_the_whole_command_and_frees_the_lock() {
    let cluster = Fake::start(1);
    let (mut holder, pid, _) = Holder::start(&cluster, &["lock", "a"], "sleep 300 & echo $!; wait");
    let background = holder.pid();
    holder.signal(Signal::TERM);
    assert_eq!(holder.end().0, 143);
    await_end(pid);
    await_end(background);
    assert_eq!(run(&cluster, &["lock", "a", "--", "true"]).0, 0);

    // A second signal kills a command that ignores the first one.
    let (mut holder, pid, _) =
        Holder::start(&cluster, &["lock", "a"], "trap '' INT; echo 1; while :; do sleep 1; done");
    holder.number();
    until("the command is killed", || {
        holder.signal(Signal::INT);
        state(pid).is_none()
    });
    assert_eq!(holder.end().0, 137);
    await_end(pid);
    assert_eq!(run(&cluster, &["lock", "a", "--", "true"]).0, 0);
}

#[test]
fn a_killed_kvctl_takes_its_command_along_and_leaves_the_lock() {
    let cluster = Fake::start(1);
    let (holder, pid, _) = Holder::start(&cluster, &["lock", "a", "--ttl", "10m"], "sleep 300");
    holder.signal(Signal::KILL);
    await_end(pid);
    assert_eq!(run(&cluster, &["lock", "a", "--", "true"]).0, 4);
}

#[test]
#[ignore = "slow: waits for a time to live of 9 s"]
fn the_lock_of_a_killed_kvctl_ends_by_itself() {
    let cluster = Fake::start(1);
    let began = Instant::now();
    let (holder, pid, token) = Holder::start(&cluster, &["lock", "a", "--ttl", "9s"], "sleep 300");
    holder.signal(Signal::KILL);
    await_end(pid);
    let (_holder, pid, next) = Holder::start(&cluster, &["lock", "a", "--wait"], "exit 0");
    // A slow machine only adds to this time.
    assert!(next > token, "{:?}", began.elapsed());
    assert!(began.elapsed() > Duration::from_secs(6), "{:?}", began.elapsed());
    await_end(pid);
}

#[test]
fn a_command_is_guarded_from_its_first_moment() {
    let cluster = Fake::start(1);
    let kill_holders = |thread| {
        // The lock outlives its holder, so each round needs another one.
        for round in 0..6 {
            // The parent of the command is the guard, and the fourth field of its status is `kvctl`.
            let script = [
                "kill -s KILL $PPID; sleep 300",
                "read -r _ _ _ kvctl _ < /proc/$PPID/stat; kill -s KILL $kvctl; sleep 300",
            ][round % 2];
            let name = format!("{thread}-{round}");
            let (holder, pid, _) = Holder::start(&cluster, &["lock", &name], script);
            await_end(holder.process.0.id());
            await_end(pid);
        }
    };
    // On busy processors, a command often runs before `kvctl` takes its next step.
    std::thread::scope(|scope| {
        for thread in 0..8 {
            scope.spawn(move || kill_holders(thread));
        }
    });
}

#[test]
fn a_program_that_cannot_start_frees_the_lock() {
    let cluster = Fake::start(1);
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("script");
    // If this process wrote the script, a child of another test could inherit the open file, and the system
    // would refuse to run it.
    let write_script = |line: &str| {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", r#"echo "$1" >"$0" && chmod 755 "$0""#]).arg(&script).arg(line);
        assert!(shell.status().unwrap().success());
    };
    write_script("#!/no/such/interpreter");
    let (code, _, stderr) = run(&cluster, &["lock", "a", "--", script.to_str().unwrap()]);
    assert_eq!(code, 126, "{code} {stderr}");
    assert!(stderr.starts_with("error[IO]: cannot run "), "{code} {stderr}");
    let (code, _, stderr) = run(&cluster, &["-o", "json", "lock", "a", "--", script.to_str().unwrap()]);
    let error: serde_json::Value = serde_json::from_str(&stderr).unwrap();
    assert_eq!((code, error["error"]["code"].as_str()), (126, Some("IO")));
    // A script without `#!` is for the shell.
    write_script("exit $1");
    assert_eq!(run(&cluster, &["lock", "a", "--", script.to_str().unwrap(), "7"]).0, 7);
    assert_eq!(run(&cluster, &["lock", "a", "--", "/dev/null"]).0, 126);
    assert_eq!(run(&cluster, &["get", "a"]).0, 3, "the lock is free");
}

#[test]
#[ignore = "slow: waits for a time to live of 9 s"]
fn the_command_of_a_stopped_kvctl_ends_before_the_next_holder_starts() {
    let cluster = Fake::start(1);
    let (mut holder, pid, token) = Holder::start(&cluster, &["lock", "a", "--ttl", "9s"], ESCAPES);
    let escaped = [holder.pid(), holder.pid()];
    holder.signal(Signal::STOP);
    let (next, ..) = Holder::start(&cluster, &["lock", "a", "--wait"], "sleep 300");
    assert_eq!([pid, escaped[0], escaped[1]].map(state), [None; 3]);
    assert_eq!(run(&cluster, &["txn", "-c", &format!("version a = {token}; put report late")]).0, 4);
    holder.signal(Signal::CONT);
    let (code, stderr) = holder.end();
    assert_eq!(code, 1, "{code} {stderr}");
    assert!(stderr.contains("error[LOCK_LOST]: "), "{code} {stderr}");
    await_end(pid);
    assert_eq!(run(&cluster, &["lock", "a", "--", "true"]).0, 4, "the other one keeps it");
    next.signal(Signal::TERM);
    assert_eq!(next.end().0, 143);
}

#[test]
#[ignore = "slow: waits for most of a time to live of 9 s"]
fn without_a_majority_the_command_gets_sigterm_then_sigkill() {
    let cluster = Fake::start(1);
    let stubborn = "trap 'echo 1' TERM; while :; do sleep 0.1; done";
    let (mut holder, pid, _) = Holder::start(&cluster, &["lock", "a", "--ttl", "9s"], stubborn);
    cluster.elect(0);
    // The tests of `client` check in virtual time when a claim is at risk and when it is lost.
    assert_eq!(holder.number(), 1, "the command gets SIGTERM first");
    let (code, stderr) = holder.end();
    assert_eq!(code, 1, "{code} {stderr}");
    assert!(stderr.contains("LOCK_LOST"), "{code} {stderr}");
    await_end(pid);
}

#[test]
#[ignore = "slow: waits for two timeouts"]
fn a_failed_check_and_a_failed_release_are_reported() {
    let cluster = Fake::start(1);
    let (mut holder, ..) =
        Holder::start(&cluster, &["lock", "a", "--ttl", "10m", "--timeout", "5s"], "sleep 300");
    cluster.elect(0);
    let mut lines = BufReader::new(holder.process.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("can't be confirmed")));
    holder.signal(Signal::TERM);
    assert!(lines.any(|line| line.contains("can't be released")));
    assert_eq!(holder.end().0, 143);
}

#[test]
fn a_candidate_names_a_permanent_key_and_wins_after_its_deletion() {
    let cluster = Fake::start(1);
    run(&cluster, &["put", "boss", "ordinary"]);
    let mut candidate = kvctl(&cluster, &["elect", "boss", "me", "--", "true"]).spawn().unwrap();
    let mut stderr = BufReader::new(candidate.stderr.take().unwrap());
    let mut line = String::new();
    stderr.read_line(&mut line).unwrap();
    run(&cluster, &["del", "boss"]);
    assert_eq!(candidate.wait().unwrap().code(), Some(0));
    assert!(line.contains("\"ordinary\", and the key never expires; waiting"), "{line}");
}

#[test]
fn a_wait_ends_before_the_timeout_if_no_node_answers() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let arguments = ["--timeout", "20m", "lock", "a", "--wait=1ms", "--", "true"];
    let output = kvctl_at(&silent.local_addr().unwrap().to_string(), &arguments).output().unwrap();
    let (code, _, stderr) = result_of(&output);
    assert_eq!(code, 5, "{stderr}");
    assert!(stderr.contains("before the wait ended"), "{stderr}");
}

#[test]
fn a_leader_that_lost_its_election_stands_again() {
    let cluster = Fake::start(1);
    let (mut leader, pid, token) =
        Holder::start(&cluster, &["elect", "boss", "10.0.0.7", "--ttl", "10m"], "sleep 300");
    assert_eq!(run(&cluster, &["get", "boss"]).1, "10.0.0.7\n");
    run(&cluster, &["del", "boss"]);
    await_end(pid);
    let pid = leader.number();
    let next = leader.number();
    assert!(next > token);
    leader.signal(Signal::TERM);
    assert_eq!(leader.end().0, 143);
    await_end(u32::try_from(pid).unwrap());
    assert_eq!(run(&cluster, &["get", "boss"]).0, 3);
}

#[test]
fn no_descendant_escapes_however_kvctl_ends() {
    let cluster = Fake::start(1);
    for (name, code) in [("terminated", 143), ("hangup", 129), ("group", 137), ("guard", 1), ("deleted", 1)] {
        let (mut holder, pid, _) = Holder::start(&cluster, &["lock", name, "--ttl", "10m"], ESCAPES);
        let all = [pid, holder.pid(), holder.pid()];
        match name {
            "terminated" => {
                kill_process(guard_of(pid), Signal::STOP).unwrap();
                holder.signal(Signal::TERM);
            }
            "hangup" => holder.signal(Signal::HUP),
            "group" => kill_process_group(Pid::from_child(&holder.process.0), Signal::KILL).unwrap(),
            "guard" => kill_process(guard_of(pid), Signal::KILL).unwrap(),
            _ => assert_eq!(run(&cluster, &["del", name]).0, 0),
        }
        await_end(holder.process.0.id());
        // Only a `kvctl` that is killed ends before its job, and it doesn't release the lock.
        assert!(name == "group" || all.map(state) == [None; 3], "{name}");
        all.into_iter().for_each(await_end);
        assert_eq!(holder.end().0, code, "{name}");
        assert_eq!(run(&cluster, &["get", name]).0, if name == "group" { 0 } else { 3 }, "{name}");
    }
}

#[test]
fn the_group_of_the_command_ends_if_kvctl_and_its_guard_are_killed_together() {
    let cluster = Fake::start(1);
    let script = "exec sleep 300";
    let (holder, pid, _) = Holder::start(&cluster, &["lock", "a"], script);
    until("kvctl has started a shell besides its guard", || {
        let names = std::fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.file_name());
        let all = names.filter_map(|name| status(name.to_str()?.parse().ok()?));
        // The shell has its own process group once it runs.
        let own = holder.process.0.id().to_string();
        all.filter(|status| status[1] == own && status[2] != own).count() == 2
    });
    holder.signal(Signal::STOP);
    kill_process(guard_of(pid), Signal::KILL).unwrap();
    holder.signal(Signal::KILL);
    await_end(pid);
    assert_eq!(holder.end().0, 137);
}

#[test]
fn a_daemon_that_the_command_leaves_keeps_the_lock() {
    let cluster = Fake::start(1);
    let (mut holder, pid, _) =
        Holder::start(&cluster, &["lock", "a"], "setsid sh -c 'echo $$; exec sleep 300' & exit 3");
    let daemon = holder.pid();
    await_end(pid);
    assert_eq!(run(&cluster, &["lock", "a", "--", "true"]).0, 4);
    holder.signal(Signal::TERM);
    assert_eq!((holder.end().0, state(daemon)), (3, None));
}

#[test]
fn signals_to_reload_reach_the_leader_and_end_nothing() {
    let cluster = Fake::start(1);
    let script = "trap 'echo 1' HUP; trap 'echo 2' USR1; trap 'echo 3' USR2; trap 'echo 4' QUIT; \
        sleep 300 & echo $!; while :; do wait; done";
    let (mut leader, _, _) = Holder::start(&cluster, &["elect", "boss", "me"], script);
    let worker = leader.pid();
    for (signal, number) in
        [(Signal::HUP, 1), (Signal::USR1, 2), (Signal::USR2, 3), (Signal::QUIT, 4), (Signal::HUP, 1)]
    {
        leader.signal(signal);
        assert_eq!(leader.number(), number);
    }
    assert!(state(worker).is_some());
    leader.signal(Signal::TERM);
    assert_eq!(leader.process.0.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
}

#[test]
fn ignored_signals_stay_ignored_by_kvctl_and_its_command() {
    let cluster = Fake::start(1);
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"trap '' HUP INT; exec "$@""#, "sh", env!("CARGO_BIN_EXE_kvctl"), "-e"]);
    shell.arg(cluster.endpoints().join(",")).args(["lock", "a", "--", "sh", "-c", "echo $$; exec sleep 300"]);
    let mut child = shell.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    let mut holder = Holder { process: Process(child), output };
    for pid in [holder.pid(), holder.process.0.id()] {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
        assert_eq!(u64::from_str_radix(ignored.trim(), 16).unwrap() & 0b11, 0b11, "{status}");
    }
    [Signal::HUP, Signal::INT, Signal::TERM].into_iter().for_each(|signal| holder.signal(signal));
    assert_eq!(holder.end().0, 143);
}

#[test]
fn a_lock_without_a_command_is_listed_until_ctrl_c() {
    let cluster = Fake::start(1);
    let mut child = kvctl(&cluster, &["lock", "jobs/a"]).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "holding \"jobs/a\" until Ctrl-C, token 1\n");
    run(&cluster, &["put", "session", "ann", "--ttl", "1h"]);
    run(&cluster, &["put", "empty", ""]);
    let (_, listed, stderr) = run(&cluster, &["lock", "list"]);
    let expected = format!("jobs/a\t1\tprocess {} on ", child.id());
    assert!(listed.starts_with(&expected), "{listed} {stderr}");
    assert_eq!(listed.lines().count(), 1, "{listed} {stderr}");
    assert_eq!(run(&cluster, &["-o", "json", "lock", "list", "--prefix", "x"]).1, "{\"v\":1,\"locks\":[]}\n");
    assert_eq!(run(&cluster, &["lock", "list", "--", "echo", "mine"]).1, "mine\n");
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    assert_eq!(child.wait().unwrap().signal(), Some(Signal::INT.as_raw()));
    assert_eq!(run(&cluster, &["get", "jobs/a"]).0, 3);
}

#[test]
#[ignore = "slow: waits for four timeouts"]
fn commands_that_wait_may_start_during_an_outage() {
    let cluster = Fake::start(1);
    for args in [&["lock", "a", "--", "true"][..], &["lock", "a", "--wait=1s", "--", "true"]] {
        run_until_timeout(&cluster, args, (5, "outcome: not executed"), || cluster.elect(0));
    }
    let waiting = [&["lock", "a", "--wait=10m"][..], &["elect", "b", "me"]].map(|words| {
        let mut child =
            kvctl(&cluster, &[&["--timeout", "1s"], words, &["--", "true"]].concat()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stderr.take().unwrap()).read_line(&mut line).unwrap();
        assert!(line.ends_with("; waiting for the cluster\n"), "{line}");
        child
    });
    cluster.elect(1);
    assert_eq!(waiting.map(|mut child| child.wait().unwrap().code()), [Some(0); 2]);
}

#[test]
fn a_transaction_of_a_former_holder_runs_no_block() {
    let cluster = Fake::start(2);
    let script = r#"echo "$SYNOD_LOCK"; read -r line"#;
    let mut command =
        kvctl(&cluster, &["lock", "a", "--", "sh", "-c", &format!("echo $SYNOD_TOKEN; {script}")]);
    let mut child = command.stdin(std::process::Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let (token, name) = (lines.next().unwrap(), lines.next().unwrap());
    let txn = |verb: &str, otherwise: &str| {
        let text = format!("{verb} a = {token}; present never; then: put k then; else: put k {otherwise}");
        let mut command = kvctl(&cluster, &["txn", "-c", &text]);
        result_of(&command.env("SYNOD_LOCK", &name).env("SYNOD_TOKEN", &token).output().unwrap())
    };
    assert_eq!(txn("lock", "held").0, 0);
    drop(child.stdin.take());
    child.wait().unwrap();
    for verb in ["lock", "version"] {
        let (code, _, stderr) = txn(verb, "late");
        assert_eq!(code, 1, "{stderr}");
        assert!(stderr.starts_with("error[LOCK_LOST]: "), "{stderr}");
    }
    assert_eq!(run(&cluster, &["get", "k"]).1, "held\n");
}
