//! Sends the spans of this node to a reader.

use std::time::Duration;

use daemon::lifecycle::Phase;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use wire::v1;

use crate::node::context::NodeContext;
use crate::stats::spans::Spans;

/// Maximum time between two responses, so that a reader notices a dead connection.
const KEEPALIVE: Duration = Duration::from_secs(2);

pub(super) type SpanStream = ReceiverStream<Result<v1::SpansResponse, Status>>;

/// Opens a stream, which ends with its reader or the node.
pub(super) fn open(context: &NodeContext, spans: &Spans) -> SpanStream {
    let mut calls = spans.subscribe();
    let lifecycle = context.lifecycle.clone();
    let (responses, stream) = mpsc::channel(16);
    context.env.spawn(async move {
        while let Ok(room) = responses.reserve().await {
            let next = tokio::select! {
                biased;
                next = timeout(KEEPALIVE, calls.recv()) => next,
                () = lifecycle.reached(Phase::Closed) => return,
            };
            room.send(Ok(match next {
                Ok(Ok(spans)) => v1::SpansResponse { spans, dropped: 0 },
                Ok(Err(RecvError::Lagged(dropped))) => v1::SpansResponse { spans: Vec::new(), dropped },
                Ok(Err(RecvError::Closed)) => return,
                Err(_idle) => v1::SpansResponse::default(),
            }));
        }
    });
    ReceiverStream::new(stream)
}
