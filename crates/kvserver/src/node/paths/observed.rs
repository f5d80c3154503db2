//! A body whose frames a function sees on their way.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use tonic::Status;
use tonic::body::Body;

/// The result of polling a body.
pub(super) type Polled = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// Passes each result of `body` through `observer`, which is dropped with the body.
pub(super) fn observe(
    body: Body,
    observer: impl FnMut(Polled, &mut Context<'_>) -> Polled + Send + Unpin + 'static,
) -> Body {
    Body::new(Observed { body, observer })
}

struct Observed<F> {
    body: Body,
    observer: F,
}

impl<F: FnMut(Polled, &mut Context<'_>) -> Polled + Unpin> HttpBody for Observed<F> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        (self.observer)(polled, context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
