//! `lock` at an interactive shell: the terminal, its keys, and job control.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::{Child, Command, Stdio};

use fakecluster::Fake;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::{await_end, state};
use crate::{run, until};

/// A job that writes its pid to the file `pid`, and sleeps.
const SLEEPS: &str = "echo $$ > pid; exec sleep 300";

/// An interactive bash on a terminal of its own. `$LOCK` runs the script in the file `job` under the lock `a`.
/// `$KVCTL` is `kvctl` with its endpoints.
struct Terminal {
    script: Child,
    directory: TempDir,
}

impl Terminal {
    fn open(cluster: &Fake, job: &str) -> Terminal {
        test_helpers::signals::restore_for_children();
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("job"), job).unwrap();
        let program = env!("CARGO_BIN_EXE_kvctl");
        let endpoints = cluster.endpoints().join(",");
        let mut script = Command::new("script");
        script.args(["-qec", "exec bash --norc --noediting -i", "/dev/null"]).current_dir(directory.path());
        script.env("LOCK", format!("{program} -e {endpoints} lock a --ttl 10m -- sh job"));
        script.env("KVCTL", format!("{program} -e {endpoints}"));
        script.envs([("SHELL", "/bin/sh"), ("HISTFILE", "/dev/null"), ("LC_ALL", "C")]);
        script.stdin(Stdio::piped()).stdout(File::create(directory.path().join("screen")).unwrap());
        Terminal { script: script.spawn().unwrap(), directory }
    }

    fn press(&mut self, keys: &str) {
        self.script.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap_or_default()
    }

    /// Waits until a file has a line, and returns it.
    fn line(&self, name: &str) -> String {
        until(&format!("the file {name} has a line"), || self.file(name).ends_with('\n'));
        self.file(name).trim().to_owned()
    }

    fn job(&self) -> u32 {
        self.line("pid").parse().unwrap()
    }

    /// The processes that were started on this terminal. They are the only ones that work in its directory.
    fn processes(&self) -> Vec<Pid> {
        let directory = self.directory.path().canonicalize().unwrap();
        let all = fs::read_dir("/proc").unwrap().flatten();
        let own =
            all.filter(|entry| fs::read_link(entry.path().join("cwd")).is_ok_and(|cwd| cwd == directory));
        own.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)).collect()
    }

    /// Whether the process group of this process has the terminal.
    fn is_foreground(pid: u32) -> bool {
        super::status(pid).is_some_and(|status| status[2] == status[5])
    }

    /// Presses Ctrl-Z, and waits until the job is stopped and the shell has said so for this number of times.
    fn suspend(&mut self, job: u32, count: usize) {
        self.press("\x1a");
        until("the job stops", || {
            state(job) == Some('T') && self.file("screen").matches("Stopped").count() == count
        });
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.file("screen"));
        }
        let _ended = self.script.kill();
        let _reaped = self.script.wait();
        // After the hangup, a `kvctl` would still try to release its lock for a while.
        for pid in self.processes() {
            let _ended = kill_process(pid, Signal::KILL);
        }
    }
}

#[test]
fn a_command_has_the_terminal_and_its_keys() {
    let cluster = Fake::start(1);
    let mut terminal = Terminal::open(&cluster, "echo $$ > pid; read a; echo $a > answer; exec sleep 300");
    terminal.press("$LOCK\n");
    let job = terminal.job();
    terminal.press("yes\n");
    assert_eq!(terminal.line("answer"), "yes");
    terminal.press("\x03");
    await_end(job);
    terminal.press("echo $? > code\n");
    assert_eq!(terminal.line("code"), "130");
    assert_eq!(run(&cluster, &["get", "a"]).0, 3, "the lock is free");
}

#[test]
fn del_all_asks_on_a_terminal() {
    let cluster = Fake::start(1);
    let mut terminal = Terminal::open(&cluster, "");
    run(&cluster, &["put", "a", "1"]);
    for (answer, code, left) in [("no", "4", "a\t1\n"), ("yes", "0", "")] {
        let prompts = terminal.file("screen").matches("Type yes").count();
        terminal.press(&format!("TERM=dumb $KVCTL del --all; echo $? > {answer}\n"));
        until("the prompt", || terminal.file("screen").matches("Type yes").count() > prompts);
        terminal.press(&format!("{answer}\n"));
        assert_eq!((&terminal.line(answer)[..], &run(&cluster, &["scan"]).1[..]), (code, left));
    }
    terminal.press("$KVCTL del --all --yes; echo $? > code\n");
    assert_eq!(terminal.line("code"), "0");
}

#[test]
fn ctrl_c_ends_the_calling_script_whether_or_not_the_command_has_used_the_terminal() {
    for (job, keys) in [(SLEEPS.to_owned(), ""), (format!("read answer; {SLEEPS}"), "yes\n")] {
        let cluster = Fake::start(1);
        let mut terminal = Terminal::open(&cluster, &job);
        terminal.press(&format!("bash -c '$LOCK; echo > next-step'\n{keys}"));
        let job = terminal.job();
        terminal.press("\x03");
        await_end(job);
        terminal.press("echo $? > code\n");
        assert_eq!((terminal.line("code").as_str(), terminal.file("next-step").as_str()), ("130", ""));
        assert_eq!(run(&cluster, &["get", "a"]).0, 3, "the lock is free");
    }
}

#[test]
fn a_pager_can_use_the_terminal_even_after_the_command_has() {
    for (job, keys) in [("", ""), ("read password", "secret\n")] {
        let cluster = Fake::start(1);
        let mut terminal = Terminal::open(&cluster, &format!("{job}\necho page; {SLEEPS}"));
        terminal.press(&format!("$LOCK | sh -c 'read page; read key < /dev/tty; echo $key > key'\n{keys}"));
        let job = terminal.job();
        terminal.press("q\n");
        assert_eq!(terminal.line("key"), "q");
        assert!(state(job).is_some());
        assert!(!terminal.file("screen").contains("Stopped"));
        terminal.press("\x03");
        await_end(job);
    }
}

#[test]
fn ctrl_z_stops_the_job_and_it_resumes_only_while_the_lock_is_held() {
    let cluster = Fake::start(1);
    let job = "trap 'echo >> resumed' CONT; sleep 300 & echo $$ > pid; while :; do wait; done";
    let mut terminal = Terminal::open(&cluster, job);
    terminal.press("$LOCK & echo $! > kvctl; read go; fg\n");
    let job = terminal.job();
    let kvctl = terminal.line("kvctl").parse().unwrap();
    terminal.press("go\n");
    // A slow kvctl is in the foreground by the time that it learns of the start, and lends the terminal.
    until("fg has run", || Terminal::is_foreground(kvctl) || Terminal::is_foreground(job));
    terminal.suspend(job, 1);
    terminal.press("fg\n");
    terminal.line("resumed");
    assert!(Terminal::is_foreground(job));
    terminal.suspend(job, 2);
    run(&cluster, &["del", "a"]);
    terminal.press("fg; echo $? > code\n");
    assert_eq!((terminal.line("code").as_str(), state(job)), ("1", None));
    assert_eq!(terminal.file("resumed"), "\n");
}

#[test]
fn a_nested_job_resumes_only_while_its_own_lock_is_held() {
    // Under `timeout`, the inner `kvctl` is in another process group, and is stopped without notice.
    for inner in ["$LOCK", "sh -c 'timeout 300 $LOCK; exit $?'"] {
        let cluster = Fake::start(1);
        let job = "trap 'echo >> resumed' CONT; sleep 300 & echo $$ > pid; while :; do wait; done";
        let mut terminal = Terminal::open(&cluster, job);
        terminal.press(&format!("$KVCTL lock outer --ttl 10m -- {inner}\n"));
        let job = terminal.job();
        terminal.suspend(job, 1);
        terminal.press("fg\n");
        terminal.line("resumed");
        terminal.suspend(job, 2);
        let resumed = terminal.file("resumed");
        run(&cluster, &["del", "a"]);
        terminal.press("fg; echo $? > code\n");
        assert_eq!((terminal.line("code").as_str(), state(job)), ("1", None), "{inner}");
        assert_eq!(terminal.file("resumed"), resumed, "{inner}");
    }
}

#[test]
fn a_command_reads_the_terminal_in_a_substitution_and_under_timeout() {
    for line in ["x=$($LOCK); echo $x > answer", "$KVCTL lock a -- timeout 300 sh job | cat > answer"] {
        let cluster = Fake::start(1);
        let mut terminal = Terminal::open(&cluster, "echo $$ > pid; exec head -n1");
        terminal.press(&format!("{line}\n"));
        terminal.job();
        terminal.press("yes\n");
        assert_eq!(terminal.line("answer"), "yes", "{line}");
    }
}

#[test]
fn a_command_that_can_never_get_the_terminal_is_ended() {
    let cluster = Fake::start(1);
    let job = "echo $$ > pid; until [ -e go ]; do sleep 0.05; done; exec head -n1 < /dev/tty";
    let mut terminal = Terminal::open(&cluster, job);
    terminal.press("($LOCK &); echo > go\n");
    await_end(terminal.job());
    until("the lock is free", || run(&cluster, &["get", "a"]).0 == 3);
    assert!(terminal.file("screen").contains("needs the terminal"));
}
