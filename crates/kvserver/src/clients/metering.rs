//! Counts, times and traces the calls of clients: unary calls in a middleware, and those of streams in a sink.

use std::sync::Arc;

use daemon::ports::backlog::Unfinished;
use daemon::ports::middleware::{GrpcService, Middleware, ResponseFuture};
use daemon::refusal::CODE_KEY;
use kvstore::machine::Machine;
use runtime::api::{CallResult, Sink};
use tokio::time::Instant;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request};
use wire::client_faults::ClientFaults;
use wire::traceparent;

use crate::clients::answers::Answers;
use crate::clients::faults;
use crate::clients::ticket::Ticket;
use crate::node::context::NodeContext;
use crate::stats::Stats;
use crate::stats::calls::{Operation, ResultCode};
use crate::stats::spans::CallSpan;

/// Receives the answers to calls of a stream that were submitted together. The number of a call is its index here, so
/// an answer finds its operation and its start without a lock.
pub(super) struct MeteredSink<S> {
    pub(super) sink: Arc<S>,
    pub(super) stats: Arc<Stats>,
    pub(super) answers: Arc<Answers>,
    pub(super) calls: Box<[MeteredCall]>,
    pub(super) began: Instant,
    /// A traced call has a sink of its own.
    pub(super) span: Option<Arc<CallSpan>>,
}

/// A call of a stream.
pub(super) struct MeteredCall {
    /// The id that the client has chosen.
    pub(super) id: u64,
    pub(super) op: Operation,
    pub(super) ticket: Ticket,
    /// How long the client waits, or 0 if that is unknown.
    pub(super) timeout_ms: u32,
    /// Set if an injected fault may drop the reply.
    pub(super) reply_loss: Option<ClientFaults>,
}

impl<S: Sink<Machine>> Sink<Machine> for MeteredSink<S> {
    fn has_expired(&self, index: u64) -> bool {
        let MeteredCall { id, timeout_ms, .. } = self.calls[index as usize];
        (timeout_ms > 0 && self.began.elapsed().as_millis() >= timeout_ms.into()) || self.sink.has_expired(id)
    }

    fn answer(&self, index: u64, mut result: CallResult<Machine>, log_time: u64) {
        let MeteredCall { id, op, ref ticket, ref reply_loss, .. } = self.calls[index as usize];
        let code = ticket.settle(&mut result, &self.stats.usage);
        self.stats.calls.record(op, code, self.began.elapsed());
        if let Some(span) = &self.span {
            span.end(code);
        }
        if code == ResultCode::Ok && reply_loss.as_ref().is_some_and(ClientFaults::take_reply) {
            self.answers.fail(faults::lost_reply());
        }
        self.sink.answer(id, result, log_time);
    }
}

/// The middleware of the unary service. Of a watch or a batch, it sees only the start.
#[derive(Clone)]
pub(crate) struct Metering {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) stats: Arc<Stats>,
}

impl Middleware for Metering {
    fn call(&self, service: &mut impl GrpcService, request: Request<Body>) -> ResponseFuture {
        let op = operation_of(request.uri().path());
        let header = request.headers().get(traceparent::KEY).and_then(|value| value.to_str().ok());
        let span = header.and_then(|header| self.stats.spans.begin(&self.context.env, op, header));
        let response = CallSpan::scope(span.clone(), service.call(request));
        let mut call = UnaryCall::begin(self.stats.clone(), op, span);
        Box::pin(async move {
            let response = response.await?;
            call.is_counted = response.extensions().get::<Unfinished>().is_none();
            call.end(code_of(response.headers()));
            Ok(response)
        })
    }
}

/// A unary call, or an operation of a batch. It is recorded when it is dropped, also if its caller gives up.
pub(super) struct UnaryCall {
    stats: Arc<Stats>,
    op: Operation,
    code: ResultCode,
    /// False for a batch that has begun: its operations count instead.
    is_counted: bool,
    began: Instant,
    span: Option<Arc<CallSpan>>,
}

impl UnaryCall {
    pub(super) fn begin(stats: Arc<Stats>, op: Operation, span: Option<Arc<CallSpan>>) -> UnaryCall {
        UnaryCall { stats, op, code: ResultCode::Cancelled, is_counted: true, began: Instant::now(), span }
    }

    pub(super) fn end_with(self, failure: Option<&tonic::Status>) {
        self.end(
            failure.map_or(ResultCode::Ok, |status| classify(status.code(), status.metadata().as_ref())),
        );
    }

    fn end(mut self, code: ResultCode) {
        self.code = code;
    }
}

impl Drop for UnaryCall {
    fn drop(&mut self) {
        if self.is_counted {
            self.stats.calls.record(self.op, self.code, self.began.elapsed());
        }
        if let Some(span) = &self.span {
            span.end(self.code);
        }
    }
}

fn operation_of(path: &str) -> Operation {
    match path.rsplit('/').next().unwrap_or_default() {
        "GetChunks" | "ReadKeys" => Operation::Get,
        method => Operation::ALL
            .into_iter()
            .find(|op| op.name().eq_ignore_ascii_case(method))
            .unwrap_or(Operation::Other),
    }
}

/// Only a failed call has its status in the headers of the response.
fn code_of(headers: &HeaderMap) -> ResultCode {
    let Some(status) = headers.get(tonic::Status::GRPC_STATUS) else { return ResultCode::Ok };
    classify(Code::from_bytes(status.as_bytes()), headers)
}

fn classify(code: Code, headers: &HeaderMap) -> ResultCode {
    let name = headers.get(CODE_KEY).and_then(|name| name.to_str().ok());
    match (code, name) {
        (Code::Ok, _) => ResultCode::Ok,
        (_, Some("STOPPING" | "NOT_PRIMARY")) => ResultCode::Redirected,
        (_, Some("DISK_FULL" | "STATE_FULL")) => ResultCode::Full,
        (_, Some("QUOTA_EXCEEDED")) => ResultCode::QuotaExceeded,
        (_, Some("THROTTLED")) => ResultCode::Throttled,
        (_, Some("BUSY")) | (Code::ResourceExhausted, _) => ResultCode::Busy,
        (Code::FailedPrecondition, Some("MISMATCH" | "NOT_A_NUMBER" | "TOO_LARGE")) => ResultCode::Failed,
        (Code::PermissionDenied | Code::Unauthenticated, _) => ResultCode::Denied,
        (Code::Aborted, _) => ResultCode::Conflict,
        (Code::Cancelled, _) => ResultCode::Cancelled,
        // A status without a name comes from the gRPC library, which couldn't read the request.
        (Code::InvalidArgument | Code::FailedPrecondition, _) | (_, None) => ResultCode::Invalid,
        _ => ResultCode::Unavailable,
    }
}

#[cfg(test)]
mod tests {
    use daemon::config::Config;
    use daemon::refusal::status_of;
    use kvstore::command::{BusyReason, Refusal, Reply};
    use kvstore::machine;
    use kvstore::txn::Conflict;
    use paxos::ids::{GroupId, NodeId};
    use runtime::api::{Refused, RefusedReason};

    use super::*;
    use crate::clients::reply_status::status_of_reply;
    use crate::node::directory::Directory;

    fn unary(status: tonic::Status) -> ResultCode {
        code_of(status.into_http::<Body>().headers())
    }

    #[test]
    fn streams_and_unary_calls_agree_on_whose_fault_a_failure_is() {
        for (reply, code) in [
            (Reply::Mismatch { version: 1 }, ResultCode::Failed),
            (Reply::ValueTooLarge, ResultCode::Failed),
            (Reply::Refused(Refusal::AlreadyAcknowledged), ResultCode::Invalid),
            (Reply::Refused(Refusal::SessionExpired), ResultCode::Invalid),
            (Reply::Refused(Refusal::Busy(BusyReason::Locked)), ResultCode::Busy),
            (Reply::Refused(Refusal::Conflict(Conflict::Older)), ResultCode::Conflict),
        ] {
            assert_eq!(unary(status_of_reply(&reply, true)), code, "{reply:?}");
            assert_eq!(ResultCode::of_result(&CallResult::Reply(machine::Reply::Store(reply))), code);
        }
        for (reason, code) in [
            (RefusedReason::NotLeader, ResultCode::Unavailable),
            (RefusedReason::Unreachable(GroupId(1)), ResultCode::Unavailable),
            (RefusedReason::StateFull, ResultCode::Full),
            (RefusedReason::DiskFull, ResultCode::Full),
            (RefusedReason::TooLarge, ResultCode::Invalid),
            (RefusedReason::OldRelease(NodeId(2)), ResultCode::Invalid),
            (RefusedReason::Stopping, ResultCode::Redirected),
        ] {
            let refused = Refused { reason, leader: None, outcome_unknown: false };
            assert_eq!(
                unary(status_of(&Directory::new(&Config::example()).refused(refused))),
                code,
                "{reason:?}"
            );
            // A stream's client retries where a unary call has already done so.
            let code = if code == ResultCode::Unavailable { ResultCode::NoLeader } else { code };
            assert_eq!(ResultCode::of_result(&CallResult::Refused(refused)), code);
        }
        assert_eq!(unary(tonic::Status::internal("failed to decode")), ResultCode::Invalid);
    }
}
