//! Commands that stop partway, by an error or a signal: they say how far they got.

use std::io::Read as _;
use std::process::Child;

use fakecluster::{Act, Fake};
use rustix::process::{Pid, Signal, kill_process};
use wire::v1::Code;

use crate::{kvctl, result_of, run, run_with, until};

/// Sends SIGTERM, and returns the exit code and stderr.
fn terminate(child: Child) -> (i32, String) {
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    let (code, _, stderr) = result_of(&child.wait_with_output().unwrap());
    (code, stderr)
}

#[test]
fn a_refused_delete_admits_the_earlier_ones() {
    for arguments in [&["del", "a", "b"][..], &["del", "--all"]] {
        let cluster = Fake::start(1);
        run(&cluster, &["mput", "a=1", "b=2"]);
        cluster.script(1, &[&[Act::Serve][..], &[Act::Refuse(Code::NotAllowed); 100]].concat());
        let (_, _, stderr) = run(&cluster, arguments);
        assert!(stderr.contains("after removing 1 key: "), "{arguments:?}: {stderr}");
        assert!(stderr.ends_with("outcome: unknown\n"), "{arguments:?}: {stderr}");
    }
}

#[test]
fn sigterm_gets_a_report_from_a_delete() {
    let cluster = Fake::start(1);
    run(&cluster, &["mput", "a=1", "b=2"]);
    cluster.forget();
    cluster.script(1, &[&[Act::Serve][..], &[Act::Lose; 1000]].concat());
    let child = kvctl(&cluster, &["del", "a", "b"]).spawn().unwrap();
    until("the second delete", || cluster.writes().windows(2).any(|two| two[0].bytes != two[1].bytes));
    let (code, stderr) = terminate(child);
    assert_eq!(code, 143, "{code} {stderr}");
    assert!(stderr.contains("after removing 1 key: stopped"), "{code} {stderr}");
}

#[test]
fn sigterm_gets_a_report_from_an_export_whose_reader_has_stalled() {
    let cluster = Fake::start(1);
    assert_eq!(run_with(&cluster, &["put", "a", "-"], &vec![b'x'; 2 << 20]).0, 0);
    let mut child = kvctl(&cluster, &["export"]).spawn().unwrap();
    let mut stdout = child.stdout.take().unwrap();
    stdout.read_exact(&mut [0]).unwrap();
    let (code, stderr) = terminate(child);
    assert_eq!(code, 143, "{code} {stderr}");
    assert!(stderr.contains("the output is incomplete after 0 keys"), "{code} {stderr}");
}
