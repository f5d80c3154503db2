//! Tests which commands `cargo x` runs. A program that does nothing replaces cargo.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Output};

fn command(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_xtask"));
    command.args(args).env("CARGO", "true").env_remove("CARGO_TARGET_DIR");
    command
}

fn x(args: &[&str]) -> Output {
    command(args).output().expect("xtask starts")
}

/// Returns the command lines that were run.
fn ran(args: &[&str]) -> String {
    let output = x(args);
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8_lossy(&output.stderr).replace("+ true ", "").replace(" true ", " ")
}

#[test]
fn every_command_has_help_and_runs_nothing_for_it() {
    let overview = String::from_utf8(x(&["--help"]).stdout).expect("text");
    for name in ["quick", "lint", "check", "fix", "record", "replay", "install", "ci"] {
        assert!(overview.contains(&format!("  {name} ")), "{overview}");
        let output = x(&[name, "--help"]);
        assert!(output.status.success(), "{name}: {output:?}");
        assert!(output.stderr.is_empty(), "{name}: {output:?}");
        assert!(output.stdout.starts_with(format!("cargo x {name}").as_bytes()), "{name}: {output:?}");
    }
}

#[test]
fn wrong_usage_is_refused() {
    for args in
        [&[][..], &["chek"], &["quick", "now"], &["replay"], &["replay", "sim"], &["replay", "luck", "7"]]
    {
        assert_eq!(x(args).status.code(), Some(2), "{args:?}");
    }
}

#[test]
fn record_runs_only_the_named_parts() {
    assert_eq!(ran(&["record", "scripts"]), "+ UPDATE_EXPECTED=\"1\" test --test golden\n");
}

#[test]
fn record_refuses_an_unknown_part_before_it_writes_anything() {
    let output = x(&["record", "scripts", "nonsense"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(output.stderr.starts_with(b"usage: "), "{output:?}");
}

#[test]
fn any_printed_seed_is_replayed() {
    let seeds = "run --profile sim -p scripted --example seeds -- --kind";
    let sim = "run --profile sim -p testkit --bin sim --";
    for (args, command) in [
        ("schedule 17", format!("{seeds} schedule --seed 17 --trace")),
        ("moves 17", format!("{seeds} moves --seed 17 --trace")),
        ("transactions 17", format!("{seeds} transactions --seed 17 --trace")),
        ("sim 17 --minimize", format!("{sim} --seed 17 --trace --minimize")),
        ("sim a.sim", format!("{sim} --script a.sim --trace")),
        ("model lease", "run --release -p model -- check lease".to_string()),
        (
            "fuzz t:00",
            "+ FUZZ_INPUT=\"t:00\" test --workspace --exclude=kvredis --exclude=wire-codegen --lib --tests fuzz".to_string(),
        ),
        (
            "fuzz t:1 7",
            "+ FUZZ_INPUT=\"t:1\" FUZZ_SEED=\"7\" test --workspace --exclude=kvredis --exclude=wire-codegen --lib --tests fuzz"
                .to_string(),
        ),
        (
            "test a::b 42",
            "+ SYNOD_SEED=\"42\" test --workspace --exclude=kvredis --exclude=wire-codegen a::b -- --exact --include-ignored"
                .to_string(),
        ),
    ] {
        let args: Vec<&str> = ["replay"].into_iter().chain(args.split(' ')).collect();
        assert_eq!(ran(&args).trim_end(), command);
    }
}

#[test]
fn the_laboratory_and_the_site_are_built_in_their_own_workspace() {
    for (verb, package) in [("lab", "lab-server"), ("site", "site")] {
        let command = ran(&[verb, "a", "--help"]);
        assert!(command.starts_with(&format!("run --package {package} --manifest-path ")), "{command}");
        assert!(command.contains("tools/lab/Cargo.toml --target-dir "), "{command}");
        assert!(command.ends_with("/lab -- a --help\n"), "{command}");
    }
}

#[test]
fn install_builds_once_and_replaces_older_programs() {
    // A target directory that only Cargo's configuration names.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let xtask = dir.path().join("debug/xtask");
    fs::create_dir(dir.path().join("debug")).unwrap();
    fs::hard_link(env!("CARGO_BIN_EXE_xtask"), &xtask).unwrap();
    let programs = ["kvctl", "kvmirror", "kvmon", "kvredis", "kvserver"];
    fs::create_dir(dir.path().join("dist")).unwrap();
    for version in ["old", "new"] {
        for name in programs {
            fs::write(dir.path().join("dist").join(name), format!("{version} {name}")).unwrap();
        }
        let mut install = Command::new(&xtask);
        install.arg("install").env("CARGO", "true").env("CARGO_INSTALL_ROOT", dir.path().join("a b"));
        let output = install.env("CXX", "c++").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).matches(" build ").count(), 1);
    }
    let files = fs::read_dir(dir.path().join("a b/bin")).unwrap();
    let texts: BTreeSet<_> = files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect();
    assert_eq!(texts, programs.map(|name| format!("new {name}")).into());
}

#[test]
fn install_refuses_an_unusable_directory_before_it_builds() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let output = x(&["install", "--root", file.path().to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stderr.starts_with(b"xtask: cannot install into "), "{output:?}");
}

/// Returns the packages that cargo builds for a selection, each with its features.
fn packages(selection: &str) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--offline", "--prefix", "none", "--format", "{p} [{f}]"]).args(selection.split(' '));
    let output = tree.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).output().expect("cargo starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.replace(" (*)", "")).collect()
}

#[test]
fn the_tests_reuse_the_whole_build_of_the_demo() {
    let output = command(&["demo"]).env("CARGO", "false").output().unwrap();
    let build = String::from_utf8(output.stderr).unwrap();
    let selection = build.trim_end().strip_prefix("+ false build ").unwrap();
    let of_demo = packages(&format!("{selection} --edges normal,build"));
    let of_tests = packages("--edges normal,build,dev");
    let built_twice: Vec<_> = of_demo.difference(&of_tests).collect();
    assert!(built_twice.is_empty(), "testing/test-features lacks features of {built_twice:#?}");
}

#[test]
#[ignore = "slow: needs the dependencies of the whole workspace"]
fn the_workspace_reuses_the_whole_build_of_the_tests() {
    let of_tests = packages("--edges normal,build,dev");
    let of_workspace = packages("--edges normal,build,dev --workspace");
    let built_twice: Vec<_> = of_tests.difference(&of_workspace).collect();
    assert!(built_twice.is_empty(), "testing/test-features lacks features of {built_twice:#?}");
}
