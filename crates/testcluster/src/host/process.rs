//! A `kvserver` process. It ends when this is dropped. If the test process dies, it also ends, because its
//! standard input is closed.

use std::fs::{self, File};
use std::io;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use kvserver::config::Config;
use rustix::process::{Pid, Signal, kill_process};
use wire::client_faults;

use super::Host;

/// How long a node may take to open its ports.
const START_WITHIN: Duration = Duration::from_secs(30);
/// Number of lines shown of the log of a node that ended.
const TAIL_LINES: usize = 12;

/// A running `kvserver`. It is killed when this is dropped.
pub struct NodeProcess(Child);

/// The host of a node in mode Process.
pub(crate) struct Process {
    child: NodeProcess,
    address: String,
    log: PathBuf,
    began: Instant,
    /// Whether it has opened its ports.
    listens: bool,
    is_paused: bool,
}

impl NodeProcess {
    /// Starts a `kvserver` with this configuration file and these settings. It ends when its standard input is
    /// closed, and appends its messages to `log`.
    ///
    /// # Errors
    /// If the log can't be written, or the program can't be started.
    pub fn spawn(
        mut program: Command,
        config: &Path,
        log: &Path,
        settings: &[String],
    ) -> io::Result<NodeProcess> {
        program.arg("--config").arg(config).arg("--exit-with-stdin").args(settings);
        // Settings in the test's environment aren't meant for this node.
        for (name, _) in std::env::vars_os().filter(|(name, _)| is_setting(&name.to_string_lossy())) {
            program.env_remove(name);
        }
        let log = File::options().create(true).append(true).open(log)?;
        program.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn().map(NodeProcess)
    }

    /// Its process id.
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Its exit status, once it has ended.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().ok().flatten()
    }

    /// Sends it a signal, unless it has ended. After that, another process may have its id.
    pub fn signal(&mut self, signal: Signal) {
        if self.exit_status().is_none() {
            let _gone = kill_process(Pid::from_child(&self.0), signal);
        }
    }

    /// Kills it, and waits until it has ended.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        let _waited = self.0.wait();
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Process {
    pub(crate) fn start(binary: &Path, config: &Config) -> Result<Process, String> {
        let dir = &config.data_dir;
        let file = dir.with_extension("toml");
        let log = dir.with_extension("log");
        let mut program = Command::new(binary);
        // A test may have moved the data directory out of the cluster's directory.
        let faults = Some(dir.with_file_name(client_faults::FILE)).filter(|path| path.exists());
        program.envs(faults.map(|path| (client_faults::VARIABLE, path)));
        let child = fs::create_dir_all(dir)
            .and_then(|()| fs::write(&file, config.to_toml()))
            .and_then(|()| NodeProcess::spawn(program, &file, &log, &[]))
            .map_err(|error| format!("{} in {}: {error}", binary.display(), dir.display()))?;
        let address = config.listen.client.clone();
        let began = Instant::now();
        Ok(Process { child, address, log, began, listens: false, is_paused: false })
    }

    fn log_tail(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let tail = &lines[lines.len().saturating_sub(TAIL_LINES)..];
        if tail.is_empty() { "it said nothing".to_string() } else { format!("it said:\n{}", tail.join("\n")) }
    }
}

impl Host for Process {
    fn serves(&mut self) -> bool {
        self.listens = self.listens || TcpStream::connect(&self.address).is_ok();
        self.listens && !self.is_paused
    }

    fn ended(&mut self) -> Option<String> {
        match self.child.exit_status() {
            Some(status) => Some(format!("its process ended with {status}; {}", self.log_tail())),
            None if !self.listens && self.began.elapsed() > START_WITHIN => {
                Some(format!("nobody listens at {}; {}", self.address, self.log_tail()))
            }
            None => None,
        }
    }

    fn pause(&mut self) {
        self.is_paused = true;
        self.child.signal(Signal::STOP);
    }

    fn resume(&mut self) {
        self.is_paused = false;
        self.child.signal(Signal::CONT);
    }

    fn crash(&mut self) {
        self.listens = false;
        self.child.kill();
    }

    fn stop(&mut self) {
        self.child.signal(Signal::TERM);
        self.resume();
    }
}

fn is_setting(name: &str) -> bool {
    name.starts_with("KVSERVER_") && name != "KVSERVER_LOG"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_of_nodes_are_kept_away() {
        assert!(is_setting("KVSERVER_LISTEN__PEER"));
        assert!(!is_setting("KVSERVER_LOG"));
        assert!(!is_setting("PATH"));
    }
}
