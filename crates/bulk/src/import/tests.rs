//! Texts as other programs and people write them: the right records, a note, or a refusal.

use std::io::{self, Read};
use std::path::Path;

use clap::Parser;
use proptest::prelude::*;
use tokio::sync::mpsc;

use super::format;
use super::options::ReadOptions;
use super::outbox::{Outbox, Parsed};
use crate::export::{Format, Ttls};
use crate::records::Record;

#[derive(Parser)]
struct Arguments {
    file: String,
    #[command(flatten)]
    options: ReadOptions,
}

/// The records that would be written, the notes, and the error.
#[derive(Debug, Default, PartialEq)]
struct Outcome {
    records: Vec<Record>,
    notes: String,
    error: String,
}

/// A pipe that delivers one byte at a time.
struct Trickle(io::Cursor<Vec<u8>>);

impl Read for Trickle {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.0.by_ref().take(1).read(to)
    }
}

fn read_from(arguments: &str, from: impl Read + 'static) -> Outcome {
    let Arguments { file, options } =
        Arguments::parse_from(["import"].into_iter().chain(arguments.split(' ')));
    let (send, mut parsed) = mpsc::channel(1 << 20);
    let outbox = Outbox::new(send);
    outbox.finish(format::parse(from, Path::new(&file), &options, &outbox));
    let mut outcome = Outcome::default();
    while let Ok(message) = parsed.try_recv() {
        match message {
            Parsed::Format(_) | Parsed::End(Ok(())) => {}
            Parsed::Entries(entries) => outcome.records.extend(entries.into_iter().map(|entry| entry.record)),
            Parsed::Note(text) => outcome.notes += &text,
            Parsed::End(Err(stop)) => outcome.error = stop.failure.report(),
        }
    }
    outcome
}

/// Also checks that the result doesn't depend on the pieces of a pipe, in which JSON never takes its shortcut.
fn read(arguments: &str, text: impl AsRef<[u8]>) -> Outcome {
    let bytes = io::Cursor::new(text.as_ref().to_vec());
    let outcome = read_from(arguments, bytes.clone());
    assert_eq!(read_from(arguments, Trickle(bytes)), outcome, "{}", text.as_ref().escape_ascii());
    outcome
}

#[track_caller]
fn accepts(arguments: &str, text: impl AsRef<[u8]>, expected: &[(&str, &str)]) {
    let Outcome { records, error, .. } = read(arguments, &text);
    let expected: Vec<Record> = expected.iter().map(|(key, value)| Record::new(*key, *value)).collect();
    assert_eq!((records, &error[..]), (expected, ""), "{}", text.as_ref().escape_ascii());
}

/// Checks that the text is refused after this number of records.
#[track_caller]
fn refuses(arguments: &str, text: impl AsRef<[u8]>, records: usize, reason: &str) {
    let outcome = read(arguments, &text);
    let is_right = outcome.records.len() == records && outcome.error.contains(reason);
    assert!(is_right, "{}: {outcome:?}", text.as_ref().escape_ascii());
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

#[test]
fn ordinary_tables_need_no_flag() {
    let expected = [("a", "1"), ("b", "ü, \"y\"\nz")];
    for text in [
        "key|value\na|1\nb|@\n",
        "key|value\r\na|1\r\nb|@",
        "key|value\ra|1\rb|@\r",
        "key|value\r\r\na|1\r\r\nb|@\r\r\n",
        "\u{feff}\"KEY\"|\"Value\"\r\n\"a\"|\"1\"\r\n\"b\"|@\r\n",
        "id|value|key|\r\n7|1|a|\r\n8|@|b|\r\n|||\r\n\r\n",
        "Report|\n|\nkey|value\n\na|1\n\"\"|\"\"\nb|@\n",
        "My report\n\nkey|value|ttl_ms\na|1|\nb|@|\n",
        "\u{feff}key|value\r\na|1\r\n\u{feff}key|value\r\nb|@\r\n",
    ] {
        for delimiter in [",", ";", "\t", "|"] {
            let text = text.replace('|', delimiter).replace('@', "\"ü, \"\"y\"\"\nz\"");
            for name in ["f.csv", "f.tsv", "-"] {
                accepts(name, &text, &expected);
            }
            let marked = format!("\u{feff}{text}");
            accepts("-", utf16(&marked, u16::to_le_bytes), &expected);
            accepts("-", utf16(&marked, u16::to_be_bytes), &expected);
        }
    }
    accepts("f.csv", "sep=;\nprice;1,50\n", &[("price", "1,50")]);
    accepts("f.csv", "key, value\na, 1\nb,  2\nc,\" 3\"\n", &[("a", "1"), ("b", " 2"), ("c", " 3")]);
    accepts("f.csv", "\"a\",=\"007\",\nb,5\" wide,\n", &[("a", "007"), ("b", "5\" wide")]);
    accepts("f.tsv", "a\t\"1,5\"\r\nb\tC:\\dir\r\n", &[("a", "1,5"), ("b", "C:\\dir")]);
    accepts("f.tsv", "a\t1\t\n\t\nb\t2", &[("a", "1"), ("b", "2")]);
    accepts("f.tsv", "a\t\"x\ny\"\n", &[("a", "x\ny")]);
    accepts("f.csv", "", &[]);
}

#[test]
fn a_broken_row_is_refused_at_its_line_and_swallows_no_other() {
    for (row, reason) in [
        ("price,1,299.00", "3 columns, but the header has 2"),
        ("price,1,", "3 columns"),
        ("price", "only 1 of the 2 columns"),
        ("a,\"1\"2", "a quote is never closed, or text follows it"),
        ("a,\"1\"2\"", "a quote is never closed"),
        ("a,\"1\" ", "a quote is never closed"),
        ("a,\"1", "a quote is never closed"),
        ("a,\"1\"\"", "a quote is never closed"),
        ("a,\"1\r\nb,\"2\"", "a quote is never closed"),
        ("a, \"1\"", "a space or a byte order mark before a quote"),
        ("a,1\rb,2", "a carriage return"),
        (",1", "a value without a key"),
        ("value,key", "this row may be a record"),
    ] {
        let text = format!("key,value\r\nz,\"two\nlines\"\r\n{row}\r\ny,1\r\n");
        refuses("f.csv", text, 1, &format!("line 4: {reason}"));
    }
    refuses("f.csv", "key,value,Value\na,1,2\n", 0, "two columns are named `value`");
    refuses("f.csv", "a,b,c\n", 0, "3 columns, but no header");
}

#[test]
fn a_record_without_an_end_is_refused_before_it_fills_the_memory() {
    let endless = io::Cursor::new("key,value\na,\"").chain(io::repeat(b'x'));
    assert!(read_from("f.csv", endless).error.contains("line 2: the record has more than"));
}

#[test]
fn a_text_with_two_readings_is_refused() {
    for (arguments, text, reason) in [
        ("f.csv", "price;1,50\ntax;0,19\n", "line 1: the delimiter is ambiguous"),
        ("f.csv", "a,1\nkey,value\n", "line 2: a header below lines that may be records"),
        ("f.csv", "\"a\",\"\\n\"\n", "line 1: a backslash, NULL or ERROR"),
        ("f.csv", "Key,Val\na,1\n", "may be a title, a header without"),
        ("f.tsv", "My report\t\n\t\na\t1\n", "may be a title"),
        ("f.csv", "\"gone\",NULL\n", "--format redis"),
        ("f.tsv", "key\tvalue\n", "line 1: the only line may be a header"),
        ("f.tsv", "\"a\"\t\"1\"\n", "line 1: a field in quotes"),
        ("f.tsv", "key\tvalue\na\t\"1\"\n", "line 2: a field in quotes"),
        ("f.tsv", "z\tCORP\\tom\nb\t1\n", "line 1: a backslash that may begin an escape"),
        ("f.tsv", "z\t\"x, y\"\nb\t1\n", "line 1: a field in quotes"),
        ("f.tsv", "Name\tValue\na\t1\n", "may be a header, or the first record"),
        ("f.csv", "val,key\n1,a\n", "keys in its second column"),
        ("f.tsv", "a\tC:\\temp\\new\n", "line 1: a backslash that may begin an escape"),
        ("f.tsv", "a\t\\\\server\\new\r\n", "line 1: a backslash that may begin an escape"),
        ("f.tsv", "key\tvalue\na\t.\\temp\n", "line 2: a backslash that may begin an escape"),
        ("- --format tsv", "a\t.\\temp\r\n", "line 1: a backslash that may begin an escape"),
        ("-", r#"[{"key":"a","value":"aGVsbG8h"},{"key":"b/","value":""}]"#, "--format consul decodes them"),
    ] {
        refuses(arguments, text, 0, reason);
    }
    accepts("f.tsv --format csv", "key\tvalue\na\t=\"007\"\n", &[("a", "=\"007\"")]);
    accepts("- --format tsv", "key\tvalue\na\tx\\ty\n", &[("a", "x\ty")]);
    accepts("-", r#"[{"key":"a","value":"MQ=="},{"key":"b","value":"2"}]"#, &[("a", "MQ=="), ("b", "2")]);
    assert!(read("f.tsv", "a/1\t1\na/2\tx\\ny\n").notes.contains("line 2: decoding the escapes"));
    assert_eq!(read("f.tsv --format tsv", "a/1\t1\na/2\tx\\ny\n").notes, "");
    assert!(read("f.csv", "name,email\nann,a@b\n").notes.contains("if it is a header, use --skip 1"));
}

#[test]
fn invalid_bytes_are_refused_with_their_line() {
    for (name, text) in [
        ("f.csv", &b"a,1\nb,Z\xfcrich\n"[..]),
        ("f.tsv", b"a\t1\r\nb\tZ\xfcrich\r\n"),
        ("f.tsv", b"a\t1\nb\tZ\xfcrich\n"),
        ("-", b"{\"key\":\"a\",\"value\":1}\n{\"key\":\"b\",\"value\":\"Z\xfcrich\"}\n"),
    ] {
        refuses(name, text, 1, "line 2: isn't UTF-8");
        let flagged = format!("{name} --windows-1252");
        accepts(&flagged, text, &[("a", "1"), ("b", "Zürich")]);
        refuses(&flagged, String::from_utf8_lossy(text).as_bytes(), 1, "line 2: is UTF-8");
    }
    let text = utf16("\u{feff}a\t1\nb\t", u16::to_le_bytes);
    refuses("-", [&text[..], b"\0\xdc\n\0"].concat(), 0, "line 2: isn't UTF-16LE");
    refuses("-", [&text[..], b"2"].concat(), 0, "line 2: isn't UTF-16LE");
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        refuses("f.tsv", utf16("a\t1\nb\t2\n", unit), 0, "UTF-16 without a byte order mark");
    }
    let backup = include_bytes!("../../../../tests/golden/backup/version-1.backup");
    for arguments in ["f", "f --format tsv", "f --format csv"] {
        refuses(arguments, backup, 0, "kvctl backup restore f");
        refuses(arguments, b"\x1f\x8b\x08\0\0\t\0\x03\xff", 0, "is a binary file");
    }
}

#[test]
fn a_cut_off_export_or_document_is_refused() {
    let records = Vec::from_iter((0..101).map(|number| Record::new(format!("k{number:03}"), "25000")));
    for (format, ttls) in [(Format::Csv, Ttls::Kept), (Format::Csv, Ttls::LeftOut), (Format::Tsv, Ttls::Kept)]
    {
        let file = format.file_of(&records, ttls);
        refuses("-", &file[..file.len() - 5], 100, "cut off");
    }
    let dump = etcd(&[A, B], r#""count":2"#);
    for text in [r#"[{"key":"a","value":"1"},{"key":"b","value":"2"}]"#, &dump] {
        for end in 1..text.len() {
            assert!(!read("-", &text[..end]).error.is_empty(), "{}", &text[..end]);
        }
    }
}

#[test]
fn a_ttl_is_kept_or_refused() {
    let json = |ttl_ms: &str| format!(r#"{{"key":"a","value":"1","ttl_ms":{ttl_ms}}}"#);
    let table = |ttl_ms: &str| format!("TTL_MS,key,value\n{ttl_ms},a,1\n");
    accepts("-", json("null"), &[("a", "1")]);
    let expected = [Record { ttl_ms: Some(6_000_000), ..Record::new("a", "1") }];
    for ttl_ms in ["6000000", "6000000.0", "6e6", "\"6000000\""] {
        assert_eq!(read("-", json(ttl_ms)).records, expected, "{ttl_ms}");
        assert_eq!(read("-", table(ttl_ms)).records, expected, "{ttl_ms}");
    }
    for wrong in ["0", "1.5", "6.000", "\"6,000\"", "-1", "1e30", "\"NaN\"", "false"] {
        refuses("-", json(wrong), 0, "ttl_ms");
        refuses("-", table(wrong), 0, "ttl_ms");
    }
    refuses("f.csv", "key,value,TTL\na,1,60\n", 0, "--ignore-field TTL");
    accepts("f.csv --ignore-field ttl_ms", "key,value,ttl_ms\na,1,60\n", &[("a", "1")]);
    accepts("- --ignore-field ttl_ms", r#"{"key":"a","value":"1","ttl_ms":60}"#, &[("a", "1")]);
    accepts("f.csv --ignore-field TTL", "key,value,TTL\na,1,60\n", &[("a", "1")]);
}

#[test]
fn json_is_copied_as_it_is_written() {
    let nested = r#"{"id":12345678901234567890, "price":1.50}"#;
    accepts("-", format!(r#"{{"Key":1.50,"value":{nested}}}"#), &[("1.50", nested)]);
    accepts("- --format pairs", r#"{"kvs":[1],"b":{"b64":"MQ=="}}"#, &[("kvs", "[1]"), ("b", "1")]);
    accepts("- --format pairs", r#"[["a",1],["a",true]]"#, &[("a", "1"), ("a", "true")]);
    accepts("- --format pairs", r#"[{"a":1},{"b":2}]"#, &[("a", "1"), ("b", "2")]);
    let array = r#"[{"key":"a","value":1}]"#;
    accepts("-", format!("\u{feff}{array}\r\n\u{feff}{array}"), &[("a", "1"); 2]);
    refuses("- --format pairs", r#"[{"id":1,"name":"apple"},{"id":2}]"#, 0, "look like rows");
    refuses("-", r#"{"key":"a","value":"1","value":"2"}"#, 0, "duplicate field");
    refuses("-", r#"{"key":"a","value":"1","\u001b[2J":1}"#, 0, r"\u{1b}[2J");
}

#[test]
fn the_output_of_kvctl_needs_a_flag_because_it_has_no_ttls() {
    let flagged = "- --allow-missing-ttls";
    let items = r#"[{"key":"a","value":"1","version":1},{"found":false,"key":"x"},{"key":"b","value":"2"}]"#;
    for text in [format!(r#"{{"v":1,"pairs":{items},"count":2}}"#), format!(r#"{{"keys":{items},"v":1}}"#)] {
        refuses("-", &text, 0, "--allow-missing-ttls");
        accepts(flagged, text.replace(',', ",\n"), &[("a", "1"), ("b", "2")]);
    }
    let put = "{\"v\":1,\"kind\":\"synced\"}\n{\"v\":1,\"key\":\"a\",\"kind\":\"put\",\"value\":\"1\",\"version\":2}\n";
    refuses(flagged, format!(r#"{put}{{"v":1,"key":"a","kind":"deleted"}}"#), 1, "line 3: a watch reports");
    refuses(flagged, r#"{"v":1,"pairs":[{"key":"a","version":1}]}"#, 0, "lacks a key or its value");
}

#[test]
fn a_syntax_error_is_named_with_its_line() {
    for (text, reason) in [
        ("{\n \"a\": \"x\",\n \"b\": \"y\"\n \"c\": \"z\"\n}\n", "line 4: invalid JSON: expected `,` or `}`"),
        ("{\n \"a\": \"x\",\n \"b\": \"y,\n \"c\": \"z\"\n}\n", "line 3: invalid JSON: control character"),
        ("[\n [\"a\",\n  1 2]\n]\n", "line 3: invalid JSON: expected `,` or `]`"),
    ] {
        for arguments in ["-", "- --format pairs", "- --format etcd", "- --format consul"] {
            refuses(arguments, text, 0, reason);
        }
    }
    let records = "{\"key\":\"a\",\n\"value\":\"!\"},\n".repeat(3);
    refuses("-", format!("\n[\n{records}{{\"key\" 1}}]"), 3, "line 9: invalid JSON: expected `:`");
    refuses("-", format!("[\n{records},{records}]"), 3, "line 8: invalid JSON: expected value");
    refuses("-", "[\n{\"key\":\"a\",\"value\":1},\n\n{\n\"key\":\"b\"}]", 1, "line 4: not a record");
}

#[test]
fn no_hint_names_a_flag_that_would_lose_or_change_a_record() {
    for (arguments, text) in [
        ("-", r#"{"key":"a","value":"1","note":"","expiresAt":1}"#),
        ("-", r#"[{"key":"a","value":"eA==","base64":true}]"#),
        ("-", r#"{"key":"a","value":"eA==","as":"base64"}"#),
        ("-", r#"{"key":"a","value":"1","deleted":true}"#),
        ("-", r#"{"data":[{"key":"a","value":"x"}]}"#),
        ("- --format jsonl", &etcd(&[A], r#""count":1"#)),
        ("-", r#"[{"id":1,"name":"ann"},{"id":2,"name":"bob"}]"#),
        ("-", "{\"key\":\"a\",\"value\":\"1\",}\n"),
        ("f.jsonl", "{'key': 'a', 'value': 'x'}\n"),
        ("-", "{'key': 'a', 'value': 'x'}\n"),
        ("-", "('a', 'x')\n"),
        ("f.tsv", "a,b\t1\t2\n"),
        ("f.tsv", "a,1\nb,2\n"),
        ("f.csv", "a 1\nb 2\n"),
        ("f.csv", "a,1,2\nb,3,4\n"),
    ] {
        let error = read(arguments, text).error;
        assert!(!error.is_empty(), "{text}");
        assert!(!error.replace("--format names", "").replace("--help", "").contains("--"), "{text}: {error}");
    }
}

const A: &str = r#""key":"YQ==","value":"MQ==""#;
const B: &str = r#""key":"Yg==""#;

fn etcd(pairs: &[&str], rest: &str) -> String {
    let pair = |fields| format!(r#"{{{fields},"create_revision":2,"mod_revision":2,"version":1}}"#);
    let pairs: Vec<String> = pairs.iter().map(pair).collect();
    format!(r#"{{"header":{{"revision":9}},"kvs":[{}],{rest}}}"#, pairs.join(","))
}

#[test]
fn nothing_of_an_incomplete_etcd_dump_is_written() {
    let both = [("a", "1"), ("b", "")];
    accepts("-", etcd(&[A, B], r#""count":2"#), &both);
    accepts("-", r#"{"header":{"revision":9}}"#, &[]);
    let first_page = etcd(&[A], r#""more":true,"count":"2""#);
    refuses("-", &first_page, 0, "only 1 of 2 keys");
    accepts("- --allow-incomplete", &first_page, &both[..1]);
    accepts("-", format!("{first_page}\n{}", etcd(&[B], r#""count":1"#)), &both);
    refuses("-", etcd(&[A], r#""more":true,"count":5"#) + &etcd(&[B], r#""count":1"#), 0, "1 of 5");
    refuses("-", etcd(&[B, B], r#""count":2"#), 0, "--keys-only");
    refuses("-", "{\n\"header\":{},\n\"count\":5}", 0, "--count-only");
    refuses("-", etcd(&[A], r#""more":true,"more":false"#), 0, "not the output of");
}

#[test]
fn what_synod_cannot_store_of_a_dump_needs_a_decision() {
    let dump = etcd(&[&format!("{A},\"lease\":0"), &format!("{B},\"lease\":7587")], r#""count":2"#);
    refuses("-", &dump, 0, "\"b\" belongs to an etcd lease");
    accepts("- --leased skip", &dump, &[("a", "1")]);
    accepts("- --leased keep", &dump, &[("a", "1"), ("b", "")]);
    refuses("-", r#"[{"Key":"a","Flags":0,"Value":null,"Session":"adf4"}]"#, 0, "a Consul session");
    refuses("-", r#"[{"key":"a","flags":7,"value":"MQ=="}]"#, 0, "--ignore-field flags");
    refuses("-", r#"[{"key":"a","value":"MQ=="},{"key":"b/","flags":0}]"#, 0, "MALFORMED");
    refuses("- --format consul", r#"[{"key":"a","value":"good day"}]"#, 0, "invalid base64");
}

#[test]
fn replies_of_redis_that_are_no_pairs_are_refused() {
    let redis = "- --format redis";
    accepts(redis, "\"a\",\"1\"\n\"b\",\"\"\n", &[("a", "1"), ("b", "")]);
    accepts("-", "SET a 1\rSET b 2\r", &[("a", "1"), ("b", "2")]);
    refuses(redis, "\"f1\",\"v1\",\"f2\",\"v2\"\n", 0, "HGETALL");
    refuses(redis, "\"gone\",NULL\n", 0, "the key didn't exist");
    refuses(redis, "ERROR,\"WRONGTYPE Operation\"\n", 0, "an error of Redis: \"WRONGTYPE");
    refuses(redis, "SET a 1 EX 60\n", 0, "options such as EX");
}

#[test]
fn an_export_needs_no_flag_for_what_only_looks_like_something_else() {
    for pairs in [
        &[(&b""[..], &b""[..]), (b"a", b"\"b\""), (b"b", b"\xff\0\t\n"), (b"c", b"Z\xfcrich")][..],
        &[(b"key", b"value")],
        &[(b"\"a", b"1"), (b"key", b"value")],
        &[(b"a", b""), (b"value", b"key")],
        &[(b"key,value", b"key;value")],
        &[(b"{\"a\":1}", b"1")],
        &[(b"\xef\xbb\xbfa", b"1"), (b"\xef\xbb\xbfb", b"2")],
        &[(b"\0a\0", b"\0b\0")],
        &[(b"SET a", b"1")],
    ] {
        let records = Vec::from_iter(pairs.iter().map(|(key, value)| Record::new(*key, *value)));
        assert_eq!(read("-", Format::Tsv.file_of(&records, Ttls::Kept)).records, records);
    }
    accepts("-", "\u{feff}key,value\r\n,1\r\nkey,value\r\n", &[("", "1"), ("key", "value")]);
}

fn awkward_text() -> impl Strategy<Value = String> {
    prop_oneof![
        "key|Key|value|ttl_ms|sep=;|=\"a\"|007|",
        "[\0\t\n\r \"\\\\,;=a1ü\u{feff}]{0,5}",
        any::<String>()
    ]
}

proptest! {
    #[test]
    fn any_text_comes_back_with_its_ttl(
        pairs in prop::collection::btree_map(awkward_text(), (awkward_text(), prop::option::of(1..1_u64 << 38)), 0..5),
    ) {
        let records = Vec::from_iter(pairs.into_iter().map(|(key, (value, ttl_ms))| Record { ttl_ms, ..Record::new(key, value) }));
        for format in [Format::Jsonl, Format::Csv] {
            let outcome = read("-", format.file_of(&records, Ttls::Kept));
            prop_assert_eq!((&outcome.records, &outcome.error[..]), (&records, ""));
        }
    }

    #[test]
    fn any_bytes_come_back(
        pairs in prop::collection::btree_map(
            prop_oneof![awkward_text().prop_map(String::into_bytes), prop::collection::vec(any::<u8>(), 0..6)],
            prop_oneof![awkward_text().prop_map(String::into_bytes), prop::collection::vec(any::<u8>(), 0..6)],
            0..5,
        ),
    ) {
        let records = Vec::from_iter(pairs.into_iter().map(|(key, value)| Record::new(key, value)));
        let tsv = Format::Tsv.file_of(&records, Ttls::Kept);
        for (arguments, file) in [("- --format tsv", &tsv), ("-", &Format::Jsonl.file_of(&records, Ttls::Kept))] {
            let outcome = read(arguments, file);
            prop_assert_eq!((&outcome.records, &outcome.error[..]), (&records, ""));
        }
        // Without the flag, an ambiguous line may stop the import, but no record changes.
        let outcome = read("f.tsv", tsv);
        prop_assert!(records.starts_with(&outcome.records));
        prop_assert!(outcome.records == records || outcome.error.contains("--format tsv"), "{}", outcome.error);
    }

    #[test]
    fn no_text_breaks_a_parser(text in "(key|value|[\t\n\r \"\\\\,;{}\\[\\]:1ü\u{feff}]){0,12}") {
        for format in ["jsonl", "pairs", "tsv", "csv", "etcd", "consul", "redis"] {
            read(&format!("- --format {format}"), &text);
        }
        read("-", &text);
    }
}
