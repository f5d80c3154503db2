//! Checks the user of each call on the client port, and passes the call to its service.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use security::Security;
use tokio::runtime::Handle;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::service::Routes;
use tonic::{Code, Status};
use wire::v1;

use crate::ports::access::{self, AuditedCall, Rule};
use crate::ports::backlog::{Unfinished, keep_room};
use crate::ports::call_queue::Turn;
use crate::ports::connections::{Connection, UnderWay};
use crate::ports::middleware::{GrpcService, ResponseFuture};
use crate::ports::threads::answer_on;
use crate::refusal::{CODE_KEY, is_resent, status, status_denied, status_invalid, unsure};

/// Maximum number of characters in the message of an error. Each may take 12 bytes in a header, and gRPC libraries
/// accept 8 KiB of headers.
const MESSAGE_CHARS_MAX: usize = 600;

/// The gRPC services of the client port.
#[derive(Clone)]
pub struct Services<U> {
    /// The unary service, which is also registered in `all`. Calling it directly bypasses the router, which would
    /// take about a tenth of the time of a unary call.
    pub unary: U,
    /// All services.
    pub all: Routes,
    /// Whether the call with this path has an endless stream of answers.
    pub is_stream: fn(&str) -> bool,
    /// Maximum number of such calls that the services accept.
    pub streams_max: u32,
    /// Whether the call with this path may run on a client thread. All others run on the node's thread.
    pub is_parallel: fn(&str) -> bool,
    /// The rule for the call with this path.
    pub rule: fn(&str) -> Rule,
}

/// The services behind access control.
#[derive(Clone)]
pub(crate) struct ClientPortService<U> {
    pub(crate) security: Arc<Security>,
    pub(crate) services: Services<U>,
    /// The runtime of the node's thread, if other threads serve the port.
    pub(crate) node: Option<Handle>,
}

/// A pending response. Its connection is in use until the response is complete.
pub(crate) struct Answering {
    answer: ResponseFuture,
    connection: Option<Arc<Connection>>,
    under_way: Option<UnderWay>,
    turn: Option<Turn>,
    /// Whether the response is a stream of answers, each of which may be large.
    is_stream: bool,
    /// Whether the call is one of the unary service, which gives a code to each of its own errors.
    is_unary: bool,
    /// Whether the caller's gRPC library has sent the call before.
    is_resent: bool,
}

impl Future for Answering {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut response = ready!(self.answer.as_mut().poll(cx))?;
        name_library_error(&mut response, self.is_unary);
        if self.is_resent {
            leave_outcome_open(&mut response);
        }
        shorten_error(&mut response);
        let response = keep_room(response, self.connection.take(), self.is_stream);
        Poll::Ready(Ok(keep_until_finished(response, (self.under_way.take(), self.turn.take()))))
    }
}

/// Lets an [`Unfinished`] response keep its place on the connection until its body ends.
fn keep_until_finished(response: Response<Body>, place: impl Send + Unpin + 'static) -> Response<Body> {
    if response.extensions().get::<Unfinished>().is_none() {
        return response;
    }
    response.map(|body| Body::new(PlacedBody { body, _place: place }))
}

struct PlacedBody<T> {
    body: Body,
    _place: T,
}

impl<T: Unpin> HttpBody for PlacedBody<T> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }
}

/// Gives a code and an outcome to the error with which the gRPC library refuses a request before any service sees it.
fn name_library_error(response: &mut Response<Body>, is_unary: bool) {
    let headers = response.headers();
    let Some(bare) = Status::from_header_map(headers).filter(|_| !headers.contains_key(CODE_KEY)) else {
        return;
    };
    let not_executed = v1::Outcome::NotExecuted;
    let named = match bare.code() {
        Code::OutOfRange => {
            let message = format!("the request exceeds the size limit: {}", bare.message());
            status(Code::InvalidArgument, &message, "TOO_LARGE", not_executed)
        }
        Code::Internal if is_unary => status_invalid(bare.message()),
        Code::Unimplemented => {
            let message = Some(bare.message()).filter(|message| !message.is_empty());
            status(
                bare.code(),
                message.unwrap_or("this node doesn't know the call"),
                "UNIMPLEMENTED",
                not_executed,
            )
        }
        _ => return,
    };
    *response = named.into_http();
}

/// Makes the outcome unknown if the port has refused a call for its user or for a limit. The port doesn't read the
/// request, so it can't tell whether an earlier try may have changed data.
fn leave_outcome_open(response: &mut Response<Body>) {
    let code = response.headers().get(CODE_KEY).and_then(|code| code.to_str().ok());
    if matches!(code, Some("BUSY" | "NOT_AUTHENTICATED" | "NOT_ALLOWED" | "ROLES_CHANGED"))
        && let Some(refusal) = Status::from_header_map(response.headers())
    {
        *response = unsure(refusal, false).into_http();
    }
}

/// Cuts off the message of an error if it is too long. It may quote a part of the request.
fn shorten_error(response: &mut Response<Body>) {
    let headers = response.headers();
    let is_long = headers.get(Status::GRPC_MESSAGE).is_some_and(|message| message.len() > MESSAGE_CHARS_MAX);
    if is_long && let Some(status) = Status::from_header_map(headers) {
        let message: String = status.message().chars().take(MESSAGE_CHARS_MAX).collect();
        *response = Status::with_metadata(status.code(), message, status.metadata().clone()).into_http();
    }
}

/// The status of calls on a connection above the limit.
fn status_over(max: usize) -> Status {
    let message = format!(
        "all {max} connections of this node's client port are in use (limits.connections): close some, or raise the limit"
    );
    status(Code::ResourceExhausted, &message, "BUSY", v1::Outcome::NotExecuted)
}

impl<U: GrpcService> Service<Request<Body>> for ClientPortService<U> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answering;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // All services are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let connection = request.extensions().get::<Arc<Connection>>().cloned();
        let over = connection.as_ref().and_then(|connection| connection.over());
        let is_stream = (self.services.is_stream)(request.uri().path());
        let is_unary = service_of(request.uri().path()) == U::NAME;
        let is_resent = is_resent(request.headers());
        let needs_node = self.node.is_some() && !(self.services.is_parallel)(request.uri().path());
        let (mut answer, turn) = match over {
            Some(max) => {
                if let Some(connection) = &connection {
                    connection.close_soon();
                }
                (refuse(status_over(max)), None)
            }
            None => self.admit(request, connection.as_ref().filter(|_| !is_stream)),
        };
        if needs_node && let Some(node) = &self.node {
            answer = answer_on(node, answer);
        }
        let under_way = connection.clone().map(UnderWay::new);
        Answering { answer, under_way, turn, connection, is_stream, is_unary, is_resent }
    }
}

/// The service in `/service/method`.
pub fn service_of(path: &str) -> &str {
    path.split('/').nth(1).unwrap_or_default()
}

fn refuse(status: Status) -> ResponseFuture {
    Box::pin(std::future::ready(Ok(status.into_http())))
}

/// Executes a unary call when it has its turn on the connection.
async fn answer_in_turn(
    mut unary: impl GrpcService,
    request: Request<Body>,
    connection: Arc<Connection>,
) -> Result<Response<Body>, Infallible> {
    let (head, body) = request.into_parts();
    match connection.queue.wait(body).await {
        Ok((body, turn)) => Ok(keep_until_finished(unary.call(Request::from_parts(head, body)).await?, turn)),
        Err(status) => Ok(status.into_http()),
    }
}

impl<U: GrpcService> ClientPortService<U> {
    /// Passes a call to its service if its user may make it.
    fn admit(
        &mut self,
        request: Request<Body>,
        queued_on: Option<&Arc<Connection>>,
    ) -> (ResponseFuture, Option<Turn>) {
        let is_unary = queued_on.is_some() && service_of(request.uri().path()) == U::NAME;
        // Other calls need a caller even then: they are audited, or may outlast a reload.
        if is_unary && !self.security.loaded().controls_access() {
            return self.answer(request, queued_on);
        }
        let rule = (self.services.rule)(request.uri().path());
        let caller = match access::admit(&self.security, rule, &request) {
            Ok(Some(caller)) => caller,
            Ok(None) => return self.answer(request, queued_on),
            Err(denied) => return (refuse(status_denied(denied)), None),
        };
        let audited = AuditedCall::begin(&caller, rule, request.uri().path());
        let (response, turn) = self.answer(access::guard_request(request, &caller), queued_on);
        if !rule.is_endless && audited.is_none() {
            return (response, turn);
        }
        let response = async move {
            let response = response.await?;
            if let Some(audited) = audited {
                let code =
                    Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code());
                audited.end(format!("{code:?}"));
            }
            Ok(if rule.is_endless { access::guard_response(response, caller) } else { response })
        };
        (Box::pin(response), turn)
    }

    /// Passes a call to its service. Calls of the unary service take turns on the connection `queued_on`.
    fn answer(
        &mut self,
        request: Request<Body>,
        queued_on: Option<&Arc<Connection>>,
    ) -> (ResponseFuture, Option<Turn>) {
        if service_of(request.uri().path()) != U::NAME {
            return (Box::pin(self.services.all.call(request)), None);
        }
        let Some(connection) = queued_on else { return (self.services.unary.call(request), None) };
        match connection.queue.try_turn() {
            Some(turn) => (self.services.unary.call(request), Some(turn)),
            None => {
                (Box::pin(answer_in_turn(self.services.unary.clone(), request, connection.clone())), None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_that_quotes_a_long_request_fits_into_the_headers() {
        let long = status(Code::InvalidArgument, &"🦀".repeat(50_000), "INVALID", v1::Outcome::NotExecuted);
        let mut response = long.into_http();
        shorten_error(&mut response);
        assert!(response.headers().values().map(|value| value.len()).sum::<usize>() < 7_500);
        let short = Status::from_header_map(response.headers()).unwrap();
        assert_eq!(short.code(), Code::InvalidArgument);
        assert!(short.message().starts_with('🦀'));
        assert!(short.metadata().contains_key("synod-code"));
    }
}
