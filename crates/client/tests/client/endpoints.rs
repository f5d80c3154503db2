//! Tests of a client's start: its endpoints must lead to one cluster, and a dead one delays it only briefly.

use std::sync::Arc;
use std::time::Duration;

use client::{Channel, Client, ClientOptions, Dial, Dialer, ErrorKind, Timeouts};
use fakecluster::Fake;
use tokio::time::{Instant, sleep};
use tonic::codegen::{BoxFuture, StdError};
use wire::v1::MirrorRole;

use crate::watch_nodes::WatchNodes;

/// The endpoint of a second cluster.
const STRANGER: &str = "stranger:1";

/// Connects to the first cluster after `own_delay`, and to the second one at [`STRANGER`] after `delay`.
struct TwoClusters {
    dialers: [Dialer; 2],
    own_delay: Duration,
    delay: Duration,
}

impl Dial for TwoClusters {
    fn dial(&self, address: &str, timeouts: Timeouts) -> BoxFuture<Channel, StdError> {
        let (dialer, delay, address) = match address {
            STRANGER => (self.dialers[1].clone(), self.delay, "node-1:1".to_owned()),
            _ if self.own_delay.is_zero() => return self.dialers[0].0.dial(address, timeouts),
            _ => (self.dialers[0].clone(), self.own_delay, address.to_owned()),
        };
        Box::pin(async move {
            sleep(delay).await;
            dialer.0.dial(&address, timeouts).await
        })
    }
}

fn with_stranger(own: &Fake, delay: Duration) -> (ClientOptions, WatchNodes) {
    let stranger = WatchNodes::answering([]);
    stranger.edit_hello(|hello| hello.cluster = vec![8; 16].into());
    let mut options = own.options();
    let dialers = [options.access.dialer.unwrap(), stranger.options().access.dialer.unwrap()];
    options.access.dialer = Some(Dialer(Arc::new(TwoClusters { dialers, own_delay: Duration::ZERO, delay })));
    options.endpoints.push(STRANGER.to_owned());
    (options, stranger)
}

#[tokio::test(start_paused = true)]
async fn endpoints_of_unrelated_clusters_are_refused_in_any_order() {
    let own = Fake::in_memory(1);
    for (delay_ms, rotation) in [(0, 0), (0, 1), (100, 0), (100, 1)] {
        let (mut options, _stranger) = with_stranger(&own, Duration::from_millis(delay_ms));
        options.endpoints.rotate_right(rotation);
        let error = Client::connect(options).await.err().unwrap();
        assert!(error.is_another_cluster(), "{error}");
        assert!(error.message.contains(STRANGER) && error.message.contains("node-"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_role_does_not_keep_a_client_from_the_primary() {
    for is_primary_late in [false, true] {
        let [primary, unsure] = [(); 2].map(|()| WatchNodes::answering([]));
        primary.edit_hello(|hello| {
            hello.mirror =
                Some(MirrorRole { pair: hello.cluster.clone(), timeline: 0, term: 1, primary: true });
        });
        unsure.edit_hello(|hello| {
            hello.cluster = vec![8; 16].into();
            hello.routing.iter_mut().flat_map(|it| &mut it.groups).for_each(|group| group.leader = 0);
        });
        let mut options = primary.options();
        let dialers = [options.access.dialer.unwrap(), unsure.options().access.dialer.unwrap()];
        let [delay, own_delay] = if is_primary_late { [0, 10] } else { [10, 0] }.map(Duration::from_millis);
        options.access.dialer = Some(Dialer(Arc::new(TwoClusters { dialers, own_delay, delay })));
        options.endpoints.push(STRANGER.to_owned());
        let client = Client::connect(options).await.unwrap();
        client.put(b"k", b"v").await.unwrap();
        (1..=3).for_each(|node| primary.fake.kill(node));
        assert!(!client.put(b"k", b"v").await.unwrap_err().is_another_cluster());
        assert!(unsure.fake.writes().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_stranger_gets_no_call() {
    let own = Fake::in_memory(1);
    let (options, stranger) = with_stranger(&own, Duration::from_millis(400));
    let client = Client::connect(options).await.unwrap();
    client.put(b"k", b"v").await.unwrap();
    (1..=3).for_each(|node| own.kill(node));
    assert!(client.put(b"k", b"v").await.unwrap_err().is_another_cluster());
    assert!(client.shardmaster().join(7, &[1], false).await.unwrap_err().is_another_cluster());
    let watch = client.watch(client::WatchedKeys::Key(b"k".to_vec()), client::WatchOptions::default()).await;
    assert!(watch.err().unwrap().is_another_cluster());
    assert!(stranger.fake.writes().is_empty());
    assert!(stranger.calls().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_dead_endpoint_delays_the_start_only_briefly() {
    let start = async |options| {
        let began = Instant::now();
        Client::connect(options).await.unwrap();
        began.elapsed().as_millis()
    };
    let own = Fake::in_memory(1);
    let (with_silent_stranger, _stranger) = with_stranger(&own, Duration::from_secs(3600));
    assert!(start(with_silent_stranger).await < 160);
    own.kill(1);
    assert!(start(own.options()).await < 5, "a refused connection needs no wait");
    own.pause(2);
    assert!(start(own.options()).await < 40, "a silent member gets less time");
}

#[tokio::test(start_paused = true)]
async fn https_without_tls_is_refused() {
    let options =
        ClientOptions { endpoints: vec!["https://node-1:1".to_owned()], ..Fake::in_memory(1).options() };
    let admin = client::admin(&options.endpoints[0], options.timeout, &options.access).await;
    assert_eq!(admin.err().unwrap().kind, ErrorKind::Invalid);
    assert_eq!(Client::connect(options).await.err().unwrap().kind, ErrorKind::Invalid);
}
