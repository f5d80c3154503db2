//! Links over silent, long and thin paths, in virtual time.

use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;

use paxos::ids::NodeId;
use runtime::hosting::Peer;
use runtime::options::Bounds;
use simulated::WorldOptions;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use tonic::service::Routes;
use wire::channel::{Channel, Timeouts};

use crate::cluster::{Cluster, GROUP};

const SECOND: Duration = Duration::from_secs(1);

/// A second path to the peer port of a node.
#[derive(Clone)]
struct Proxy(Channel);

impl NamedService for Proxy {
    const NAME: &'static str = wire::v1::peer_server::SERVICE_NAME;
}

impl Service<http::Request<Body>> for Proxy {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let response = self.0.clone().send(request);
        Box::pin(async { Ok(response.await.unwrap_or_else(|error| Status::from_error(error).into_http())) })
    }
}

/// The stream stays open, as TCP's does when its packets are dropped.
#[tokio::test]
async fn a_silent_stream_is_replaced_within_a_second() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    cluster.settle().await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    let machine = cluster.world().machine(9).boot();
    let machine = machine.platform().unwrap();
    let proxy = Proxy(machine.dial_lazily(&cluster.nodes[follower as usize - 1].peer, Timeouts::default()));
    let address = "10.0.0.9:7002".to_string();
    let _port = machine.listen(&address, Routes::new(proxy)).unwrap();
    let (node, incarnation) = cluster.handle(follower).identity();
    cluster.handle(leader).set_peers(vec![Peer { node, incarnation, address: address.clone() }]);
    sleep(SECOND).await;

    cluster.world().clog(leader, follower, true);
    let began = Instant::now();
    cluster.write(2, 10).await;
    let applied_end = async |id| cluster.replica(id, GROUP).await.unwrap().applied_end;
    let written_end = applied_end(leader).await;
    cluster.until("the follower has the write", async || applied_end(follower).await >= written_end).await;
    assert!(began.elapsed() < SECOND * 5 / 4, "{:?}", began.elapsed());
    assert_eq!(cluster.handle(leader).address_of(NodeId(follower)), Some(address));
    cluster.finish().await;
}

#[tokio::test]
async fn nodes_that_are_seconds_apart_connect_and_keep_their_links() {
    let options = WorldOptions { delay: (SECOND, SECOND), ..WorldOptions::new(1) };
    let cluster = Cluster::simulated_with(options, Bounds::default()).await;
    let is_connected = async || {
        let statuses = cluster.statuses().await;
        statuses.iter().flat_map(|status| &status.peers).all(|(_, is_connected)| *is_connected)
    };
    cluster.until("all links", is_connected).await;
    sleep(10 * SECOND).await;
    let calls = cluster.world().traffic().calls;
    sleep(30 * SECOND).await;
    assert_eq!(cluster.world().traffic().calls, calls, "no stream is opened again");
    cluster.handle(1).connect(NodeId(2)).await.unwrap();
    cluster.finish().await;
}

/// A replica that needs a state goes on to the next peer only then.
#[tokio::test]
async fn a_call_to_a_near_but_silent_peer_fails_soon() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    sleep(SECOND).await;
    cluster.world().clog(1, 2, true);
    let began = Instant::now();
    assert!(cluster.handle(1).connect(NodeId(2)).await.is_err());
    assert!(began.elapsed() < SECOND / 2, "{:?}", began.elapsed());
    cluster.finish().await;
}

#[tokio::test]
async fn a_large_entry_crosses_a_thin_link_once() {
    let cluster = Cluster::simulated(Bounds::default()).await;
    cluster.write(1, 10).await;
    cluster.settle().await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    cluster.world().set_bandwidth(leader, follower, Some(32 << 10));
    let calls = cluster.world().traffic().calls;
    cluster.write(2, 48 << 10).await;
    cluster.settle().await;
    assert_eq!(cluster.world().traffic().calls, calls, "no stream is opened again");
    cluster.finish().await;
}
