//! Tests `kvctl demo --tour`, with and without a terminal.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;
use tests::nodes::{TIMEOUT, until};
use tests::{Process, binaries, kvctl_alone, stderr};

use crate::exit_code;

/// Returns `kvctl demo --tour` with free ports and this data directory.
fn tour(directory: &Path) -> Command {
    let mut command = Command::new(binaries().join("kvctl"));
    command.args(["demo", "--tour", "--base-port", "0", "--data-dir"]).arg(directory).stdin(Stdio::null());
    command
}

/// A tour on a terminal of its own.
struct Presentation {
    script: Process,
    directory: TempDir,
    /// Number of pauses that were answered.
    answered: usize,
}

impl Presentation {
    fn start() -> Presentation {
        let directory = tempfile::tempdir().unwrap();
        let line = "exec \"$KVCTL\" demo --tour --no-console --base-port 0 --data-dir data";
        let mut script = Command::new("script");
        script.args(["-qefc", line, "/dev/null"]).current_dir(&directory);
        script.env("KVCTL", binaries().join("kvctl")).env("XDG_STATE_HOME", directory.path());
        script.envs([("SHELL", "/bin/sh"), ("TERM", "dumb")]);
        script.stdin(Stdio::piped()).stdout(File::create(directory.path().join("screen")).unwrap());
        Presentation { script: Process(script.spawn().unwrap()), directory, answered: 0 }
    }

    fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    fn screen(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.directory.path().join("screen")).unwrap()).into_owned()
    }

    fn press(&mut self, keys: &str) {
        self.script.0.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    /// Presses Enter at each pause, until the screen shows `text`.
    fn advance_to(&mut self, text: &str) {
        loop {
            let screen = until("the next pause", TIMEOUT, || {
                let screen = self.screen();
                (screen.contains(text) || screen.matches("[Enter]").count() > self.answered).then_some(screen)
            });
            if screen.contains(text) {
                return;
            }
            self.press("\n");
            self.answered += 1;
        }
    }

    /// Returns the folders in /proc of the nodes.
    fn nodes(&self) -> Vec<PathBuf> {
        let file = fs::read(self.data().join("demo.json")).unwrap();
        let file: serde_json::Value = serde_json::from_slice(&file).unwrap();
        file["nodes"].as_array().unwrap().iter().map(|node| format!("/proc/{}", node["pid"]).into()).collect()
    }

    fn wait(&mut self) -> Option<i32> {
        exit_code(until("the end of the tour", TIMEOUT, || self.script.0.try_wait().unwrap()))
    }
}

impl Drop for Presentation {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.screen());
        }
    }
}

#[test]
#[ignore = "slow: kills leaders, and checks a history"]
fn without_a_terminal_all_steps_run_despite_variables() {
    let directory = tempfile::tempdir().unwrap();
    let variables = [("KVCTL_OUTPUT", "json"), ("KVCTL_CONSISTENCY", "stale")];
    let output = tour(directory.path()).envs(variables).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", stderr(&output));
    assert!(text.contains("synod> get visits\n1\n"), "{text}");
    assert!(text.ends_with("All 7 steps did what they say.\n"), "{text}");

    let again = tour(directory.path()).output().unwrap();
    assert_eq!(again.status.code(), Some(2));
    assert!(stderr(&again).contains("--tour needs a new --data-dir"), "{}", stderr(&again));
}

#[test]
#[ignore = "slow: kills a leader"]
fn without_a_terminal_nodes_that_ignore_faults_fail_the_tour() {
    let directory = tempfile::tempdir().unwrap();
    let output = tour(directory.path()).env("KVSERVER_FAULTS__ENABLED", "false").output().unwrap();
    assert_eq!(output.status.code(), Some(9), "{}", stderr(&output));
    assert!(stderr(&output).contains("error[TOUR_FAILED]"), "{}", stderr(&output));
}

#[test]
#[ignore = "slow: kills a leader"]
fn a_wrong_counter_fails_the_tour() {
    let mut tour = Presentation::start();
    tour.advance_to("Step 3 of 7");
    let mut other = Command::new(binaries().join("kvctl"));
    other.args(["--timeout", "1m", "incr", "visits"]).env("KVCTL_DEMO", tour.data());
    assert!(other.output().unwrap().status.success());
    tour.press("\n");
    assert_eq!(tour.wait(), Some(9));
    assert!(tour.screen().contains("step 3 didn't do what it says: visits is \"2\", not \"1\""));
}

#[test]
#[ignore = "slow: kills leaders, and checks a history"]
fn on_a_terminal_the_shell_follows_the_last_step() {
    let mut tour = Presentation::start();
    tour.advance_to("`help` lists the commands");
    tour.press("get max; exit\n");
    assert_eq!(tour.wait(), Some(0));
    assert!(tour.screen().trim_end().ends_with("120"));
}

#[test]
fn ctrl_c_and_ctrl_d_stop_the_nodes() {
    for (key, code) in [("\x03", 130), ("\x04", 0)] {
        let mut tour = Presentation::start();
        tour.advance_to("Step 2 of 7");
        let nodes = tour.nodes();
        tour.press(key);
        assert_eq!(tour.wait(), Some(code));
        assert!(!tour.screen().contains("fault kill"));
        // A process that has ended has no executable, even before it is reaped.
        assert!(nodes.iter().all(|node| !node.join("exe").exists()));
    }
}

#[test]
fn a_tour_without_a_reader_does_not_succeed() {
    let directory = tempfile::tempdir().unwrap();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    assert_eq!(tour(directory.path()).stdout(writer).status().unwrap().code(), Some(130));
}

#[test]
fn flags_that_contradict_the_tour_are_refused() {
    for flag in [
        "--nodes=1",
        "--groups=1",
        "--replicas=1",
        "--shards=2",
        "--restore=a",
        "--exec=status",
        "--no-shell",
        "--exit-with-stdin",
        "--endpoints=no-port",
        "--output=json",
        "--consistency=stale",
    ] {
        let output = kvctl_alone(&["demo", "--tour", "--base-port=0", flag]);
        let message = stderr(&output);
        assert_eq!(output.status.code(), Some(2), "{flag}: {message}");
        assert!(message.contains("--tour"), "{message}");
        assert!(message.contains(flag.split('=').next().unwrap()), "{message}");
    }
}

#[test]
fn the_banner_of_a_demo_names_the_tour_and_no_files_of_a_clone() {
    let banner = stderr(&kvctl_alone(&["demo", "--nodes=1", "--base-port=0", "--exec=version"]));
    assert!(banner.contains("kvctl demo --tour"), "{banner}");
    assert!(!banner.contains("cargo "), "{banner}");
    assert!(!banner.contains("docs/"), "{banner}");
}
