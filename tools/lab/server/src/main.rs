//! `cargo lab`: serves the laboratory and the manual to a browser on this machine.

mod engine;
mod guard;
mod http;
mod script;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use lexopt::prelude::*;
use site::Site;

use crate::engine::Engine;
use crate::http::{Attached, Server};
use crate::script::Script;

const HELP: &str = "\
cargo lab [FILE] [--port N] [--no-open] [-- COMMAND...]

Serves the laboratory on this machine, and opens it in a browser.

  FILE       a script to open, such as a golden script
  --port N   the port on 127.0.0.1; 0 selects a free one [default: 7410, or a free one if it is taken]
  --no-open  only prints the address
  COMMAND    your solution, such as `python3 paxos.py`, if FILE is a counterexample of `cargo exercise`";
/// The usual port. A browser remembers the finished lessons for each port.
const PORT: u16 = 7410;

#[derive(Default)]
struct Args {
    file: Option<PathBuf>,
    port: Option<u16>,
    no_open: bool,
    /// The command of the learner's program, or nothing.
    command: Vec<OsString>,
    help: bool,
    /// Whether this process is a child that answers requests.
    child: bool,
}

fn main() -> ExitCode {
    let done = match parse_args() {
        Ok(Args { help: true, .. }) => {
            println!("{HELP}");
            Ok(())
        }
        Ok(Args { child: true, command, .. }) => engine::answer_stdin(&command),
        Ok(args) => run(&args),
        Err(error) => {
            eprintln!("error: {error}\n\n{HELP}");
            return ExitCode::from(2);
        }
    };
    if let Err(error) = done {
        eprintln!("error: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn parse_args() -> Result<Args> {
    let mut args = Args::default();
    let mut words = std::env::args_os().skip(1);
    let mut parser = lexopt::Parser::from_args(words.by_ref().take_while(|word| word != "--"));
    while let Some(arg) = parser.next()? {
        match arg {
            Long("port") => {
                args.port = Some(parser.value()?.parse().context("--port takes a number from 0 to 65535")?);
            }
            Long("no-open") => args.no_open = true,
            Long(engine::CHILD_FLAG) => args.child = true,
            Short('h') | Long("help") => args.help = true,
            Value(file) if args.file.is_none() => args.file = Some(file.into()),
            _ => return Err(arg.unexpected().into()),
        }
    }
    args.command = words.collect();
    if args.file.is_none() && !args.child {
        // In `cargo lab -- FILE`, the dashes only end the options.
        ensure!(args.command.len() <= 1, "a program needs a FILE before `--`");
        args.file = args.command.pop().map(PathBuf::from);
    }
    Ok(args)
}

fn run(args: &Args) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(serve(args))
}

async fn serve(args: &Args) -> Result<()> {
    let engine = Engine::new(&[])?;
    let attached = if args.command.is_empty() {
        None
    } else {
        Some(Attached { engine: Engine::new(&args.command)?, key: guard::new_key() })
    };
    let key = attached.as_ref().map(|attached| attached.key.as_str());
    let script = match &args.file {
        Some(file) => Some(Script::read(file, &engine, key).await?),
        None => None,
    };
    let listener = listen(args.port)?;
    let site = Site::find(site::repository(), site::Engine::Server)?;
    let path = script.as_ref().map_or("/lab/", |script| &script.path);
    let address = format!("http://{}{path}", listener.local_addr()?);
    println!("The laboratory is at {address}\nCtrl-C stops it.");
    if !args.no_open {
        open_browser(&address);
    }
    Server { site, engine, script, attached }.serve(listener).await
}

fn listen(port: Option<u16>) -> Result<TcpListener> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let Some(port) = port else {
        return bind(PORT).or_else(|_| bind(0)).context("cannot listen on 127.0.0.1");
    };
    match bind(port) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            bail!("port {port} is in use; choose another one, or a free one with --port 0")
        }
        bound => bound.with_context(|| format!("cannot listen on port {port}")),
    }
}

/// Tries to open a browser. If there is none, the user has the printed address.
fn open_browser(address: &str) {
    let mut opener = Command::new(if cfg!(target_os = "macos") { "open" } else { "xdg-open" });
    opener.arg(address).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // A browser that starts now must outlive Ctrl-C.
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(&mut opener, 0);
    std::thread::spawn(move || opener.status());
}
