//! The nodes of the fake cluster, and the two ways to reach them: in memory, so that a test can pause the
//! clock, and over sockets, for other threads and processes.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service as _, StdError, http};
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};
use wire::channel::{Carry, Channel, Dial, Timeouts};
use wire::v1;
use wire::v1::admin_server::AdminServer;
use wire::v1::client_server::{Client, ClientServer};
use wire::v1::shardmaster_server::ShardmasterServer;

use super::World;
use super::admin::Tables;
use super::master::Service as Shardmaster;

/// How long a connection takes, and how long a frame of calls is on its way.
const HOP: Duration = Duration::from_millis(1);

/// The state of a node.
#[derive(Default)]
pub(crate) struct Node {
    pub(crate) is_down: AtomicBool,
    pub(crate) paused: watch::Sender<bool>,
    /// Its listener and its streams.
    pub(crate) tasks: Mutex<JoinSet<()>>,
}

/// The services of a node.
fn services(id: u32, world: &Arc<World>) -> Routes {
    let streams = ClientServer::new(Streams { id, world: world.clone() })
        .max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
        .max_encoding_message_size(wire::MESSAGE_BYTES_MAX);
    Routes::new(streams)
        .add_service(AdminServer::new(Tables { node: id, world: world.clone() }))
        .add_service(ShardmasterServer::new(Shardmaster { world: world.clone() }))
}

/// Serves all nodes on these sockets.
pub(crate) fn listen(world: &Arc<World>, listeners: Vec<TcpListener>) -> Runtime {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    for (id, listener) in (1..).zip(listeners) {
        listener.set_nonblocking(true).unwrap();
        let services = services(id, world);
        let serve = async move {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
            Server::builder().add_routes(services).serve_with_incoming(incoming).await.unwrap();
        };
        world.node(id).tasks.lock().spawn_on(serve, runtime.handle());
    }
    runtime
}

/// Connects clients in the same runtime without sockets.
pub(crate) struct Memory(pub(crate) Arc<World>);

impl Dial for Memory {
    fn dial(&self, address: &str, _: Timeouts) -> BoxFuture<Channel, StdError> {
        let found = (1..).zip(&self.0.addresses).find(|(_, known)| *known == address);
        let up = found.filter(|(id, _)| !self.0.node(*id).is_down.load(Ordering::Relaxed));
        let channel = up.map(|(id, _)| Channel::instead(Arc::new(Direct(services(id, &self.0)))));
        Box::pin(async move {
            sleep(HOP).await;
            channel.ok_or_else(|| "connection refused".into())
        })
    }
}

struct Direct(Routes);

impl Carry for Direct {
    fn carry(&self, request: http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError> {
        let mut services = self.0.clone();
        Box::pin(async move { Ok(services.call(request).await?) })
    }
}

struct Streams {
    id: u32,
    world: Arc<World>,
}

type Frames = UnboundedReceiverStream<Result<v1::ServerFrame, Status>>;

#[tonic::async_trait]
impl Client for Streams {
    type ConnectStream = Frames;

    async fn connect(
        &self,
        request: Request<Streaming<v1::ClientFrame>>,
    ) -> Result<Response<Frames>, Status> {
        if request.metadata().contains_key(wire::relay::NODE_KEY) {
            return Err(Status::unavailable("the fake cluster relays no calls"));
        }
        let (answers, stream) = unbounded_channel();
        let (arrived, mut frames) = unbounded_channel();
        let id = self.id;
        let world = self.world.clone();
        let mut incoming = request.into_inner();
        let node = self.world.node(id);
        let mut paused = node.paused.subscribe();
        let mut tasks = node.tasks.lock();
        world.streams.fetch_add(1, Ordering::Relaxed);
        // The connection to a paused node still takes frames.
        tasks.spawn(async move {
            while let Ok(Some(frame)) = incoming.message().await {
                let _sent = arrived.send((Instant::now() + HOP, frame));
            }
        });
        tasks.spawn(async move {
            drop(paused.wait_for(|paused| !paused).await);
            let hello = Some(world.hello(id));
            let log_time = world.log_time.load(Ordering::Relaxed);
            let _sent = answers.send(Ok(v1::ServerFrame {
                hello,
                log_time,
                other_calls: Some(0),
                ..v1::ServerFrame::default()
            }));
            while let Some((due, frame)) = frames.recv().await {
                sleep_until(due).await;
                drop(paused.wait_for(|paused| !paused).await);
                world.frames.fetch_add(1, Ordering::Relaxed);
                if world.frame(id, frame, &answers).is_break() {
                    return;
                }
            }
        });
        Ok(Response::new(UnboundedReceiverStream::new(stream)))
    }
}
