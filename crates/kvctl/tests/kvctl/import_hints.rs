//! Follows every hint of `import` as a user would, and checks that no record is lost or changed.
//!
//! The test also searches the sources for hints, so a new one needs a case here.

use std::fs;
use std::path::Path;
use std::process::Command;

use fakecluster::Fake;

use crate::{result_of, run};

/// A file, a hint about it, and the records after following the hint.
struct Case {
    /// The name of the file, and the flags of the first import.
    arguments: &'static str,
    /// The file, as a format of `printf`.
    content: &'static str,
    /// The part of the message that is followed: flags, or a command.
    hint: &'static str,
    /// The output of `scan`.
    expected: &'static str,
    /// A script that prepares the case.
    before: &'static str,
    /// A script that does what the hint describes, if that is no whole command.
    instead: &'static str,
}

const fn case(
    arguments: &'static str,
    content: &'static str,
    hint: &'static str,
    expected: &'static str,
) -> Case {
    Case { arguments, content, hint, expected, before: "", instead: "" }
}

const BOTH: &str = "a\t1\nb\t2\n";
const NULL: &str = r#"{"key":"a","value":null}\n{"key":"b","value":"2024"}\n"#;
const BASE64: &str = r#"[{"key":"a","value":"MQ=="}]"#;
const LEASED: &str =
    r#"[{"Key":"a","Flags":0,"Value":"MQ==","Session":"s"},{"Key":"b","Flags":0,"Value":"Mg=="}]"#;
const ETCD_DUMP: &str = "etcdctl get '' --prefix -w json";
const ETCD_PAGE: &str = r#"{"kvs":[{"key":"YQ==","value":"MQ==","create_revision":1,"mod_revision":1,"version":1}],"more":true,"count":2}"#;
const ETCD_KEYS: &str =
    r#"{"kvs":[{"key":"YQ==","create_revision":1,"mod_revision":1,"version":1}],"count":1}"#;
const DUMP_AGAIN: &str = "etcdctl get '' --prefix -w json | kvctl import -";
/// A stand-in for `etcdctl`, which has the records of [`BOTH`].
const OTHER_STORES: &str = r#"
    etcdctl() { printf '{"key":"%s","value":"%s","create_revision":1,"mod_revision":1,"version":1}\n' YQ== MQ== Yg== Mg==; }
"#;

const CASES: &[Case] = &[
    // JSON
    case("f", NULL, "--null empty", "a\t\nb\t2024\n"),
    case("f", NULL, "--null skip", "b\t2024\n"),
    case(
        "f",
        r#"{"key":"a","value":1.50,"my note":"","id":7}\n"#,
        "--ignore-field 'my note' --ignore-field id",
        "a\t1.50\n",
    ),
    case("f", r#"{"a":12345678901234567890,"b":1.0}"#, "--format pairs", "a\t12345678901234567890\nb\t1.0\n"),
    case("f", r#"[["a",1],["b","2"]]"#, "--format pairs", BOTH),
    case("f.json", r#"# users,\tall\n\n{"key":"a","value":1}\n{"key":"b","value":2}\n"#, "--skip 2", BOTH),
    case("f", r#"{"key":"a","value":"\374"}\n"#, "--windows-1252", "a\tü\n"),
    case("f", r#"{"v":1,"key":"a","value":"1","version":1}"#, "--allow-missing-ttls", "a\t1\n"),
    Case {
        instead: r#"sed 's/"ttl":600/"ttl_ms":600000/' f | kvctl import - && kvctl export | grep ttl_ms"#,
        ..case("f", r#"{"key":"a","value":1,"ttl":600}\n"#, "`ttl_ms`", "a\t1\n")
    },
    // Dumps
    case("f", BASE64, "--format consul", "a\t1\n"),
    case("f", BASE64, "--format jsonl", "a\tMQ==\n"),
    case("f", LEASED, "--leased keep", BOTH),
    case("f", LEASED, "--leased skip", "b\t2\n"),
    Case {
        instead: "grep one f | kvctl import -",
        ..case(
            "f",
            r#"{"key":"a","flags":0,"namespace":"one"}\n{"key":"a","flags":0}\n"#,
            "one namespace at a time",
            "a\t\n",
        )
    },
    case("f", ETCD_PAGE, "--allow-incomplete", "a\t1\n"),
    case("f", ETCD_KEYS, "--allow-incomplete", "a\t\n"),
    Case { instead: DUMP_AGAIN, ..case("f", ETCD_PAGE, ETCD_DUMP, BOTH) },
    Case { instead: DUMP_AGAIN, ..case("f", r#"{"header":{},"count":2}"#, ETCD_DUMP, BOTH) },
    case("f", r#"[{"key":"a","flags":7,"value":"MQ=="}]"#, "--ignore-field flags", "a\t1\n"),
    case(
        "f",
        r#"[{"key":"a","value":"MQ=="},{"key":"b","flags":0,"value":"Mg=="}]"#,
        "--format consul",
        BOTH,
    ),
    Case {
        instead: DUMP_AGAIN,
        ..case("f", r#"{"key":"YQ==","value":"MQ==","mod_revision":1}"#, ETCD_DUMP, BOTH)
    },
    case("f.csv", r#""a","x\\ny"\n"#, "--format redis", "a\tx\\ny\n"),
    case("f.csv", r#""a","x\\y"\n"#, "--format csv", "a\tx\\\\y\n"),
    // Tables
    case("f", r"a;1\nb;2\n", "--format csv", BOTH),
    case("f", r#""a"\t"x,""y"""\n"#, "--format csv", "a\tx,\"y\"\n"),
    case("f", r#""a"\t1\n"#, "--format tsv", "\"a\"\t1\n"),
    case("f --format tsv", r#"a\t"1,5"\r\n"#, "--format csv", "a\t1,5\n"),
    case("f", r#"key\tvalue\na\t"1"\n"#, "--format csv", "a\t1\n"),
    Case {
        instead: "kvctl import f --format tsv --skip 1",
        ..case("f", r#"key\tvalue\na\t"1"\n"#, "--skip N", "a\t\"1\"\n")
    },
    case("f", r"a\tC:\\temp\n", "--format csv", "a\tC:\\\\temp\n"),
    case("f", r"a\tC:\\temp\n", "--format tsv", "a\tC:\\temp\n"),
    case("f", r"a\tC:\\temp,1\r\n", "--format csv", "a\tC:\\\\temp,1\n"),
    case("f", r"a/1\tCORP\\nina\n", "--format csv", "a/1\tCORP\\\\nina\n"),
    case("f", r"a\tC:\\dir\n", "--format csv", "a\tC:\\\\dir\n"),
    case("f", r"a/1\t5 \200\n", "--windows-1252", "a/1\t5 €\n"),
    case("f.csv", r"key,value,ttl\na,1,5\n", "--ignore-field ttl", "a\t1\n"),
    case("f", r"\357\273\277key,value\r\na,1", "--allow-incomplete", "a\t1\n"),
    Case {
        instead: "{ echo 'sep=;'; cat f.csv; } | kvctl import --format csv -",
        ..case("f.csv", r"a;1,5\n", "sep=;", "a\t1,5\n")
    },
    // Headers and titles
    case("f.tsv", r"Report\na\t1\nb\t2\n", "--skip 1", BOTH),
    case("f.csv", r"Report\na,1\nb,2\n", "--skip 1", BOTH),
    case("f.csv", r#"name,"two\nlines"\na,1\nb,2\n"#, "--skip 2", BOTH),
    case("f.csv", r"name,count\ra,1\rb,2\r", "--skip 1", BOTH),
    case("f.csv", r"Report, May\nkey,value\na,1\nb,2\n", "--skip 1", BOTH),
    case("f.csv", r"Key,Val\na,1\nb,2\n", "--skip 1", BOTH),
    case("f.csv", r"Key,Val\n", "--no-header", "Key\tVal\n"),
    case("f.tsv", r"Name\tValue\n", "--format tsv", "Name\tValue\n"),
    case("f.csv", r"val,key\n", "--no-header", "val\tkey\n"),
    case("f.csv", r"a,1\nkey,value\n", "--no-header", "a\t1\nkey\tvalue\n"),
    case("f", r"key\tvalue\n", "--no-header", "key\tvalue\n"),
    Case {
        instead: "head -n2 f.csv | kvctl import - && tail -n2 f.csv | kvctl import -",
        ..case("f.csv", r"key,value\na,1\nvalue,key\n2,b\n", "import each file by itself", BOTH)
    },
    Case {
        before: "gzip f",
        instead: "gzip -dc f.gz | kvctl import -",
        ..case("f.gz", "", "decompress it", BOTH)
    },
    // Progress files
    Case {
        before: r#"echo '{"v":99,"done":{}}' > f.kvctl-import"#,
        instead: "rm f.kvctl-import && kvctl import f",
        ..case("f", "", "rm f.kvctl-import", BOTH)
    },
    Case {
        before: "echo mine > f.kvctl-import",
        instead: "kvctl import f --progress p",
        ..case("f", "", "--progress", BOTH)
    },
    Case {
        before: "ln -s f f.kvctl-import",
        instead: "kvctl import f --progress p",
        ..case("f", "", "--progress", BOTH)
    },
    Case {
        instead: "kvctl import f --progress p",
        ..case("f --progress none/p", "", "--progress PATH", BOTH)
    },
    Case {
        before: r"printf 'a\t0\nstop\n' | kvctl import - --progress p; true",
        instead: "rm p && kvctl import - --progress p < f",
        ..case("/dev/stdin --progress p < f", "", "remove the progress file", BOTH)
    },
];

/// Parts of the messages that no case follows, with the reasons.
const NOT_FOLLOWED: &[(&str, &str)] = &[
    ("--changed", "`import::after_a_restore_it_writes…` follows both actions"),
    ("`kvctl import --help` shows how", "it only names the help"),
    ("lines of --skip", "it is no advice"),
    ("--format names the format", "it only names the help"),
    ("name a file", "it is no advice about a text"),
    ("in one encoding", "it names no flag or command"),
    ("import joined files one by one", "it names no flag or command"),
    ("kvctl backup restore", "the file has no records; `system::bulk` follows it"),
    ("keep all lines of an export", "`test_tools.py` of the gateway follows it"),
];

/// Runs a script in a directory, and returns its exit code and stderr.
fn script(cluster: &Fake, directory: &Path, text: &str) -> (i32, String) {
    let kvctl = format!(
        "kvctl() {{ '{}' -e {} \"$@\"; }}",
        env!("CARGO_BIN_EXE_kvctl"),
        cluster.endpoints().join(",")
    );
    let mut command = Command::new("sh");
    command.arg("-c").arg([&kvctl, OTHER_STORES, text].join("\n")).current_dir(directory);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("KVCTL_TIMEOUT", "60s");
    let (code, _, stderr) = result_of(&command.output().unwrap());
    (code, stderr)
}

/// Imports the file of a case, follows the hint, and checks the records. Returns the messages of the first import.
fn follow(case: &Case) -> String {
    let Case { arguments, content, hint, expected, before, instead } = *case;
    let cluster = Fake::start(1);
    let directory = tempfile::tempdir().unwrap();
    let script = |text: &str| script(&cluster, directory.path(), text);
    let file = arguments.split(' ').next().unwrap();
    fs::write(directory.path().join("f"), BOTH).unwrap();
    if !content.is_empty() {
        assert_eq!(script(&format!("printf '{content}' > {file}")).0, 0);
    }
    assert_eq!(script(before).0, 0, "{before}");
    let (code, said) = script(&format!("kvctl import {arguments}"));
    assert!(said.contains(hint), "{content}: no {hint:?} in {said}");
    if code == 0 {
        // The hint was a note about records that are written already.
        assert_eq!(script("kvctl del --all --yes").0, 0);
    }
    let command = match instead {
        "" if hint.starts_with("--") => format!("kvctl import {file} {hint}"),
        "" => hint.to_owned(),
        instead => instead.to_owned(),
    };
    let (code, stderr) = script(&command);
    assert_eq!((code, run(&cluster, &["scan"]).1.as_str()), (0, expected), "{content}: {command}: {stderr}");
    said
}

/// Returns the string literals of a source file that are hints, or that name a flag or a command.
fn hints_in(source: &str) -> Vec<String> {
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    // The help is the only raw string.
    let code = code
        .split_once("r#\"")
        .map_or(code.to_owned(), |(before, rest)| before.to_owned() + rest.split_once("\"#;").unwrap().1);
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    let code = lines
        .collect::<Vec<_>>()
        .join("\n")
        .replace("'\"'", "")
        .replace(r"\\", "\u{1}")
        .replace("\\\"", "\u{2}");
    let parts: Vec<&str> = code.split('"').collect();
    let mut hints = Vec::new();
    for pair in parts.chunks_exact(2) {
        let before = pair[0].split_whitespace().collect::<String>();
        let text = pair[1].split("\\\n").map(str::trim_start).collect::<String>();
        let is_hint =
            ["hint(", "hint=", "hint(format!(", "hint=format!("].iter().any(|it| before.ends_with(it));
        let is_description =
            text.contains("output of `") || text.contains("as with `") || text.contains("file for `");
        let names_command = text.contains("--") || text.contains("kvctl import") || text.contains(" | ");
        if is_hint || !is_description && (names_command || text.contains("{file}") || text.contains("`kv")) {
            hints.push(text.replace('\u{1}', "\\").replace('\u{2}', "\""));
        }
    }
    hints
}

#[test]
fn every_hint_is_followed_and_none_loses_or_changes_a_record() {
    let said: String = CASES.iter().map(follow).collect();
    let bulk = Path::new(env!("CARGO_MANIFEST_DIR")).join("../bulk/src");
    let sources = fs::read_dir(bulk.join("import")).unwrap().map(|entry| entry.unwrap().path());
    let sources = sources.filter(|path| !path.ends_with("tests.rs"));
    let hints: Vec<String> = sources.flat_map(|path| hints_in(&fs::read_to_string(path).unwrap())).collect();
    assert!(hints.len() > 30, "the search has missed hints: {hints:#?}");
    // The odd parts are placeholders.
    let is_followed = |hint: &str| hint.split(['{', '}']).step_by(2).all(|part| said.contains(part));
    let is_exempt = |hint: &str| NOT_FOLLOWED.iter().any(|(part, _)| hint.contains(part));
    let missing: Vec<&String> = hints.iter().filter(|hint| !is_followed(hint) && !is_exempt(hint)).collect();
    assert!(missing.is_empty(), "these hints need a case: {missing:#?}");
}
