//! The crate `testcluster`, but for groups with a state machine of one's own.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use client::{Client, ClientOptions, Consistency, Transaction, TxnOp, TxnReply, TxnResult};
use scripted::history::{Figures, History, Outcome, alone};
use scripted::prng::Prng;
use testcluster::{
    BINARY_VARIABLE, Builder, Check, CheckError, Error, Fault, MODE_VARIABLE, Mode, NodeState, NodeView,
    Recorded, Recorder, Replay, Replica, Report, SEED_VARIABLE, Summary, TestCluster, TimedOut, View, Wait,
    Workload, outcome_of,
};

use super::{is_error, is_shared, is_value};

#[test]
fn released_names_and_traits_remain() {
    assert_eq!(
        (MODE_VARIABLE, SEED_VARIABLE, BINARY_VARIABLE),
        ("SYNOD_MODE", "SYNOD_SEED", "SYNOD_KVSERVER")
    );
    assert_eq!(
        [Mode::Live, Mode::Process, Mode::Sim].map(|mode| mode.to_string()),
        ["live", "process", "sim"]
    );
    assert_eq!(Mode::default(), Mode::Live);
    is_shared::<TestCluster>();
    is_shared::<Recorder>();
    is_shared::<Recorded>();
    is_shared::<Fault>();
    is_error::<Error>();
    is_error::<CheckError>();
    is_value::<Report>();
    is_value::<Replay>();
    is_value::<Summary>();
    is_value::<NodeState>();
    let Replay { seed, test } = Replay { seed: 1, test: Some("mine".to_string()) };
    assert!(seed == 1 && test.is_some());
}

/// Every kind of error, in words.
fn kind(error: &Error) -> &'static str {
    match error {
        Error::Unsupported { mode: _, what: _, why: _ } => "unsupported",
        Error::Invalid(_) => "invalid",
        Error::NoBinary { looked: _ } => "no binary",
        Error::NoSuchNode { node: _, nodes: _ } => "no such node",
        Error::Node(_, _) => "node",
        Error::TimedOut(timed_out) => {
            let TimedOut { what: _, after: _, missing: _, view: _, replay: _ } = &**timed_out;
            "timed out"
        }
        Error::Io { what: _, error: _ } => "io",
        Error::Client(_) => "client",
    }
}

fn verdict(error: &CheckError) -> &'static str {
    match error {
        CheckError::NotLinearizable { window: _, replay: _ } => "not linearizable",
        CheckError::Undecided { figures: _, replay: _ } => "undecided",
        CheckError::Diverged { group: _, what: _, replay: _ } => "diverged",
        CheckError::Owners { what: _, replay: _ } => "owners",
        CheckError::Faulty { faults: _ } => "faulty",
        CheckError::NotAtRest(error) => kind(error),
        CheckError::Silent { node: _, why: _, replay: _ } => "silent",
    }
}

fn builder() -> Builder {
    let builder: Builder = TestCluster::builder().mode(Mode::Sim).groups(2).replicas(3).shards(16).seed(5);
    builder.timeout(Duration::from_secs(60)).delay(Duration::from_micros(50), Duration::from_micros(500))
}

#[tokio::test]
async fn a_cluster_keeps_its_released_queries_waits_and_checks() {
    let cluster = builder().start().await.unwrap();
    assert_eq!((cluster.mode(), cluster.nodes(), cluster.endpoints().len()), (Mode::Sim, vec![1, 2, 3], 3));
    assert!(cluster.replay().seed == 5 && cluster.world().is_some());
    let _dir: &Path = cluster.dir();
    let _client: Client = cluster.client_with(ClientOptions::default()).await.unwrap();

    let wait: Wait<'_> = cluster.wait().timeout(Duration::from_secs(30));
    let leaders: BTreeMap<u32, u32> = wait.leaders().await.unwrap();
    assert_eq!(leaders[&1], wait.leader(1).await.unwrap());
    let looked = |view: &View| view.leader(2).ok_or_else(|| "nobody leads".to_string());
    assert_eq!(wait.until("a leader", looked).await.unwrap(), leaders[&2]);
    let never = wait.timeout(Duration::ZERO).until("end of time", |_| Err::<(), _>("never".to_string()));
    assert_eq!(kind(&never.await.unwrap_err()), "timed out");

    work(&cluster).await;
    cluster.join(3).await.unwrap();
    cluster.wait().settled().await.unwrap();
    cluster.move_shards(&[0, 1], 3).await.unwrap();
    cluster.leave(3).await.unwrap();
    cluster.wait().settled().await.unwrap();
    look(&cluster.wait().quiescent().await.unwrap());

    let check: Check<'_> = cluster.check().timeout(Duration::from_secs(30));
    let figures: Figures = check.history().await.unwrap();
    assert!(figures.operations > 0);
    assert_eq!((check.replicas().await.unwrap(), check.owners().await.unwrap()), (9, 16));
    let Report { history, replicas, shards } = check.all().await.unwrap();
    assert_eq!((history.operations, replicas, shards), (figures.operations, 9, 16));
    cluster.stop().await;
}

fn look(view: &View) {
    let View { nodes, moves, faults, .. } = view;
    assert!(moves.as_ref().is_ok_and(Vec::is_empty) && faults.is_empty());
    let NodeView { state, status, transactions } = &nodes[&1];
    match state {
        NodeState::Up => {}
        NodeState::Paused | NodeState::Down => panic!("nobody did that"),
        NodeState::Ended(why) => panic!("{why}"),
    }
    assert!(status.as_ref().is_ok_and(|status| status.node == 1) && transactions.is_ok());
    let replicas: &Vec<Replica<'_>> = &view.groups()[&1];
    assert!(replicas.len() == 3 && view.transactions().count() == 0 && view.to_string().contains("node 1"));
}

async fn work(cluster: &TestCluster) {
    let workload: Workload<'_> = cluster.workload().clients(2).keys(3).operations(20).transactions(50);
    let Summary { done, failed } = workload.pause(Duration::from_millis(2)).run().await.unwrap();
    assert_eq!((done, failed), (40, Vec::new()));
    let meanwhile = async { cluster.wait().leader(1).await };
    let (_leader, _summary) = cluster.workload().operations(20).during(meanwhile).await.unwrap();

    let recorder: &Recorder = cluster.recorder();
    recorder.initially(b"absent", b"");
    let recorded: Recorded = cluster.recorded().await.unwrap();
    assert!(recorded.number() > 0 && recorded.client().in_flight() == 0);
    recorded.put(b"x", b"1").await.unwrap();
    recorded.append(b"x", b"2").await.unwrap();
    recorded.incr(b"x", 1).await.unwrap();
    recorded.cas(b"x", Some(b"13"), b"0").await.unwrap();
    let refused = recorded.cas(b"x", None, b"").await.unwrap_err();
    assert!(matches!(outcome_of(&refused), Outcome::Failed { .. }));
    assert_eq!(recorded.get(b"x").await.unwrap().unwrap().value, b"0");
    recorded.get_by(b"x", Consistency::Lease).await.unwrap();
    recorded.transact(Transaction::new().get("x")).await.unwrap();
    assert!(recorded.delete(b"x").await.unwrap());

    let other = recorder.wrap(cluster.client().await.unwrap());
    let outcome = |found: &Result<Option<client::Versioned>, client::Error>| {
        let found = found.as_ref().unwrap().as_ref().map(|found| (found.value.clone(), found.version));
        Outcome::Replied(TxnReply { held: true, results: vec![TxnResult::Value(found)] })
    };
    let get = other.client().get(b"x", Consistency::Linearizable);
    let txn = alone(TxnOp::Get { key: b"x".to_vec() });
    let found = recorder.record(recorder.new_client(), txn, get, outcome).await;
    assert_eq!(found.unwrap(), None);
    let history: History = recorder.history();
    assert!(history.operations.len() > 40);
}

#[tokio::test]
async fn faults_begin_and_heal_as_before() {
    let cluster = builder().start().await.unwrap();
    let brief = Duration::from_millis(5);
    let faults: Vec<Fault> = vec![
        cluster.partition(&[1], &[2]).await.unwrap(),
        cluster.one_way(1, 3).await.unwrap(),
        cluster.slow(1, 2, brief).await.unwrap(),
        cluster.lossy(1).await.unwrap(),
        cluster.doubled(1).await.unwrap(),
        cluster.shuffled(1).await.unwrap(),
        cluster.full_disk(1, 1 << 30).await.unwrap(),
        cluster.skew_clock(1, 10).await.unwrap(),
        cluster.clog(2, 3).await.unwrap(),
        cluster.sever(2, 3).await.unwrap(),
        cluster.stall_disk(3).await.unwrap(),
        cluster.isolate(3).await.unwrap(),
    ];
    assert_eq!((cluster.faults().len(), faults[3].to_string().is_empty()), (12, false));
    assert_eq!(verdict(&cluster.check().all().await.unwrap_err()), "faulty");
    faults.into_iter().for_each(Fault::keep);
    cluster.heal().await.unwrap();
    cluster.jump_clock(1, brief).unwrap();

    let down = cluster.crash(1).await.unwrap();
    cluster.wait().down(1).await.unwrap();
    down.heal().await.unwrap();
    drop(cluster.pause(2).await.unwrap());
    drop(cluster.crash_at(2, "prepare-logged").await.unwrap());
    let ends = cluster.fail_sync(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.multi_put(&[("a", "1"), ("b", "1"), ("c", "1"), ("d", "1")]).await.unwrap();
    cluster.wait().down(3).await.unwrap();
    drop(ends);
    cluster.restart(3).await.unwrap();
    let mut luck: Prng = cluster.luck("a fault");
    drop(cluster.any_fault(&mut luck).await.unwrap());
    cluster.heal().await.unwrap();
    cluster.wait().leaders().await.unwrap();
    assert_eq!(kind(&cluster.crash(9).await.unwrap_err()), "no such node");
}

/// What needs processes or another mode, or takes a type of `runtime`: that it compiles is what counts.
#[test]
fn builders_accept_their_released_options() {
    let observed = |observer: std::sync::Arc<dyn runtime::observe::Observer>| builder().observer(observer);
    let _typed: &dyn Fn(_) -> Builder = &observed;
    drop(TestCluster::builder().binary("kvserver").start());
    drop(TestCluster::start());
}
