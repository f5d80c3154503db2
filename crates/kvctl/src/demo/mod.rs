//! `kvctl demo`: runs a demo cluster on this machine.
//!
//! Each node is a separate process. When the demo ends normally, it stops all nodes, including those that
//! `kvctl fault start` has started. If the demo is killed, the pipe that its nodes hold closes, and they
//! exit. Nodes that another `kvctl` has restarted don't hold the pipe. The next demo in the same directory
//! stops them.

pub(crate) mod args;
pub(crate) mod console;
mod gateway;
mod intro;
mod plan;
mod tls;
mod tour;

use std::fs::{self, File};
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use client::{Client, ClientOptions};
use cmdline::durable::{self, FileLock};
use connections::launcher::cluster::{
    self, Addresses, ClientFaults, DemoDirectory, DemoFile, DemoNode, NodeConfig, ParentDeathPipe,
};
use connections::launcher::process::{self, State};
use connections::shutdown::ShutdownSignals;
use connections::tally::Tally;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::commands::backup::{self, Contents};
use crate::failure::{Exit, Failure};
use crate::output::{has_terminal, message_in_background};
use crate::settings::{Flags, Settings};
use crate::shell::Shell;
use args::DemoArgs;
use console::DemoConsole;
use gateway::DemoGateway;
use intro::Intro;
use plan::{first_layout, plan};

/// Maximum time for the start of a process. A test runner may start dozens of demos on a few cores.
const START_WITHIN: Duration = Duration::from_secs(60);
/// How long a node may take to stop before it is killed.
const STOP_WITHIN: Duration = Duration::from_secs(5);
/// Number of log lines shown for a node that doesn't start.
const TAIL_LINES: usize = 15;

/// The next step once the nodes are ready.
enum AfterStart<'a> {
    Exec(&'a str),
    Shell,
    Tour,
    Wait,
}

pub(crate) async fn run(args: &DemoArgs, flags: &Flags) -> Result<(), Failure> {
    if args.tour {
        tour::check_flags(flags)?;
    }
    let settings = Settings::load(flags, None)?;
    let backup = match &args.restore {
        Some(path) => Some((path.as_path(), backup::check(path, |_| ()).await?)),
        None => None,
    };
    let shards = backup.as_ref().map(|(_, contents)| contents.header.shards().into());
    // Demos that start at the same moment would all find the default ports free.
    let base_port = args.base_port.or(args.exit_with_stdin.then_some(0));
    let args = &DemoArgs { shards: shards.or(args.shards), base_port, ..args.clone() };
    if args.redis {
        cluster::program_path(gateway::PROGRAM)?;
    }
    if args.exit_with_stdin && !io::stdin().is_terminal() {
        // The demo must survive a kill of its parent's process group, in order to clean up.
        let _leads_a_session = rustix::process::setpgid(None, None);
    }
    let mut stops = ShutdownSignals::new().map_err(|e| Failure::local("cannot listen for signals", &e))?;
    let place = ClusterDirectory::open(args.data_dir.as_deref())?;
    let home = DemoDirectory::open(place.path())?;
    let _lock = lock(&home)?;
    if args.tour {
        tour::check_directory(&home)?;
    }
    stop_leftovers(&home).await?;
    if let Some(link) = &args.link {
        std::os::unix::fs::symlink(std::path::absolute(home.path())?, link)?;
    }
    let (configs, moved) = plan(&home, args)?;
    let then = match &args.exec {
        Some(commands) => AfterStart::Exec(commands),
        None if args.tour => AfterStart::Tour,
        None if !args.no_shell && !args.exit_with_stdin && has_terminal() => AfterStart::Shell,
        None => AfterStart::Wait,
    };

    let parent_pipe = Rc::new(ParentDeathPipe::new()?);
    let console = DemoConsole::new(home.clone(), Rc::clone(&parent_pipe), configs[0].listen.clone());
    let mut demo = Demo { home, parent_pipe, nodes: Vec::new(), console: Rc::new(console), gateway: None };
    let mut stdin_ended = pin!(cmdline::demo::stdin_ended());
    let began = Instant::now();
    let started = tokio::select! {
        started = demo.start(args, &configs, backup) => started,
        () = &mut stdin_ended, if args.exit_with_stdin => Err(stdin_ended_early()),
        () = stops.any() => Err(Failure::silent(Exit::Interrupted)),
    };
    let ended = match started {
        Ok(()) => {
            let took = began.elapsed();
            let intro = async {
                let console = if args.wants_console() { demo.console_address().await } else { None };
                let demo = &demo;
                let first = &configs[0];
                let place = &place;
                Intro { demo, first, place, took, moved, console }.show(&then, settings.output).await
            };
            let shown = tokio::select! {
                shown = intro => shown.map(|()| true),
                () = stops.any() => Ok(false),
            };
            match shown {
                Ok(true) => tokio::select! {
                    ended = demo.live(&then, flags, &mut stops) => ended,
                    () = stdin_ended, if args.exit_with_stdin => Ok(()),
                },
                Ok(false) => Ok(()),
                Err(failure) => Err(failure),
            }
        }
        Err(failure) => Err(failure),
    };
    demo.stop().await;
    match ended {
        // The reader of the output is gone. For other commands that is a success, but the tour has skipped steps.
        Err(failure) if args.tour && failure.exit() == Exit::Done => Err(Failure::silent(Exit::Interrupted)),
        ended => ended,
    }
}

fn stdin_ended_early() -> Failure {
    Failure::new(Exit::Failed, "NOT_READY", "stdin ended before the cluster was ready")
        .hint("with --exit-with-stdin, give the demo a pipe as stdin, and keep it open")
}

/// The directory of the cluster, which is either kept or removed at the end.
enum ClusterDirectory {
    Kept(PathBuf),
    Temporary(TempDir),
}

impl ClusterDirectory {
    fn open(directory: Option<&Path>) -> Result<ClusterDirectory, Failure> {
        match directory {
            Some(path) => {
                durable::create_private_dir(path).map_err(|e| Failure::local(path.display(), &e))?;
                Ok(ClusterDirectory::Kept(path.to_owned()))
            }
            None => durable::temporary_dir("synod-demo-")
                .map(ClusterDirectory::Temporary)
                .map_err(|e| Failure::local("cannot make a temporary directory", &e)),
        }
    }

    fn path(&self) -> &Path {
        match self {
            ClusterDirectory::Kept(path) => path,
            ClusterDirectory::Temporary(directory) => directory.path(),
        }
    }
}

/// Locks the directory until the process ends, so that only one demo runs in it.
fn lock(home: &DemoDirectory) -> Result<File, Failure> {
    let path = home.lock_path();
    let failed = |error| Failure::local(path.display(), &error);
    let file = durable::open_lock(&path).map_err(failed)?;
    let directory = home.path().display();
    match durable::try_lock(&file).map_err(failed)? {
        FileLock::Acquired => Ok(file),
        FileLock::Busy => {
            Err(Failure::new(Exit::Usage, "IN_USE", format!("a demo is already running in {directory}")))
        }
        FileLock::Unsupported => Err(Failure::usage(format!(
            "{directory} is on a file system without locks, which the nodes need"
        ))
        .hint("choose a directory on a local disk with --data-dir")),
    }
}

/// Stops nodes that outlived an earlier demo in this directory because another `kvctl` had restarted them.
async fn stop_leftovers(home: &DemoDirectory) -> Result<(), Failure> {
    if let Ok(file) = home.read() {
        stop_nodes(home, &file.nodes).await;
    }
    home.forget();
    Ok(())
}

/// The nodes of a running demo.
struct Demo {
    home: DemoDirectory,
    parent_pipe: Rc<ParentDeathPipe>,
    /// The nodes as they were first started. Only `demo.json` lists later restarts.
    nodes: Vec<DemoNode>,
    console: Rc<DemoConsole>,
    gateway: Option<DemoGateway>,
}

impl Demo {
    async fn start(
        &mut self,
        args: &DemoArgs,
        configs: &[NodeConfig],
        backup: Option<(&Path, Contents)>,
    ) -> Result<(), Failure> {
        let faults = self.home.client_faults_path();
        ClientFaults::create(&faults).map_err(|e| Failure::local(faults.display(), &e))?;
        for config in configs {
            let Addresses { client, peer, http } = config.listen.clone();
            let mut child = self.home.spawn(config.node, Some(&self.parent_pipe))?;
            let pid = child.id().unwrap_or(0);
            let data_dir = config.data_dir.clone();
            self.nodes.push(DemoNode { id: config.node, pid, client, peer, http, data_dir });
            // Collects the exit code, so that no zombie process remains.
            tokio::spawn(async move { child.wait().await });
        }
        for node in &self.nodes {
            let runs = || self.home.state(node) != State::Gone;
            if !cluster::wait_ready(&node.http, START_WITHIN, runs).await {
                return Err(self.not_ready(node, runs()));
            }
        }
        let endpoints: Vec<String> = self.nodes.iter().map(|node| node.client.clone()).collect();
        let spreading = self.home.spreading_path();
        if spreading.exists() {
            let master = self.connect(&endpoints).await?.shardmaster();
            first_layout(configs).establish(&master, &endpoints, START_WITHIN).await?;
            fs::remove_file(&spreading).map_err(|e| Failure::local(spreading.display(), &e))?;
        }
        if let Some((path, contents)) = backup {
            backup::restore_all(path, &contents, None, &self.connect(&endpoints).await?, &Tally::default())
                .await?;
        }
        if args.redis {
            self.gateway = Some(DemoGateway::start(&self.home, &configs[0], &self.parent_pipe).await?);
        }
        let redis = self.gateway.as_ref().map(|gateway| gateway.address.clone());
        self.home.write(&DemoFile { v: 1, endpoints, nodes: self.nodes.clone(), redis })
    }

    async fn connect(&self, endpoints: &[String]) -> Result<Client, Failure> {
        let options = ClientOptions {
            endpoints: endpoints.to_vec(),
            timeout: START_WITHIN,
            access: Settings::load(&Flags::default(), Some(self.home.path()))?.access,
            ..ClientOptions::default()
        };
        Ok(Client::connect(options).await?)
    }

    fn not_ready(&self, node: &DemoNode, runs: bool) -> Failure {
        let what = if runs {
            format!("wasn't ready after {} s", START_WITHIN.as_secs())
        } else {
            "exited during startup".to_owned()
        };
        let tail = self.home.log_tail(node.id, TAIL_LINES);
        let log_text = if tail.is_empty() {
            "its log is empty".to_owned()
        } else {
            format!("its log ends with:\n{tail}")
        };
        Failure::new(Exit::Failed, "NOT_READY", format!("node {} {what}; {}", node.id, log_text.trim_end()))
    }

    /// Starts the console. The demo goes on without one.
    async fn console_address(&self) -> Option<String> {
        match self.console.address().await {
            Ok(address) => Some(address),
            Err(failure) => {
                message_in_background(failure.report().trim_end().to_owned()).await;
                None
            }
        }
    }

    async fn live(
        &self,
        then: &AfterStart<'_>,
        flags: &Flags,
        stops: &mut ShutdownSignals,
    ) -> Result<(), Failure> {
        match then {
            AfterStart::Exec(commands) => {
                let mut shell = self.shell(flags).with_stdin();
                tokio::select! {
                    done = shell.run_all(commands) => done,
                    () = stops.any() => Err(Failure::silent(Exit::Interrupted)),
                }
            }
            AfterStart::Shell => self.run_shell(flags, stops).await,
            AfterStart::Tour => self.run_tour(flags, stops).await,
            AfterStart::Wait => {
                stops.any().await;
                Ok(())
            }
        }
    }

    async fn run_shell(&self, flags: &Flags, stops: &mut ShutdownSignals) -> Result<(), Failure> {
        let mut shell = self.shell(flags);
        tokio::select! {
            done = shell.run_on_terminal() => done,
            // The shell handles Ctrl-C: it ends a command, not the demo.
            () = stops.but_interrupt() => Ok(()),
        }
    }

    async fn run_tour(&self, flags: &Flags, stops: &mut ShutdownSignals) -> Result<(), Failure> {
        let of_tour = tour::flags(flags);
        let end = tokio::select! {
            // Ctrl-C also ends the running command, which must not count as a failed step.
            biased;
            () = stops.any() => return Err(Failure::silent(Exit::Interrupted)),
            end = tour::run(self.shell(&of_tour), &of_tour, &self.home) => end?,
        };
        if end == tour::End::Finished && has_terminal() {
            return self.run_shell(flags, stops).await;
        }
        Ok(())
    }

    fn shell(&self, flags: &Flags) -> Shell {
        Shell::new(flags, Some(self.home.path()), Some(Rc::clone(&self.parent_pipe)))
            .with_console(&self.console)
    }

    async fn stop(&mut self) {
        if let Some(gateway) = &mut self.gateway {
            let _gone = gateway.child.kill().await;
        }
        self.console.stop().await;
        // Nodes that `fault start` has started are listed only in demo.json. After a failed start there is no
        // such file.
        let mut nodes = self.home.read().map(|file| file.nodes).unwrap_or_default();
        nodes.extend(self.nodes.iter().cloned());
        stop_nodes(&self.home, &nodes).await;
        // Another `kvctl` may have started a node meanwhile.
        stop_nodes(&self.home, &self.home.forget()).await;
    }
}

async fn stop_nodes(home: &DemoDirectory, nodes: &[DemoNode]) {
    let send = async |node: &DemoNode, what: Signal| {
        if home.state(node) != State::Gone
            && let Err(failure) = process::signal(node.pid, what)
        {
            message_in_background(failure.report().trim_end().to_owned()).await;
        }
    };
    for node in nodes {
        send(node, Signal::TERM).await;
        // A paused process handles SIGTERM only after SIGCONT.
        send(node, Signal::CONT).await;
    }
    let end = Instant::now() + STOP_WITHIN;
    for node in nodes {
        let left = end.saturating_duration_since(Instant::now());
        let config = home.config_path(node.id);
        if !process::wait_gone(node.pid, &config, left).await {
            let text = format!("node {} didn't stop in {} s: killed", node.id, STOP_WITHIN.as_secs());
            message_in_background(text).await;
            send(node, Signal::KILL).await;
            process::wait_gone(node.pid, &config, STOP_WITHIN).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_demo_a_directory() {
        let directory = tempfile::tempdir().unwrap();
        let home = DemoDirectory::open(directory.path()).unwrap();
        let held = lock(&home).unwrap();
        assert_eq!(lock(&home).unwrap_err().exit(), Exit::Usage);
        drop(held);
        lock(&home).unwrap();
    }
}
