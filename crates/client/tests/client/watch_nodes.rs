//! Nodes for tests of watches. The fake cluster has no watches, so a script answers these calls.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::time::Duration;

use client::{Carry, Channel, Client, ClientOptions, Dial, Dialer, ShardId, Timeouts};
use fakecluster::{Fake, SHARDS};
use parking_lot::Mutex;
use tokio_stream::StreamExt;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, BoxStream, StdError, http};
use tonic::server::{Grpc, ServerStreamingService, StreamingService};
use tonic::{Request, Response, Status, Streaming};
use types::watch::cursor::Cursor;
use wire::codec::PlainCodec;
use wire::v1;
use wire::v1::client_client::ClientClient;

/// The timeout of the clients.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The responses to a watch, or its refusal.
pub(crate) type Answer = Result<BoxStream<v1::WatchResponse>, Status>;

/// A fake cluster whose nodes accept watches.
pub(crate) struct WatchNodes {
    pub(crate) fake: Fake,
    state: Arc<Mutex<State>>,
}

/// A watch that a node has received.
#[derive(Clone, Debug)]
pub(crate) struct WatchCall {
    pub(crate) address: String,
    /// Each connection has another number.
    pub(crate) connection: usize,
    pub(crate) request: v1::WatchRequest,
}

struct State {
    script: Box<dyn FnMut(&v1::WatchRequest) -> Answer + Send>,
    calls: Vec<WatchCall>,
    connections: usize,
    transport_error: Option<&'static str>,
    edit_hello: fn(&mut v1::Hello),
}

impl WatchNodes {
    /// Starts nodes that answer each watch with the result of `script`.
    pub(crate) fn new(script: impl FnMut(&v1::WatchRequest) -> Answer + Send + 'static) -> WatchNodes {
        let state = State {
            script: Box::new(script),
            calls: Vec::new(),
            connections: 0,
            transport_error: None,
            edit_hello: |_| {},
        };
        WatchNodes { fake: Fake::in_memory(1), state: Arc::new(Mutex::new(state)) }
    }

    /// Starts nodes that give these answers to the first watches. Later watches get no events.
    pub(crate) fn answering(answers: impl IntoIterator<Item = Answer>) -> WatchNodes {
        let mut answers = Vec::from_iter(answers).into_iter();
        WatchNodes::new(move |_| answers.next().unwrap_or_else(idle))
    }

    pub(crate) fn options(&self) -> ClientOptions {
        let mut options = ClientOptions { timeout: TIMEOUT, ..self.fake.options() };
        let dialer = ScriptDialer { fake: options.access.dialer.unwrap(), state: self.state.clone() };
        options.access.dialer = Some(Dialer(Arc::new(dialer)));
        options
    }

    pub(crate) async fn client(&self) -> Client {
        Client::connect(self.options()).await.unwrap()
    }

    pub(crate) fn calls(&self) -> Vec<WatchCall> {
        self.state.lock().calls.clone()
    }

    /// Makes the connection of each later watch fail with this text.
    pub(crate) fn fail_transport(&self, error: &'static str) {
        self.state.lock().transport_error = Some(error);
    }

    /// Changes the first frame of each later stream of calls.
    pub(crate) fn edit_hello(&self, edit: fn(&mut v1::Hello)) {
        self.state.lock().edit_hello = edit;
    }
}

/// Accepts a watch, and sends no events.
pub(crate) fn idle() -> Answer {
    send(response(&[], cursor_at(1)))
}

/// Accepts a watch, and sends one response.
pub(crate) fn send(response: v1::WatchResponse) -> Answer {
    Ok(Box::pin(tokio_stream::once(Ok(response)).chain(tokio_stream::pending())))
}

/// A cursor of the fake cluster with all shards at one version.
pub(crate) fn cursor_at(version: u64) -> Vec<u8> {
    Cursor::new(u128::from_be_bytes([7; 16]), (0..SHARDS).map(|shard| (ShardId(shard), version)).collect())
        .encode()
}

pub(crate) fn response(events: &[v1::WatchEvent], cursor: Vec<u8>) -> v1::WatchResponse {
    v1::WatchResponse { events: events.to_vec(), cursor: cursor.into(), ..v1::WatchResponse::default() }
}

struct ScriptDialer {
    fake: Dialer,
    state: Arc<Mutex<State>>,
}

impl Dial for ScriptDialer {
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError> {
        let dialing = self.fake.0.dial(address, timeouts);
        let address = address.to_string();
        let state = self.state.clone();
        state.lock().connections += 1;
        let number = state.lock().connections;
        Box::pin(async move {
            let fake = dialing.await?;
            Ok(Channel::instead(Arc::new(Connection { fake, address, number, state })))
        })
    }
}

/// Gives watches to the script, and all other calls to the fake cluster.
#[derive(Clone)]
struct Connection {
    fake: Channel,
    address: String,
    number: usize,
    state: Arc<Mutex<State>>,
}

impl Carry for Connection {
    fn carry(&self, request: http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError> {
        let node = self.clone();
        let transport_error = self.state.lock().transport_error;
        Box::pin(async move {
            match (request.uri().path(), transport_error) {
                ("/synod.v1.Kv/Watch", Some(error)) => Err(error.into()),
                ("/synod.v1.Kv/Watch", None) => {
                    Ok(Grpc::new(PlainCodec::default()).server_streaming(node, request).await)
                }
                ("/synod.v1.Client/Connect", _) => {
                    Ok(Grpc::new(PlainCodec::default()).streaming(node, request).await)
                }
                _ => node.fake.send(request).await,
            }
        })
    }
}

impl ServerStreamingService<v1::WatchRequest> for Connection {
    type Response = v1::WatchResponse;
    type ResponseStream = BoxStream<v1::WatchResponse>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<v1::WatchRequest>) -> Self::Future {
        let request = request.into_inner();
        let mut state = self.state.lock();
        let answer = (state.script)(&request);
        state.calls.push(WatchCall { address: self.address.clone(), connection: self.number, request });
        ready(answer.map(Response::new))
    }
}

impl StreamingService<v1::ClientFrame> for Connection {
    type Response = v1::ServerFrame;
    type ResponseStream = BoxStream<v1::ServerFrame>;
    type Future = BoxFuture<Response<Self::ResponseStream>, Status>;

    fn call(&mut self, request: Request<Streaming<v1::ClientFrame>>) -> Self::Future {
        let mut fake = ClientClient::new(self.fake.clone());
        let edit_hello = self.state.lock().edit_hello;
        let edit = move |mut frame: v1::ServerFrame| {
            if let Some(hello) = &mut frame.hello {
                edit_hello(hello);
            }
            frame
        };
        Box::pin(async move {
            let frames = fake.connect(request.into_inner().map_while(Result::ok)).await?.into_inner();
            let edited: Self::ResponseStream = Box::pin(frames.map(move |frame| frame.map(edit)));
            Ok(Response::new(edited))
        })
    }
}
