//! `cargo redis`: serves a demo cluster for as long as its shell runs.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use cmdline::failure::Failure;
use cmdline::{files, output};
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{self, SignalKind, signal};

use crate::cli::Cli;
use crate::server::Server;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn run(cli: &Cli, kvctl: &Path) -> Result<(), Failure> {
    let server = Server::bind(cli)?;
    let command =
        format!("redis-cli -h {} -p {} set greeting hello", server.address.ip(), server.address.port());
    output::line(format!("Try the gateway in another terminal:\n\n  {command}\n"))?;
    let directory = tempfile::Builder::new().prefix("synod-redis-").tempdir()?;
    let data = directory.path().join("demo");
    let mut demo = Demo::start(cli, kvctl, &data)?;
    // The demo lists its nodes once they run.
    while cmdline::demo::endpoints(&data).is_err() {
        if let Ok(result) = tokio::time::timeout(POLL_INTERVAL, demo.wait()).await {
            return result;
        }
    }
    server.run(cli.upstream(Some(&data))?, demo.wait()).await
}

/// A running `kvctl demo`.
struct Demo {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    child: Child,
}

impl Demo {
    /// Starts a demo, which makes `link` a link to its data directory.
    fn start(cli: &Cli, kvctl: &Path, link: &Path) -> Result<Demo, Failure> {
        let mut command = Command::new(kvctl);
        command.args(["demo", "--link"]).arg(link).args(&cli.demo_args);
        Ok(Demo {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            child: command.spawn().map_err(|error| Failure::local(files::shown(kvctl), &error))?,
        })
    }

    async fn wait(&mut self) -> Result<(), Failure> {
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Failure::of_command(status.code().and_then(|code| code.try_into().ok()).unwrap_or(1));
            }
            tokio::select! {
                // A terminal sends Ctrl-C to the shell too, where it may only end a command.
                _ = self.interrupt.recv(), if !io::stdin().is_terminal() => self.stop(),
                _ = self.terminate.recv() => self.stop(),
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    fn stop(&self) {
        let _gone = kill_process(Pid::from_child(&self.child), Signal::TERM);
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            self.stop();
            let _status = self.child.wait();
        }
    }
}
