//! Checks that a program can be run, and explains why it can't, with the exit codes of a shell.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use crate::failure::Failure;
use crate::output::{self, Format, quoted};

/// Exit code for a program that exists, but can't be executed.
const NOT_EXECUTABLE: u8 = 126;
/// Exit code for a program that has disappeared since the check.
const NOT_FOUND: u8 = 127;

/// Fails if there is no such program, or if it isn't executable.
pub(crate) fn check(program: &OsStr, format: Format) -> Result<(), Failure> {
    let Some(files) = files_of(program) else { return Ok(()) };
    if files.is_empty() {
        return Err(Failure::usage(format!("there is no program {}", quoted(program.as_bytes())))
            .hint("for shell syntax, run a shell: -- sh -c 'cd /srv && make'"));
    }
    let is_executable = |path: &PathBuf| {
        path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    if files.iter().any(is_executable) {
        return Ok(());
    }
    Failure::of_command(report_failed_start(program, &rustix::io::Errno::ACCESS.into(), format))
}

/// Prints why a program didn't start, and returns the exit code for that.
pub(super) fn report_failed_start(program: &OsStr, error: &io::Error, format: Format) -> u8 {
    let failure = Failure::local(format!("cannot run {}", quoted(program.as_bytes())), error);
    let (failure, code) = if error.kind() != io::ErrorKind::NotFound {
        (failure, NOT_EXECUTABLE)
    } else if files_of(program).is_none_or(|files| files.is_empty()) {
        (failure, NOT_FOUND)
    } else {
        let hint = "its interpreter is missing: check the #! line, and that the lines don't end with CR LF";
        (failure.hint(hint), NOT_EXECUTABLE)
    };
    output::failure(&failure, format);
    code
}

/// Returns the files with this name, in PATH if the name has no slash. Returns `None` if PATH is needed but not set.
fn files_of(name: &OsStr) -> Option<Vec<PathBuf>> {
    if name.as_bytes().contains(&b'/') {
        return Some([PathBuf::from(name)].into_iter().filter(|path| path.exists()).collect());
    }
    let path = std::env::var_os("PATH")?;
    Some(
        std::env::split_paths(&path)
            .map(|directory| directory.join(name))
            .filter(|path| path.is_file())
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_as_the_shell_finds_them() {
        let format = Format::Text;
        for (name, code) in
            [("sh", 0), ("/bin/sh", 0), ("no-such-program", 2), ("", 2), ("/bin", 126), ("/dev/null", 126)]
        {
            let checked = check(OsStr::new(name), format);
            assert_eq!(checked.map_or_else(|failure| failure.exit_code(), |()| 0), code, "{name}");
        }
    }
}
