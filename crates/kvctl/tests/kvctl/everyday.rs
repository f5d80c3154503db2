//! Single keys, scans, exports: output and exit codes.

use fakecluster::{Act, Fake};

use crate::{kvctl, run, run_until_timeout, run_with};

#[test]
fn single_keys() {
    let cluster = Fake::start(2);
    assert_eq!(run(&cluster, &["put", "a", "hello"]), (0, "5 bytes, version 1\n".into(), String::new()));
    assert_eq!(run(&cluster, &["append", "a", " you"]).1, "9 bytes, version 2\n");
    assert_eq!(run(&cluster, &["get", "a"]).1, "hello you\n");
    assert_eq!(run(&cluster, &["get", "a", "-o", "raw"]).1, "hello you");
    assert_eq!(
        run(&cluster, &["get", "a", "-o", "json"]).1,
        "{\"v\":1,\"found\":true,\"key\":\"a\",\"value\":\"hello you\",\"version\":2}\n"
    );
    assert_eq!(run(&cluster, &["-o", "json", "incr", "n", "-5"]).1, "{\"v\":1,\"value\":-5,\"version\":1}\n");
    assert_eq!(run(&cluster, &["incr", "n"]).1, "-4\n");
    assert_eq!(run(&cluster, &["del", "n", "n"]).1, "\"n\" removed\n\"n\" was absent\n");
    assert_eq!(run(&cluster, &["cas", "--absent", "n", "x"]).0, 0);
    assert_eq!(run(&cluster, &["cas", "n", "x", "y"]).0, 0);
}

#[test]
fn keys_are_read_and_removed_by_prefix() {
    let cluster = Fake::start(2);
    let records: String = (0..300).map(|n| format!("user/{n:03}\tx\n")).collect();
    assert_eq!(run_with(&cluster, &["import", "-", "--format", "tsv"], records.as_bytes()).0, 0);
    run(&cluster, &["put", "other", "stays"]);
    assert_eq!(run(&cluster, &["get", "--prefix", "user/00"]).1.lines().count(), 10);
    assert_eq!(run(&cluster, &["del", "--prefix", "user/00"]).1, "10 keys with prefix \"user/00\" removed\n");
    assert_eq!(
        run(&cluster, &["rm", "user/", "--prefix", "-o", "json"]).1,
        "{\"v\":1,\"prefix\":\"user/\",\"removed\":290}\n"
    );
    assert_eq!(run(&cluster, &["scan"]).1, "other\tstays\n");
    let (code, _, stderr) = run(&cluster, &["del", "--prefix", ""]);
    assert_eq!(code, 2, "{code}: {stderr}");
    assert!(stderr.contains("`kvctl del --all`"), "{code}: {stderr}");
    assert_eq!(run(&cluster, &["del", "--all", "other"]).0, 2);
    run(&cluster, &["put", "", "the empty key"]);
    assert_eq!(run(&cluster, &["del", "--all"]).1, "2 keys removed\n");
    assert_eq!(run(&cluster, &["scan"]).1, "");
}

#[test]
fn a_star_that_matches_nothing_is_explained() {
    let cluster = Fake::start(1);
    run(&cluster, &["mput", "a/1=x", "b*=y"]);
    for command in ["scan", "export", "get", "get --prefix", "del", "del --prefix", "lock ls --prefix"] {
        let (_, _, stderr) = run(&cluster, &Vec::from_iter(command.split(' ').chain(["a/*"])));
        assert!(stderr.contains("not as a wildcard; the prefix \"a/\""), "{command}: {stderr}");
    }
    assert_eq!(run(&cluster, &["scan", "b*"]), (0, "b*\ty\n".to_owned(), String::new()));
}

#[test]
fn words_of_other_programs_neither_lock_nor_lead_to_a_loss() {
    let cluster = Fake::start(1);
    assert_eq!(run_with(&cluster, &["shell"], b"clear\n"), (0, String::new(), String::new()));
    for word in ["clear", "flush", "flushdb", "truncate"] {
        assert!(!run(&cluster, &[word]).2.contains("--all"), "{word}");
    }
    for word in ["mirror", "switchover", "failover"] {
        assert!(run(&cluster, &[word]).2.contains("`kvmirror`"), "{word}");
    }
    assert_eq!(run(&cluster, &["lock", "ls"]).2, "no lock is held\n");
    assert!(cluster.writes().is_empty());
}

#[test]
fn get_with_a_prefix_takes_the_flags_of_scan() {
    let cluster = Fake::start(2);
    run(&cluster, &["mput", "user/a=1", "user/b=2", "zone=3"]);
    assert_eq!(run(&cluster, &["get", "user", "--prefix", "--keys-only"]).1, "user/a\nuser/b\n");
    assert_eq!(run(&cluster, &["get", "", "--prefix", "--limit", "1"]).1, "user/a\t1\n");
    assert_eq!(run(&cluster, &["scan", "--prefix", "z"]).1, "zone\t3\n");
    let (code, _, stderr) = run(&cluster, &["get", "zone", "--keys-only"]);
    assert_eq!(code, 2, "{code}: {stderr}");
    assert!(stderr.contains("need --prefix"), "{code}: {stderr}");
}

/// Returns the time to live of a key in hours, rounded up.
fn hours_left(cluster: &Fake, key: &str) -> Option<u64> {
    let json: serde_json::Value = serde_json::from_str(&run(cluster, &["-o", "json", "ttl", key]).1).unwrap();
    json["ttl_ms"].as_u64().map(|ms| ms.div_ceil(3_600_000))
}

#[test]
fn cas_and_mput_set_a_ttl_only_when_they_write() {
    let cluster = Fake::start(2);
    assert_eq!(run(&cluster, &["cas", "--absent", "k", "me", "--ttl", "23h30m"]).1, "2 bytes\n");
    assert_eq!(hours_left(&cluster, "k"), Some(24));
    for line in ["cas --absent k you", "cas k you me", "cas absent you me"] {
        let words: Vec<&str> = line.split(' ').collect();
        let refused = run(&cluster, &[&words[..], &["--ttl", "1h"]].concat());
        assert_eq!((refused.0, &refused), (4, &run(&cluster, &words)), "{line}");
    }
    assert_eq!(hours_left(&cluster, "k"), Some(24));
    assert_eq!(run(&cluster, &["cas", "k", "me", "you", "--ttl", "1.5h"]).0, 0);
    assert_eq!((run(&cluster, &["get", "k"]).1.as_str(), hours_left(&cluster, "k")), ("you\n", Some(2)));

    assert_eq!(run(&cluster, &["mput", "a=1", "k=2", "--ttl", "2.5h"]).0, 0);
    assert_eq!(run(&cluster, &["txn", "-c", "cas --absent b 1 --ttl 2.5h"]).0, 0);
    assert_eq!(["a", "k", "b"].map(|key| hours_left(&cluster, key)), [Some(3); 3]);
}

#[test]
fn a_counter_gets_a_ttl_once() {
    let cluster = Fake::start(1);
    assert_eq!(run(&cluster, &["incr", "new", "--ttl", "1.5h"]).1, "1\n");
    assert_eq!(run(&cluster, &["incr", "new", "5", "--ttl", "1d"]).1, "6\n");
    assert_eq!(run(&cluster, &["append", "new", "x", "--ttl", "1d"]).1, "2 bytes\n");
    assert_eq!(hours_left(&cluster, "new"), Some(2), "the window doesn't move");

    run(&cluster, &["mput", "permanent=7", "word=x"]);
    assert_eq!(run(&cluster, &["incr", "permanent", "--ttl", "1.5h"]).1, "8\n");
    assert_eq!(run(&cluster, &["incr", "word", "--ttl", "1.5h"]).0, 4);
    assert_eq!([hours_left(&cluster, "permanent"), hours_left(&cluster, "word")], [Some(2), None]);
}

#[test]
fn the_hinted_rename_moves_a_value_and_spares_the_target_of_an_absent_key() {
    let cluster = Fake::start(2);
    let hint = run(&cluster, &["rename", "a", "b"]).2;
    let rename = ["txn", "-c", hint.split('\'').nth(1).unwrap()];
    run(&cluster, &["put", "OLD", "1"]);
    assert_eq!([run(&cluster, &rename).0, run(&cluster, &rename).0], [0, 4]);
    assert_eq!(run(&cluster, &["scan"]).1, "NEW\t1\n");
}

/// Commands of etcdctl and redis-cli.
#[test]
fn other_stores_commands_work_or_are_explained() {
    let cluster = Fake::start(1);
    assert_eq!(run(&cluster, &["set", "a", "1"]).0, 0);
    for (words, part) in [
        (&["decr", "a"][..], "hint: `kvctl incr KEY -1`"),
        (&["keys", "*"], "hint: `kvctl scan --keys-only PREFIX`"),
        (&["put", "a"], "hint: - as the value reads stdin"),
    ] {
        let (code, _, stderr) = run(&cluster, words);
        assert_eq!(code, 2, "{words:?}: {stderr}");
        assert!(stderr.contains(part), "{words:?}: {stderr}");
    }
    let key = "-----BEGIN PRIVATE KEY-----\nMIIEvQIBADANBg\n-----END PRIVATE KEY-----";
    let (code, _, stderr) = run(&cluster, &["put", "tls/key", key]);
    assert_eq!(code, 2, "{stderr}");
    assert!(!stderr.contains("MIIE"), "{stderr}");
    let (code, stdout, _) = run_with(&cluster, &["shell"], b"kvctl get a\n");
    assert_eq!((code, stdout.as_str()), (0, "1\n"));
}

#[test]
fn exit_codes_identify_the_failure() {
    let cluster = Fake::start(1);
    let (code, stdout, stderr) = run(&cluster, &["get", "a"]);
    assert_eq!((code, stdout.as_str(), stderr.as_str()), (3, "", "error[NOT_FOUND]: \"a\" is absent\n"));

    run(&cluster, &["put", "a", "b"]);
    let (code, _, stderr) = run(&cluster, &["cas", "a", "x", "y"]);
    assert_eq!(code, 4);
    assert!(stderr.starts_with("error[MISMATCH]: "), "{stderr}");
    assert!(stderr.contains("outcome: nothing was written\n"), "{stderr}");
    assert_eq!(run(&cluster, &["incr", "a"]).0, 4);

    let (code, _, stderr) = run_with(&cluster, &["put", "a", "-"], &vec![0; (8 << 20) + 1]);
    assert_eq!(code, 8, "{stderr}");
    let (code, _, stderr) = run(&cluster, &["put", "a", "@/nonexistent/file"]);
    assert_eq!(code, 2, "{stderr}");

    run_until_timeout(&cluster, &["put", "a", "c"], (5, "outcome: not executed\n"), || cluster.elect(0));
    cluster.elect(1);
    run_until_timeout(&cluster, &["put", "a", "d"], (6, "outcome: unknown\n"), || {
        cluster.script(1, &[Act::Lose; 1000]);
    });
}

#[test]
fn export_and_import_round_trip() {
    let cluster = Fake::start(2);
    run(&cluster, &["put", "text", "a\tb\\n\n\r é"]);
    run_with(&cluster, &["put", "binary", "-"], &[0, 255, 9, 10, 13, 92]);
    run(&cluster, &["put", "", ""]);
    for format in ["jsonl", "tsv"] {
        let exported = kvctl(&cluster, &["export", "--paged", "--format", format]).output().unwrap();
        assert!(String::from_utf8_lossy(&exported.stderr).starts_with("exported 3 records in "));
        let other = Fake::start(1);
        let (code, _, stderr) = run_with(&other, &["import", "-", "--format", format], &exported.stdout);
        assert_eq!(code, 0, "{stderr}");
        let again = kvctl(&other, &["export", "--format", format]).output().unwrap();
        assert_eq!(again.stdout, exported.stdout);
        assert_eq!(run(&other, &["scan", "--keys-only"]).1, "\nbinary\ntext\n");
    }
}

#[test]
fn an_empty_backup_is_called_empty() {
    let (code, _, stderr) = run_with(&Fake::start(1), &["backup", "restore", "-"], b"");
    assert_eq!(code, 9, "{code} {stderr}");
    assert!(stderr.starts_with("error[BAD_BACKUP]: the input is empty\n"), "{code} {stderr}");
}

#[test]
fn a_restore_fails_for_a_prefix_that_the_backup_lacks_and_writes_the_others() {
    let backup = include_bytes!("../../../../tests/golden/backup/version-1.backup");
    let cluster = Fake::start(1);
    let arguments = ["backup", "restore", "-", "--prefix", "", "--prefix", "typo/"];
    let (code, stdout, stderr) = run_with(&cluster, &arguments, backup);
    assert_eq!(code, 3, "{stderr}");
    assert!(stdout.starts_with("restored 4 keys"), "{stdout}");
    assert!(stderr.contains("no key with the prefix \"typo/\""), "{stderr}");
}

#[test]
fn a_closed_pipe_is_no_failure() {
    let cluster = Fake::start(1);
    run(&cluster, &["put", "a", "b"]);
    let mut child = kvctl(&cluster, &["scan"]).spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stderr.as_slice()), (Some(0), &b""[..]));
}

#[test]
fn a_shell_goes_on_after_an_error() {
    let cluster = Fake::start(1);
    let script = b"put a 'b c'\nget nothing\nnonsense\nget a; exit\nput a d\n";
    let (code, stdout, stderr) = run_with(&cluster, &["shell"], script);
    assert_eq!((code, stdout.as_str()), (3, "3 bytes, version 1\nb c\n"), "{stderr}");
    assert!(stderr.contains("error[USAGE]: unrecognized subcommand 'nonsense'"), "{stderr}");
}

#[test]
fn a_bench_gives_one_object() {
    assert_bench_works(&["mixed"]);
}

#[test]
#[ignore = "slow: each of six workloads runs for a second"]
fn a_bench_runs_every_other_workload() {
    for workload in [&["put"][..], &["get"], &["append"], &["txn"], &["txn", "--local"], &["txn", "--across"]]
    {
        assert_bench_works(workload);
    }
}

fn assert_bench_works(workload: &[&str]) {
    let cluster = Fake::start(2);
    let mut args =
        vec!["-o", "json", "bench", "--seconds", "1", "--keys", "50", "--conns", "2", "--workload"];
    args.extend(workload);
    let (code, stdout, stderr) = run(&cluster, &args);
    assert_eq!(code, 0, "{stderr}");
    let json: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    let names: Vec<_> = json.as_object().unwrap().keys().cloned().collect();
    assert_eq!(names, ["errors", "max_us", "ops_per_s", "p50_us", "p999_us", "p99_us", "v"]);
    assert_eq!(json["errors"], 0);
    assert!(json["ops_per_s"].as_f64() > Some(0.0), "{stdout}");
}
