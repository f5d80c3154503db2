//! The console of a demo. It is a process of its own, so that neither a crash nor its load affects the demo.

use std::cell::RefCell;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use cmdline::durable;
use connections::launcher::cluster::{Addresses, DemoDirectory, ParentDeathPipe};
use connections::launcher::{ports, process};
use rustix::process::Signal;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::failure::{Exit, Failure};

/// How long the console may take to remove the keys of its clients and to end.
const STOP_WITHIN: Duration = Duration::from_secs(3);

/// The console of a demo, which starts when somebody asks for its address.
pub(crate) struct DemoConsole {
    home: DemoDirectory,
    parent_pipe: Rc<ParentDeathPipe>,
    /// The addresses of the first node. The console's port is next to them.
    first: Addresses,
    running: RefCell<Option<(Child, String)>>,
}

/// The output of `kvctl -o json console`.
#[derive(Deserialize)]
struct Announced {
    address: String,
}

impl DemoConsole {
    pub(super) fn new(
        home: DemoDirectory,
        parent_pipe: Rc<ParentDeathPipe>,
        first: Addresses,
    ) -> DemoConsole {
        DemoConsole { home, parent_pipe, first, running: RefCell::new(None) }
    }

    /// Returns the address of the page. Starts the console if it doesn't run.
    pub(crate) async fn address(&self) -> Result<String, Failure> {
        let mut known = self.running.take();
        let runs = known.as_mut().is_some_and(|(child, _)| matches!(child.try_wait(), Ok(None)));
        let (child, address) = match known.filter(|_| runs) {
            Some(known) => known,
            None => self.start().await?,
        };
        self.running.replace(Some((child, address.clone())));
        Ok(address)
    }

    async fn start(&self) -> Result<(Child, String), Failure> {
        let program =
            std::env::current_exe().map_err(|e| Failure::local("cannot find this executable", &e))?;
        let path = self.home.console_log_path();
        let log = durable::open_log(&path);
        let log = log.map_err(|e| Failure::local(path.display(), &e))?;
        let mut command = Command::new(program);
        // The console makes its own key and tells it through the pipe. Anybody could read arguments.
        command.args(["-o", "json", "console", "--exit-with-stdin", "--port"]);
        command.arg(ports::for_console(&self.first).to_string()).env("KVCTL_DEMO", self.home.path());
        command.stdin(self.parent_pipe.for_stdin()?).stdout(Stdio::piped()).stderr(log);
        // Ctrl-C at the terminal reaches only this process.
        command.process_group(0).kill_on_drop(true);
        let child = cmdline::job_control::with_stops_blocked(|| command.spawn());
        let mut child = child.map_err(|e| Failure::local("cannot start the console", &e))?;
        let mut line = String::new();
        if let Some(stdout) = child.stdout.take() {
            let _late = timeout(super::START_WITHIN, BufReader::new(stdout).read_line(&mut line)).await;
        }
        match serde_json::from_str::<Announced>(&line) {
            Ok(announced) => Ok((child, announced.address)),
            Err(_) => Err(Failure::new(Exit::Failed, "NOT_READY", "the console didn't start")
                .hint(format!("{} says why", path.display()))),
        }
    }

    /// Ends the console. The nodes must still run, because its clients remove their keys.
    pub(super) async fn stop(&self) {
        let Some((mut child, _)) = self.running.take() else { return };
        if let Some(pid) = child.id()
            && process::signal(pid, Signal::TERM).is_ok()
        {
            // Otherwise, the process is killed when `child` is dropped.
            let _ended = timeout(STOP_WITHIN, child.wait()).await;
        }
    }
}
