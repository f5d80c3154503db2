//! Tests `kvctl tenant` and `kvctl usage` on demo clusters, and the bulk commands within limits.

use std::fs;
use std::process::Output;

use serde_json::{Value, json};
use tests::nodes::{TIMEOUT, until};
use tests::{Demo, stderr};

/// Runs a command in the directory of the demo.
fn run(demo: &Demo, line: &str) -> Output {
    demo.command_line(line).output().unwrap()
}

#[track_caller]
fn ok(demo: &Demo, line: &str) -> String {
    tests::stdout(&mut demo.command_line(line))
}

#[track_caller]
fn object(demo: &Demo, line: &str) -> Value {
    serde_json::from_str(&ok(demo, &format!("{line} -o json"))).unwrap()
}

#[track_caller]
fn assert_fails(demo: &Demo, line: &str, code: i32, phrase: &str) {
    let output = run(demo, line);
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    assert!(stderr(&output).contains(phrase), "{line}: {output:?}");
}

fn write(demo: &Demo, name: &str, contents: impl AsRef<[u8]>) {
    fs::write(demo.dir().join(name), contents).unwrap();
}

#[test]
fn concurrent_changes_all_count_and_a_file_restores_them() {
    let demo = &Demo::start(&["--nodes", "1", "--groups", "2", "--shards", "4"]);
    ok(demo, "mput a/1=x a/2=x");
    std::thread::scope(|scope| {
        for flags in ["a --prefix a/ --keys 9", "a --prefix a/ --size 2GiB", r"b --escaped --prefix \xff\x00"]
        {
            scope.spawn(move || ok(demo, &format!("tenant set {flags}")));
        }
    });
    assert_eq!(object(demo, "tenant set a --keys 9 --size 2GiB")["already"], true);
    let dry = ok(demo, "tenant set a --keys none --dry-run");
    assert_eq!(dry, "tenant \"a\" would be changed: keys 9 -> none\n");
    until("the warning", TIMEOUT, || {
        ok(demo, "-o json tenant set a --keys 1 --dry-run").contains("2 of 1").then_some(())
    });

    write(demo, "doubtful", "[tenants.c]\nprefix = 'c/*'\nsize = 10");
    for line in ["tenant set c --prefix c/* --size 10", "tenant apply doubtful --prune"] {
        let warnings = object(demo, &format!("{line} --dry-run"))["warnings"].to_string();
        assert!(warnings.contains("not as a wildcard"), "{warnings}");
        assert!(warnings.contains("has no unit"), "{warnings}");
    }

    let saved = ok(demo, "tenant list --toml");
    assert!(saved.contains("keys = 9"), "{saved}");
    assert!(saved.contains("b64"), "{saved}");
    write(demo, "empty", "");
    assert_fails(demo, "tenant apply empty --prune", 2, "line 1");
    write(demo, "cut", saved.split("[tenants.b]").next().unwrap());
    assert_fails(demo, "tenant apply cut", 4, "--prune");
    assert_eq!(ok(demo, "tenant apply cut --prune"), "tenant \"b\" removed; its keys stay\n");
    assert_eq!([(); 2].map(|()| object(demo, "tenant remove a")["already"].take()), [false, true]);
    let windows = format!("\u{feff}{}", saved.replace('\n', "\r\n"));
    write(demo, "saved", Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes)));
    ok(demo, "tenant apply saved");
    assert_eq!(ok(demo, "tenant list --toml"), saved);
}

#[test]
fn an_import_into_a_full_tenant_continues_and_bulk_commands_finish_under_a_rate() {
    let demo = &Demo::start(&["--nodes", "1", "--groups", "1", "--shards", "4"]);
    ok(demo, "tenant set a --prefix a/ --keys 10");
    write(demo, "a.tsv", (0..30).map(|number| format!("a/{number}\tx\n")).collect::<String>());
    assert_fails(demo, "import a.tsv", 8, "the same command continues");
    ok(demo, "tenant set a --keys none --write-rate 20 --read-rate 2");
    ok(demo, "import a.tsv");
    assert_eq!(ok(demo, "export a/").lines().count(), 30);
    assert_eq!(object(demo, "del --prefix a/")["removed"], 30);
}

#[test]
fn samples_over_tls_outlast_a_node_and_the_cluster() {
    let demo = &mut Demo::start(&["--tls", "--groups", "1", "--shards", "4"]);
    ok(demo, "tenant set a --prefix =1+1");
    ok(demo, "usage collect samples");
    assert_fails(demo, "usage --from samples", 3, "NO_SAMPLES");
    // A node counts for a tenant shortly after its group has the table.
    until("a write of the tenant", TIMEOUT, || {
        ok(demo, "put =1+1 x");
        ok(demo, "usage collect samples");
        (object(demo, "usage --from samples")["tenants"][0]["writes"] != 0).then_some(())
    });
    assert_eq!(object(demo, "usage --seconds 1")["tenants"][0]["bytes"], 5);
    ok(demo, "fault kill n3");
    assert_eq!(object(demo, "usage collect samples")["silent"], json!([3]));
    demo.stop();

    write(demo, "prices", "currency = 'EUR'\nhourly = 1\n");
    let text = ok(demo, "usage --from samples --prices prices --html page");
    assert!(text.contains("(unmeasured)"), "{text}");
    assert!(text.contains("n3 didn't answer in 1 sample"), "{text}");
    assert!(fs::read_to_string(demo.dir().join("page")).unwrap().contains("<svg"));
    let csv = ok(demo, "usage --from samples --prices prices --csv");
    assert!(csv.contains(r#"a,"=""=1+1""",1,5,"#), "{csv}");
    assert!(csv.contains("\n(idle),"), "{csv}");
}
