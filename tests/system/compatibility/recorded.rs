//! Records the answers of a program, and compares them with those of the previous release.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tests::released::{self, Profile};

use super::shape;

/// The answers of a program.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Recorded {
    /// Answers on the command line, by call.
    pub(super) calls: BTreeMap<String, Answer>,
    /// Answers of the HTTP port by path, and the contents of files by name.
    pub(super) pages: BTreeMap<String, Answer>,
    /// Names of the metrics in `/metrics`, alone and with each of their labels.
    pub(super) metrics: BTreeSet<String>,
    /// Flags, subcommands and variables, by command.
    pub(super) words: BTreeMap<String, BTreeSet<String>>,
    /// The output of `config default`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) configuration: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Answer {
    /// Exit code or HTTP status.
    code: i32,
    /// The shape of the JSON, see `shape.rs`.
    json: Value,
    /// The shape of the JSON on stderr.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    error: Value,
}

/// Checks that the programs of this build give every answer that is in this file of the previous release. `ask`
/// gets the directory of the programs. With `RECORD_RELEASE`, writes the file instead.
pub(super) fn check(file: &str, ask: impl Fn(&Path) -> Recorded) {
    if std::env::var_os("RECORD_RELEASE").is_some() {
        let text = serde_json::to_string_pretty(&ask(released::binaries(Profile::Dev))).unwrap();
        return fs::write(released::PREVIOUS.file(file), text + "\n").unwrap();
    }
    let now = ask(tests::binaries());
    let before = Recorded::read(file);
    let lost = before.lost_in(&now);
    assert!(lost.is_empty(), "gone since {}:\n{}", released::PREVIOUS.version, lost.join("\n"));
    assert!(now.calls.keys().eq(before.calls.keys()), "record the new calls");
}

impl Recorded {
    pub(super) fn read(file: &str) -> Recorded {
        serde_json::from_str(&fs::read_to_string(released::PREVIOUS.file(file)).unwrap()).unwrap()
    }

    /// Checks that this program accepts the recorded configuration file.
    pub(super) fn assert_configuration_is_valid(&self, program: &str) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        fs::write(&file, &self.configuration).unwrap();
        let mut check = Command::new(tests::binaries().join(program));
        let checked = check.args(["config", "check"]).arg(file).output().unwrap();
        assert!(checked.status.success(), "{}", tests::stderr(&checked));
    }

    fn lost_in(&self, now: &Recorded) -> Vec<String> {
        let mut lost = Vec::new();
        for (name, was) in self.calls.iter().chain(&self.pages) {
            match now.calls.get(name).or_else(|| now.pages.get(name)) {
                None => lost.push(format!("{name}: isn't called any more")),
                Some(is) if is.code != was.code => {
                    lost.push(format!("{name}: was {}, is {}", was.code, is.code))
                }
                Some(is) => {
                    shape::compare(&was.json, &is.json, name, &mut lost);
                    shape::compare(&was.error, &is.error, name, &mut lost);
                }
            }
        }
        lost.extend(self.metrics.difference(&now.metrics).map(|name| format!("/metrics: no {name}")));
        for (command, words) in &self.words {
            let offered = now.words.get(command).cloned().unwrap_or_default();
            lost.extend(words.difference(&offered).map(|word| format!("{command}: no {word}")));
        }
        lost
    }
}

impl Answer {
    /// Runs a command.
    pub(super) fn of(command: &mut Command) -> Answer {
        let output = command.output().unwrap();
        let [json, error] =
            [&output.stdout, &output.stderr].map(|bytes| json_in(&String::from_utf8_lossy(bytes)));
        Answer { code: output.status.code().unwrap(), json, error }
    }

    /// Takes the contents of a file, or a line of output.
    pub(super) fn of_json(text: &str) -> Answer {
        Answer { code: 0, json: json_in(text), error: Value::Null }
    }

    /// Takes an HTTP response with its head.
    pub(super) fn of_response(response: &str) -> Answer {
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        Answer { code: head.split(' ').nth(1).unwrap().parse().unwrap(), ..Answer::of_json(body) }
    }
}

/// Returns the shape of the text, or else of its last line. Some commands print their progress before the JSON.
fn json_in(text: &str) -> Value {
    let last = || serde_json::from_str(text.lines().last().unwrap_or_default());
    serde_json::from_str(text).or_else(|_| last()).map_or(Value::Null, |json| shape::of(&json))
}

pub(super) fn pages_of(address: &str, paths: &[&str]) -> BTreeMap<String, Answer> {
    paths
        .iter()
        .map(|path| (path.to_string(), Answer::of_response(&tests::page(address, path, ""))))
        .collect()
}

/// Returns the names of the metrics, and `name{label}` for each label. The set is empty if nobody listens.
pub(super) fn metrics_of(address: &str) -> BTreeSet<String> {
    let response = tests::page(address, "/metrics", "");
    let body = response.split_once("\r\n\r\n").unwrap_or_default().1;
    let mut found = BTreeSet::new();
    for line in body.lines().filter(|line| !line.starts_with('#')) {
        let Some((name, labels)) = line.split_once(['{', ' ']) else { continue };
        found.insert(name.to_owned());
        let labels = labels.split("\",").filter_map(|pair| pair.split_once("=\""));
        found.extend(labels.map(|(label, _)| format!("{name}{{{label}}}")));
    }
    found
}

/// Returns the flags and the environment variables that the help of each command names.
pub(super) fn words_in_help(program: &Path, commands: &[&str]) -> BTreeMap<String, BTreeSet<String>> {
    let is_flag = |word: &str| word.starts_with('-') && word.ends_with(|c: char| c.is_ascii_alphabetic());
    let is_variable = |word: &str| word.trim_end_matches('_').contains('_') && word == word.to_uppercase();
    let words = |command: &&str| {
        let help = stdout_of(program, &format!("{command} --help"));
        let words = help.split(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_');
        let name = format!("{} {command}", program.file_name().unwrap().display());
        (
            name.trim().to_owned(),
            words.filter(|word| is_flag(word) || is_variable(word)).map(String::from).collect(),
        )
    };
    commands.iter().map(words).collect()
}

/// Runs a program with the words of a line, which must succeed.
pub(super) fn stdout_of(program: &Path, line: &str) -> String {
    tests::stdout(Command::new(program).args(line.split_whitespace()))
}

#[test]
fn another_exit_code_and_a_missing_call_metric_or_flag_are_noticed() {
    let recorded = |text: &str| serde_json::from_str::<Recorded>(text).unwrap();
    let before = recorded(
        r#"{"calls":{"a":{"code":0,"json":null},"b":{"code":0,"json":null}},"metrics":["m"],"words":{"c":["-f"]}}"#,
    );
    assert_eq!(before.lost_in(&before), [""; 0]);
    let lost = before.lost_in(&recorded(r#"{"calls":{"a":{"code":4,"json":null}}}"#));
    assert_eq!(lost, ["a: was 0, is 4", "b: isn't called any more", "/metrics: no m", "c: no -f"]);
}
