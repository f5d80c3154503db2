//! `kvctl` in a pid namespace, as under `nsenter` or in a sandbox. A session or process group that began outside has the
//! number 0 there.

#![cfg(target_os = "linux")]

use std::process::Command;

use tests::binaries;

/// Runs a script of Bash in a new pid namespace, and returns its output. `"$@"` is a demo without its commands.
fn run_in_namespace(script: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new("timeout");
    command.args(["--signal=KILL", "5m", "unshare", "--pid", "--kill-child", "--mount-proc"]);
    command.args(["env", "--default-signal", "bash", "-c", script, "bash"]).arg(binaries().join("kvctl"));
    command.args(["demo", "--data-dir", "demo", "--base-port", "0", "--timeout", "60s", "--exec"]);
    let output = command.current_dir(&directory).envs([tests::NODE_TIMEOUT]).output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
#[ignore = "root: needs unshare"]
fn a_lock_works_in_a_process_group_from_outside() {
    let text = run_in_namespace(r#""$@" "lock a --ttl 10m -- true"; echo "exit code $?""#);
    assert!(text.contains("exit code 0\n"), "{text}");
}

#[test]
#[ignore = "root: needs unshare"]
fn ctrl_z_stops_a_lock_in_a_session_from_outside() {
    let text = run_in_namespace(
        r#"mkfifo input
        set -m
        "$@" "lock a --ttl 10m -- cat input" &
        set +m
        exec 3> input
        kill -s TSTP $!
        while grep -q '^State:.[RSD]' /proc/$!/status; do sleep 0.05; done
        grep ^State: /proc/$!/status
        kill -s CONT $!
        exec 3>&-
        wait $!
        echo "exit code $?""#,
    );
    assert!(text.contains("T (stopped)"), "{text}");
    assert!(text.contains("exit code 0\n"), "{text}");
}
