//! Runs `kvmirror` on two clusters.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::Process;
use crate::nodes::{TIMEOUT, until};
use crate::{binaries, stderr};

/// A directory with a `mirror.toml`, in which the commands run.
pub struct Mirror {
    dir: TempDir,
    programs: PathBuf,
    /// The endpoints of both clusters.
    pub endpoints: Vec<String>,
}

#[expect(
    clippy::missing_panics_doc,
    reason = "each method fails the test if its command doesn't end as expected"
)]
impl Mirror {
    /// Writes the file.
    pub fn new(source: &[String], target: &[String]) -> Mirror {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let text =
            format!("timeout = '30s'\n[source]\nendpoints = {source:?}\n[target]\nendpoints = {target:?}\n");
        fs::write(dir.path().join("mirror.toml"), text).expect("the directory is writable");
        Mirror { dir, programs: binaries().to_path_buf(), endpoints: [source, target].concat() }
    }

    /// Shortens the timeout, for commands that are expected to wait for all of it.
    #[must_use]
    pub fn with_timeout(self, timeout: &str) -> Mirror {
        let text = self.read("mirror.toml").replace("30s", timeout);
        fs::write(self.dir.path().join("mirror.toml"), text).expect("the directory is writable");
        self
    }

    /// Adds a line after the first occurrence of a text in the file.
    #[must_use]
    pub fn with_line(self, after: &str, line: &str) -> Mirror {
        let text = self.read("mirror.toml").replacen(after, &format!("{after}\n{line}"), 1);
        fs::write(self.dir.path().join("mirror.toml"), text).expect("the directory is writable");
        self
    }

    /// Uses the `kvmirror` in this directory instead of that of this build.
    #[must_use]
    pub fn with_programs(self, programs: &Path) -> Mirror {
        Mirror { programs: programs.to_path_buf(), ..self }
    }

    /// Returns a command with the words of this line, and with JSON output.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(self.programs.join("kvmirror"));
        command.args(line.split(' ')).args(["mirror.toml", "-o", "json"]).current_dir(&self.dir);
        command
    }

    /// Starts a command. Its messages are appended to the file `log`.
    pub fn spawn(&self, line: &str) -> Process {
        let log = File::options().create(true).append(true).open(self.dir.path().join("log"));
        let log = log.expect("the directory is writable");
        Process(self.command(line).stdout(Stdio::null()).stderr(log).spawn().expect("kvmirror starts"))
    }

    /// Starts `run`, and waits for a round.
    pub fn start(&self) -> Process {
        let process = self.spawn("run");
        self.await_round();
        process
    }

    /// Waits until the secondary has all writes so far.
    pub fn await_round(&self) {
        let began = std::time::Instant::now();
        until("a round", 2 * TIMEOUT, || {
            let line = format!("status --max-lag {}ms", began.elapsed().as_millis() + 1);
            self.command(&line).output().expect("kvmirror starts").status.success().then_some(())
        });
    }

    /// Runs a command that must succeed, and returns its result.
    pub fn ok(&self, line: &str) -> Value {
        let output = self.command(line).output().expect("kvmirror starts");
        assert!(output.status.success(), "{line}: {output:?}\n{}", self.read("log"));
        serde_json::from_slice(&output.stdout).expect("kvmirror prints JSON")
    }

    /// Runs a command that must be refused with this code, and returns its messages.
    pub fn refused(&self, line: &str, code: &str) -> String {
        let output = self.command(line).output().expect("kvmirror starts");
        let text = stderr(&output) + &String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(4), "{line}: {output:?}");
        assert!(text.contains(&format!("\"{code}\"")), "{line}: {output:?}");
        text
    }

    /// Switches over, however slow the machine is. Returns the pause in ms, unless there was nothing to begin.
    pub fn switch_to(&self, side: &str) -> Option<u64> {
        self.ok(&format!("switchover --max-pause 40s --to {side}"))["pause_ms"].as_u64()
    }

    /// The roles of the source and the target.
    pub fn roles(&self) -> [String; 2] {
        let output = self.command("status").output().expect("kvmirror starts");
        let status = serde_json::Deserializer::from_slice(&output.stdout).into_iter().next();
        let status: Value = status.and_then(Result::ok).expect("kvmirror prints JSON");
        ["source", "target"].map(|side| status[side]["role"].as_str().expect("a role").to_owned())
    }

    /// The text of a file in the directory; empty if there is none.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }
}
