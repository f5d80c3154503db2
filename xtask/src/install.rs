//! `cargo x install`: builds all programs, and copies them to where `cargo install` would.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io, process};

use crate::{cargo, say_to, target_dir, usage_error};

pub(crate) const HELP: &str =
    "  --root DIR   installs into DIR/bin [default: $CARGO_INSTALL_ROOT, $CARGO_HOME or ~/.cargo]";

/// The programs that need no C++ compiler.
pub(crate) const PROGRAMS: [&str; 4] = ["kvserver", "kvctl", "kvmon", "kvmirror"];

pub(crate) fn install(args: &[OsString]) -> Result<(), u8> {
    let root = match args {
        [] => default_root(),
        [flag, root] if flag == "--root" && !root.is_empty() => Some(root.into()),
        _ => None,
    };
    let Some(bin) = root.map(|root| root.join("bin")) else {
        return usage_error(&format!("usage: cargo x install [--root DIR]\n\n{HELP}\n"));
    };
    let temporary = bin.join(format!(".synod-install-{}", process::id()));
    let failed = |error: io::Error| {
        let _absent = fs::remove_file(&temporary);
        say_to(io::stderr(), &format!("xtask: cannot install into {}: {error}\n", bin.display()));
        1
    };
    // The build takes minutes, so a directory that can't be written is reported first.
    fs::create_dir_all(&bin).map_err(failed)?;
    fs::write(&temporary, "").and_then(|()| fs::remove_file(&temporary)).map_err(failed)?;

    let built = build()?;
    let names: Vec<_> = PROGRAMS.into_iter().chain(has_cpp_compiler().then_some("kvredis")).collect();
    for name in &names {
        // A running program can't be overwritten, but it can be replaced.
        fs::copy(built.join(name), &temporary).map_err(failed)?;
        fs::rename(&temporary, bin.join(name)).map_err(failed)?;
    }
    say_to(io::stderr(), &format!("installed {} in {}\n", names.join(", "), bin.display()));
    if !is_in_path(&bin) {
        say_to(io::stderr(), "add this directory to PATH to run them\n");
    }
    Ok(())
}

/// Builds the optimized programs, and returns their directory. In one build, they share all dependencies.
pub(crate) fn build() -> Result<PathBuf, u8> {
    let mut args = vec!["build", "--locked", "--profile", "dist"];
    args.extend(["synod-kvserver", "synod-kvctl", "kvmon", "kvmirror"].iter().flat_map(|name| ["-p", name]));
    if has_cpp_compiler() {
        args.extend(["-p", "kvredis"]);
    } else {
        say_to(io::stderr(), "xtask: leaving out kvredis, which needs a C++ compiler\n");
    }
    cargo(&args)?;
    Ok(target_dir().join("dist"))
}

fn has_cpp_compiler() -> bool {
    env::var_os("CXX").is_some() || Command::new("c++").arg("--version").output().is_ok()
}

fn default_root() -> Option<PathBuf> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let configured = variable("CARGO_INSTALL_ROOT").or_else(|| variable("CARGO_HOME"));
    configured.or_else(|| Some(env::home_dir()?.join(".cargo")))
}

fn is_in_path(directory: &Path) -> bool {
    env::split_paths(&env::var_os("PATH").unwrap_or_default()).any(|folder| folder == directory)
}
