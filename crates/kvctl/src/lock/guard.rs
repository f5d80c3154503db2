//! The guard: a process that kills a command's process group if `kvctl` is killed.
//!
//! The guard reads a pipe. The first line names the group, and a second line dismisses the guard. If the pipe closes
//! in between, `kvctl` is gone.
//!
//! `kvctl` could be killed between starting a command and naming it, so it doesn't write the first line itself. It
//! starts a launcher, which is another `kvctl` process. The launcher names its own group, and then becomes the command.

use std::ffi::OsString;
use std::io::{self, PipeWriter, Write as _};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::process::CommandExt as _;
use std::process::{self, ExitCode, Stdio};
use std::{env, fs};

use tokio::process::{Child, Command};

use crate::failure::Failure;
use crate::output::Format;

const SCRIPT: &str =
    "trap '' HUP INT TERM; read -r group || exit; read -r line || kill -s KILL -- \"-$group\"";
/// The first argument of a launcher. The descriptor of the pipe, the output format and the command follow.
const LAUNCHER: &str = "--launch-guarded";
/// This program. Unlike its path, this name stays valid when an upgrade replaces the file.
const OWN_PROGRAM: &str = "/proc/self/exe";

/// A running guard. Dropping it kills the command.
pub(super) struct Guard {
    process: Child,
    pipe: PipeWriter,
}

impl Guard {
    pub(super) fn start() -> io::Result<Guard> {
        let (input, pipe) = io::pipe()?;
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT]).stdin(input).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        Ok(Guard { process: shell.spawn()?, pipe })
    }

    /// Starts the command that this guard watches, as the leader of a new process group. `is_json` chooses the
    /// format of the error if the program can't be executed.
    pub(super) fn launch(
        &self,
        command: &[OsString],
        token: u64,
        stdin: Stdio,
        is_json: bool,
    ) -> io::Result<Child> {
        // Unlike the original, this duplicate stays open in the launcher.
        let pipe = rustix::io::dup(&self.pipe)?;
        Command::new(OWN_PROGRAM)
            .args([LAUNCHER, &pipe.as_raw_fd().to_string(), if is_json { "json" } else { "text" }])
            .args(command)
            .env("SYNOD_TOKEN", token.to_string())
            .stdin(stdin)
            .process_group(0)
            .spawn()
    }

    /// Ends the guard, and leaves the command alone.
    pub(super) async fn dismiss(mut self) {
        // Errors say that the guard has already ended.
        let _ended = self.pipe.write_all(b"\n");
        drop(self.pipe);
        let _ended = self.process.wait().await;
    }
}

/// If this process is a launcher, replaces it with its command, or returns the exit code of a failure to do so.
pub(crate) fn run_if_launcher() -> Option<ExitCode> {
    let mut arguments = env::args_os().skip(1);
    arguments.next().filter(|first| first == LAUNCHER)?;
    let pipe = arguments.next()?.to_str()?.parse().ok()?;
    let format = if arguments.next()? == "json" { Format::Json } else { Format::Text };
    let program = arguments.next()?;
    let error = match name_own_group(pipe) {
        Ok(()) => process::Command::new(program).args(arguments).exec(),
        Err(error) => error,
    };
    Some(ExitCode::from(Failure::local("cannot run the command", &error).tell(format)))
}

/// Tells the guard the group of this process. Then closes the pipe, which the command would otherwise keep open.
fn name_own_group(pipe: RawFd) -> io::Result<()> {
    let mut reopened = fs::File::options().append(true).open(format!("/proc/self/fd/{pipe}"))?;
    reopened.write_all(format!("{}\n", process::id()).as_bytes())?;
    Ok(nix::unistd::close(pipe)?)
}
