//! The command line against a scripted cluster: what scripts rely on (output, exit codes), and imports that are killed.

// Everything here is a test.
#![allow(clippy::unwrap_used)]

mod attempts;
mod console;
mod everyday;
mod files;
mod import;
mod import_hints;
mod lock;
mod partway;
mod reshard;
mod transactions;
mod typing;

use std::ffi::OsStr;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use fakecluster::Fake;

/// Maximum time to wait for anything. Only a test that fails waits this long.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Values of `--timeout` for a command that is meant to time out. On a busy machine, a short one may expire before the
/// command gets to the step that the test blocks. The test then repeats the command with the next one.
const GROWING_TIMEOUTS: [&str; 4] = ["300ms", "1200ms", "5s", "20s"];

/// Prepares `kvctl` with these arguments, and without settings from the environment.
fn kvctl<S: AsRef<OsStr>>(cluster: &Fake, args: &[S]) -> Command {
    kvctl_at(&cluster.endpoints().join(","), args)
}

/// Prepares `kvctl` for the nodes at these addresses.
fn kvctl_at<S: AsRef<OsStr>>(endpoints: &str, args: &[S]) -> Command {
    test_helpers::signals::restore_for_children();
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvctl"));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("KVCTL_")) {
        command.env_remove(name);
    }
    // No home, no configuration file.
    command.env_remove("HOME").env_remove("XDG_CONFIG_HOME");
    // A node must not count as down only because the machine is busy.
    command.env("KVCTL_NODE_TIMEOUT", "60s");
    command.env("KVCTL_TIMEOUT", "60s");
    command.arg("-e").arg(endpoints).args(args);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Exit code as a shell reports it, stdout and stderr.
fn result_of(output: &Output) -> (i32, String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let code = output.status.code().or(output.status.signal().map(|signal| 128 + signal));
    (code.unwrap(), text(&output.stdout), text(&output.stderr))
}

fn run<S: AsRef<OsStr>>(cluster: &Fake, args: &[S]) -> (i32, String, String) {
    result_of(&kvctl(cluster, args).output().unwrap())
}

/// Runs a command that is meant to time out with this exit code and with this text in stderr. `block` prepares the
/// cluster for each attempt.
fn run_until_timeout(cluster: &Fake, args: &[&str], (code, part): (i32, &str), block: impl Fn()) -> String {
    let mut failures = Vec::new();
    for timeout in GROWING_TIMEOUTS {
        cluster.forget();
        block();
        let (actual, _, stderr) = run(cluster, &[&["--timeout", timeout], args].concat());
        if actual == code && stderr.contains(part) {
            return stderr;
        }
        assert!(matches!(actual, 5 | 6), "{args:?} didn't time out: {actual} {stderr}");
        failures.push((actual, stderr));
    }
    panic!("{args:?} never ended with {code} and {part:?}: {failures:?}");
}

/// Waits for a condition.
fn until(description: &str, mut condition: impl FnMut() -> bool) {
    test_helpers::wait::until(description, TIMEOUT, || condition().then_some(()));
}

/// Runs `kvctl` with these bytes on stdin.
fn run_with(cluster: &Fake, args: &[&str], stdin: &[u8]) -> (i32, String, String) {
    use std::io::Write as _;
    let mut child = kvctl(cluster, args).stdin(Stdio::piped()).spawn().unwrap();
    let mut pipe = child.stdin.take().unwrap();
    let bytes = stdin.to_vec();
    let writer = std::thread::spawn(move || drop(pipe.write_all(&bytes)));
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap();
    result_of(&output)
}
