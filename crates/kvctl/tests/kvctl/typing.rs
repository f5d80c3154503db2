//! Small things that people type: each works, or gets a message that names the cause.

use fakecluster::Fake;

use crate::{result_of, run, run_with};

#[test]
fn ls_is_short_for_list() {
    let cluster = Fake::start(1);
    for noun in ["node", "member", "group", "shard", "migration", "tenant", "fault", "certs"] {
        let help = |verb| run(&cluster, &[noun, verb, "--help"]);
        assert_eq!(help("ls"), help("list"), "{noun}");
    }
    assert!(run(&cluster, &["txn", "ls"]).2.contains("`kvctl txn list`"));
}

#[test]
fn the_first_help_is_short_and_leads_to_the_rest() {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_kvctl")).output().unwrap();
    let (code, _, alone) = result_of(&output);
    assert_eq!(code, 2);
    assert!(alone.contains("kvctl demo --tour"), "{alone}");

    let cluster = Fake::start(1);
    let (code, in_shell, _) = run_with(&cluster, &["shell"], b"help");
    assert_eq!(code, 0);
    assert!(!in_shell.contains("demo"), "{in_shell}");
    for text in [alone, in_shell] {
        assert!(text.lines().count() < 24, "{text}");
        assert!(text.contains("--help`"), "{text}");
    }
    assert!(run_with(&cluster, &["shell"], b"--help").1.contains("Exit codes:"));
}

#[test]
fn a_transaction_without_its_flag_gets_the_whole_command() {
    let cluster = Fake::start(1);
    assert!(run(&cluster, &["txn", "put a 1"]).2.ends_with("kvctl txn -c 'put a 1'\n"));
    assert!(run(&cluster, &["txn", "put", "a", "1"]).2.contains("needs -c"));
}

#[test]
fn a_transaction_that_may_be_misread_is_refused_or_runs_with_a_warning() {
    let cluster = Fake::start(1);
    let (code, _, stderr) = run_with(&cluster, &["txn"], b"absent a\n\nput a 1\n\nput b 1\n");
    assert_eq!(code, 2, "{stderr}");
    let (code, _, stderr) = run_with(&cluster, &["txn"], b"absent a\n\nput a {\"b\":1}\nput c 1\n");
    assert_eq!((code, stderr.matches("warning: line ").count()), (0, 1), "{stderr}");
    assert_eq!(run(&cluster, &["scan"]).1, "a\t{b:1}\nc\t1\n");
}

#[test]
fn scan_counts_keys() {
    let cluster = Fake::start(1);
    assert_eq!(run(&cluster, &["mput", "a1=", "a2=", "b="]).0, 0);
    assert_eq!(run(&cluster, &["scan", "--count"]).1, "3\n");
    assert_eq!(run(&cluster, &["get", "--prefix", "a", "--count-only"]).1, "2\n");
    assert_eq!(run(&cluster, &["-o", "json", "scan", "--count", "b"]).1, "{\"v\":1,\"count\":1}\n");
    assert!(run(&cluster, &["scan", "--count", "10"]).2.contains("--limit"));
}

#[test]
fn the_shell_says_that_it_has_no_pipes() {
    let cluster = Fake::start(1);
    let shell = |line: &str| run_with(&cluster, &["shell"], line.as_bytes());
    assert_eq!(shell("\u{feff}put a 1\rput f '>'\r").0, 0);
    for line in
        ["scan | head", "scan|head", "get a > f", "get a >f", "put a < f", "del a > f", "get a && get f"]
    {
        let (code, _, stderr) = shell(line);
        assert_eq!(code, 2, "{line}");
        assert!(stderr.contains("no pipes"), "{line}: {stderr}");
    }
    assert!(shell("scan |head").2.starts_with("warning: this shell has no pipes"));
    assert_eq!(shell("scan"), (0, "a\t1\nf\t>\n".to_owned(), String::new()));
}

#[test]
fn the_shell_helps_after_a_question_mark_and_warns_of_removed_quotes() {
    let cluster = Fake::start(1);
    let shell = |line: &str| run_with(&cluster, &["shell"], line.as_bytes());
    assert_eq!(shell("?"), shell("help"));
    assert!(shell("put a {\"b\":1}").2.starts_with("warning: quotes are removed"));
}
