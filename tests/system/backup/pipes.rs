//! Backups that never touch a file of the user: to stdout and named pipes, and from stdin.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use tests::Demo;

fn with_stdin(mut command: Command, bytes: &[u8]) -> Output {
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(bytes).unwrap();
    child.wait_with_output().unwrap()
}

#[test]
fn a_backup_goes_through_pipes_and_a_broken_one_writes_nothing() {
    let demo = Demo::start(&["--nodes", "1", "--groups", "1", "--shards", "4"]);
    let backup = |arguments: &[&str]| demo.command(&[&["--timeout", "30s", "backup"], arguments].concat());
    demo.ok(&["mput", "a=1", "b=2"]);
    let created = backup(&["create", "-", "-o", "json"]).output().unwrap();
    let summary: serde_json::Value = serde_json::from_slice(&created.stderr).unwrap();
    assert!(created.status.success(), "{summary}");
    assert_eq!(summary["backup"]["bytes"], created.stdout.len(), "{summary}");
    let whole = &created.stdout[..];
    let cut = &created.stdout[..created.stdout.len() - 1];
    assert!(with_stdin(backup(&["verify", "-"]), whole).status.success());

    demo.ok(&["del", "a", "b"]);
    for arguments in [&["verify", "-"][..], &["restore", "-", "--prefix", ""]] {
        assert_eq!(with_stdin(backup(arguments), cut).status.code(), Some(9));
    }
    assert_eq!(demo.ok(&["scan"]), "");
    assert!(with_stdin(backup(&["restore", "-", "--prefix", ""]), whole).status.success());
    assert_eq!(demo.ok(&["scan"]), "a\t1\nb\t2\n");

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    assert_eq!(backup(&["create", "-"]).stdout(writer).output().unwrap().status.code(), Some(1));

    let pipe = demo.dir().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let pipe = pipe.to_str().unwrap();
    let mut creating = backup(&["create", pipe]).stderr(Stdio::null()).spawn().unwrap();
    assert!(demo.ok(&["backup", "verify", pipe]).contains("2 keys"));
    assert!(creating.wait().unwrap().success());
}
