//! Sends batches of spans to the collector. Spans that it rejects don't block later ones.

use client::Channel;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest,
};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::{Extensions, Request, Status};
use wire::v1;

use super::retry::Backoff;
use super::settings::Settings;
use super::spans;
use crate::tasks::FailureLog;

/// Maximum number of calls per export. Their spans stay well below gRPC's usual limit of 4 MiB.
const BATCH_CALLS: usize = 256;

/// The spans of one call, with their node.
pub(crate) type CallSpans = (u32, Vec<v1::Span>);

pub(crate) struct Collector {
    settings: Settings,
    client: Option<TraceServiceClient<Channel>>,
    log: FailureLog,
    /// Number of spans that the collector has rejected.
    rejected: u64,
    /// The last remark on an export that the collector accepted.
    warning: String,
}

impl Collector {
    pub(crate) fn new(settings: Settings) -> Collector {
        Collector { settings, client: None, log: FailureLog::default(), rejected: 0, warning: String::new() }
    }

    /// Runs until the queue is closed and empty.
    pub(crate) async fn export_all(mut self, mut queued: mpsc::Receiver<CallSpans>) {
        // The first export is empty. It shows at once whether the collector is there.
        let mut calls = Vec::new();
        loop {
            self.deliver(std::mem::take(&mut calls)).await;
            if queued.recv_many(&mut calls, BATCH_CALLS).await == 0 {
                return;
            }
        }
    }

    async fn deliver(&mut self, calls: Vec<CallSpans>) {
        let count: u64 = calls.iter().map(|(_, spans)| spans.len() as u64).sum();
        let convert = |(node, spans)| spans::convert(&self.settings.resource, node, spans);
        let request = ExportTraceServiceRequest { resource_spans: calls.into_iter().map(convert).collect() };
        let work = format!("the export to {} by OTLP over gRPC", self.settings.address);
        let mut backoff = Backoff::default();
        loop {
            let result = timeout(self.settings.timeout, self.export(request.clone())).await;
            match result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time"))) {
                Ok(partial) => {
                    self.log.note(&work, None);
                    self.note_rejection(partial.rejected_spans.unsigned_abs(), partial.error_message);
                    return;
                }
                Err(status) => {
                    let error = format!("{:?}: {}", status.code(), status.message());
                    self.log.note(&work, Some(&error));
                    match backoff.pause(&status, rand::random()) {
                        _ if count == 0 => return,
                        Some(pause) => sleep(pause).await,
                        None => return self.note_rejection(count, error),
                    }
                }
            }
        }
    }

    async fn export(
        &mut self,
        message: ExportTraceServiceRequest,
    ) -> Result<ExportTracePartialSuccess, Status> {
        let Settings { address, access, headers, timeout, .. } = &self.settings;
        let mut client = match self.client.take() {
            Some(client) => client,
            None => {
                let channel = access.channel(address, *timeout).await;
                TraceServiceClient::new(channel.map_err(|error| Status::unavailable(error.message))?)
            }
        };
        let response =
            client.export(Request::from_parts(headers.clone(), Extensions::new(), message)).await?;
        self.client = Some(client);
        Ok(response.into_inner().partial_success.unwrap_or_default())
    }

    /// Logs a loss whenever the total has doubled, and a mere warning when it changes.
    fn note_rejection(&mut self, spans: u64, reason: String) {
        let before = self.rejected;
        self.rejected = before.saturating_add(spans);
        if self.rejected.checked_ilog2() != before.checked_ilog2() {
            tracing::warn!(total = self.rejected, reason, "the collector rejected spans");
        } else if spans == 0 && !reason.is_empty() && reason != self.warning {
            tracing::warn!(reason, "the collector accepted the spans with a warning");
            self.warning = reason;
        }
    }
}
