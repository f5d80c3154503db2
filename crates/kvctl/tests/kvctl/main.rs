//! The command line against a scripted cluster: what scripts rely on (output, exit codes), and imports that are killed.

// Everything here is a test.
#![allow(clippy::unwrap_used)]

mod console;
mod everyday;
mod files;
mod import;
mod lock;
mod reshard;
#[path = "../../../../tests/support/signals.rs"]
mod signals;
mod transactions;

use std::ffi::OsStr;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Output, Stdio};

use fakecluster::Fake;

/// `kvctl` with the settings of nobody but these arguments.
fn kvctl<S: AsRef<OsStr>>(cluster: &Fake, args: &[S]) -> Command {
    kvctl_at(&cluster.endpoints().join(","), args)
}

/// The same for nodes at these addresses.
fn kvctl_at<S: AsRef<OsStr>>(endpoints: &str, args: &[S]) -> Command {
    signals::restore_for_children();
    let mut command = Command::new(env!("CARGO_BIN_EXE_kvctl"));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("KVCTL_")) {
        command.env_remove(name);
    }
    // No home, no configuration file.
    command.env_remove("HOME").env_remove("XDG_CONFIG_HOME");
    // A node must not count as down only because the machine is busy.
    command.env("KVCTL_NODE_TIMEOUT", "4s");
    command.arg("-e").arg(endpoints).args(args);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Exit code as a shell reports it, stdout and stderr.
fn told(output: &Output) -> (i32, String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let code = output.status.code().or(output.status.signal().map(|signal| 128 + signal));
    (code.unwrap(), text(&output.stdout), text(&output.stderr))
}

fn run<S: AsRef<OsStr>>(cluster: &Fake, args: &[S]) -> (i32, String, String) {
    told(&kvctl(cluster, args).output().unwrap())
}

/// With something to read on stdin.
fn run_with(cluster: &Fake, args: &[&str], stdin: &[u8]) -> (i32, String, String) {
    use std::io::Write as _;
    let mut child = kvctl(cluster, args).stdin(Stdio::piped()).spawn().unwrap();
    let mut pipe = child.stdin.take().unwrap();
    let bytes = stdin.to_vec();
    let writer = std::thread::spawn(move || drop(pipe.write_all(&bytes)));
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap();
    told(&output)
}
