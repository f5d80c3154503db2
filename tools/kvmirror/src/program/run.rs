//! `kvmirror run`: takes rounds, and serves the metrics.

use std::sync::Arc;

use axum::http::HeaderMap;
use cmdline::failure::Failure;
use kvmirror::{Environment, Error, Refusal};
use monitoring::consul::Service;
use tokio::net::TcpListener;

use crate::commands::Context;
use crate::console::Console;

pub(crate) async fn run(context: &mut Context) -> Result<(), Failure> {
    let console = context.console.clone();
    if let Some(address) = &console.config.metrics {
        serve_metrics(address, console.clone()).await?;
    }
    console.say("keeping the secondary up to date until stopped");
    match context.mirror.run(console.config.interval).await {
        Err(error @ Error::Refused(Refusal::Removed(_))) if context.mirror.has_begun() => {
            console.say(&error.to_string());
            Ok(())
        }
        Err(error) => Err(context.failure(error)),
    }
}

async fn serve_metrics(address: &str, console: Arc<Console>) -> Result<(), Failure> {
    let failure = |error| {
        Failure::local(format!("cannot listen on {address}"), &error)
            .hint("each process on a machine needs its own `metrics` address")
    };
    let listener = TcpListener::bind(address).await.map_err(failure)?;
    let bound = listener.local_addr().map_err(failure)?;
    console.say(&format!("serving http://{bound}/metrics"));
    if let Some((agent, cluster)) = console.config.consul.clone() {
        agent.token().map_err(|error| Failure::usage(error.to_string()))?;
        let host = if bound.ip().is_unspecified() { String::new() } else { bound.ip().to_string() };
        let id = format!("synod-mirror-{cluster}-{}-{}", host.replace(':', "."), bound.port());
        let meta = vec![("cluster", cluster)];
        let service = Service { name: "synod-mirror", id, host, port: bound.port(), meta, is_removed: false };
        tokio::spawn(agent.keep_registered(move || service.clone()));
    }
    let metrics = move |headers: &HeaderMap| {
        monitoring::page::respond(&console.metrics.registry(console.now_ms()), headers)
    };
    tokio::spawn(axum::serve(listener, monitoring::page::of_tool("kvmirror", metrics)).into_future());
    Ok(())
}
