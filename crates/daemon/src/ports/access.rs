//! Applies access control to gRPC calls and HTTP requests, and ends them when their user's rights change.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::extract::State;
use axum::http::{Extensions, HeaderMap, Request, Response, StatusCode, header};
use axum::middleware::Next;
use axum::response::IntoResponse as _;
use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use security::Security;
use security::caller::{Caller, Credentials, Denied};
use security::link::Link;
use security::policy::Right;
use tonic::Status;
use tonic::body::Body;

use crate::ports::connections::Connection;
use crate::refusal::{status_denied, unsure};

/// The access rule of a call or page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The clients that may make the call.
    pub audience: Audience,
    /// Whether the response is a stream without an end.
    pub is_endless: bool,
}

/// The clients that may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Also those without credentials.
    Public,
    /// All users. If the call names keys, its service checks them.
    Users,
    /// Users with the role `monitor`.
    Monitors,
    /// Administrators. The audit log has every call.
    Admins,
    /// Administrators, whose tools repeat the call often. The audit log has one call a minute.
    AdminTools,
}

/// Checks a request against its rule. Returns its caller, unless the rule needs none.
pub(crate) fn admit<B>(
    security: &Arc<Security>,
    rule: Rule,
    request: &Request<B>,
) -> Result<Option<Arc<Caller>>, Denied> {
    let right = match rule.audience {
        Audience::Public => return Ok(None),
        Audience::Users => None,
        Audience::Monitors => Some(Right::Monitor),
        Audience::Admins | Audience::AdminTools => Some(Right::Admin),
    };
    let link = link_of(request).clone();
    let token = request.headers().get(header::AUTHORIZATION).map(|value| value.as_bytes().to_vec());
    let caller = Caller::new(security, Credentials::Direct(link, token), request.uri().path())?;
    if let Some(right) = right {
        caller.require(right, request.uri().path())?;
    }
    Ok(Some(Arc::new(caller)))
}

/// The connection of a request.
pub fn link_of<B>(request: &Request<B>) -> &Arc<Link> {
    let link = request.extensions().get::<Arc<Connection>>().and_then(|connection| connection.link.get());
    link.expect("a port serves a connection only after its handshake")
}

/// The caller of a request; `None` if the node doesn't control access.
pub fn caller_of(extensions: &Extensions) -> Option<&Arc<Caller>> {
    extensions.get()
}

/// The caller of a request, unless it may do everything.
pub fn restricted_caller(extensions: &Extensions) -> Option<&Arc<Caller>> {
    caller_of(extensions).filter(|caller| !caller.user.may(Right::Admin))
}

/// The state of [`admit_page`].
#[derive(Clone)]
pub struct PageAccess {
    /// The users and their roles.
    pub security: Arc<Security>,
    /// The rule for the page with this path.
    pub rule: fn(&str) -> Rule,
}

/// Checks a request to the HTTP port.
pub async fn admit_page(
    State(access): State<PageAccess>,
    mut request: axum::extract::Request,
    next: Next,
) -> axum::response::Response {
    let rule = (access.rule)(request.uri().path());
    let caller = match admit_to_page(&access.security, rule, &request) {
        Ok(Some(caller)) => caller,
        Ok(None) => return next.run(request).await,
        Err(Denied::NotAllowed(why)) => return (StatusCode::FORBIDDEN, format!("{why}\n")).into_response(),
        Err(denied @ (Denied::NotAuthenticated(_) | Denied::RolesChanged)) => {
            let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
            return (StatusCode::UNAUTHORIZED, challenge, format!("{denied}\n")).into_response();
        }
    };
    let audited = AuditedCall::begin(&caller, rule, request.uri().path());
    request.extensions_mut().insert(caller.clone());
    let response = next.run(request).await;
    if let Some(audited) = audited {
        audited.end(response.status().to_string());
    }
    if rule.is_endless { guard_response(response.map(Body::new), caller).into_response() } else { response }
}

/// The pages of administrators show keys, so they also need what the client port needs.
fn admit_to_page<B>(
    security: &Arc<Security>,
    rule: Rule,
    request: &Request<B>,
) -> Result<Option<Arc<Caller>>, Denied> {
    let caller = admit(security, rule, request)?;
    if matches!(rule.audience, Audience::Admins | Audience::AdminTools) {
        let admitted = security.admit_to_data(link_of(request), request.uri().path());
        admitted.map_err(|reason| Denied::NotAuthenticated(reason.to_owned()))?;
    }
    Ok(caller)
}

/// An administrative call in progress. It is logged when this is dropped, so a client can't hide it by hanging up.
pub struct AuditedCall {
    caller: Arc<Caller>,
    path: String,
    is_repetitive: bool,
    result: String,
}

impl AuditedCall {
    /// Returns `None` if the call isn't administrative.
    pub fn begin(caller: &Arc<Caller>, rule: Rule, path: &str) -> Option<AuditedCall> {
        let is_repetitive = match rule.audience {
            Audience::Public | Audience::Users | Audience::Monitors => return None,
            Audience::Admins => false,
            Audience::AdminTools => true,
        };
        Some(AuditedCall {
            caller: caller.clone(),
            path: path.to_owned(),
            is_repetitive,
            result: "Cancelled".into(),
        })
    }

    /// Logs the call with its result.
    pub fn end(mut self, result: String) {
        self.result = result;
    }
}

impl Drop for AuditedCall {
    fn drop(&mut self) {
        self.caller.record(&self.path, &self.result, self.is_repetitive);
    }
}

/// Adds the caller to a request. No further part of the request arrives after its rights have changed, even if the
/// client never reads the response.
pub fn guard_request(mut request: Request<Body>, caller: &Arc<Caller>) -> Request<Body> {
    request.extensions_mut().insert(caller.clone());
    request.map(|body| Body::new(GuardedRequest { body, caller: caller.clone() }))
}

/// Ends a response when the caller's rights change.
pub fn guard_response(response: Response<Body>, caller: Arc<Caller>) -> Response<Body> {
    response.map(|body| Body::new(GuardedResponse { body, revoked: Box::pin(caller.revoked()) }))
}

type Polled = Poll<Option<Result<Frame<Bytes>, Status>>>;

struct GuardedRequest {
    body: Body,
    caller: Arc<Caller>,
}

impl HttpBody for GuardedRequest {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        self.caller.check_current().map_err(status_denied)?;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

struct GuardedResponse {
    body: Body,
    revoked: Pin<Box<dyn Future<Output = Denied> + Send>>,
}

impl HttpBody for GuardedResponse {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let Poll::Ready(denied) = self.revoked.as_mut().poll(cx) else {
            return Pin::new(&mut self.body).poll_frame(cx);
        };
        *self = GuardedResponse { body: Body::empty(), revoked: Box::pin(std::future::pending()) };
        let mut trailers = HeaderMap::new();
        // The unanswered calls of a stream may have been executed.
        unsure(status_denied(denied), false).add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
