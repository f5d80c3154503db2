//! Solutions, counterexamples and scripts that learners made with an earlier release must keep working.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::{assert_says, exercise, judge};

/// Unpacks the files that the released program wrote.
fn released() -> TempDir {
    let archive =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/releases/0.4.0/exercises.tar.xz");
    let folder = tempfile::tempdir().unwrap();
    assert!(Command::new("tar").arg("-xJf").arg(archive).current_dir(&folder).status().unwrap().success());
    folder
}

/// Lists the path and the type of each value in a report.
fn shape(value: &Value, path: &str) -> BTreeSet<String> {
    let kind = match value {
        Value::Object(fields) => {
            return fields.iter().flat_map(|(name, field)| shape(field, &format!("{path}.{name}"))).collect();
        }
        Value::Array(items) => {
            return items.iter().flat_map(|item| shape(item, &format!("{path}[]"))).collect();
        }
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
    };
    BTreeSet::from([format!("{path}: {kind}")])
}

fn assert_has_released_shape(report: &str, released: &Path) {
    let [before, now] = [&fs::read_to_string(released).unwrap(), report]
        .map(|text| shape(&serde_json::from_str(text).unwrap(), ""));
    assert!(before.is_subset(&now), "{before:#?} isn't in {now:#?}");
}

#[test]
fn released_solutions_pass() {
    let folder = released();
    for name in ["once", "backup", "paxos", "store", "move", "commit"] {
        let file = format!("reference/{name}/{name}.py");
        let arguments = ["--json", "--runs", "50", "--seed", "1", "--save", "none", "--", "python3", &file];
        let (code, report) = judge(folder.path(), name, &arguments);
        assert_eq!(code, 0, "{name}: {report}");
        assert_has_released_shape(&report, &folder.path().join("passed.json"));
    }
}

#[test]
fn a_released_counterexample_is_tried_again() {
    let folder = released();
    let verdict = judge(folder.path(), "once", &["--json", "--", "python3", "broken/once.py"]);
    assert_says(&verdict, 9, &["an earlier counterexample", r#""property":"Exactly once""#]);
}

#[test]
fn the_report_of_a_failure_has_its_released_fields() {
    let folder = released();
    let (code, report) =
        judge(folder.path(), "once", &["--json", "--save", "new", "--", "python3", "broken/once.py"]);
    assert_eq!(code, 9, "{report}");
    assert_has_released_shape(&report, &folder.path().join("failed.json"));
}

#[test]
fn released_commands_and_flags_still_exist() {
    let folder = released();
    let help = fs::read_to_string(folder.path().join("help.txt")).unwrap();
    let words = help.split(|c: char| !c.is_ascii_alphabetic() && c != '-');
    let flags: Vec<&str> = words.filter(|word| word.starts_with("--")).collect();
    assert!(flags.len() >= 8, "{flags:?}");
    assert_says(&exercise(folder.path(), &["--help"]), 0, &flags);
    assert_says(
        &exercise(folder.path(), &["list"]),
        0,
        &["once", "backup", "paxos", "store", "move", "commit"],
    );
    for language in ["python", "javascript", "rust"] {
        assert_says(&exercise(folder.path(), &["new", "once", "--language", language, language]), 0, &[]);
    }
}
