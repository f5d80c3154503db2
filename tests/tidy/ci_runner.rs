//! Tests `.ci/runner.sh` with made-up steps, in a repository of its own. The steps take no time; the tests set the clock.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// A step fails if a file has its name. `work` shows that the first failing command ends a step.
const SCRIPT: &str = r#"
set -euo pipefail
STEPS='
tool    setup    4 -     work tool
search  proof    1 -     work search
unit    proof    1 -     work unit
long    odd     20 -     work long
short   odd      1 -     work short
builds  even     2 tool  work builds
night   nightly  9 -     work night
'
ROTATING=(odd even)
work() {
  sh -c "[ ! -e target/$1 ] || exit 7"
  if [ -e "target/interrupt-$1" ]; then kill -INT $$; fi
  echo "$1" >>target/ran
}
run_proof() {
  in_background search
  finish_background
  run unit
  SECONDS=$((60 * MINUTE))
}
source "$RUNNER"
main "$@"
"#;

struct Repository(TempDir);

/// The results of a run.
struct Run {
    code: Option<i32>,
    /// The steps that passed, in order.
    steps: String,
    output: String,
}

impl Repository {
    fn new() -> Repository {
        let repository = Repository(tempfile::tempdir().unwrap());
        fs::create_dir(repository.0.path().join("target")).unwrap();
        repository.write(".gitignore", "target");
        repository.git(&["init", "--quiet"]);
        repository.git(&["add", "."]);
        repository.commit(1);
        repository
    }

    /// A command that ignores the developer's settings of git, and the repository of a running hook.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.0).env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        command
    }

    fn git(&self, arguments: &[&str]) {
        let identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"];
        assert!(self.command("git").args(identity).args(arguments).status().unwrap().success());
    }

    fn commit(&self, count: usize) {
        for _ in 0..count {
            self.git(&["commit", "--quiet", "--allow-empty", "--message", "change"]);
        }
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.0.path().join(name)).unwrap();
    }

    /// Runs the script, whose proof ends in this minute.
    fn run(&self, minute: u32, arguments: &[&str]) -> Run {
        self.write("target/ran", "");
        let runner = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.ci/runner.sh");
        // A shell can't trap a signal that it has inherited as ignored.
        signals::restore_for_children();
        let mut bash = self.command("bash");
        bash.args(["-c", SCRIPT, "run"])
            .args(arguments)
            .env("RUNNER", runner)
            .env("MINUTE", minute.to_string());
        let output = bash.output().unwrap();
        let ran = fs::read_to_string(self.0.path().join("target/ran")).unwrap();
        let steps = ran.lines().collect::<Vec<_>>().join(" ");
        Run { code: output.status.code(), steps, output: String::from_utf8(output.stdout).unwrap() }
    }
}

#[test]
fn the_groups_take_turns() {
    let repository = Repository::new();
    assert_eq!(repository.run(0, &[]).steps, "search unit long short tool builds");
    repository.commit(20);
    assert_eq!(repository.run(0, &[]).steps, "search unit tool builds long short");
}

#[test]
fn a_slow_machine_runs_the_proof_and_names_the_steps_that_it_leaves_out() {
    let repository = Repository::new();
    assert_eq!(repository.run(45, &[]).steps, "search unit short tool builds");
    let run = repository.run(80, &[]);
    assert_eq!((run.code, &run.steps[..]), (Some(0), "search unit"));
    assert!(run.output.contains("ci: passed: search unit\n"), "{}", run.output);
    assert!(run.output.contains("ci: not run: long short builds night\n"), "{}", run.output);
    assert!(run.output.ends_with("ci: 2 passed, 0 failed\n"), "{}", run.output);
}

#[test]
fn a_failure_in_the_background_fails_the_run() {
    let repository = Repository::new();
    repository.write("target/search", "");
    let run = repository.run(0, &[]);
    assert_eq!((run.code, &run.steps[..]), (Some(1), "unit"));
    assert!(run.output.contains("FAILED: search (exit code 7)"), "{}", run.output);
    assert!(run.output.ends_with("ci: FAILED: search\nci: 1 passed, 1 failed\n"), "{}", run.output);
}

#[test]
fn all_ignores_the_time_and_continues_until_everything_has_passed() {
    let repository = Repository::new();
    repository.write("target/tool", "");
    let run = repository.run(500, &["--all"]);
    assert_eq!((run.code, &run.steps[..]), (Some(1), "search unit long short night"));

    repository.remove("target/tool");
    let run = repository.run(500, &["--all"]);
    assert_eq!((run.code, &run.steps[..]), (Some(0), "tool builds"));
    assert_eq!(repository.run(500, &["--all"]).steps, "search unit long short tool builds night");
}

#[test]
fn an_interrupted_step_has_not_passed_even_if_it_exits_with_0() {
    let repository = Repository::new();
    repository.write("target/interrupt-short", "");
    let run = repository.run(0, &["--all"]);
    assert_eq!((run.code, &run.steps[..]), (Some(130), "search unit long short"));

    repository.remove("target/interrupt-short");
    assert_eq!(repository.run(0, &["--all"]).steps, "short tool builds night");
}

#[test]
fn a_pass_counts_only_for_the_same_sources() {
    let repository = Repository::new();
    let changes: [&dyn Fn(); 4] = [
        &|| repository.commit(1),
        &|| repository.write("new file", "1"),
        &|| repository.write("new file", "2"),
        &|| repository.write(".gitignore", "target\nother"),
    ];
    for change in changes {
        assert_eq!(repository.run(0, &["odd"]).steps, "long short");
        change();
        assert_eq!(repository.run(0, &["--all"]).steps, "search unit long short tool builds night");
    }
}

#[test]
fn an_unknown_name_is_refused() {
    let run = Repository::new().run(0, &["odd", "nonsense"]);
    assert_eq!((run.code, &run.steps[..]), (Some(2), ""));
}
