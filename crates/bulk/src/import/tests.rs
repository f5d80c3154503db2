//! Texts as other programs and people write them: the right records, a note, or a refusal.

use std::io::Cursor;
use std::path::Path;

use clap::Parser;
use proptest::prelude::*;

use super::options::ReadOptions;
use super::reader::Records;
use super::source::Text;
use crate::export::Format;
use crate::records::Record;

#[derive(Parser)]
struct Arguments {
    file: String,
    #[command(flatten)]
    options: ReadOptions,
}

/// The records that would be written, the notes, and the error.
#[derive(Debug, Default)]
struct Outcome {
    records: Vec<Record>,
    notes: String,
    error: String,
}

fn read(arguments: &str, text: impl AsRef<[u8]>) -> Outcome {
    let from = Cursor::new(text.as_ref().to_vec());
    let Arguments { file, options } =
        Arguments::parse_from(["import"].into_iter().chain(arguments.split(' ')));
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        let mut records = match Records::begin(Text::read(from), options, Path::new(&file)).await {
            Ok(records) => records,
            Err(failure) => return Outcome { error: failure.report(), ..Outcome::default() },
        };
        let mut outcome = Outcome::default();
        outcome.error = loop {
            match records.next().await {
                Ok(Some(entry)) => outcome.records.push(entry.record),
                Ok(None) => break String::new(),
                Err(stop) => break stop.failure.report(),
            }
        };
        Outcome { notes: records.parser.notes.printed, ..outcome }
    })
}

/// Checks the records. `note` is a part of the notes, or empty if there must be none.
#[track_caller]
fn accepts(arguments: &str, text: &str, expected: &[(&str, &str)], note: &str) {
    let Outcome { records, notes, error } = read(arguments, text);
    let expected: Vec<Record> = expected.iter().map(|(key, value)| Record::new(*key, *value)).collect();
    assert_eq!((records, &error[..]), (expected, ""), "{text:?}");
    assert!(notes.contains(note), "{text:?}: {notes}");
    assert_eq!(notes.is_empty(), note.is_empty(), "{text:?}: {notes}");
}

/// Checks that the text is refused after this number of records.
#[track_caller]
fn refuses(arguments: &str, text: impl AsRef<[u8]>, records: usize, reason: &str) {
    let outcome = read(arguments, &text);
    let is_right = outcome.records.len() == records && outcome.error.contains(reason);
    assert!(is_right, "{}: {outcome:?}", text.as_ref().escape_ascii());
}

#[test]
fn tables_as_programs_write_them() {
    let expected = [("a", "1"), ("b", "x, \"y\"\nz")];
    for (text, note) in [
        ("key,value\r\na,1\r\nb,@\r\n", ""),
        ("key,value\ra,1\rb,@\r", ""),
        ("key,value\r\r\na,1\r\r\nb,@\r\r\n", ""),
        ("sep=;\r\nKey;Value\r\na;1\r\nb;@\r\n", ""),
        ("\u{feff}key,value\r\na,1\r\n\u{feff}key,value\r\nb,@\r\n", "line 3: skipped the header"),
        ("a;1\nb;@", "the first record is \"a\" = \"1\""),
        ("a\t1\r\nb\t@\r\n", "--skip 1"),
        ("a,1,,\n\nb,@,,\n", "--skip 1"),
        ("id,value,key,\r\n7,1,a,\r\n8,@,b,\r\n,,,\r\n\r\n", "ignoring the columns \"id\""),
        ("Report,\n,\nkey,value\na,1\nb,@\n", "line 1: skipped a title"),
    ] {
        accepts("f.csv", &text.replace('@', "\"x, \"\"y\"\"\nz\""), &expected, note);
    }
    accepts("f.csv --no-header", "sep=;\nprice;1,50\n", &[("price", "1,50")], "");
    accepts("f.csv", "key, value\na, 1\nb,  2\n", &[("a", "1"), ("b", " 2")], "");
    accepts("f.csv --no-header", "\"a\",=\"007\"\nb,\n", &[("a", "007"), ("b", "")], "");
    accepts("f.csv", "", &[], "");
}

#[test]
fn a_table_that_breaks_rfc_4180_is_refused_at_its_line() {
    for (row, reason) in [
        ("price,1,299.00", "3 columns, but the header has 2"),
        ("price,1,", "3 columns"),
        ("price", "only 1 of the 2 columns"),
        ("disk,5\" wide", "a quote inside an unquoted field"),
        ("a,=\"1", "a quote inside an unquoted field"),
        ("a,\"1\"2", "text after a closing quote"),
        ("a,\"1\" ", "text after a closing quote"),
        ("a, \"1\"", "a space before a quote"),
        ("a,\"1", "a quote is opened and never closed"),
        ("a,\"1\r\nb,\"2\"", "text after a closing quote"),
        ("a,1\rb,2", "a carriage return"),
        (",1", "a value without a key"),
    ] {
        let text = format!("key,value\r\nz,\"two\nlines\"\r\n{row}\r\ny,1\r\n");
        refuses("f.csv", text, 1, &format!("line 4: {reason}"));
    }
    refuses("f.csv", "key,value,\nprice,1,299.00\n", 0, "line 2: 3 columns");
    refuses("f.csv", "key,value,note\na,1\n", 0, "line 2: only 2 of the 3");
    refuses("f.csv", "key,value,Value\na,1,2\n", 0, "two columns are named `value`");
    refuses("f.csv", "a,b\nc,d,e\n", 1, "line 2: 3 columns, but the first row has 2");
    refuses("f.csv", "a,b,c\n", 0, "3 columns, but no header");
    refuses("f.csv", "Report\na,1\n", 0, "--skip 1");
    refuses("f.csv", "price;1,50\ntax;0,19\n", 0, "sep=;");
}

#[test]
fn a_certain_header_is_skipped_and_a_possible_one_is_named() {
    for text in ["key\tvalue\na\t1\n", "Key\tValue\r\na\t1\r\n", "Report\t\n\t\nkey\tvalue\na\t1\n"] {
        accepts("-", text, &[("a", "1")], "skipped the header");
    }
    for text in ["key\tvalue\nz\t1\n", "Key\tValue\nz\t1\n", "Settings\t\nkey\tvalue\nz\t1\n"] {
        accepts("-", text, &[("z", "1")], "skipped the header");
    }
    accepts("f.tsv", "My report\n\nkey\tvalue\nz\t1\n", &[("z", "1")], "line 3: skipped the header");
    accepts("-", "\u{feff}key\tvalue\nz\t1\n", &[("z", "1")], "skipped the header");
    accepts("- --no-header", "key\tvalue\na\t1\n", &[("key", "value"), ("a", "1")], "");
    refuses("-", "value\tkey\n1\ta\n", 0, "--format csv");
    for (file, text) in [("f.csv", "name,email\nann,a@b\n"), ("-", "name\temail\nann\ta@b\n")] {
        let note = "the first record is \"name\" = \"email\"; if it is a header or title, use --skip 1";
        accepts(file, text, &[("name", "email"), ("ann", "a@b")], note);
        accepts(&format!("{file} --skip 1"), text, &[("ann", "a@b")], "");
    }
    accepts("-", "Users in May\t\na\t1\n", &[("Users in May", ""), ("a", "1")], "--skip 1");
    accepts("f.csv", "a,1\nkey,value\n", &[("a", "1"), ("key", "value")], "line 2 looks like a header");
    accepts("-", "user/1\tann\n", &[("user/1", "ann")], "");
    accepts("-", "a\t1\n\t\nb\t2\n", &[("a", "1"), ("b", "2")], "line 2: skipped a blank row");
    refuses("- --skip 3", "a\t1\n", 0, "fewer than the 3 lines");
}

#[test]
fn exported_records_are_not_taken_for_headers_or_blank_rows() {
    accepts("-", "key\tvalue\n", &[("key", "value")], "--skip 1");
    // The first record looks like a title, and the second like a header.
    let records = [Record::new("a", ""), Record::new("value", "key")];
    assert_eq!(read("f.tsv", Format::Tsv.file_of(&records)).records, records);
    for text in ["w1.Af6QlcdYba_MEORGCl5mzFDAQ", "*2", r#"{"v":1,"world":"live"}"#] {
        for records in [[Record::new(text, "")], [Record::new("", text)]] {
            assert_eq!(read("f.tsv", Format::Tsv.file_of(&records)).records, records, "{text}");
        }
    }
    accepts("-", "\u{feff}key,value\r\nkey,value\r\n", &[("key", "value")], "looks like a header");
    for (row, value) in [(",1", "1"), (",", ""), ("\"=\"\"\"\"\",", "")] {
        accepts(
            "-",
            &format!("\u{feff}key,value\r\n{row}\r\na,2\r\n"),
            &[("", value), ("a", "2")],
            "key is empty",
        );
    }
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

#[test]
fn joined_files_lose_their_marks_and_headers_in_every_format() {
    let expected = [Record::new("a", "1"), Record::new("b", "")];
    for (arguments, first, second) in [
        ("f.tsv", "a\t1\r\n", "b\t\r\n"),
        ("f.tsv", "key\tvalue\na\t1\n", "key\tvalue\nb\t\n"),
        ("f.csv", "a,1\n", "\"b\",\n"),
        ("f.csv", "key,value\na,1\n", "\"Key\",\"Value\"\nb,\n"),
        ("f.csv", "sep=;\nkey;value\na;1\n", "sep=;\nkey;value\nb;\n"),
        ("-", "{\"key\":\"a\",\"value\":1}\n", "{\"key\":\"b\",\"value\":\"\"}\n"),
        ("- --format jsonl", "[{\"key\":\"a\",\"value\":1}]\n", "[{\"key\":\"b\",\"value\":\"\"}]"),
        ("- --format consul", "[{\"key\":\"a\",\"value\":\"MQ==\"}]", "[{\"key\":\"b\",\"value\":\"\"}]"),
        ("-", &etcd(&[A], r#""count":1"#), &etcd(&[B], r#""count":1"#)),
        ("-", "SET a 1\n", "SET b \"\"\n"),
    ] {
        let marked = format!("\u{feff}{first}\u{feff}{second}");
        for text in [
            format!("{first}{second}").into_bytes(),
            format!("{first}\u{feff}{second}").into_bytes(),
            // Empty files have only the mark.
            format!("\u{feff}\u{feff}{first}\u{feff}\u{feff}{second}\u{feff}").into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            marked.into_bytes(),
        ] {
            let Outcome { records, error, .. } = read(arguments, &text);
            assert_eq!((&records[..], &error[..]), (&expected[..], ""), "{}", text.escape_ascii());
        }
    }
    refuses("-", "key\tvalue\na\t1\nvalue\tkey\n2\tb\n", 1, "line 3: the header puts the value before");
    let both = [("a", "1"), ("name", "mail")];
    accepts("f.csv --skip 1", "name,mail\na,1\nname,mail\n", &both, "--skip applies only to the first");
}

#[test]
fn only_a_header_after_a_mark_moves_the_columns() {
    accepts(
        "f.csv",
        "key,value\na,1\n\u{feff}value,key\n2,b\n",
        &[("a", "1"), ("b", "2")],
        "skipped the header",
    );
    let ambiguous = "key,value\na,1\nvalue,key\nb,2\n";
    refuses("f.csv", ambiguous, 1, "line 3: this row may be a record");
    let records = [("a", "1"), ("value", "key"), ("b", "2")].map(|(key, value)| Record::new(key, value));
    assert_eq!(read("f.csv --skip 1 --no-header", ambiguous).records, records);
}

#[test]
fn a_mark_stays_in_a_key_only_where_export_could_have_written_it() {
    accepts(
        "-",
        "a\t1\n\u{feff}b\t2\n",
        &[("a", "1"), ("\u{feff}b", "2")],
        "line 2: the key begins with a byte",
    );
    accepts("-", "b\t1\na\t1\n\u{feff}c\t2\n", &[("b", "1"), ("a", "1"), ("c", "2")], "line 3: dropped");
    let records =
        ["\u{feff}a".as_bytes(), "\u{feff}b".as_bytes(), b"\xff\xfe\x01\0"].map(|key| Record::new(key, "\0"));
    assert_eq!(read("f.tsv", Format::Tsv.file_of(&records)).records, records);
    assert_eq!(read("f.csv", Format::Csv.file_of(&records[..2])).records, records[..2]);
}

#[test]
fn a_change_of_the_encoding_is_refused() {
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        for (arguments, first, second) in [
            ("- --format tsv", "a\t1\n", "\u{feff}b\t2\n"),
            ("- --format tsv", "a\t1\n", "ü\t2\r\n"),
            ("f.csv", "key,value\na,1\n", "\u{feff}b,2\n"),
            ("-", "SET a 1\n", "\u{feff}SET b 2\n"),
        ] {
            refuses(arguments, [first.as_bytes(), &utf16(second, unit)].concat(), 1, "to UTF-16");
        }
        refuses("f.tsv", [&utf16("\u{feff}a\t1\n", unit)[..], b"bob\t2\n"].concat(), 1, "line 2");
    }
}

#[test]
fn a_cut_off_file_is_refused_or_named() {
    accepts("-", "a\t1\nb\t12", &[("a", "1"), ("b", "12")], "line 2 has no line break");
    accepts("f.csv", "key,value\nb,12", &[("b", "12")], "line 2 has no line break");
    refuses("-", b"a\t1\nb\tZ\xc3", 1, "cut off");
    refuses("-", b"a\t1\nb\t1\0\0\0\0", 1, "cut off");
    let dump = etcd(&[A, B], r#""count":2"#);
    for text in [r#"[{"key":"a","value":"1"},{"key":"b","value":"2"}]"#, &dump] {
        for end in 1..text.len() {
            assert!(!read("-", &text[..end]).error.is_empty(), "{}", &text[..end]);
        }
    }
}

#[test]
fn json_of_other_programs_is_copied_as_it_is_written() {
    let nested = r#"{"id":12345678901234567890, "price":1.50}"#;
    accepts("-", &format!(r#"{{"key":"a","value":{nested}}}"#), &[("a", nested)], "their JSON text");
    accepts(
        "- --format pairs",
        r#"{"kvs":[1],"b":{"b64":"MQ=="}}"#,
        &[("kvs", "[1]"), ("b", "1")],
        "JSON text",
    );
    let put = "{\"v\":1,\"kind\":\"synced\"}\n{\"v\":1,\"key\":\"a\",\"kind\":\"put\",\"value\":\"1\",\"version\":2}\n";
    accepts("-", put, &[("a", "1")], "won't expire");
    refuses("-", format!(r#"{put}{{"v":1,"key":"a","kind":"deleted","version":3}}"#), 1, "can't remove keys");
    refuses("-", r#"{"v":1,"pairs":[{"key":"a","value":"1","version":1}"#, 1, "cut off");
    refuses("-", "{\"key\":\"a\",\"value\":1}\n// next\n", 1, "line 2: a comment");
    accepts("f.csv", "key,value,TTL\na,1,60\n", &[("a", "1")], "the keys won't expire");
}

#[test]
fn rows_are_not_collapsed_into_pairs() {
    let pairs = "- --format pairs";
    for rows in [
        r#"[{"id":1,"name":"apple"},{"id":2,"name":"pear"}]"#,
        r#"[{"id":1},{"id":2,"name":"pear"}]"#,
        r#"[{"key":"a","value":1},{"key":"b","value":2}]"#,
        "{\"id\":1,\"name\":\"apple\"}\n{\"name\":\"pear\",\"id\":2,\"ripe\":true}\n",
    ] {
        refuses(pairs, rows, 0, "look like rows");
    }
    refuses(pairs, r#"[{"title":"fruit"},{"id":1},{"id":2}]"#, 2, "look like rows");
    refuses(pairs, r#"[{"\u001b":1},{"\u001b":2}]"#, 0, "look like rows");
    accepts(pairs, r#"[{"a":1},{"b":2}]"#, &[("a", "1"), ("b", "2")], "");
    accepts(pairs, r#"[["a",1],["a",2]]"#, &[("a", "1"), ("a", "2")], "");
    let overlay = [("a", "1"), ("b", "2"), ("b", "3")];
    accepts(
        pairs,
        "{\"a\":1,\"b\":2}\n{\"b\":3}\n",
        &overlay,
        "line 2: \"b\" is also in the previous object",
    );
}

#[test]
fn a_syntax_error_is_named_with_its_line() {
    for (text, reason) in [
        ("{\n \"a\": \"x\",\n \"b\": \"y\"\n \"c\": \"z\"\n}\n", "line 4: invalid JSON: expected `,` or `}`"),
        ("{\n \"a\": \"x\",\n \"b\": \"y,\n \"c\": \"z\"\n}\n", "line 3: invalid JSON: control character"),
        ("{\n \"a\": \"x\",\n \"b\": 'y'\n}\n", "line 3: invalid JSON: expected value"),
        ("{\n \"a\": \"x\",\n \"b\": \"C:\\dir\"\n}\n", "line 3: invalid JSON: invalid escape"),
        ("[\n [\"a\",\n  1 2]\n]\n", "line 3: invalid JSON: expected `,` or `]`"),
    ] {
        for arguments in ["-", "- --format pairs", "- --format etcd", "- --format consul"] {
            refuses(arguments, text, 0, reason);
        }
    }
    let record = "{\"key\":\"a\",\"value\":1}\n";
    refuses("-", format!("{record}{{\"id\":1 \"key\":\"b\"}}\n"), 1, "line 2: invalid JSON: expected `,`");
    refuses("- --format pairs", r#"{"a":1,"\ud800":2}"#, 0, "escape");
    refuses("- --format pairs", b"{\"a\":\"Z\xfcrich\"}", 0, "isn't UTF-8");
}

#[test]
fn a_ttl_may_be_null_or_a_whole_float() {
    let record = |ttl_ms: &str| format!(r#"{{"key":"a","value":"1","ttl_ms":{ttl_ms}}}"#);
    accepts("-", &record("null"), &[("a", "1")], "");
    for ttl_ms in ["6000000.0", "6e6", "\"6000000.0\""] {
        let expected = Record { ttl_ms: Some(6_000_000), ..Record::new("a", "1") };
        assert_eq!(read("-", record(ttl_ms)).records, [expected], "{ttl_ms}");
    }
    refuses("-", record("1.5"), 0, "ttl_ms must be a whole number");
    for wrong in ["0.0", "-1", "1e30", "\"NaN\"", "false", "[]"] {
        refuses("-", record(wrong), 0, "ttl_ms");
    }
}

#[test]
fn the_fields_of_kvctl_s_output_may_have_any_order() {
    let items = r#"[{"key":"a","value":"1","version":1},{"found":false,"key":"x"},{"key":"b","value":"2"}]"#;
    for name in ["pairs", "keys", "results"] {
        let line = format!(r#"{{"count":2,"{name}":{items},"v":1}}"#);
        for text in [line.replace(',', ",\n"), line] {
            accepts("-", &text, &[("a", "1"), ("b", "2")], "won't expire");
        }
    }
    refuses("-", r#"{"pairs":[{"key":"a","version":1}],"v":1}"#, 0, "lacks a key or its value");
    refuses("-", r#"{"keys":["a"],"v":1}"#, 0, "lacks a key or its value");
    let record = "{\n\"keys\":[1],\"key\":\"a\",\"value\":\"1\"}";
    accepts("- --ignore-field keys", record, &[("a", "1")], "");
}

#[test]
fn no_hint_is_given_that_would_lose_or_change_a_record() {
    for (arguments, text) in [
        ("-", r#"{"key":"a","value":"1","ttl":60}"#),
        ("-", r#"{"key":"a","value":"1","note":"","expiresAt":1}"#),
        ("-", "{\"id\":1,\"name\":\"ann\"}\n{\"id\":2,\"name\":\"bob\"}\n"),
        ("-", r#"[{"id":1,"name":"ann"},{"id":2,"name":"bob"}]"#),
        ("-", "{\"key\":\"a\",\"value\":\"1\"}\nb\t2\n"),
        ("-", "{\"key\":\"a\",\"value\":\"1\",}\n"),
        ("f.tsv", "a\tC:\\dir\nb\t2\n"),
        ("f.tsv", "a,b\t1\t2\n"),
        ("f.tsv", "a 1\nb 2\n"),
        ("f.csv", "a,1,2\nb,3,4\n"),
        ("f.csv", "value,key\n1,a\nkey,value\n"),
    ] {
        let error = read(arguments, text).error;
        assert!(!error.is_empty(), "{text}");
        assert!(!error.contains("--"), "{text}: {error}");
    }
}

#[test]
fn a_carriage_return_ends_lines_only_in_a_text_without_line_feeds() {
    let many: String = (0..200_000).map(|number| format!("k/{number}\t1\r")).collect();
    assert_eq!(read("f.tsv", many).records.len(), 200_000);
    accepts("-", "SET a 1\rSET b 2\r", &[("a", "1"), ("b", "2")], "");
    accepts("-", "a/1\tx\ry\nb\t2\n", &[("a/1", "x\ry"), ("b", "2")], "");
    accepts("f.csv --skip 1", "name,note\ra,\"x\ry\"\r", &[("a", "x\ry")], "");
}

#[test]
fn a_repeated_json_field_is_refused() {
    for text in [
        r#"{"key":"a","value":"1","value":"2"}"#,
        r#"{"key":"a","key":"b","value":2}"#,
        r#"[{"key":"a","flags":0,"value":"MQ==","Value":"Mg=="}]"#,
        &etcd(&[A], r#""more":true,"more":false"#),
    ] {
        refuses("-", text, 0, "MALFORMED");
    }
    refuses("-", r#"{"key":"a","value":"1","\u001b[2J":1}"#, 0, r"\u{1b}[2J");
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
    let note = "etcd dump";
    accepts("-", &etcd(&[A, B], r#""count":2"#), &both, note);
    accepts("-", r#"{"header":{"revision":9}}"#, &[], note);
    let first_page = etcd(&[A], r#""more":true,"count":"2""#);
    refuses("-", &first_page, 0, "only 1 of 2 keys");
    accepts("- --allow-incomplete", &first_page, &both[..1], note);
    accepts("-", &format!("{first_page}\n{}", etcd(&[B], r#""count":1"#)), &both, note);
    refuses("-", etcd(&[A], r#""more":true,"count":5"#) + &etcd(&[B], r#""count":1"#), 0, "1 of 5");
    refuses("-", etcd(&[B, B], r#""count":2"#), 0, "--keys-only");
    refuses("-", format!(r#"{{{B},"create_revision":2,"mod_revision":2,"version":1}}"#), 0, "--keys-only");
    refuses("-", r#"{"header":{},"count":5}"#, 0, "--count-only");
    refuses("-", "{\n\"header\":{},\n\"count\":5}", 0, "--count-only");
    refuses("-", r#"{"header":{},"deleted":1}"#, 0, "not the output of");
}

#[test]
fn a_leased_key_needs_a_decision() {
    let dump = etcd(&[&format!("{A},\"lease\":0"), &format!("{B},\"lease\":7587")], r#""count":2"#);
    refuses("-", &dump, 0, "\"b\" belongs to an etcd lease");
    accepts("- --leased skip", &dump, &[("a", "1")], "are left out");
    accepts("- --leased keep", &dump, &[("a", "1"), ("b", "")], "become permanent");
    refuses("-", r#"[{"Key":"a","Flags":0,"Value":null,"Session":"adf4"}]"#, 0, "a Consul session");
}

#[test]
fn values_of_consul_never_stay_in_base64_silently() {
    let by_hand = r#"[{"key":"a","value":"aGVsbG8h"},{"key":"b/","value":""}]"#;
    accepts("- --format consul", by_hand, &[("a", "hello!"), ("b/", "")], "");
    accepts("- --format jsonl", by_hand, &[("a", "aGVsbG8h"), ("b/", "")], "");
    refuses("-", by_hand, 0, "--format consul decodes them");
    let later_flags = r#"[{"key":"a","value":"MQ=="},{"key":"b/","flags":7,"value":null}]"#;
    accepts("-", later_flags, &[("a", "1"), ("b/", "")], "flags aren't imported");
    accepts("-", r#"[{"key":"a","value":"blue"}]"#, &[("a", "blue")], "not decoded");
    accepts("-", r#"[{"key":"a","value":"MQ=="},{"key":"b","value":"2"}]"#, &[("a", "MQ=="), ("b", "2")], "");
    accepts("-", r#"{"key":"a","value":"MQ=="}"#, &[("a", "MQ==")], "");
    refuses("- --format consul", r#"[{"key":"a"}]"#, 0, "missing field `value`");
    refuses("- --format consul", r#"[{"key":"a","value":"good day"}]"#, 0, "invalid base64");
    refuses("-", r#"[{"key":"a","flags":0,"namespace":"x"},{"key":"a","flags":0}]"#, 1, "namespaces");
}

#[test]
fn replies_of_redis_that_are_no_pairs_are_refused() {
    let redis = "- --format redis";
    accepts(redis, "\"a\",\"1\"\n\"b\",\"\"\n", &[("a", "1"), ("b", "")], "");
    accepts(redis, "\"ann\",\"bob\"\n", &[("ann", "bob")], "MGET");
    refuses(redis, "\"f1\",\"v1\",\"f2\",\"v2\"\n", 0, "HGETALL");
    refuses(redis, "\"gone\",NULL\n", 0, "the key didn't exist");
    refuses(redis, "ERROR,\"WRONGTYPE Operation\"\n", 0, "an error of Redis: \"WRONGTYPE");
    refuses(redis, "SET a {b:\"1\"}\n", 0, "single quotes");
    refuses(redis, "SET a 1 EX 60\n", 0, "options such as EX");
    for text in ["\"gone\",NULL\n", "ERROR,\"WRONGTYPE\"\n", "\"a\",\"\\\"b\\\"\"\n"] {
        refuses("dump.csv", text, 0, "--format redis");
    }
    refuses("-", "\"a\",\"1\"\n", 0, "--format redis");
    assert!(super::HELP.contains("redis-cli --scan"));
}

#[test]
fn other_files_are_named_with_their_command() {
    let at = |offset: usize, magic: &[u8]| [&vec![0; offset][..], magic, b"\t\0\n\x01\n"].concat();
    let backup = include_bytes!("../../../../tests/golden/backup/version-1.backup");
    for (bytes, hint) in [
        (backup.to_vec(), "kvctl backup restore f"),
        (b"SynodLog\x02\0\0\0\t\0\0\0".to_vec(), "kvserver salvage"),
        (at(16, b"\xed\xda\x0c\xed"), "etcdctl get"),
        (at(257, b"ustar"), "tar -xOf"),
        (b"REDIS0010\xfa\x09redis-ver".to_vec(), "Redis database"),
        (b"SQLite format 3\0\x10".to_vec(), "sqlite3 -csv"),
        (b"*2\r\n$6\r\nSELECT\r\n".to_vec(), "Redis protocol"),
        (b"w1.Af6QlcdYba_MEORGCl5mzFDAQ\n".to_vec(), "kvctl watch --from @f"),
        (br#"{"v":1,"run":"4d","world":"live"}"#.to_vec(), "kvctl console f"),
    ] {
        for arguments in ["f", "f --format tsv", "f --format csv"] {
            refuses(arguments, &bytes, 0, hint);
        }
    }
    for bytes in
        [&b"\x01\t\xfe\n\x02"[..], &b"\x7fELF\x02\t\x01\n\0\0\x03\n"[..], b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR"]
    {
        refuses("f", bytes, 0, "is a binary file");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn any_export_comes_back(
        pairs in prop::collection::btree_map(
            prop_oneof!["key|Key|value|SYNODBAK\x01|synod-|w1.aaaaaaaaaaaaaaaaaaaa||a b", "[\x01-\x08\n\ta]{1,4}"],
            prop_oneof!["value|key|".prop_map(String::into_bytes), prop::collection::vec(0x80..=255_u8, 0..4)],
            0..5,
        ),
    ) {
        let records: Vec<Record> = pairs.into_iter().map(|(key, value)| Record::new(key, value)).collect();
        for (format, arguments) in [(Format::Tsv, "f.tsv"), (Format::Jsonl, "-")] {
            let outcome = read(arguments, format.file_of(&records));
            prop_assert_eq!((&outcome.records, &outcome.error[..]), (&records, ""));
        }
    }
}
