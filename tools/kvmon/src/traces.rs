//! `kvmon traces`: reads the spans of all nodes, and exports them by OTLP over gRPC.
//!
//! While the collector is down, a bounded queue fills. Then the nodes drop spans, and report how many.

use std::pin::pin;
use std::time::Duration;

use cmdline::failure::Failure;
use cmdline::settings::Flags;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use wire::v1;

use crate::cluster::{Cluster, within};
use crate::otlp::collector::{CallSpans, Collector};
use crate::otlp::settings::{Args, Settings};
use crate::tasks::{FailureLog, Workers};

/// Maximum number of calls whose spans wait for the collector.
const QUEUED_CALLS: usize = 8192;
/// Maximum wait for a node. An idle node sends an empty response every two seconds.
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);
/// Maximum time for exporting the queue after a signal.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// Exports spans until `stop` is ready.
pub(crate) async fn run(args: &Args, flags: &Flags, stop: impl Future<Output = ()>) -> Result<(), Failure> {
    let (queue, queued) = mpsc::channel(QUEUED_CALLS);
    let mut export = pin!(Collector::new(Settings::load(args)?).export_all(queued));
    tokio::select! {
        biased;
        result = read_all(flags, queue) => return result,
        () = &mut export => return Ok(()),
        () = stop => {}
    }
    // The readers have been dropped, so the export ends with the queue.
    if timeout(FLUSH_TIMEOUT, export).await.is_err() {
        tracing::warn!("the last spans weren't exported");
    }
    Ok(())
}

async fn read_all(flags: &Flags, queue: mpsc::Sender<CallSpans>) -> Result<(), Failure> {
    let mut cluster = Cluster::follow(flags.clone()).await?;
    let mut readers = Workers::new();
    loop {
        let nodes =
            cluster.borrow_and_update().nodes.iter().map(|(id, node)| (*id, node.address.clone())).collect();
        readers
            .update(nodes, |(node, address)| read_node(node, address, cluster.clone(), queue.clone()))
            .await;
        if cluster.changed().await.is_err() {
            return Ok(());
        }
    }
}

async fn read_node(
    node: u32,
    address: String,
    cluster: watch::Receiver<Cluster>,
    queue: mpsc::Sender<CallSpans>,
) {
    let mut log = FailureLog::default();
    let work = format!("reading the spans of n{node}");
    loop {
        let access = cluster.borrow().access.clone();
        let opened = within(TIMEOUT, async {
            Ok(client::admin(&address, TIMEOUT, &access)
                .await?
                .spans(v1::SpansRequest {})
                .await?
                .into_inner())
        });
        match opened.await {
            Err(failure) => log.note(&work, Some(failure.message())),
            Ok(mut stream) => {
                tracing::info!("{work}");
                log = FailureLog::default();
                while let Ok(Ok(Some(v1::SpansResponse { spans, dropped }))) =
                    timeout(TIMEOUT, stream.message()).await
                {
                    if dropped > 0 {
                        tracing::warn!(
                            node,
                            calls = dropped,
                            "spans were dropped, because the export was too slow"
                        );
                    }
                    if !spans.is_empty() && queue.send((node, spans)).await.is_err() {
                        return;
                    }
                }
            }
        }
        sleep(RETRY).await;
    }
}
