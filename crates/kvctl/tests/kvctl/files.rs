//! Files as people save them: the same result as for the clean file, or a message that names the cause.

use std::fs;
use std::path::Path;

use fakecluster::Fake;

use crate::{run, run_with};

const RECORDS: &str = "a\t1\nb\tZürich\n";

/// Saves `bytes` as `name` and imports it.
fn import(cluster: &Fake, directory: &Path, name: &str, bytes: &[u8]) -> (i32, String) {
    let file = directory.join(name);
    fs::write(&file, bytes).unwrap();
    let (code, _, stderr) = run(cluster, &["import".as_ref(), file.as_os_str()]);
    (code, stderr)
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn records_are_the_same_however_they_were_saved() {
    let directory = tempfile::tempdir().unwrap();
    let windows = format!("\u{feff}{}", RECORDS.replace('\n', "\r\n"));
    let lines = r#"{"key":"a","value":1}
        {"key":"b","value":"Zürich"}"#;
    for (name, saved) in [
        ("plain.tsv", RECORDS.into()),
        ("no-extension", RECORDS.into()),
        ("windows.tsv", windows.clone().into()),
        ("unicode-text.txt", utf16(&windows)),
        ("no-last-newline.tsv", RECORDS.trim_end().into()),
        ("mac.tsv", RECORDS.replace('\n', "\r").into()),
        ("mac-header.txt", format!("key\tvalue\n{RECORDS}").replace('\n', "\r").into()),
        ("mac-table.txt", "key,value\ra,1\rb,Zürich\r".into()),
        ("trailing-tab.tsv", format!("\t\nkey\tvalue\n{RECORDS}").replace('\n', "\t\n").into()),
        ("capitals.jsonl", lines.replace("key", "Key").replace("value", "Value").into()),
        ("lines.jsonl", lines.into()),
        ("lines-utf16.jsonl", utf16(&format!("\u{feff}{lines}"))),
        ("array.json", r#"[{"key":"a","value":1},{"key":"b","value":"Z\u00fcrich"}]"#.into()),
        (
            "pretty.json",
            "[\n  {\n \"key\": \"a\",\n \"value\": 1\n },\n {\"key\": \"b\", \"value\": \"Zürich\"}\n]\n"
                .into(),
        ),
    ] {
        let cluster = Fake::start(1);
        let (code, stderr) = import(&cluster, directory.path(), name, &saved);
        assert_eq!((code, run(&cluster, &["scan"]).1.as_str()), (0, RECORDS), "{name}: {stderr}");
    }
}

#[test]
fn dumps_and_tables_of_other_programs_are_read() {
    let directory = tempfile::tempdir().unwrap();
    let etcd = r#"{"header":{"revision":5},"kvs":[
        {"key":"YQ==","create_revision":4,"mod_revision":4,"version":1,"value":"MQ=="},
        {"key":"Yg==","create_revision":5,"mod_revision":5,"version":1,"value":"WsO8cmljaA=="}],"count":2}"#;
    let consul = r#"[
        {"key": "a", "flags": 0, "value": "MQ=="},
        {"key": "b", "flags": 0, "value": "WsO8cmljaA=="}
    ]"#;
    let one_line = etcd.replace('\n', "");
    for (name, saved, format) in [
        ("etcd.json", etcd, ""),
        ("etcd-one-line.json", &one_line, ""),
        ("etcd-named.json", etcd, "etcd"),
        ("consul.json", consul, ""),
        ("consul-named.json", consul, "consul"),
        ("sheet.csv", "key,value\r\na,1\r\nb,Zürich\r\n", ""),
        ("GERMAN.CSV", "\u{feff}a;1\r\nb;\"Zürich\"\r\n", ""),
        ("columns.txt", "id,Value,Key\n1,1,a\n2,Zürich,b", ""),
        ("tabs.txt", "a\t\"1\"\r\nb\tZürich\r\n", "csv"),
        ("redis.csv", "\"a\",\"1\"\n\"b\",\"Z\\xc3\\xbcrich\"\n", "redis"),
    ] {
        let cluster = Fake::start(1);
        let file = directory.path().join(name);
        fs::write(&file, saved).unwrap();
        let file = file.to_str().unwrap();
        let named = ["import", file, "--format", format];
        let arguments = if format.is_empty() { &named[..2] } else { &named };
        let (code, _, stderr) = run(&cluster, arguments);
        assert_eq!((code, run(&cluster, &["scan"]).1.as_str()), (0, RECORDS), "{name}: {stderr}");
    }
}

#[test]
fn json_output_can_be_imported() {
    let source = Fake::start(1);
    assert_eq!(run_with(&source, &["import", "-"], RECORDS.as_bytes()).0, 0);
    let json = |args: &[&str]| run(&source, &[&["-o", "json"], args].concat()).1;
    for printed in [
        json(&["scan"]),
        json(&["scan"]).replace([','], ",\n  ").replace('{', "{\n  "),
        json(&["export"]),
        json(&["mget", "a", "absent", "b"]),
        json(&["txn", "-c", "get a; get b"]),
        json(&["get", "a"]) + &json(&["scan", "none"]) + &json(&["get", "--prefix", "b"]),
    ] {
        let cluster = Fake::start(1);
        let (code, _, stderr) =
            run_with(&cluster, &["import", "-", "--allow-missing-ttls"], printed.as_bytes());
        assert_eq!((code, run(&cluster, &["scan"]).1.as_str()), (0, RECORDS), "{printed}: {stderr}");
    }
    let (code, _, stderr) = run_with(&source, &["import", "-"], json(&["scan", "--keys-only"]).as_bytes());
    assert_eq!(code, 2);
    assert!(stderr.contains("lacks a key or its value"), "{stderr}");
}

#[test]
fn a_table_for_spreadsheets_comes_back_as_it_was() {
    let cluster = Fake::start(1);
    let records = "=1+1\t007\n\"\t,;\na\t x\\ty\\r\\n\\\\\nb\t\nc\t-5\n";
    assert_eq!(run_with(&cluster, &["import", "-", "--format", "tsv"], records.as_bytes()).0, 0);
    let before = run(&cluster, &["scan"]).1;
    let (code, table, stderr) = run(&cluster, &["export", "--format", "csv"]);
    assert_eq!(code, 0, "{stderr}");
    assert!(table.starts_with("\u{feff}key,value,ttl_ms\r\n"), "{table}");
    assert!(table.contains("\"=\"\"007\"\"\""), "{table}");
    let other = Fake::start(1);
    let (code, _, stderr) = run_with(&other, &["import", "-"], table.as_bytes());
    assert_eq!((code, run(&other, &["scan"]).1), (0, before), "{stderr}");
    assert_eq!(run_with(&cluster, &["put", "z", "-"], b"\xff").0, 0);
    let (code, _, stderr) = run(&cluster, &["export", "--format", "csv"]);
    assert_eq!(code, 1, "{code} {stderr}");
    assert!(stderr.contains("record of z isn't UTF-8"), "{code} {stderr}");
}

#[test]
fn an_export_keeps_a_ttl_or_fails() {
    let cluster = Fake::start(1);
    assert_eq!(run(&cluster, &["put", "a", "1", "--ttl", "1h"]).0, 0);
    let (code, stdout, stderr) = run(&cluster, &["export", "--format", "tsv"]);
    assert_eq!((code, stdout.as_str()), (1, ""), "{stderr}");
    assert!(stderr.contains("--no-ttls"), "{stderr}");
    assert_eq!(run(&cluster, &["export", "--format", "tsv", "--no-ttls"]).1, "a\t1\n");
    assert_eq!(run(&cluster, &["export", "--format", "csv", "--no-ttls"]).1, "\u{feff}key,value\r\na,1\r\n");
    let other = Fake::start(1);
    let table = run(&cluster, &["export", "--format", "csv"]).1;
    assert_eq!(run_with(&other, &["import", "-"], table.as_bytes()).0, 0);
    assert!(run(&other, &["export"]).1.contains("\"ttl_ms\":3"));
}

#[test]
fn malformed_files_are_rejected_before_any_write() {
    let cluster = Fake::start(1);
    let directory = tempfile::tempdir().unwrap();
    for (name, saved, reason) in [
        ("a.tsv.gz", &b"\x1f\x8b\x08\0\0\0\0\0\0\x03a\tb\nc\td\n"[..], "is a binary file"),
        ("excel.tsv", b"a\tZ\xfcrich\r\n", "line 1: isn't UTF-8"),
        ("table.txt", b"a,b\n", "add --format csv"),
        ("latin1.csv", b"key,value\r\nb,Z\xfcrich\r\n", "line 2: isn't UTF-8"),
        ("three.csv", b"a,b,c\n", "line 1: 3 columns"),
        ("open-quote.csv", b"a,\"b\nc,d\n", "line 1: a quote is never closed"),
        ("redis.csv", br#""a","b\nc""#, "--format redis reads that output"),
        ("cut.json", b"[{\"key\":\"a\",\n", "line 1: the JSON document ends too early"),
        ("strings.jsonl", br#"["a","b"]"#, "line 1: not a record"),
        ("pairs.json", br#"[["a","b"]]"#, "hint: --format pairs "),
    ] {
        let (code, stderr) = import(&cluster, directory.path(), name, saved);
        assert_eq!(code, 2, "{name}: {code} {stderr}");
        assert!(stderr.contains(reason), "{name}: {code} {stderr}");
        assert!(!directory.path().join(format!("{name}.kvctl-import")).exists(), "{name}: nothing was done");
    }
    assert_eq!(run(&cluster, &["scan"]).1, "");
}

#[test]
fn a_pipe_is_read_as_stdin_is() {
    let cluster = Fake::start(1);
    let directory = tempfile::tempdir().unwrap();
    for path in ["-", "/dev/stdin"] {
        let (code, _, stderr) = run_with(&cluster, &["import", path], RECORDS.as_bytes());
        assert_eq!((code, run(&cluster, &["scan"]).1.as_str()), (0, RECORDS), "{stderr}");
    }
    let pipe = directory.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let to = pipe.clone();
    let writer = std::thread::spawn(move || fs::write(to, "c\t3\n").unwrap());
    let (code, _, stderr) = run(&cluster, &["import".as_ref(), pipe.as_os_str()]);
    writer.join().unwrap();
    assert_eq!((code, run(&cluster, &["scan", "c"]).1.as_str()), (0, "c\t3\n"), "{stderr}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1, "a pipe has no note");
}

/// Whatever the first key is: a byte order mark or the beginning of a compressed file, too.
#[test]
fn an_export_comes_back_as_it_was() {
    for first in ["\u{feff}a", "{\"a", "\u{1f}\u{8b}"] {
        let cluster = Fake::start(1);
        assert_eq!(run(&cluster, &["put", first, "1\r"]).0, 0);
        let exported = run(&cluster, &["export", "--format", "tsv"]).1;
        assert_eq!(run(&cluster, &["del", first]).0, 0);
        let (code, _, stderr) = run_with(&cluster, &["import", "-", "--format", "tsv"], exported.as_bytes());
        assert_eq!((code, run(&cluster, &["-o", "raw", "get", first]).1.as_str()), (0, "1\r"), "{stderr}");
    }
}

#[test]
fn a_transaction_may_have_been_saved_by_an_editor_of_windows() {
    let cluster = Fake::start(1);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("put.txn");
    fs::write(&file, "\u{feff}put a 1\r\n").unwrap();
    let (code, _, stderr) = run(&cluster, &["txn".as_ref(), file.as_os_str()]);
    assert_eq!((code, run(&cluster, &["-o", "raw", "get", "a"]).1.as_str()), (0, "1"), "{stderr}");
}

/// Such as the keys of UTF-16 that was once imported byte by byte.
#[test]
fn a_key_with_any_bytes_can_be_read_and_removed() {
    let cluster = Fake::start(1);
    let records = br#"{"key":{"b64":"//51AHMA"},"value":"1"}
        {"key":"a\u0000b","value":"2"}"#;
    assert_eq!(run_with(&cluster, &["import", "-"], records).0, 0);
    assert_eq!(run(&cluster, &["get", "--b64", "//51AHMA"]).1, "1\n");
    assert_eq!(run(&cluster, &["get", "--escaped", r"a\u0000b"]).1, "2\n");
    assert_eq!(run(&cluster, &["del", "--escaped", r"a\x00b", r"\xff\xfeu\x00s\x00"]).0, 0);
    assert_eq!(run(&cluster, &["scan"]).1, "");
}

#[test]
fn an_exported_record_that_looks_like_a_header_is_imported_again() {
    let directory = tempfile::tempdir().unwrap();
    for (records, mark) in
        [("key\tvalue\n", "\n"), ("key\tvalue\nz\t1\n", "\n"), ("Title\t\nkey\tvalue\n", "\n")]
    {
        let export = |cluster: &Fake| run(cluster, &["export", "--format", "tsv"]).1;
        let first = Fake::start(1);
        let second = Fake::start(1);
        let file = directory.path().join("records.tsv");
        fs::write(&file, records).unwrap();
        assert_eq!(run(&first, &["import".as_ref(), "--no-header".as_ref(), file.as_os_str()]).0, 0);
        let exported = export(&first);
        assert_eq!(exported, format!("{mark}{records}"));
        assert_eq!(import(&second, directory.path(), "export.tsv", exported.as_bytes()).0, 0);
        assert_eq!(export(&second), exported);
    }
}
