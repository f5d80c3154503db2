//! FAULTS row 30: sends malformed input to three nodes, with every call of every service, to nodes in every
//! role, over HTTP, and on streams that begin correctly. The nodes must not panic or use unlimited memory.
//! Afterwards they must still serve, with equal states.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

mod raw;
mod seeds;

use std::collections::{BTreeMap, BTreeSet};
use std::panic;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use fuzz::corpus::hex_of;
use fuzz::mutate::mutate;
use fuzz::rng::Rng;
use raw::Outcome;
use seeds::{Call, Port, calls, pages};
use testcluster::{Mode, TestCluster, View};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use wire::v1;
use wire::v1::admin_client::AdminClient;
use wire::v1::kv_client::KvClient;

/// How long to wait for an answer.
const CALL_TIMEOUT: Duration = Duration::from_millis(300);
/// How long the nodes may take to serve again.
const SERVING_WITHIN: Duration = Duration::from_secs(60);
/// Maximum increase of this process's memory, which contains all three nodes, in bytes.
const MEMORY_MAX: u64 = 768 << 20;

static PANICS: AtomicUsize = AtomicUsize::new(0);

/// Counts panics. A node catches a panic of a single call, so the test wouldn't notice it otherwise.
fn count_panics() {
    let shown = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        PANICS.fetch_add(1, Ordering::SeqCst);
        shown(info);
    }));
}

fn memory() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
    let resident: u64 = pages.split(' ').nth(1).unwrap().parse().unwrap();
    resident * 4096
}

/// Returns one to three messages, most of them mutated.
fn messages(rng: &mut Rng, call: &Call, all: &[Call]) -> Vec<Vec<u8>> {
    let count = if call.streams { 1 + rng.below(3) } else { 1 };
    (0..count)
        .map(|_| {
            let from = rng.pick(&call.seeds).clone();
            let other = rng.pick(&rng.clone().pick(all).seeds).clone();
            match rng.below(20) {
                0 => from,
                1 => vec![0xff; rng.below(200)],
                2 => vec![b'x'; 1 << (10 + rng.below(12))],
                _ => mutate(rng, &from, &other, &[], 1 << 20),
            }
        })
        .collect()
}

/// Sends random text to one of the ports.
async fn send_text(cluster: &TestCluster, node: usize, rng: &mut Rng) {
    let one = *rng.pick(&pages());
    let other = *rng.pick(&pages());
    let bytes = mutate(rng, one.as_bytes(), other.as_bytes(), &[], 1 << 16);
    let listen = &cluster.configs()[node].listen;
    let mut stream =
        TcpStream::connect(rng.pick(&[&listen.client, &listen.peer, &listen.http])).await.unwrap();
    let _reset = stream.write_all(&bytes).await;
    let _closed = stream.shutdown().await;
    let _late = tokio::time::timeout(CALL_TIMEOUT / 3, stream.read_to_end(&mut Vec::new())).await;
}

/// Connects to the client port and the peer port of each node.
async fn links(cluster: &TestCluster) -> Vec<[Channel; 2]> {
    let channel = async |address: &str| {
        Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
    };
    let mut links = Vec::new();
    for config in cluster.configs() {
        links.push([channel(&config.listen.client).await, channel(&config.listen.peer).await]);
    }
    links
}

/// Returns how many of 20 keys can be written, trying all nodes.
async fn written(links: &[[Channel; 2]]) -> usize {
    let mut written = 0;
    for n in 0..20 {
        let put = v1::PutRequest {
            key: format!("after{n}").into(),
            value: "x".into(),
            ..v1::PutRequest::default()
        };
        for [client, _] in links {
            let mut kv = KvClient::new(client.clone());
            let done = tokio::time::timeout(CALL_TIMEOUT * 5, kv.put(put.clone())).await;
            if done.is_ok_and(|done| done.is_ok()) {
                written += 1;
                break;
            }
        }
    }
    written
}

/// Checks that all nodes are healthy, and that voters have applied the same entries and have the same state
/// (P5).
fn are_equal(view: &View) -> Result<(), String> {
    let mut states = BTreeMap::new();
    for (id, node) in &view.nodes {
        let status = node.status.as_ref()?;
        assert_eq!(status.condition, "ok", "node {id} goes on");
        for replica in &status.replicas {
            // A forged `StepMembers` that reaches a leader removes members. The shardmaster doesn't know, so they keep
            // their replicas.
            let all = view.nodes.values().flat_map(|node| &node.status).flat_map(|status| &status.replicas);
            let newest =
                all.filter(|other| other.group == replica.group).max_by_key(|other| other.applied_end);
            if newest.is_some_and(|newest| !newest.voters.contains(&status.node)) {
                continue;
            }
            let state = (replica.applied_end, &replica.state_hash);
            if *states.entry((replica.group, replica.generation)).or_insert(state) != state {
                return Err(format!("replicas of group {} aren't equally far", replica.group));
            }
        }
    }
    Ok(())
}

/// Ends the faults that valid calls have injected.
async fn heal(client: &Channel) {
    AdminClient::new(client.clone()).set_faults(v1::Faults::default()).await.unwrap();
}

async fn attack(cases: u64) {
    let cluster =
        TestCluster::builder().mode(Mode::Live).seed(1).shards(seeds::SHARDS).start().await.unwrap();
    let links = links(&cluster).await;
    let status = AdminClient::new(links[0][0].clone()).status(v1::StatusRequest {}).await.unwrap();
    let all = calls(&status.into_inner().cluster);
    let methods = include_str!("../../crates/wire/proto/synod.proto").matches("\n  rpc ").count();
    let called: BTreeSet<&str> = all.iter().map(|call| call.path).collect();
    assert_eq!(called.len(), methods, "a call of every method");
    let before = memory();
    let mut most = 0;
    let mut answered = 0;
    let mut refused = 0;
    let mut silent = 0;
    for case in 0..cases {
        let mut rng = Rng::of_case("node_calls", fuzz::seed(), case);
        let node = rng.below(3);
        if rng.chance(10) {
            send_text(&cluster, node, &mut rng).await;
            continue;
        }
        let call = rng.pick(&all).clone();
        let messages = messages(&mut rng, &call, &all);
        let link = links[node][usize::from(call.port == Port::Peer)].clone();
        let sent: Vec<String> = messages.iter().map(|bytes| hex_of(bytes)).collect();
        match raw::call(link, call.path, messages, CALL_TIMEOUT).await {
            Outcome::Answered => answered += 1,
            Outcome::Refused(code) => {
                refused += 1;
                assert_ne!(code, tonic::Code::Unknown, "a refusal has a kind: {} {sent:?}", call.path);
            }
            Outcome::Silent => silent += 1,
        }
        if call.path.ends_with("/SetFaults") {
            heal(&links[node][0]).await;
        }
        let panics = PANICS.load(Ordering::SeqCst);
        assert_eq!(panics, 0, "case {case}, node {node}, {}: {sent:?}", call.path);
        if case % 64 == 0 {
            most = most.max(memory());
        }
    }
    // Waits until most keys can be written, which requires leaders. Valid calls may have changed the groups
    // and the owners of shards.
    for [client, _] in &links {
        heal(client).await;
    }
    let began = Instant::now();
    while written(&links).await < 10 {
        assert!(began.elapsed() < SERVING_WITHIN, "the nodes don't serve any more");
    }
    cluster.wait().until("equal replicas", are_equal).await.unwrap();
    let grown = most.max(memory()).saturating_sub(before);
    println!(
        "fuzz node_calls: {cases} calls, {answered} answered, {refused} refused, {silent} silent, {} MiB more memory",
        grown >> 20
    );
    assert!(grown < MEMORY_MAX, "{grown} bytes more memory");
    assert!(answered > 0);
    assert!(refused > 0);
    cluster.stop().await;
    assert_eq!(PANICS.load(Ordering::SeqCst), 0);
}

/// A call takes as long as hundreds of decoder inputs.
#[test]
fn fuzz_calls() {
    assert!(fuzz::targets::is_listed("node_calls"));
    count_panics();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cases = match fuzz::cases(0) {
        0 => 1500,
        cases => (cases / 50).max(1500),
    };
    runtime.block_on(attack(cases));
}
