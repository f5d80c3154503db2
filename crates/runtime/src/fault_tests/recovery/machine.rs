//! The platform of the node, on a simulated disk. Its clock, threads and tasks advance only on command.
//!
//! Its connections carry only snapshots. All other messages pass through `group`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use paxos::ids::{Generation, GroupId, MonotonicTime, NodeId};
use paxos::rsm::formats::Formats;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, StdError, http};
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};
use wire::channel::{Carry, Channel, Dial, Timeouts};
use wire::v1;
use wire::v1::peer_server::{Peer, PeerServer};

use super::group::Groups;
use crate::env::{Env, Listening, Platform, Task};
use crate::fs::Fs;
use crate::fs::sim::SimFs;
use crate::peers::snapshot::send_state;

type Work = Box<dyn FnOnce() + Send>;

/// Clones refer to the same machine.
#[derive(Clone)]
pub(super) struct Machine {
    pub(super) fs: SimFs,
    groups: Arc<Groups>,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    now_us: AtomicU64,
    seed: AtomicU64,
    tasks: Mutex<Vec<Task>>,
    works: Mutex<Vec<Work>>,
}

impl Machine {
    pub(super) fn new(seed: u64, groups: Arc<Groups>) -> Machine {
        Machine {
            fs: SimFs::new(seed),
            groups,
            state: Arc::new(State { seed: seed.into(), ..State::default() }),
        }
    }

    pub(super) fn env(&self) -> Env {
        Env::on(Arc::new(self.clone())).watched(self.groups.clone())
    }

    pub(super) fn advance_clock(&self, us: u64) {
        self.state.now_us.fetch_add(us, Ordering::Relaxed);
    }

    pub(super) fn poll_tasks(&self) {
        let context = &mut Context::from_waker(Waker::noop());
        self.state.tasks.lock().retain_mut(|task| task.as_mut().poll(context).is_pending());
    }

    pub(super) fn drop_tasks(&self) {
        self.state.tasks.lock().clear();
    }

    pub(super) fn take_works(&self) -> Vec<Work> {
        std::mem::take(&mut *self.state.works.lock())
    }
}

impl Platform for Machine {
    fn now(&self) -> MonotonicTime {
        MonotonicTime(self.state.now_us.load(Ordering::Relaxed))
    }

    fn until(&self, us: u64) -> Duration {
        Duration::from_micros(us)
    }

    fn unix_ms(&self) -> u64 {
        0
    }

    fn spawn(&self, task: Task) {
        self.state.tasks.lock().push(task);
    }

    fn work(&self, _: &str, work: Work) {
        self.state.works.lock().push(work);
    }

    fn random_seed(&self) -> u64 {
        // The log mixes the number of a segment into the low bits.
        self.state.seed.fetch_add(1 << 32, Ordering::Relaxed)
    }

    fn fs(&self) -> Arc<dyn Fs> {
        Arc::new(self.fs.clone())
    }

    fn sync_pause(&self) -> Task {
        Box::pin(tokio::task::yield_now())
    }

    fn listen(&self, _: &str, _: Routes) -> Result<Listening, String> {
        Ok(Listening::new(()))
    }

    fn dial_lazily(&self, address: &str, _: Timeouts) -> Channel {
        let peer = NodeId(address.parse().expect("the address of a peer is its number"));
        Channel::instead(Arc::new(Supplier { peer, machine: self.clone() }))
    }

    /// The run notices the failed log after the event.
    fn end(&self, _: &str) {}
}

impl Dial for Machine {
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError> {
        Box::pin(std::future::ready(Ok(self.dial_lazily(address, timeouts))))
    }
}

/// The port of a peer.
#[derive(Clone)]
struct Supplier {
    peer: NodeId,
    machine: Machine,
}

impl Carry for Supplier {
    fn carry(&self, request: http::Request<Body>) -> BoxFuture<http::Response<Body>, StdError> {
        let response = PeerServer::new(self.clone()).call(request);
        Box::pin(async move { Ok(response.await?) })
    }
}

#[tonic::async_trait]
impl Peer for Supplier {
    type ConnectStream = ReceiverStream<Result<v1::PeerHello, Status>>;
    type SnapshotStream = ReceiverStream<Result<v1::SnapshotChunk, Status>>;

    async fn connect(
        &self,
        _: Request<Streaming<v1::PeerFrame>>,
    ) -> Result<Response<Self::ConnectStream>, Status> {
        unreachable!("the tasks of all links were dropped after the start")
    }

    async fn identify(&self, _: Request<v1::IdentifyRequest>) -> Result<Response<v1::PeerHello>, Status> {
        let formats = Formats::NEWEST.0.into();
        Ok(Response::new(v1::PeerHello { node: self.peer.0, formats, ..v1::PeerHello::default() }))
    }

    async fn snapshot(
        &self,
        request: Request<v1::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let request = request.into_inner();
        let chunks = {
            let group = self.machine.groups.get((GroupId(request.group), Generation(request.generation)));
            let end = group.peers[&self.peer].applied_end();
            if end.0 < request.at_least {
                return Err(Status::unavailable("this peer lags"));
            }
            send_state(&self.machine.env(), group.chosen.state(end).clone(), end)
        };
        // The snapshot may be outdated when it arrives.
        tokio::task::yield_now().await;
        Ok(Response::new(ReceiverStream::new(chunks)))
    }
}
