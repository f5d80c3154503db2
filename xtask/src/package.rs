//! `cargo x package`: writes the files of a release. This module checks the arguments and the tools, and builds
//! the programs. The scripts in `deploy/package` lay the files out.

use std::env;
use std::ffi::OsString;
use std::io;
use std::path::{self, PathBuf};

use crate::install::{PROGRAMS, build};
use crate::{in_root, run, say_to, target_dir, usage_error};

pub(crate) const HELP: &str = concat!(
    "  --programs DIR   takes the programs from DIR instead of building them; kvredis is optional\n",
    "  --only wheels    writes only the wheels, which need just binutils, and Python with venv\n",
    "  --out DIR        writes to DIR [default: target/package]\n\n",
    "Needs Linux, Helm, and the Debian packages binutils, dpkg-dev and python3. See docs/how-to/deploy.md."
);

/// The tools that the script runs, each with the software that provides it.
const TOOLS: &[(&str, &str)] = &[
    ("strip", "binutils"),
    ("tar", "tar"),
    ("gzip", "gzip"),
    ("sha256sum", "coreutils"),
    ("dpkg-deb", "dpkg"),
    ("dpkg-shlibdeps", "dpkg-dev"),
    ("helm", "Helm"),
    ("python3", "Python"),
];
const WHEEL_TOOLS: &[(&str, &str)] = &[("strip", "binutils"), ("python3", "Python")];

struct Options {
    programs: Option<PathBuf>,
    out: PathBuf,
    only_wheels: bool,
}

pub(crate) fn package(args: &[OsString]) -> Result<(), u8> {
    let Some(options) = parse(args) else {
        return usage_error(&format!("usage: cargo x package [ARGS]\n\n{HELP}\n"));
    };
    let (script, tools, required) = if options.only_wheels {
        ("deploy/package/wheels.sh", WHEEL_TOOLS, &["kvserver", "kvctl"][..])
    } else {
        ("deploy/package/build.sh", TOOLS, &PROGRAMS[..])
    };
    // The build takes minutes, so a missing tool is reported first.
    let missing = tools.iter().filter(|(tool, _)| !is_installed(tool));
    report(missing.map(|(tool, source)| format!("{tool} isn't in PATH; install {source}")))?;

    let programs = options.programs.map_or_else(build, Ok)?;
    let missing = required.iter().filter(|name| !programs.join(name).is_file());
    report(missing.map(|name| format!("{} has no {name}; build it first", programs.display())))?;

    let mut script = in_root("bash", &[script, env!("CARGO_PKG_VERSION")]);
    run(script.arg(programs).arg(options.out))
}

/// Makes all paths absolute, because the script runs in another directory.
fn parse(args: &[OsString]) -> Option<Options> {
    let mut options = Options { programs: None, out: target_dir().join("package"), only_wheels: false };
    for pair in args.chunks(2) {
        let directory = path::absolute(pair.get(1)?).ok()?;
        match pair[0].to_str()? {
            "--programs" => options.programs = Some(directory),
            "--out" => options.out = directory,
            "--only" if pair[1] == "wheels" => options.only_wheels = true,
            _ => return None,
        }
    }
    Some(options)
}

fn is_installed(tool: &str) -> bool {
    env::split_paths(&env::var_os("PATH").unwrap_or_default()).any(|folder| folder.join(tool).is_file())
}

/// Prints the problems, and fails if there are any.
fn report(problems: impl Iterator<Item = String>) -> Result<(), u8> {
    let mut result = Ok(());
    for problem in problems {
        say_to(io::stderr(), &format!("xtask: {problem}\n"));
        result = Err(1);
    }
    result
}
