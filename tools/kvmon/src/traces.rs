//! `kvmon traces`: reads the spans of all nodes, and exports them by OTLP over gRPC.
//!
//! While the collector is down, a bounded queue fills. Then the nodes drop spans, and report how many.

use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use client::{Access, Channel, Tls, v1};
use cmdline::failure::Failure;
use cmdline::files;
use cmdline::settings::{self, Flags};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::cluster::{Cluster, within};
use crate::otlp;
use crate::tasks::{FailureLog, Workers};

/// Maximum number of calls whose spans wait for the collector.
const QUEUED_CALLS: usize = 8192;
/// Maximum number of calls per export. Their spans stay well below gRPC's usual limit of 4 MiB.
const BATCH_CALLS: usize = 256;
/// Maximum wait for a node or the collector. An idle node sends an empty response every two seconds.
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);
/// Maximum time for exporting the queue after a signal.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// The spans of one call, with their node.
type CallSpans = (u32, Vec<v1::Span>);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The collector's port for OTLP over gRPC, usually 4317
    #[arg(long, env = "OTEL_EXPORTER_OTLP_ENDPOINT", value_name = "HOST:PORT")]
    otlp: String,
    /// Use TLS, and trust this authority to sign the collector's certificate (PEM)
    #[arg(long, env = "OTEL_EXPORTER_OTLP_CERTIFICATE", value_name = "FILE")]
    otlp_cacert: Option<PathBuf>,
    /// The service.name of the spans
    #[arg(long, env = "OTEL_SERVICE_NAME", value_name = "NAME", default_value = "synod")]
    service_name: String,
}

/// Exports spans until `stop` is ready.
pub(crate) async fn run(args: &Args, flags: &Flags, stop: impl Future<Output = ()>) -> Result<(), Failure> {
    let (queue, queued) = mpsc::channel(QUEUED_CALLS);
    let mut export = pin!(Collector::new(args)?.export_all(&args.service_name, queued));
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
    let (mut log, work) = (FailureLog::default(), format!("reading the spans of n{node}"));
    loop {
        let access = cluster.borrow().access.clone();
        let opened = within(TIMEOUT, async {
            match client::admin(&address, TIMEOUT, &access).await?.spans(v1::SpansRequest {}).await {
                Err(status) if status.code() == Code::Unimplemented => {
                    Err(Status::unimplemented("its release records no spans").into())
                }
                response => Ok(response?.into_inner()),
            }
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

struct Collector {
    address: String,
    /// It has none of the cluster's credentials.
    access: Access,
    client: Option<TraceServiceClient<Channel>>,
}

impl Collector {
    fn new(args: &Args) -> Result<Collector, Failure> {
        let address = settings::address(&args.otlp).ok_or_else(|| {
            Failure::usage(format!("--otlp {:?} isn't host:port", args.otlp))
                .hint("kvmon uses OTLP over gRPC, usually on port 4317")
        })?;
        let read = |path: &PathBuf| {
            textfile::read_pem(path, "CERTIFICATE").map_err(|why| files::refusal(&why, path))
        };
        let tls = args.otlp_cacert.as_ref().map(read).transpose()?.map(|ca| Tls { ca, identity: None });
        if tls.is_none() && args.otlp.trim().starts_with("https://") {
            return Err(Failure::usage("an https:// collector needs --otlp-cacert"));
        }
        Ok(Collector { address, access: Access { tls, ..Access::default() }, client: None })
    }

    async fn export_all(mut self, service: &str, mut queued: mpsc::Receiver<CallSpans>) {
        let (mut log, work) =
            (FailureLog::default(), format!("the export to {} by OTLP over gRPC", self.address));
        // The first export is empty. It shows at once whether the collector is there.
        let mut calls: Vec<CallSpans> = Vec::new();
        loop {
            let resource_spans =
                calls.drain(..).map(|(node, spans)| otlp::convert(service, node, spans)).collect();
            let request = ExportTraceServiceRequest { resource_spans };
            loop {
                let result = timeout(TIMEOUT, self.export(request.clone())).await;
                let error =
                    result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time"))).err();
                log.note(
                    &work,
                    error
                        .as_ref()
                        .map(|status| format!("{:?}: {}", status.code(), status.message()))
                        .as_deref(),
                );
                if request.resource_spans.is_empty() || !error.is_some_and(|status| is_temporary(&status)) {
                    break;
                }
                sleep(RETRY).await;
            }
            if queued.recv_many(&mut calls, BATCH_CALLS).await == 0 {
                return;
            }
        }
    }

    async fn export(&mut self, request: ExportTraceServiceRequest) -> Result<(), Status> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => {
                let channel = self.access.channel(&self.address, TIMEOUT).await;
                TraceServiceClient::new(channel.map_err(|error| Status::unavailable(error.message))?)
            }
        };
        let response = client.export(request).await?.into_inner();
        self.client = Some(client);
        match response.partial_success.filter(|partial| partial.rejected_spans > 0) {
            Some(partial) => Err(Status::invalid_argument(partial.error_message)),
            None => Ok(()),
        }
    }
}

/// Whether an export is worth repeating. Spans that the collector rejects must not block later ones.
fn is_temporary(status: &Status) -> bool {
    let is_from_transport = std::error::Error::source(status).is_some();
    is_from_transport
        || matches!(
            status.code(),
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Aborted
        )
}
