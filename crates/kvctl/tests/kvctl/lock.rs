//! `lock` and `elect`: exit codes, and what is left of a command when `kvctl` is killed, paused or cut off.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::fake::Fake;
use crate::{kvctl, kvctl_at, run, told};

/// A running `kvctl` and the output of its command.
struct Holder {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Holder {
    /// Starts `kvctl` with a shell script as the command. The script begins by printing its pid and its token.
    fn start(cluster: &Fake, arguments: &[&str], script: &str) -> (Holder, u32, u64) {
        let script = format!("echo $$; echo $SYNOD_TOKEN; {script}");
        let mut child = kvctl(cluster, &[arguments, &["--", "sh", "-c", &script]].concat()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let mut holder = Holder { child, output };
        let (pid, token) = (holder.number(), holder.number());
        (holder, u32::try_from(pid).unwrap(), token)
    }

    /// The next line of the command, which is a number.
    fn number(&mut self) -> u64 {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim().parse().unwrap_or_else(|_| panic!("{line:?} is no number"))
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    fn end(self) -> (i32, String) {
        let (code, _, stderr) = told(&self.child.wait_with_output().unwrap());
        (code, stderr)
    }
}

/// Waits until a process is gone.
fn await_end(pid: u32) {
    let began = Instant::now();
    let runs = || {
        let stat = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat"));
        stat.is_ok_and(|stat| !stat.contains(") Z "))
    };
    while runs() {
        assert!(began.elapsed() < Duration::from_secs(5), "process {pid} still runs");
        sleep(Duration::from_millis(10));
    }
}

#[test]
fn a_command_runs_while_nobody_else_has_the_lock() {
    let cluster = Fake::start(2);
    let (code, stdout, stderr) = run(&cluster, &["lock", "a", "--", "sh", "-c", "echo $SYNOD_TOKEN; exit 7"]);
    assert_eq!((code, stdout.as_str()), (7, "1\n"), "{stderr}");
    assert_eq!(run(&cluster, &["get", "a"]).0, 3, "the lock is free");

    let (holder, pid, token) = Holder::start(&cluster, &["lock", "a"], "exec sleep 60");
    let (code, _, stderr) = run(&cluster, &["lock", "a", "--", "true"]);
    let held = format!("error[LOCK_HELD]: \"a\" is held by \"process {} on ", holder.child.id());
    assert!(code == 4 && stderr.starts_with(&held), "{code} {stderr}");
    let (code, _, stderr) = run(&cluster, &["-o", "json", "lock", "--wait=1s", "a", "--", "true"]);
    let error: serde_json::Value = serde_json::from_str(&stderr).unwrap();
    assert_eq!((code, error["error"]["code"].as_str()), (4, Some("LOCK_HELD")));

    // A write with the token works only while the lock is held.
    let write = format!("version a = {token}; put report done");
    assert_eq!(run(&cluster, &["txn", "-c", &write]).0, 0);
    let waiting = kvctl(&cluster, &["lock", "a", "--wait", "--", "echo", "mine"]).spawn().unwrap();
    kill_process(Pid::from_raw(i32::try_from(pid).unwrap()).unwrap(), Signal::TERM).unwrap();
    assert_eq!(holder.end().0, 143);
    assert_eq!(told(&waiting.wait_with_output().unwrap()).1, "mine\n");
    assert_eq!(run(&cluster, &["txn", "-c", &write]).0, 4);
}

#[test]
fn a_lock_is_held_until_the_whole_process_group_has_ended() {
    let cluster = Fake::start(1);
    let began = Instant::now();
    let (holder, ..) = Holder::start(&cluster, &["lock", "a"], "sleep 1 & exit 3");
    assert_eq!(run(&cluster, &["lock", "a", "--", "true"]).0, 4);
    assert_eq!(holder.end().0, 3);
    assert!(began.elapsed() >= Duration::from_secs(1));
}

#[test]
fn wrong_usage_is_refused_before_anything_is_contacted() {
    for (words, part) in [
        (&["lock", "a", "--", "no-such-program"][..], "there is no program \"no-such-program\""),
        (&["lock", "a", "--", "cd /srv && make"], "sh -c"),
        (&["lock", "", "--", "true"], "is a variable unset?"),
        (&["lock", "a", "--ttl", "2s", "--", "true"], "9s at least"),
        (&["lock", "a", "true"], "--"),
        (&["elect", "a", "--", "true"], "<VALUE>"),
    ] {
        // Nobody listens there, which would be exit code 5.
        let (code, _, stderr) = told(&kvctl_at("127.0.0.1:1", words).output().unwrap());
        assert!(code == 2 && stderr.contains(part), "{words:?}: {code} {stderr}");
    }
}

#[test]
fn a_signal_to_kvctl_ends_the_whole_command_and_frees_the_lock() {
    let cluster = Fake::start(1);
    let (mut holder, pid, _) = Holder::start(&cluster, &["lock", "a"], "sleep 60 & echo $!; wait");
    let background = u32::try_from(holder.number()).unwrap();
    holder.signal(Signal::TERM);
    assert_eq!(holder.end().0, 143);
    await_end(pid);
    await_end(background);
    assert_eq!(run(&cluster, &["lock", "a", "--", "true"]).0, 0);

    // A second signal kills a command that ignores the first one.
    let (holder, pid, _) = Holder::start(&cluster, &["lock", "a"], "trap '' INT; while :; do sleep 1; done");
    sleep(Duration::from_millis(100));
    holder.signal(Signal::INT);
    sleep(Duration::from_millis(200));
    holder.signal(Signal::INT);
    assert_eq!(holder.end().0, 137);
    await_end(pid);
    assert_eq!(run(&cluster, &["lock", "a", "--", "true"]).0, 0);
}

#[test]
fn a_killed_kvctl_takes_its_command_along_and_the_lock_ends_by_itself() {
    let cluster = Fake::start(1);
    let (holder, pid, token) = Holder::start(&cluster, &["lock", "a", "--ttl", "9s"], "sleep 60");
    let began = Instant::now();
    holder.signal(Signal::KILL);
    await_end(pid);
    assert!(began.elapsed() < Duration::from_secs(4));
    assert_eq!(run(&cluster, &["lock", "a", "--", "true"]).0, 4);
    let (_holder, pid, next) = Holder::start(&cluster, &["lock", "a", "--wait"], "exit 0");
    assert!(next > token && began.elapsed() > Duration::from_secs(6), "{:?}", began.elapsed());
    await_end(pid);
}

#[test]
fn a_command_is_guarded_from_its_first_moment() {
    let cluster = Fake::start(1);
    let kill_holders = |thread| {
        // The lock outlives its holder, so each round needs another one.
        for name in (0..15).map(|round| format!("{thread}-{round}")) {
            let (holder, pid, _) = Holder::start(&cluster, &["lock", &name], "kill -s KILL $PPID; sleep 60");
            await_end(holder.child.id());
            await_end(pid);
        }
    };
    // On busy processors, a command often runs before `kvctl` takes its next step.
    std::thread::scope(|scope| (0..8).for_each(|thread| drop(scope.spawn(move || kill_holders(thread)))));
}

#[test]
fn a_program_that_cannot_start_frees_the_lock() {
    let (cluster, directory) = (Fake::start(1), tempfile::tempdir().unwrap());
    let script = directory.path().join("script");
    std::fs::write(&script, "#!/no/such/interpreter\n").unwrap();
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let (code, _, stderr) = run(&cluster, &["lock", "a", "--", script.to_str().unwrap()]);
    assert!(code == 1 && stderr.starts_with("error[IO]: cannot run the command: "), "{code} {stderr}");
    let (code, _, stderr) = run(&cluster, &["-o", "json", "lock", "a", "--", script.to_str().unwrap()]);
    let error: serde_json::Value = serde_json::from_str(&stderr).unwrap();
    assert_eq!((code, error["error"]["code"].as_str()), (1, Some("IO")));
    assert_eq!(run(&cluster, &["get", "a"]).0, 3, "the lock is free");
}

#[test]
fn a_paused_holder_finds_its_lock_lost() {
    let cluster = Fake::start(1);
    let (holder, pid, token) = Holder::start(&cluster, &["lock", "a", "--ttl", "9s"], "sleep 60");
    holder.signal(Signal::STOP);
    let (next, ..) = Holder::start(&cluster, &["lock", "a", "--wait"], "sleep 60");
    // Its command still runs. Only a check of the token keeps it from writing.
    assert!(Path::new("/proc").join(pid.to_string()).exists());
    assert_eq!(run(&cluster, &["txn", "-c", &format!("version a = {token}; put report late")]).0, 4);
    holder.signal(Signal::CONT);
    let (code, stderr) = holder.end();
    assert!(code == 1 && stderr.contains("error[LOCK_LOST]: "), "{code} {stderr}");
    await_end(pid);
    assert_eq!(run(&cluster, &["lock", "a", "--", "true"]).0, 4, "the other one keeps it");
    next.signal(Signal::TERM);
    assert_eq!(next.end().0, 143);
}

#[test]
fn without_a_majority_the_command_is_told_to_end_and_then_killed() {
    let cluster = Fake::start(1);
    let stubborn = "trap 'echo 1' TERM; while :; do sleep 0.1; done";
    let (mut holder, pid, _) = Holder::start(&cluster, &["lock", "a", "--ttl", "9s"], stubborn);
    let began = Instant::now();
    cluster.elect(0);
    holder.number();
    let told_after = began.elapsed();
    let (code, stderr) = holder.end();
    let killed_after = began.elapsed();
    assert!(code == 1 && stderr.contains("LOCK_LOST"), "{code} {stderr}");
    // Half and three quarters of the time to live.
    assert!((2_000..5_500).contains(&told_after.as_millis()), "{told_after:?}");
    await_end(pid);
    assert!(killed_after > told_after, "{killed_after:?}");
}

#[test]
fn a_leader_that_lost_its_election_stands_again() {
    let cluster = Fake::start(1);
    let (mut leader, pid, token) =
        Holder::start(&cluster, &["elect", "boss", "10.0.0.7", "--ttl", "9s"], "sleep 60");
    assert_eq!(run(&cluster, &["get", "boss"]).1, "10.0.0.7\n");
    run(&cluster, &["del", "boss"]);
    await_end(pid);
    let (pid, next) = (leader.number(), leader.number());
    assert!(next > token);
    leader.signal(Signal::TERM);
    assert_eq!(leader.end().0, 143);
    await_end(u32::try_from(pid).unwrap());
    assert_eq!(run(&cluster, &["get", "boss"]).0, 3);
}

/// Runs `kvctl lock` on a terminal of its own, and types these keys. Returns its exit code and what the terminal shows.
fn on_terminal(cluster: &Fake, script: &str, keys: &[u8]) -> (i32, String) {
    let (program, endpoints) = (env!("CARGO_BIN_EXE_kvctl"), cluster.endpoints().join(","));
    let line = format!("{program} -e {endpoints} lock a -- sh -c '{script}'");
    let mut terminal = Command::new("script");
    terminal.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut terminal = terminal.spawn().unwrap();
    let mut output = BufReader::new(terminal.stdout.take().unwrap());
    let mut shown = String::new();
    // The command prints a line when it is ready for the keys.
    output.read_line(&mut shown).unwrap();
    terminal.stdin.as_mut().unwrap().write_all(keys).unwrap();
    output.read_to_string(&mut shown).unwrap();
    (terminal.wait().unwrap().code().unwrap(), shown)
}

#[test]
fn a_command_has_the_terminal_and_its_keys() {
    let cluster = Fake::start(1);
    let (code, shown) = on_terminal(&cluster, "echo sure?; read answer; echo got $answer", b"yes\n");
    assert!(code == 0 && shown.contains("got yes"), "{code} {shown}");
    let (code, shown) = on_terminal(&cluster, "echo on; exec sleep 60", b"\x03");
    assert_eq!(code, 130, "{shown}");
    assert_eq!(run(&cluster, &["get", "a"]).0, 3, "the lock is free");
}
