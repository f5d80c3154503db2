//! `kvctl console`: a page that shows a running cluster, or a recording of one.
//!
//! The page is served on this machine only. The console asks the nodes as `kvctl status` and `kvctl trace`
//! do, but only while a page is open. The crate `views` turns the answers into the pictures that the page
//! draws.

pub mod args;
mod commands;
mod events;
mod files;
mod follow;
mod guard;
mod http;
mod live;
mod load;
mod observed;
mod opened;
mod overview;
mod reads;
mod record;
mod report;
mod response;

use std::io::ErrorKind;
use std::sync::Arc;

use cmdline::failure::{Exit, Failure};
use cmdline::output::{self, Format, message};
use connections::context::Context;
use connections::launcher::cluster::DemoDirectory;
use connections::launcher::ports;
use connections::nodes;
use connections::shutdown::ShutdownSignals;
use serde_json::json;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

use args::ConsoleArgs;
use commands::Commands;
pub use commands::{Done, Intent, Parser};
use guard::Guard;
use http::Site;
use live::Live;
use load::Load;
use opened::Opened;

/// Serves the page, or records the cluster, until a signal arrives.
pub async fn run(args: &ConsoleArgs, context: &Context, parse: Parser) -> Result<(), Failure> {
    if let Some(path) = &args.record {
        return record::run(path, context).await;
    }
    let mut stops = ShutdownSignals::new().map_err(|e| Failure::local("cannot listen for signals", &e))?;
    let mut site = Site::new(args.web.clone());
    match &args.file {
        Some(path) => {
            site.worlds.add(Opened::file(path).await?);
        }
        None => site.live = Some((Live::new(), nodes::reach(context))),
    }
    let mut load = None;
    if let Some(demo) = context.demo().filter(|_| site.live.is_some() && context.speaks_to_demo()) {
        let demo = DemoDirectory::open(demo)?;
        let clients = Arc::new(Load::new(demo.clone(), context)?);
        load = Some(Arc::clone(&clients));
        site.demo = Some((Commands::new(demo.path(), context.settings.consistency, parse)?, clients));
    }
    let live = site.live.as_ref().map(|(live, _)| Arc::clone(live));

    let listener = listen(args.port).await?;
    let port = listener.local_addr().map_err(|e| Failure::local("cannot listen", &e))?.port();
    let guard = Arc::new(Guard::new(port));
    announce(&guard.address(), context.settings.output)?;
    if !args.exit_with_stdin && context.settings.output != Format::Json {
        message("open this address in a browser; Ctrl-C ends the console");
    }
    let stop = async {
        tokio::select! {
            () = stops.any() => {}
            () = stdin_ends(), if args.exit_with_stdin => {}
        }
    };
    let follow = async {
        match live {
            Some(live) => follow::run(&live, load.as_deref(), context, stop).await,
            None => stop.await,
        }
    };
    tokio::select! {
        never = http::serve(listener, Arc::new(site), guard) => match never {},
        () = follow => Ok(()),
    }
}

/// Prints the address of a console.
pub fn announce(address: &str, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => output::object(json!({ "address": address })),
        Format::Text | Format::Raw => output::line(address),
    }
}

/// Listens on the loopback interface only: the page has no encryption.
async fn listen(port: Option<u16>) -> Result<TcpListener, Failure> {
    let wanted = port.unwrap_or(ports::CONSOLE);
    match TcpListener::bind(("127.0.0.1", wanted)).await {
        Ok(listener) => Ok(listener),
        Err(error) if error.kind() == ErrorKind::AddrInUse && port.is_none() => {
            TcpListener::bind(("127.0.0.1", 0)).await.map_err(|e| Failure::local("cannot listen", &e))
        }
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            Err(ports::port_taken(&format!("127.0.0.1:{wanted}")).hint("--port 0 finds a free port"))
        }
        Err(error) => {
            let message = format!("cannot listen on 127.0.0.1:{wanted}: {error}");
            Err(Failure::new(Exit::Failed, "IO", message).hint("--port 0 finds a free port"))
        }
    }
}

async fn stdin_ends() {
    let mut stdin = tokio::io::stdin();
    let mut bytes = [0; 64];
    while stdin.read(&mut bytes).await.is_ok_and(|read| read > 0) {}
}
