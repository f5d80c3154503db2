//! Adds behaviour to all calls of a gRPC service.

use std::convert::Infallible;
use std::task::{Context, Poll};

use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;

/// The pending response of a gRPC service.
pub type ResponseFuture = BoxFuture<Response<Body>, Infallible>;

/// A gRPC service, as tonic generates it.
pub trait GrpcService:
    Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = ResponseFuture>
    + NamedService
    + Clone
    + Send
    + Sync
    + 'static
{
}

impl<S> GrpcService for S where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = ResponseFuture>
        + NamedService
        + Clone
        + Send
        + Sync
        + 'static
{
}

/// Handles the calls of a service in its place.
pub trait Middleware: Sized {
    /// Answers a call, usually by passing it to `service`.
    fn call(&self, service: &mut impl GrpcService, request: Request<Body>) -> ResponseFuture;

    /// Returns a service whose calls go through this middleware.
    fn around<S>(self, service: S) -> Wrapped<Self, S> {
        Wrapped { middleware: self, service }
    }
}

/// A service with a middleware. It keeps the name of the service.
#[derive(Clone)]
pub struct Wrapped<M, S> {
    middleware: M,
    service: S,
}

impl<M, S: NamedService> NamedService for Wrapped<M, S> {
    const NAME: &'static str = S::NAME;
}

impl<M: Middleware, S: GrpcService> Service<Request<Body>> for Wrapped<M, S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        self.middleware.call(&mut self.service, request)
    }
}
