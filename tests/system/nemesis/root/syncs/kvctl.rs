//! The files that `kvctl` writes, on a file system that fails or lacks calls. `strace` injects the errors.

use std::fs;
use std::path::Path;
use std::process::Command;

use tests::{Demo, binaries};

/// Runs a program in `dir` while system calls fail. Returns its exit code and stderr.
fn run_with(fault: &str, dir: &Path, program: &str, arguments: &[&str]) -> (Option<i32>, String) {
    let calls = fault.split(':').next().unwrap();
    let mut strace = Command::new("strace");
    strace.args(["-f", "-o", "/dev/null", "-e", &format!("trace={calls}"), "-e", &format!("inject={fault}")]);
    let output = strace.arg(binaries().join(program)).args(arguments).current_dir(dir).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
#[ignore = "root: needs strace"]
fn failed_calls_are_reported_and_missing_ones_are_tolerated() {
    let mut demo = Demo::start(&["--nodes", "1", "--shards", "4"]);
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let endpoints = demo.endpoints().join(",");
    let check = |fault: &str, command: &str, code: i32, message: &str, files: &[&str]| {
        let arguments: Vec<&str> =
            ["-e", &endpoints, "--timeout", "30s"].into_iter().chain(command.split(' ')).collect();
        let (ended, stderr) = run_with(fault, dir, "kvctl", &arguments);
        assert_eq!(ended.unwrap_or(-1), code, "{fault}: {ended:?} {stderr}");
        assert!(stderr.contains(message), "{fault}: {ended:?} {stderr}");
        assert_eq!(names(dir), files, "{fault}");
    };
    demo.ok(&["put", "a", "1"]);
    let create = "backup create b --overwrite";
    check("fdatasync:error=EIO", create, 1, "was removed", &[]);
    check("fdatasync:error=ENOSPC", create, 1, "was removed", &[]);
    check("flock:error=ENOLCK", create, 0, "", &["b"]);
    check("fsync:error=EINVAL", create, 0, "", &["b"]);
    check("fsync:error=EIO", create, 1, "may vanish", &["b"]);

    // Bytes that an earlier run didn't sync are written again, so a failure of that write is noticed.
    fs::remove_file(dir.join("b")).unwrap();
    let value = demo.dir().join("value");
    fs::write(&value, vec![b'v'; 3 << 20]).unwrap();
    demo.ok(&["put", "large", &format!("@{}", value.display())]);
    check("fdatasync:signal=KILL", create, -1, "", &["b.partial"]);
    check("pwrite64:error=EIO", create, 1, "was removed", &[]);

    fs::write(dir.join("in.tsv"), "c\t3\n").unwrap();
    check("fdatasync:error=EIO", "import in.tsv", 1, "--progress", &["in.tsv"]);
    assert_eq!(demo.ok(&["scan", "c"]), "", "no record is sent before its session is durable");
    check("flock,fsync:error=ENOSYS", "import in.tsv", 0, "imported 1 record", &["in.tsv"]);
    check("flock:error=ENOLCK", "demo --data-dir d --exec status", 2, "without locks", &["d", "in.tsv"]);

    assert!(demo.stop());
    let config = demo.dir().join("n1/node.toml");
    let arguments = ["--config", config.to_str().unwrap(), "--data_dir", "data"];
    let (ended, stderr) = run_with("flock:error=ENOLCK", dir, "kvserver", &arguments);
    assert!(ended != Some(0), "{stderr}");
    assert!(stderr.contains("has no locks"), "{stderr}");
}
