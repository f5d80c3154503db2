//! `cargo x`: the commands of developers and CI. Each one runs a few programs and prints their command lines.
//!
//! It has no dependencies, so that `cargo demo` builds it in a second in a new checkout.

mod install;
mod package;
mod record;

use std::env;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// A command of `cargo x`.
struct Verb {
    name: &'static str,
    arguments: &'static str,
    about: &'static str,
    /// The rest of the text that `--help` prints. `None` if another program has the help.
    help: Option<&'static str>,
    run: fn(&[OsString]) -> Result<(), u8>,
}

const VERBS: &[Verb] = &[
    Verb {
        name: "quick",
        arguments: "",
        about: "checks the format, lints the libraries, runs unit tests and golden scripts",
        help: Some("For use while you work. Writes no source file."),
        run: |_| quick(),
    },
    Verb {
        name: "lint",
        arguments: "",
        about: "checks the format, lints, docs and the pure crates",
        help: Some("Runs no test, and writes no source file."),
        run: |_| lint(),
    },
    Verb {
        name: "check",
        arguments: "",
        about: "runs `lint`, and the quick tests of most packages",
        help: Some("Run it before you share a commit. Writes no source file."),
        run: |_| check(),
    },
    Verb {
        name: "fix",
        arguments: "",
        about: "applies what clippy can fix, and formats",
        help: Some("Changes source files, also with uncommitted changes."),
        run: |_| fix(),
    },
    Verb {
        name: "record",
        arguments: "[PART...]",
        about: "records the expected outputs of tests, and the generated files",
        help: Some(record::HELP),
        run: record::record,
    },
    Verb {
        name: "replay",
        arguments: "KIND SEED [ARGS]",
        about: "repeats a random run; a failing run prints this command",
        help: Some(REPLAY),
        run: replay,
    },
    Verb {
        name: "demo",
        arguments: "[ARGS]",
        about: "builds the programs, then runs `kvctl demo ARGS` (also: cargo demo)",
        help: None,
        run: demo,
    },
    Verb {
        name: "redis",
        arguments: "[ARGS]",
        about: "starts a demo cluster with a gateway for Redis clients (also: cargo redis)",
        help: Some(
            "ARGS are flags of kvredis, such as --listen 127.0.0.1:6380. Those after `--` go to `kvctl demo`.",
        ),
        run: redis,
    },
    Verb {
        name: "lab",
        arguments: "[FILE] [ARGS]",
        about: "builds the laboratory, and opens it in a browser (also: cargo lab)",
        help: None,
        run: |args| run_tool("lab-server", args),
    },
    Verb {
        name: "exercise",
        arguments: "[ARGS]",
        about: "judges your own Paxos and five other protocols (also: cargo exercise)",
        help: None,
        run: |args| run_tool("exercise", args),
    },
    Verb {
        name: "site",
        arguments: "[FOLDER] [ARGS]",
        about: "writes the course, the manual and the laboratory as a static website",
        help: None,
        run: |args| run_tool("site", args),
    },
    Verb {
        name: "install",
        arguments: "[--root DIR]",
        about: "builds and installs kvserver, kvctl, kvmon, kvmirror and kvredis",
        help: Some(install::HELP),
        run: install::install,
    },
    Verb {
        name: "package",
        arguments: "[ARGS]",
        about: "writes an archive, a Debian package, the Helm chart and their checksums",
        help: Some(package::HELP),
        run: package::package,
    },
    Verb {
        name: "ci",
        arguments: "[NAME...]",
        about: "runs what CI runs, or only the steps or groups named",
        help: Some(
            "The same as .ci/run, for Debian, as root or with sudo: it installs tools for some tests.\n\
             `cargo x ci --list` lists the steps.",
        ),
        run: ci,
    },
];

/// Selects all packages but the gateway, which needs a C++ compiler, and the code generator, which needs other features.
const PACKAGES: [&str; 3] = ["--workspace", "--exclude=kvredis", "--exclude=wire-codegen"];

const REPLAY: &str = "\
Kinds, as described in docs/contributing/testing.md:
  schedule SEED          a random schedule of one group, with its trace
  moves SEED             a random script of shard moves
  transactions SEED      a random script of transactions
  sim SEED|FILE [ARGS]   a simulated cluster with its trace, from a seed or a file with a plan; ARGS of `sim`,
                         such as --minimize
  model NAME [ARGS]      the search of a model
  fuzz INPUT [SEED]      hostile input
  test NAME SEED         a test with a cluster of `testcluster`, also: SYNOD_SEED=SEED cargo test NAME -- --exact";

fn main() -> ExitCode {
    let mut args = env::args_os().skip(1);
    let name = args.next().unwrap_or_default();
    let rest: Vec<OsString> = args.collect();
    let done = match VERBS.iter().find(|verb| name == verb.name) {
        Some(verb) => verb.run(&rest),
        None if name == "help" || is_help(&name) => {
            say_to(io::stdout(), &overview());
            Ok(())
        }
        None => usage_error(&overview()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(code) => ExitCode::from(code),
    }
}

impl Verb {
    fn run(&self, args: &[OsString]) -> Result<(), u8> {
        let usage = format!("cargo x {} {}", self.name, self.arguments);
        match self.help {
            Some(help) if args.first().is_some_and(is_help) => {
                say_to(io::stdout(), &format!("{}\n\n{}\n\n{help}\n", usage.trim_end(), self.about));
                Ok(())
            }
            _ if self.arguments.is_empty() && !args.is_empty() => usage_error(&format!("usage: {usage}\n")),
            _ => (self.run)(args),
        }
    }
}

fn is_help(arg: &OsString) -> bool {
    arg == "-h" || arg == "--help"
}

fn overview() -> String {
    let line =
        |verb: &Verb| format!("  {:<25} {}\n", format!("{} {}", verb.name, verb.arguments), verb.about);
    let lines: String = VERBS.iter().map(line).collect();
    format!("cargo x COMMAND\n\n{lines}\n`cargo x COMMAND --help` says more.\n")
}

/// Prints how a command is used, and returns the exit code for wrong usage.
fn usage_error(text: &str) -> Result<(), u8> {
    say_to(io::stderr(), text);
    Err(2)
}

fn quick() -> Result<(), u8> {
    cargo(&["fmt", "--all", "--check"])?;
    cargo_on_packages("clippy", &["--lib", "--", "-D", "warnings"])?;
    cargo_on_packages("test", &["--lib", "--test", "golden"])
}

fn check() -> Result<(), u8> {
    lint()?;
    cargo_on_packages("test", &[])
}

fn lint() -> Result<(), u8> {
    cargo(&["fmt", "--all", "--check"])?;
    cargo_on_packages("clippy", &["--all-targets", "--", "-D", "warnings"])?;
    let mut doc = in_root(cargo_path(), &["doc", "--no-deps"]);
    doc.args(PACKAGES).env("RUSTDOCFLAGS", "-D warnings");
    run(&mut doc)?;
    // Features that other packages enable could hide an impure dependency. This package imports only pure ones, among
    // them `paxos` and `kvstore`.
    cargo(&["check", "-p", "scripted"])
}

fn fix() -> Result<(), u8> {
    cargo_on_packages("clippy", &["--fix", "--all-targets", "--allow-dirty", "--allow-staged"])?;
    cargo(&["fmt", "--all"])?;
    cargo(&["fmt", "--all", "--manifest-path", "tools/lab/Cargo.toml"])
}

fn replay(args: &[OsString]) -> Result<(), u8> {
    let words: Vec<&str> = args.iter().filter_map(|arg| arg.to_str()).collect();
    let mut command = in_root(cargo_path(), &[]);
    // Runs in the user's directory, because relative paths refer to it.
    command.current_dir(".");
    match words[..] {
        [kind @ ("schedule" | "moves" | "transactions"), seed] => {
            command.args(["run", "--profile", "sim", "-p", "scripted", "--example", "seeds"]);
            command.args(["--", "--kind", kind, "--seed", seed, "--trace"]);
        }
        ["sim", which, ref more @ ..] => {
            let flag = if which.parse::<u64>().is_ok() { "--seed" } else { "--script" };
            command.args(["run", "--profile", "sim", "-p", "testkit", "--bin", "sim"]);
            command.args(["--", flag, which, "--trace"]).args(more);
        }
        ["model", name, ref more @ ..] => {
            command.args(["run", "--release", "-p", "model", "--", "check", name]).args(more);
        }
        ["fuzz", input, ref seed @ ..] if seed.len() < 2 => {
            command.env("FUZZ_INPUT", input).envs(seed.first().map(|seed| ("FUZZ_SEED", seed)));
            command.arg("test").args(PACKAGES).args(["--lib", "--tests", "fuzz"]);
        }
        ["test", name, seed] => {
            command.env("SYNOD_SEED", seed).arg("test").args(PACKAGES);
            command.args([name, "--", "--exact", "--include-ignored"]);
        }
        _ => return usage_error(&format!("usage: cargo x replay KIND SEED [ARGS]\n\n{REPLAY}\n")),
    }
    run(&mut command)
}

fn demo(args: &[OsString]) -> Result<(), u8> {
    build_demo(&[])?;
    // Runs in the user's directory, so that a relative --data-dir refers to it.
    let mut kvctl = Command::new(target_dir().join("debug").join("kvctl"));
    kvctl.arg("demo").args(args);
    replace_by(&mut kvctl)
}

fn redis(args: &[OsString]) -> Result<(), u8> {
    build_demo(&["-p", "kvredis"])?;
    let programs = target_dir().join("debug");
    replace_by(Command::new(programs.join("kvredis")).arg("--demo").arg(programs.join("kvctl")).args(args))
}

fn build_demo(more: &[&str]) -> Result<(), u8> {
    cargo(&[&["build", "-p", "synod-kvserver", "-p", "synod-kvctl", "-p", "test-features"], more].concat())
}

/// Builds and runs a program of the laboratory's workspace.
fn run_tool(package: &str, args: &[OsString]) -> Result<(), u8> {
    let mut command = in_root(cargo_path(), &["run", "--package", package, "--manifest-path"]);
    command.arg(root().join("tools/lab/Cargo.toml")).arg("--target-dir").arg(target_dir().join("lab"));
    // Runs in the user's directory, because relative paths refer to it.
    command.current_dir(".").arg("--").args(args);
    replace_by(&mut command)
}

fn ci(steps: &[OsString]) -> Result<(), u8> {
    run(in_root("bash", &[".ci/run"]).args(steps))
}

fn cargo(args: &[&str]) -> Result<(), u8> {
    run(&mut in_root(cargo_path(), args))
}

fn cargo_on_packages(verb: &str, args: &[&str]) -> Result<(), u8> {
    run(in_root(cargo_path(), &[verb]).args(PACKAGES).args(args))
}

fn cargo_path() -> OsString {
    env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

fn in_root(program: impl Into<OsString>, args: &[&str]) -> Command {
    let mut command = Command::new(program.into());
    command.args(args).current_dir(root());
    for name in ["CARGO_TARGET_DIR", "CARGO_BUILD_TARGET_DIR"] {
        // A relative path refers to the user's directory.
        let relative = env::var_os(name).filter(|path| Path::new(path).is_relative());
        command.envs(relative.and_then(|path| Some((name, std::path::absolute(path).ok()?))));
    }
    // Removes the variables that cargo sets for this package. They would make build scripts run again, and
    // rebuild everything that depends on them.
    let of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(of_package)) {
        command.env_remove(name);
    }
    command
}

/// The workspace: the parent of this crate.
fn root() -> &'static Path {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here)
}

/// Returns the directory with a folder for each profile. Cargo has built this program there, so this follows all of
/// its settings, such as `build.target-dir` and `build.target`.
fn target_dir() -> PathBuf {
    let program = env::current_exe().unwrap_or_default();
    program.ancestors().nth(2).map_or_else(|| root().join("target"), Path::to_path_buf)
}

/// Prints a command and runs it. If it fails, returns its exit code.
fn run(command: &mut Command) -> Result<(), u8> {
    show(command);
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)),
        Err(error) => Err(cannot_run(command, &error)),
    }
}

/// Replaces this process by the command, which then receives all signals and determines the exit code.
#[cfg(unix)]
fn replace_by(command: &mut Command) -> Result<(), u8> {
    use std::os::unix::process::CommandExt as _;
    show(command);
    let error = command.exec();
    Err(cannot_run(command, &error))
}

#[cfg(not(unix))]
fn replace_by(command: &mut Command) -> Result<(), u8> {
    run(command)
}

fn show(command: &Command) {
    let program = Path::new(command.get_program());
    let mut line = "+ ".to_string();
    for (name, value) in command.get_envs().filter_map(|(name, value)| Some((name, value?))) {
        line += &format!("{}={value:?} ", name.to_string_lossy());
    }
    line.push_str(&program.file_name().unwrap_or_default().to_string_lossy());
    for arg in command.get_args() {
        line.push(' ');
        line.push_str(&arg.to_string_lossy());
    }
    line.push('\n');
    say_to(io::stderr(), &line);
}

fn cannot_run(command: &Command, error: &io::Error) -> u8 {
    let line = format!("xtask: cannot run {}: {error}\n", Path::new(command.get_program()).display());
    say_to(io::stderr(), &line);
    1
}

/// Ignores errors, such as a closed pipe.
fn say_to(mut to: impl io::Write, text: &str) {
    let _ = to.write_all(text.as_bytes()).and_then(|()| to.flush());
}
