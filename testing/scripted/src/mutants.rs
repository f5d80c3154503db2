//! Enables seeded bugs from the command line: finds a bug by name, and runs the build that contains the bugs.
//! See [`paxos::mutants`].

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::Command;

use paxos::mutants::Mutant;

/// Returns the bug with this name.
///
/// # Errors
/// If there is none. The message lists all names.
pub fn named(name: &str) -> Result<Mutant, String> {
    Mutant::named(name).ok_or_else(|| {
        let names: Vec<&str> = Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
        format!("no bug is called so; one of {}", names.join(", "))
    })
}

/// Runs this command line again in a build of the same program with seeded bugs, and returns its exit code.
/// `kind` is `bin` or `example`. Cargo builds the program if necessary, with this profile.
///
/// # Errors
/// If cargo can't be started.
pub fn instead(package: &str, kind: &str, program: &str, profile: &str) -> io::Result<u8> {
    writeln!(io::stderr(), "{program}: this build has no seeded bugs; making the one that has them")?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo"));
    let workspace = concat!(env!("CARGO_MANIFEST_DIR"), "/../../Cargo.toml");
    let status = Command::new(cargo)
        .args(["run", "--profile", profile, "--manifest-path", workspace])
        .args(["-p", package, &format!("--{kind}"), program, "--features", "mutants", "--"])
        .args(std::env::args_os().skip(1))
        .status()?;
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_none_is_answered_with_all_that_are() {
        for mutant in Mutant::ALL {
            assert_eq!(named(mutant.name()), Ok(*mutant));
            assert!(named("no-such-bug").is_err_and(|error| error.contains(mutant.name())));
        }
    }
}
