//! Imports that are interrupted: every record is applied once, whatever ended the runs before.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use fakecluster::{Act, Fake, SHARDS};
use kvstore::key::shard_of;
use rustix::process::Signal;
use serde_json::Value;

use crate::{GROWING_TIMEOUTS, kvctl, result_of, run, until};

const RECORDS: usize = 20_000;

struct Job {
    directory: tempfile::TempDir,
}

impl Job {
    fn new(lines: usize) -> Job {
        let directory = tempfile::tempdir().unwrap();
        let mut text = String::new();
        for number in 0..lines {
            writeln!(text, "key-{number}\tvalue-{number}").unwrap();
        }
        fs::write(directory.path().join("in.tsv"), text).unwrap();
        Job { directory }
    }

    fn file(&self) -> PathBuf {
        self.directory.path().join("in.tsv")
    }

    fn note(&self) -> PathBuf {
        self.directory.path().join("in.tsv.kvctl-import")
    }

    fn command(&self, cluster: &Fake) -> Command {
        let file = self.file();
        kvctl(cluster, &["import".as_ref(), file.as_os_str(), "--format".as_ref(), "tsv".as_ref()])
    }

    /// Records that the note calls done.
    fn done(&self) -> u64 {
        let note = fs::read_to_string(self.note()).unwrap_or_default();
        let note: Value = serde_json::from_str(&note).unwrap_or_default();
        note["done"]["records"].as_u64().unwrap_or(0)
    }

    /// Waits until more than `than` records are done; `false` if it ended before.
    fn wait_for_more(&self, than: u64, child: &mut Child) -> bool {
        let mut has_progressed = false;
        until("the import makes progress or ends", || {
            has_progressed = self.done() > than;
            has_progressed || child.try_wait().unwrap().is_some()
        });
        has_progressed
    }
}

/// Every key is there, and its shard was written to once for each: a version counts the writes of its shard.
fn assert_each_once(cluster: &Fake, records: usize) {
    let (code, stdout, stderr) = run(cluster, &["-o", "json", "scan", "--paged", "--keys-only"]);
    assert_eq!(code, 0, "{stderr}");
    let json: Value = serde_json::from_str(&stdout).unwrap();
    let mut shards: BTreeMap<u16, (u64, u64)> = BTreeMap::new();
    for pair in json["pairs"].as_array().unwrap() {
        let (keys, version) =
            shards.entry(shard_of(pair["key"].as_str().unwrap().as_bytes(), SHARDS).0).or_default();
        *keys += 1;
        *version = (*version).max(pair["version"].as_u64().unwrap());
    }
    assert_eq!(json["count"].as_u64(), Some(records as u64));
    for (shard, (keys, version)) in shards {
        assert_eq!(version, keys, "writes of shard {shard}");
    }
}

fn assert_noted(path: &Path, is_noted: bool) {
    assert_eq!(path.exists(), is_noted, "{}", path.display());
}

/// Starts an import, and returns when the cluster has executed one more write without answering it. So the import can't end.
fn start_until_stuck(cluster: &Fake, command: &mut Command, answered: usize) -> Child {
    cluster.forget();
    cluster.script(1, &[vec![Act::Serve; answered], vec![Act::ExecuteOnly; 100_000]].concat());
    let child = command.spawn().unwrap();
    until("a write gets no answer", || cluster.writes().len() > answered);
    child
}

#[test]
fn killed_with_batches_in_flight_it_applies_each_record_once() {
    for is_piped in [false, true] {
        let cluster = Fake::start(1);
        let job = Job::new(5000);
        let command = || {
            if !is_piped {
                return job.command(&cluster);
            }
            let mut command = kvctl(&cluster, &["import", "-", "--progress"]);
            command.arg(job.note()).stdin(fs::File::open(job.file()).unwrap());
            command
        };
        for answered in [300, 5, 100] {
            let mut child = start_until_stuck(&cluster, &mut command(), answered);
            child.kill().unwrap();
            child.wait().unwrap();
        }
        // This run fails before it learns what the killed ones have written.
        cluster.forget();
        cluster.script(1, &[Act::Refuse(wire::v1::Code::NotAllowed); 10_000]);
        assert!(result_of(&command().output().unwrap()).2.contains("NOT_ALLOWED"));
        cluster.forget();
        let (code, _, stderr) = result_of(&command().output().unwrap());
        assert_eq!(code, 0, "{stderr}");
        assert_noted(&job.note(), false);
        assert_each_once(&cluster, 5000);
    }
}

#[test]
fn a_change_within_the_interrupted_block_leaves_nothing_out() {
    let cluster = Fake::start(1);
    let job = Job::new(3);
    let mut child = start_until_stuck(&cluster, &mut job.command(&cluster), 2);
    child.kill().unwrap();
    child.wait().unwrap();
    cluster.forget();
    fs::write(job.file(), "key-0\ta\nkey-1\tb\nkey-2\tc\n").unwrap();
    assert_eq!(result_of(&job.command(&cluster).output().unwrap()).0, 0);
    assert_eq!(run(&cluster, &["scan"]).1, "key-0\ta\nkey-1\tb\nkey-2\tc\n");
}

#[test]
fn after_a_refused_line_is_removed_the_others_are_not_written_again() {
    let cluster = Fake::start(1);
    let job = Job::new(50);
    cluster.script(1, &[&[Act::Serve; 20][..], &[Act::Refuse(wire::v1::Code::NotAllowed)]].concat());
    let (_, _, stderr) = result_of(&job.command(&cluster).output().unwrap());
    assert!(stderr.contains("error[NOT_ALLOWED]: line 21: "), "{stderr}");
    assert!(stderr.ends_with("outcome: unknown\n"), "other records were written: {stderr}");
    fs::write(job.file(), fs::read_to_string(job.file()).unwrap().replace("key-20\tvalue-20\n", "")).unwrap();
    assert_eq!(result_of(&job.command(&cluster).output().unwrap()).0, 0);
    assert_each_once(&cluster, 49);
}

#[test]
fn an_interrupt_waits_for_writes_in_flight() {
    assert_ends_in_order(Signal::INT, RECORDS);
}

#[test]
fn other_signals_end_it_in_order_too() {
    assert_ends_in_order(Signal::TERM, 500);
    assert_ends_in_order(Signal::HUP, 500);
}

fn assert_ends_in_order(signal: Signal, records: usize) {
    let cluster = Fake::start(2);
    let job = Job::new(records);
    // The pipe stays open, so the import can't end before the signal.
    let mut command = kvctl(&cluster, &["import", "-", "--progress"]);
    let mut child = command.arg(job.note()).stdin(Stdio::piped()).spawn().unwrap();
    let mut pipe = child.stdin.take().unwrap();
    let text = fs::read(job.file()).unwrap();
    let _feeder = std::thread::spawn(move || (pipe.write_all(&text), pipe));
    assert!(job.wait_for_more(0, &mut child));
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, signal).unwrap();
    let (code, _, stderr) = result_of(&child.wait_with_output().unwrap());
    assert_eq!(code, 128 + signal.as_raw(), "{stderr}");
    assert!(stderr.contains("imported "), "{stderr}");
    assert!(stderr.contains("the same command continues from here"), "{stderr}");

    let note: Value = serde_json::from_str(&fs::read_to_string(job.note()).unwrap()).unwrap();
    assert_eq!(note["session"], Value::Null);
    let (code, _, stderr) = result_of(&job.command(&cluster).output().unwrap());
    assert_eq!(code, 0, "{stderr}");
    assert_each_once(&cluster, records);
}

#[test]
fn a_record_without_an_answer_stops_it_and_is_applied_once() {
    let stopped = GROWING_TIMEOUTS.into_iter().find_map(|timeout| {
        let cluster = Fake::start(1);
        let job = Job::new(50);
        // The answer to the second record is lost, and so are its retries.
        cluster.script(
            1,
            &[&[Act::Serve, Act::ExecuteOnly][..], &[Act::Serve; 48], &[Act::Lose; 1000]].concat(),
        );
        let (code, _, stderr) =
            result_of(&job.command(&cluster).args(["--timeout", timeout]).output().unwrap());
        assert!(matches!(code, 5 | 6), "{code} {stderr}");
        stderr.contains("imported 49 records in ").then_some((cluster, job, code, stderr))
    });
    let (cluster, job, code, stderr) = stopped.expect("all other records are imported");
    assert_eq!(code, 6, "{code} {stderr}");
    assert!(stderr.contains(": line 2: "), "{code} {stderr}");
    cluster.forget();

    let (code, _, stderr) = result_of(&job.command(&cluster).output().unwrap());
    assert_eq!(code, 0, "{stderr}");
    assert!(stderr.contains("after 49 records"), "{stderr}");
    assert!(stderr.contains("imported 1 record in "), "{stderr}");
    assert_each_once(&cluster, 50);
}

#[test]
fn the_later_of_two_records_wins() {
    let cluster = Fake::start(1);
    let job = Job::new(0);
    let text: String = (0..1200).map(|n| format!("key-{}\t{n}\n", n % 3)).collect();
    fs::write(job.file(), text).unwrap();
    let (code, _, stderr) = result_of(&job.command(&cluster).output().unwrap());
    assert_eq!(code, 0, "{stderr}");
    assert_eq!(run(&cluster, &["scan"]).1, "key-0\t1197\nkey-1\t1198\nkey-2\t1199\n");
}

#[test]
fn a_malformed_line_is_named_and_earlier_records_are_kept() {
    let cluster = Fake::start(1);
    let job = Job::new(0);
    fs::write(job.file(), "a\t1\nb\t2\nc 3\nd\t4\n").unwrap();
    let (code, _, stderr) = result_of(&job.command(&cluster).output().unwrap());
    assert_eq!(code, 2, "{stderr}");
    assert!(stderr.starts_with("the same command"), "{stderr}");
    assert!(stderr.contains("imported 2 records in "), "{stderr}");
    assert!(stderr.contains("error[MALFORMED]: line 3: no TAB"), "{stderr}");
    assert_eq!((job.done(), run(&cluster, &["scan"]).1.as_str()), (2, "a\t1\nb\t2\n"));
}

#[test]
fn after_a_line_is_fixed_it_goes_on() {
    let cluster = Fake::start(1);
    let job = Job::new(0);
    fs::write(job.file(), "a\t1\nb 2\nc\t3\n").unwrap();
    let (code, _, stderr) = result_of(&job.command(&cluster).output().unwrap());
    assert_eq!(code, 2, "{stderr}");
    assert!(stderr.contains("continues from here, once line 2 is fixed"), "{stderr}");
    fs::write(job.file(), "a\t1\nb\t2\nc\t3\n").unwrap();
    let (code, _, stderr) = result_of(&job.command(&cluster).output().unwrap());
    assert_eq!(code, 0, "{stderr}");
    assert!(stderr.contains("continuing after 1 record"), "{stderr}");
    assert!(stderr.contains("imported 2 records"), "{stderr}");
    assert_each_once(&cluster, 3);
    assert_noted(&job.note(), false);
}

#[test]
fn other_ttls_in_the_finished_records_need_a_decision() {
    for action in ["keep", "overwrite"] {
        let cluster = Fake::start(1);
        let job = Job::new(0);
        fs::write(job.file(), "key\tvalue\tttl_ms\na\t1\t3600000\nbroken\n").unwrap();
        assert_eq!(result_of(&job.command(&cluster).output().unwrap()).0, 2);
        fs::write(job.file(), "a\t1\nb\t2\n").unwrap();
        let (code, _, stderr) = result_of(&job.command(&cluster).output().unwrap());
        assert_eq!(code, 4, "{stderr}");
        assert!(stderr.contains("1 record with other times to live"), "{stderr}");
        assert_eq!(result_of(&job.command(&cluster).args(["--changed", action]).output().unwrap()).0, 0);
        let exported = run(&cluster, &["export"]).1;
        assert_eq!(exported.lines().count(), 2);
        assert_eq!(exported.contains("ttl_ms"), action == "keep", "{exported}");
    }
}

#[test]
fn a_record_over_a_limit_is_named_wherever_it_stands() {
    let cluster = Fake::start(1);
    let job = Job::new(0);
    for (text, reason) in [
        (format!("a\t1\n{}\t2\nc\t3\n", "k".repeat((16 << 10) + 1)), "line 2: the key has 16385 bytes"),
        (format!("a\t1\nb\t{}\nc\t3\n", "v".repeat((8 << 20) + 1)), "line 2: the value has 8388609 bytes"),
    ] {
        fs::write(job.file(), text).unwrap();
        for _again in 0..2 {
            let (code, _, stderr) = result_of(&job.command(&cluster).output().unwrap());
            assert_eq!(code, 8, "{code} {stderr}");
            assert!(stderr.contains(&format!("error[TOO_LARGE]: {reason}")), "{code} {stderr}");
        }
    }
    assert_eq!(run(&cluster, &["scan"]).1, "a\t1\n");
}

/// A note says what is done in one cluster, for the records that the file had then.
#[test]
fn a_note_of_something_else_leaves_nothing_out() {
    let cluster = Fake::start(1);
    let job = Job::new(0);
    fs::write(job.file(), "a\t1\nb\t2\nc 3\n").unwrap();
    assert_eq!(result_of(&job.command(&cluster).output().unwrap()).0, 2);
    assert_eq!(job.done(), 2);
    let of_cluster = fs::read_to_string(job.note()).unwrap();

    // Another file took its place.
    fs::write(job.file(), "a\t1\nd\t4\ne\t5\n").unwrap();
    let (code, _, stderr) = result_of(&job.command(&cluster).output().unwrap());
    assert_eq!(code, 0, "{stderr}");
    assert!(stderr.contains("belongs to other records"), "{stderr}");
    assert_eq!(run(&cluster, &["scan"]).1, "a\t1\nb\t2\nd\t4\ne\t5\n");

    // The note was made in another cluster, or by a version that didn't note which.
    fs::write(job.file(), "a\t1\nb\t2\nc\t3\n").unwrap();
    let mut of_another: Value = serde_json::from_str(&of_cluster).unwrap();
    // Version 2 has no checksum.
    (of_another["v"], of_another["checksum"], of_another["cluster"]) = (2.into(), 0.into(), "1".into());
    let old = r#"{"v":1,"input":{"bytes":12,"modified_ms":0},"format":"tsv",
        "done":{"records":2,"lines":2,"offset":8},"also_done":[],"session":null}"#;
    for (note, why) in
        [(of_another.to_string(), "belongs to another cluster"), (old.to_owned(), "from an earlier release")]
    {
        assert_eq!(run(&cluster, &["del", "a", "b", "c"]).0, 0);
        fs::write(job.note(), note).unwrap();
        let (code, _, stderr) = result_of(&job.command(&cluster).output().unwrap());
        assert_eq!(code, 0, "{stderr}");
        assert!(stderr.contains(why), "{stderr}");
        assert!(stderr.contains("all records"), "{stderr}");
        assert_eq!(run(&cluster, &["scan"]).1, "a\t1\nb\t2\nc\t3\nd\t4\ne\t5\n");
    }
}

/// A restored cluster has another id, like the second one here.
#[test]
fn after_a_restore_it_writes_the_lost_records_and_asks_about_other_values() {
    for (action, value) in [("keep", "new"), ("overwrite", "2")] {
        let old = Fake::start(1);
        let restored = Fake::start(1);
        let job = Job::new(0);
        fs::write(job.file(), "a\t1\nb\t2\nc\t3\nd 4\n").unwrap();
        assert_eq!(result_of(&job.command(&old).output().unwrap()).0, 2);
        fs::write(job.file(), "a\t1\nb\t2\nc\t3\nd\t4\n").unwrap();
        assert_eq!(run(&restored, &["mput", "a=1", "b=new", "d=old"]).0, 0);
        for _again in 0..2 {
            let (code, _, stderr) = result_of(&job.command(&restored).output().unwrap());
            assert_eq!(code, 4, "{code} {stderr}");
            assert!(stderr.contains("error[CHANGED]: line 2: the key"), "{code} {stderr}");
        }
        let (code, _, stderr) =
            result_of(&job.command(&restored).args(["--changed", action]).output().unwrap());
        assert_eq!(code, 0, "{code} {stderr}");
        assert_eq!(stderr.contains("values of 1 key"), (action == "keep"), "{code} {stderr}");
        assert_eq!(run(&restored, &["scan"]).1, format!("a\t1\nb\t{value}\nc\t3\nd\t4\n"));
        assert_noted(&job.note(), false);
    }
}

#[test]
fn a_dry_run_reads_everything_and_writes_nothing() {
    let cluster = Fake::start(1);
    let job = Job::new(3);
    let dry_run = || result_of(&job.command(&cluster).args(["--dry-run", "-o", "json"]).output().unwrap());
    assert_eq!(dry_run().1, "{\"v\":1,\"bytes\":36,\"dry_run\":true,\"records\":3}\n");
    fs::write(job.file(), "a\t1\nb 2\n").unwrap();
    let (code, _, stderr) = dry_run();
    assert_eq!(code, 2, "{code} {stderr}");
    assert!(stderr.contains("line 2"), "{code} {stderr}");
    assert!(cluster.writes().is_empty());
    assert_noted(&job.note(), false);
}
