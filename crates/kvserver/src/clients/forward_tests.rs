//! Counts the messages in which a follower forwards unary calls, and tests that each call keeps its own outcome.
//! Also tests that forwarding doesn't bypass the rate limit of large answers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use kvstore::command::{Op, Reply, Request as Write};
use kvstore::machine::{self, Machine};
use kvstore::query::{Answer, Query, RangeAnswer};
use paxos::codec;
use runtime::api::{Call, CallResult};
use tonic::Request;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use wire::v1;
use wire::v1::groups_server::GroupsServer;
use wire::v1::kv_server::Kv;

use super::unary::Unary;
use crate::fake::FakeNode;
use crate::node::large::LargeAnswers;
use crate::node::rate_limit::Large;
use crate::peer_service::InterGroupService;
use crate::stats::Stats;

struct Pair {
    follower: Unary,
    leader: Arc<FakeNode>,
    stats: Arc<Stats>,
    /// The limits of the leader and of the follower.
    limits: [Arc<LargeAnswers>; 2],
}

impl Pair {
    /// The leader answers a put with the length of its value. The follower's replica answers nothing.
    fn start() -> Pair {
        let leader = Arc::new(FakeNode::default());
        *leader.respond.lock() = Some(Box::new(|(_, call, _)| {
            let Call::Write { request, .. } = call else {
                return CallResult::Found(machine::Answer::Store(Answer::Value(None)));
            };
            let Ok(Write { op: Op::Put { value, .. }, .. }) = codec::decode::<Write>(request) else {
                panic!("no put")
            };
            CallResult::Reply(machine::Reply::Store(Reply::Written {
                length: value.len() as u64,
                version: 1,
            }))
        }));
        let handlers = FakeNode::parts(&leader, |config| config.node = 2).peer_handlers();
        let stats = handlers.stats.clone();
        let leader_limits = handlers.large.clone();
        let service = InterGroupService::default();
        service.begin(handlers);
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let mut follower = FakeNode::default();
        follower.address = Some(incoming.local_addr().unwrap().to_string());
        tokio::spawn(Server::builder().add_service(GroupsServer::new(service)).serve_with_incoming(incoming));
        let follower = FakeNode::parts(&Arc::new(follower), |_| {});
        Pair { follower: follower.unary(), leader, stats, limits: [leader_limits, follower.large] }
    }

    async fn put(&self, bytes: usize) {
        assert_eq!(self.follower.put(put(bytes)).await.unwrap().into_inner().length, bytes as u64);
    }

    /// Whether the leader and the follower would delay an answer that exceeds the burst.
    fn delays(&self, large: Large) -> [bool; 2] {
        self.limits.each_ref().map(|limits| !limits.delay_of(large, 32 << 20).is_zero())
    }

    /// Returns the numbers of calls and of messages since the last time.
    fn take_counts(&self) -> [u64; 2] {
        let traffic = &self.stats.traffic;
        [&traffic.forwarded_calls, &traffic.forward_messages].map(|counter| counter.swap(0, Relaxed))
    }
}

fn put(bytes: usize) -> Request<v1::PutRequest> {
    Request::new(v1::PutRequest { key: "k".into(), value: vec![7; bytes].into(), ..Default::default() })
}

/// Keeps the paused clock from advancing by itself while real sockets are busy, until the result is dropped.
fn hold_clock() -> impl Sized {
    let (guard, dropped) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || dropped.recv());
    guard
}

#[tokio::test(start_paused = true)]
async fn small_calls_that_arrive_together_share_messages() {
    let _clock = hold_clock();
    let pair = Pair::start();
    for (calls, messages) in [(1, 1), (2, 1), (64, 1), (65, 2), (100, 2)] {
        join_all((0..calls).map(|bytes| pair.put(bytes))).await;
        assert_eq!(pair.take_counts(), [calls as u64, messages]);
    }
    let get = async |_| pair.follower.get(Request::new(v1::GetRequest::default())).await.unwrap();
    join_all((0..20).map(get)).await;
    assert_eq!(pair.take_counts(), [20, 1]);
    join_all([1, 2, 5000, 5001].map(|bytes| pair.put(bytes))).await;
    assert_eq!(pair.take_counts(), [4, 3], "large calls go alone");
}

#[tokio::test(start_paused = true)]
async fn short_scans_of_all_groups_share_a_message_and_long_ones_go_alone() {
    let _clock = hold_clock();
    let pair = Pair::start();
    let page = |(_, call, _): &(_, Call<Machine>, _)| {
        let answer = match call {
            Call::Read { query: machine::Query::Store(Query::Range(query)), .. } => {
                let revisions = vec![0; query.source.shards().len()];
                Answer::Range(RangeAnswer { revisions, ..RangeAnswer::default() })
            }
            _ => Answer::Changed(false),
        };
        CallResult::Found(machine::Answer::Store(answer))
    };
    *pair.leader.respond.lock() = Some(Box::new(page));
    for (after, messages) in [("", 2), ("a full page ended here", 21)] {
        let scan = |_| {
            pair.follower.scan(Request::new(v1::ScanRequest { after: after.into(), ..Default::default() }))
        };
        assert!(join_all((0..10).map(scan)).await.iter().all(Result::is_ok));
        assert_eq!(pair.take_counts(), [40, messages], "each scan asks two groups twice");
    }
}

#[tokio::test(start_paused = true)]
async fn each_call_of_a_message_keeps_its_deadline() {
    let _clock = hold_clock();
    let pair = Pair::start();
    *pair.leader.respond.lock() = None;
    let mut hurried = put(1);
    hurried.set_timeout(Duration::from_millis(100));
    let time_out = async {
        let status = pair.follower.put(hurried).await.unwrap_err();
        assert_eq!(status.metadata().get("synod-outcome").unwrap(), "unknown");
        pair.leader.answer_all(|| {
            CallResult::Reply(machine::Reply::Store(Reply::Written { length: 2, version: 1 }))
        });
    };
    let pass_time = async {
        while pair.leader.submitted_numbers().len() < 2 {
            tokio::task::yield_now().await;
        }
        tokio::time::advance(Duration::from_millis(100)).await;
    };
    tokio::join!(time_out, pair.put(2), pass_time);
    assert_eq!(pair.take_counts(), [2, 1]);
}

#[tokio::test(start_paused = true)]
async fn an_idle_follower_delays_large_transactions_while_the_leader_is_busy() {
    let _clock = hold_clock();
    let pair = Pair::start();
    // One call goes alone, and two share a message.
    for forwarded in [1, 2] {
        for (calls_per_s, is_busy) in [(490, false), (500, true), (0, false)] {
            pair.stats.traffic.calls.fetch_add(calls_per_s, Relaxed);
            tokio::time::advance(Duration::from_secs(1)).await;
            join_all((0..forwarded).map(|bytes| pair.put(bytes))).await;
            assert_eq!(pair.delays(Large::Txn), [is_busy; 2], "{calls_per_s} calls, {forwarded} forwarded");
            assert_eq!(pair.delays(Large::Value), [is_busy, false]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn forwarded_calls_make_a_leader_busy() {
    let _clock = hold_clock();
    let pair = Pair::start();
    join_all((0..50).map(|bytes| pair.put(bytes))).await;
    tokio::time::advance(Duration::from_millis(100)).await;
    assert_eq!(pair.delays(Large::Value), [true; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_a_slow_leader_and_is_sent_only_once() {
    let _clock = hold_clock();
    let pair = Pair::start();
    *pair.leader.respond.lock() = None;
    let answer_late = async {
        while pair.leader.submitted_numbers().is_empty() {
            tokio::task::yield_now().await;
        }
        for _ in 0..50 {
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        pair.leader.answer_all(|| CallResult::Found(machine::Answer::Store(Answer::Value(None))));
    };
    let (answer, ()) = tokio::join!(pair.follower.get(Request::new(v1::GetRequest::default())), answer_late);
    answer.unwrap();
    assert_eq!(pair.take_counts(), [1, 1]);
}
