//! A call over the simulated network. The request is passed to the routes of the listener, and the response
//! is sent back, each over its own pipe.
//!
//! There are no sockets and no HTTP/2. A handler runs on the machine that serves the call, and ends when that
//! machine crashes. If the caller goes away, the handler ends, as after a stream reset.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http_body::Body as _;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, StdError, http};
use wire::channel::{Carry, Channel, Dial, Timeouts};

use crate::links::Endpoint;
use crate::net::{Listener, Net};
use crate::pipe::{Item, Pipe, Reader};

/// Connects to machines from outside the simulated ones, as clients do.
#[derive(Clone)]
pub struct Outside {
    pub(crate) net: Arc<Net>,
    pub(crate) machine: u32,
}

impl Dial for Outside {
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError> {
        let place = Endpoint { machine: self.machine, life: None };
        Box::pin(dial(self.net.clone(), place, address.to_string(), timeouts))
    }
}

/// Connects `place` to the current listener at `address`. The channel is never used for a later listener at
/// the same address.
pub(crate) async fn dial(
    net: Arc<Net>,
    place: Endpoint,
    address: String,
    timeouts: Timeouts,
) -> Result<Channel, StdError> {
    let to = Some(connect(&net, &place, &address, timeouts.connect).await?.number);
    Ok(Channel::instead(Arc::new(Connection { net, place, address, to, timeouts })))
}

/// A channel that connects separately for each call.
pub(crate) fn dial_lazily(net: Arc<Net>, place: Endpoint, address: String, timeouts: Timeouts) -> Channel {
    Channel::instead(Arc::new(Connection { net, place, address, to: None, timeouts }))
}

/// Runs `work` with a timeout. The error after a timeout contains `what`.
async fn with_timeout<T>(
    waits: Option<Duration>,
    what: impl FnOnce() -> String,
    work: impl Future<Output = Result<T, StdError>>,
) -> Result<T, StdError> {
    let Some(waits) = waits else { return work.await };
    timeout(waits, work).await.unwrap_or_else(|_| Err(format!("{} within {waits:?}", what()).into()))
}

/// Returns the listener at `address` after one round trip.
async fn connect(
    net: &Net,
    place: &Endpoint,
    address: &str,
    waits: Option<Duration>,
) -> Result<Listener, StdError> {
    let attempt = async {
        let Some(found) = net.listener(address) else {
            // A refusal takes one round trip, too.
            tokio::time::sleep(2 * net.links.delay(place.machine, place.machine)).await;
            return Err(format!("connection to {address} refused").into());
        };
        let me = place.machine;
        let there = found.place.machine;
        if net.links.is_cut(me, there) || net.links.is_cut(there, me) {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(net.links.delay(me, there) + net.links.delay(there, me)).await;
        net.links.unclogged(me, there).await;
        net.links.unclogged(there, me).await;
        match net.listener(address) {
            Some(listener) if listener.number == found.number => Ok(listener),
            Some(_) | None => Err(format!("connection to {address} reset").into()),
        }
    };
    with_timeout(waits, || format!("no connection to {address}"), attempt).await
}

/// The simulated connection of a channel.
struct Connection {
    net: Arc<Net>,
    place: Endpoint,
    address: String,
    /// The listener that the connection was made to. `None` if the channel connects for each call.
    to: Option<u64>,
    timeouts: Timeouts,
}

impl Carry for Connection {
    fn carry(&self, request: http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError> {
        let Connection { net, place, address, to, timeouts } = self;
        let call = call(net.clone(), place.clone(), address.clone(), *to, timeouts.connect, request);
        Box::pin(with_timeout(timeouts.call, || "no answer".to_string(), call))
    }
}

async fn call(
    net: Arc<Net>,
    place: Endpoint,
    address: String,
    to: Option<u64>,
    waits: Option<Duration>,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, StdError> {
    let listener = match to {
        None => connect(&net, &place, &address, waits).await?,
        Some(number) => {
            let found = net.listener(&address).filter(|listener| listener.number == number);
            found.ok_or_else(|| format!("the connection to {address} is gone"))?
        }
    };
    let there = listener.place.clone();
    if place.is_over() {
        return Err("the machine is down".into());
    }
    if net.links.is_cut(place.machine, there.machine) || net.links.is_cut(there.machine, place.machine) {
        return Err(format!("the connection to {address} is gone").into());
    }
    net.links.count(|traffic| traffic.calls += 1);
    let up = net.pipes.open(place.clone(), there.clone());
    let down = net.pipes.open(there.clone(), place.clone());
    let (parts, body) = request.into_parts();
    let request = Reader::new(up.clone(), None);
    let mut response = Reader::new(down.clone(), Some(up.clone()));
    up.send(Item::Request);
    there.spawn(serve(listener, parts, request, down));
    let mut pump = Pump { body, pipe: up, is_over: false };
    let head = poll_fn(|context| {
        let _is_over = pump.poll(context);
        response.poll_item(context)
    });
    match head.await {
        Some(Ok(Item::Head(parts))) => {
            if !pump.is_over {
                place.spawn(poll_fn(move |context| pump.poll(context)));
            }
            Ok(http::Response::from_parts(*parts, Body::new(response)))
        }
        Some(Ok(Item::Request | Item::Frame(_))) | None => Err("the call ended without an answer".into()),
        Some(Err(error)) => Err(error),
    }
}

/// Sends a body until it ends, or until the reader is gone.
struct Pump {
    body: Body,
    pipe: Arc<Pipe>,
    is_over: bool,
}

impl Pump {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while !self.is_over {
            match self.pipe.poll_room(context) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(false) => self.is_over = true,
                Poll::Ready(true) => match Pin::new(&mut self.body).poll_frame(context) {
                    Poll::Ready(Some(Ok(frame))) => self.pipe.send(Item::Frame(frame)),
                    Poll::Ready(Some(Err(_))) => {
                        self.pipe.sever(|count| count);
                        self.is_over = true;
                    }
                    Poll::Ready(None) => {
                        self.pipe.end();
                        self.is_over = true;
                    }
                    Poll::Pending => {
                        // Registers the waker for the case that the reader goes away.
                        let _unread = self.pipe.poll_unread(context);
                        return Poll::Pending;
                    }
                },
            }
        }
        Poll::Ready(())
    }
}

/// Runs the handler of a call on the machine that serves it.
async fn serve(listener: Listener, parts: http::request::Parts, mut request: Reader, down: Arc<Pipe>) {
    match poll_fn(|context| request.poll_item(context)).await {
        Some(Ok(Item::Request)) => {}
        Some(_) | None => return,
    }
    let mut routes = listener.routes;
    let request = http::Request::from_parts(parts, Body::new(request));
    let mut handler = Box::pin(Service::call(&mut routes, request));
    let handled = poll_fn(|context| {
        if let Poll::Ready(response) = handler.as_mut().poll(context) {
            return Poll::Ready(Some(response));
        }
        // Stops if the caller is gone.
        down.poll_unread(context).map(|()| None)
    });
    let Some(Ok(response)) = handled.await else { return };
    let (parts, body) = response.into_parts();
    down.send(Item::Head(Box::new(parts)));
    let mut pump = Pump { body: Body::new(body), pipe: down, is_over: false };
    poll_fn(|context| pump.poll(context)).await;
}
