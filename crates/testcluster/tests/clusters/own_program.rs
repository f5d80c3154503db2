//! Tests of a program that takes an ordinary `Client`: the check of its calls, and faults that hit only this client.

use std::time::Duration;

use client::{
    Access, ClaimOptions, Client, ClientOptions, Consistency, ErrorKind, KeyExpiry, KeyParts, NumberCompare,
    Outcome, Relation, Transaction, TxnOp, TxnReply, TxnResult,
};
use testcluster::history::{self, alone};
use testcluster::{CheckError, Error, Mode, TestCluster};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

async fn start(mode: Mode) -> TestCluster {
    TestCluster::builder().mode(mode).shards(4).seed(1).start().await.unwrap()
}

async fn value(client: &Client, key: &str) -> Option<String> {
    let found = client.get(key.as_bytes()).await.unwrap();
    found.map(|found| String::from_utf8(found.value).unwrap())
}

/// Records a read that found `value`, without asking the cluster.
async fn claim_to_read(cluster: &TestCluster, key: &str, value: Option<&str>) {
    let results = vec![TxnResult::Value(value.map(|value| (value.into(), 1)))];
    let outcome = |(): &()| history::Outcome::Replied(TxnReply { held: true, results });
    let recorder = cluster.recorder();
    recorder.record(recorder.new_client(), alone(TxnOp::Get { key: key.into() }), async {}, outcome).await;
}

#[tokio::test]
async fn the_check_counts_each_call_of_each_kind_of_client_once() {
    let cluster = start(Mode::Sim).await;
    assert_eq!(cluster.check().history().await.unwrap().operations, 0);
    let test = cluster.recorded().await.unwrap();
    test.put(b"stock", b"3").await.unwrap();
    cluster.client().await.unwrap().incr(b"stock", -1).await.unwrap();
    let program = Client::connect(cluster.client_options()).await.unwrap();
    program.incr(b"stock", -1).await.unwrap();
    program.multi_get(&["stock"]).await.unwrap();
    program.with_consistency(Consistency::Stale).get(b"stock").await.unwrap();
    program.read_keys(&["stock"], KeyParts::Revisions).await.unwrap();
    test.client().append(b"stock", b"0").await.unwrap();
    assert_eq!(test.get(b"stock").await.unwrap().unwrap().value, b"10");
    assert_eq!(cluster.check().all().await.unwrap().history.operations, 6);
    assert_eq!(cluster.recorder().history().operations.len(), 2);
}

#[tokio::test]
async fn a_read_that_misses_the_write_of_an_ordinary_client_is_a_violation() {
    let cluster = start(Mode::Sim).await;
    cluster.client().await.unwrap().put(b"k", b"v").await.unwrap();
    claim_to_read(&cluster, "k", None).await;
    let error = cluster.check().all().await.unwrap_err();
    assert!(matches!(error, CheckError::NotLinearizable { .. }), "{error}");
    assert!(error.to_string().contains("A writer that isn't recorded can cause this"), "{error}");
}

#[tokio::test]
async fn a_key_may_vanish_only_when_its_time_is_over() {
    for (seconds, is_valid) in [(10, false), (61, true)] {
        let cluster = start(Mode::Sim).await;
        cluster.client().await.unwrap().put_for(b"k", b"v", 60 * SECOND).await.unwrap();
        sleep(seconds * SECOND).await;
        claim_to_read(&cluster, "k", None).await;
        assert_eq!(cluster.check().history().await.is_ok(), is_valid, "after {seconds} s");
    }
}

/// Tests of earlier releases did these things, and the check didn't see their ordinary clients.
#[tokio::test]
async fn calls_that_the_history_cant_explain_fail_no_correct_test() {
    let cluster = start(Mode::Live).await;
    let options =
        ClientOptions { endpoints: cluster.endpoints(), timeout: 60 * SECOND, ..ClientOptions::default() };
    Client::connect(options).await.unwrap().put(b"k", b"unrecorded").await.unwrap();
    assert_eq!(value(&cluster.client().await.unwrap(), "k").await.unwrap(), "unrecorded");
    assert_eq!(cluster.check().history().await.unwrap().operations, 0);

    let cluster = start(Mode::Sim).await;
    cluster.client().await.unwrap().incr(b"k", 1).await.unwrap();
    cluster.recorder().initially(b"k", b"1");
    cluster.recorded().await.unwrap().incr(b"k", 1).await.unwrap();
    assert_eq!(cluster.check().history().await.unwrap().operations, 1);

    let cluster = start(Mode::Sim).await;
    let client = cluster.client().await.unwrap();
    let elsewhere = async { tokio::spawn(async move { client.incr(b"k", 1).await }).await.unwrap().unwrap() };
    let outcome = |number: &client::Number| {
        history::Outcome::Replied(TxnReply {
            held: true,
            results: vec![TxnResult::Number { value: number.value }],
        })
    };
    cluster.recorder().record(1, alone(TxnOp::Incr { key: "k".into(), by: 1 }), elsewhere, outcome).await;
    assert_eq!(cluster.check().history().await.unwrap().operations, 1);
}

#[tokio::test]
async fn addresses_from_a_client_fail_no_correct_test() {
    for uses_routing_table in [true, false] {
        let cluster = start(Mode::Live).await;
        let client = cluster.client().await.unwrap();
        let endpoints = if uses_routing_table {
            let group = client.routing().await.groups.remove(0);
            group.members.into_iter().map(|member| member.address).collect()
        } else {
            let nodes = client.shardmaster().nodes().await.unwrap().nodes;
            nodes.into_iter().map(|node| node.client_address).collect()
        };
        let options = ClientOptions { endpoints, timeout: 60 * SECOND, ..ClientOptions::default() };
        Client::connect(options).await.unwrap().put(b"k", b"unrecorded").await.unwrap();
        assert_eq!(value(&client, "k").await.unwrap(), "unrecorded");
        assert_eq!(cluster.check().history().await.unwrap().operations, 0);
    }
}

#[tokio::test]
async fn data_of_an_earlier_cluster_fails_no_correct_test() {
    let dir = tempfile::tempdir().unwrap();
    for run in 1..=2 {
        let data_dir = dir.path().join("node");
        let builder = TestCluster::builder().mode(Mode::Live).replicas(1).groups(1).shards(1);
        let builder = builder.configure(move |config| config.data_dir.clone_from(&data_dir));
        let cluster = builder.start().await.unwrap();
        assert_eq!(cluster.client().await.unwrap().incr(b"runs", 1).await.unwrap().value, run);
        let checked = cluster.check().history().await.unwrap().operations;
        assert_eq!(checked, usize::from(run == 1));
        cluster.stop().await;
    }
}

#[tokio::test]
async fn a_client_of_a_chosen_address_fails_no_correct_test() {
    let address = testcluster::internal::free_ports(1).unwrap().remove(0);
    let endpoints = vec![address.clone()];
    let builder = TestCluster::builder().mode(Mode::Live).replicas(1).groups(1).shards(1);
    let builder = builder.configure(move |config| {
        config.listen.client.clone_from(&address);
        config.nodes[0].client.clone_from(&address);
    });
    let cluster = builder.start().await.unwrap();
    let options = ClientOptions { endpoints, timeout: 60 * SECOND, ..ClientOptions::default() };
    Client::connect(options).await.unwrap().put(b"k", b"unrecorded").await.unwrap();
    assert_eq!(value(&cluster.client().await.unwrap(), "k").await.unwrap(), "unrecorded");
    assert_eq!(cluster.check().history().await.unwrap().operations, 0);
}

#[tokio::test]
async fn a_program_that_replaces_the_access_of_its_options_fails_no_correct_test() {
    let cluster = start(Mode::Live).await;
    let options = ClientOptions { access: Access::default(), ..cluster.client_options() };
    Client::connect(options).await.unwrap().put(b"k", b"unrecorded").await.unwrap();
    assert_eq!(value(&cluster.client().await.unwrap(), "k").await.unwrap(), "unrecorded");
    assert_eq!(cluster.check().history().await.unwrap().operations, 0);
}

#[tokio::test]
async fn used_options_and_a_simulated_configuration_excuse_no_violation() {
    let builder = TestCluster::builder().mode(Mode::Sim).shards(4).seed(1);
    let cluster = builder.configure(|config| config.bounds.segment_bytes *= 2).start().await.unwrap();
    Client::connect(cluster.client_options()).await.unwrap().put(b"k", b"v").await.unwrap();
    claim_to_read(&cluster, "k", None).await;
    cluster.check().history().await.unwrap_err();
}

async fn a_program_that_renews_its_credentials_keeps_its_link(mode: Mode) {
    let cluster = start(mode).await;
    let mut options = cluster.client_options();
    options.access = options.access.renewed_by(|| Some(Access::default()));
    let program = Client::connect(options).await.unwrap();
    program.put(b"k", b"v").await.unwrap();
    assert_eq!(value(&cluster.client().await.unwrap(), "k").await.unwrap(), "v");
    assert_eq!(cluster.check().history().await.unwrap().operations, 2);
    let _cut = cluster.cut_off(&program).await.unwrap();
    assert!(timeout(SECOND / 4, program.put(b"k", b"w")).await.is_err());
}

#[tokio::test]
async fn a_program_that_renews_its_credentials_keeps_its_link_in_mode_sim() {
    a_program_that_renews_its_credentials_keeps_its_link(Mode::Sim).await;
}

#[tokio::test]
async fn a_program_that_renews_its_credentials_keeps_its_link_in_mode_live() {
    a_program_that_renews_its_credentials_keeps_its_link(Mode::Live).await;
}

/// Calls every kind of operation on a few keys. Faults may make each of them fail.
async fn use_everything(client: &Client, mut rng: testcluster::Prng) {
    for round in 0..40 {
        let mut key = || format!("k{}", rng.below(3)).into_bytes();
        let a = key();
        let b = key();
        let ttl = Duration::from_millis(rng.between(1, 5_000));
        let text = round.to_string().into_bytes();
        let _failed = match rng.below(12) {
            0 => client.put_for(&a, &text, ttl).await.is_err(),
            1 => client.expire(&a, ttl).await.is_err(),
            2 => client.persist(&a).await.is_err(),
            3 => client.incr(&a, 1).await.is_err(),
            4 => client.append(&a, b"0").await.is_err(),
            5 => client.cas(&a, None, &text).await.is_err(),
            6 => client.swap(&a, &b).await.is_err(),
            7 => client.multi_get(&[&a, &b]).await.is_err(),
            8 => client
                .with_consistency(Consistency::Lease)
                .read_keys(&[&a, &b], KeyParts::Values)
                .await
                .is_err(),
            9 => {
                let expiries = [KeyExpiry::keep(&a), KeyExpiry::new(&b, Some(ttl)).otherwise()];
                let txn = Transaction::new().put(&a, &text).otherwise().put(&b, &text);
                client
                    .transact(
                        txn.with_numbers([NumberCompare::new(&a, Relation::Less, 20)])
                            .with_expiries(expiries),
                    )
                    .await
                    .is_err()
            }
            10 => {
                match client.lock(b"lock", ClaimOptions { wait: SECOND, ..ClaimOptions::default() }).await {
                    Ok(claim) if rng.chance(700) => claim.release().await.is_err(),
                    dropped => dropped.is_err(),
                }
            }
            _ => client.delete(&a).await.is_err(),
        };
        sleep(Duration::from_millis(rng.below(600))).await;
    }
}

fn check_everything_under_faults(seeds: std::ops::Range<u64>) {
    let seeds = TestCluster::builder().shards(4).seeds(seeds);
    let result = seeds.run(async |cluster| {
        let options = || ClientOptions { timeout: 2 * SECOND, ..ClientOptions::default() };
        let one = cluster.client_with(options()).await?;
        let other = cluster.client_with(options()).await?;
        let faults = async {
            let mut rng = cluster.rng("faults");
            cluster.move_shards(&[0], 2).await?;
            for _ in 0..6 {
                let _of_client = match rng.below(3) {
                    0 => cluster.cut_off(&one).await?,
                    1 => cluster.drop_replies(&one).await?,
                    _ => cluster.delay_requests(&one, Duration::from_millis(rng.below(3_000))).await?,
                };
                let _of_node = cluster.any_fault(&mut rng).await?;
                sleep(Duration::from_millis(rng.below(4_000))).await;
            }
            cluster.heal().await
        };
        let programs =
            (use_everything(&one, cluster.rng("one")), use_everything(&other, cluster.rng("other")));
        let ((), (), healed) = tokio::join!(programs.0, programs.1, faults);
        healed?;
        assert!(cluster.check().all().await?.history.operations > 40);
        Ok(())
    });
    result.unwrap();
}

#[test]
fn all_operations_under_all_faults_have_a_valid_history() {
    check_everything_under_faults(0..1);
}

#[test]
#[ignore = "slow: 150 simulations"]
fn all_operations_under_all_faults_have_a_valid_history_for_many_seeds() {
    check_everything_under_faults(1..150);
}

#[tokio::test]
async fn another_client_takes_over_the_lock_of_one_that_is_cut_off() {
    let cluster = start(Mode::Sim).await;
    let options = cluster.client_options();
    let holder = Client::connect(options.clone()).await.unwrap();
    let other = cluster.client().await.unwrap();
    let claim = holder.lock(b"lock", ClaimOptions::default()).await.unwrap();
    let cut = cluster.cut_off(&options).await.unwrap();
    assert_eq!(cluster.faults(), ["a client is cut off"]);
    assert_eq!(Client::connect(options).await.err().unwrap().kind, ErrorKind::Unavailable);
    let next = other.lock(b"lock", ClaimOptions::default()).await.unwrap();
    assert!(!claim.is_held());
    assert!(next.token() > claim.token());
    cluster.check().all().await.unwrap();
    cut.heal().await.unwrap();
    let late = holder.transact(claim.guard(Transaction::new().put("k", "late"))).await;
    assert_eq!(late.unwrap_err().kind, ErrorKind::LockLost);
}

#[tokio::test]
async fn the_check_accepts_an_election_with_a_value() {
    let cluster = start(Mode::Sim).await;
    let client = cluster.client().await.unwrap();
    let claim = client.campaign(b"scheduler", b"me", ClaimOptions::default()).await.unwrap();
    assert_eq!(claim.confirm().await, Ok(true));
    cluster.check().all().await.unwrap();
}

#[tokio::test]
async fn the_check_sees_each_guarded_transaction_once() {
    let cluster = start(Mode::Sim).await;
    let recorded = cluster.recorder().wrap(cluster.client().await.unwrap());
    let client = recorded.client();
    let claim = client.lock(b"lock", ClaimOptions::default()).await.unwrap();
    let count = claim.guard(Transaction::new().when_absent("n").put("n", "1").otherwise().incr("n", 1));
    assert!(recorded.transact(count.clone()).await.unwrap().held);
    assert!(!recorded.transact(count.clone()).await.unwrap().held);
    assert!(!client.transact(count.clone()).await.unwrap().held);
    claim.release().await.unwrap();
    assert_eq!(recorded.transact(count).await.unwrap_err().kind, ErrorKind::LockLost);
    assert_eq!(recorded.get(b"n").await.unwrap().unwrap().value, b"3");
    cluster.check().all().await.unwrap();
}

#[tokio::test]
async fn a_fault_of_a_client_hits_its_clones_but_no_other_client_with_its_options() {
    let cluster = start(Mode::Sim).await;
    let options = cluster.client_options();
    let one = Client::connect(options.clone()).await.unwrap();
    let other = Client::connect(options.clone()).await.unwrap();
    let _cut = cluster.cut_off(&one.clone()).await.unwrap();
    one.put(b"k", b"one").await.unwrap_err();
    other.put(b"k", b"other").await.unwrap();
    let _cut = cluster.cut_off(&options).await.unwrap();
    other.put(b"k", b"other").await.unwrap_err();
}

async fn a_cut_holds_back_one_client(mode: Mode) {
    let cluster = start(mode).await;
    let one = cluster.client().await.unwrap();
    let other = cluster.client().await.unwrap();
    one.put(b"k", b"before").await.unwrap();
    cluster.cut_off(&one).await.unwrap().keep();
    let mut put = std::pin::pin!(one.put(b"k", b"late"));
    assert!(timeout(SECOND / 4, &mut put).await.is_err());
    assert_eq!(value(&other, "k").await.unwrap(), "before");
    cluster.heal().await.unwrap();
    put.await.unwrap();
    assert_eq!(value(&other, "k").await.unwrap(), "late");
    cluster.check().all().await.unwrap();
}

#[tokio::test]
async fn a_cut_holds_back_one_client_in_mode_sim() {
    a_cut_holds_back_one_client(Mode::Sim).await;
}

#[tokio::test]
async fn a_cut_holds_back_one_client_in_mode_live() {
    a_cut_holds_back_one_client(Mode::Live).await;
}

#[tokio::test]
async fn a_delayed_write_is_executed_after_its_caller_has_given_up() {
    let cluster = start(Mode::Sim).await;
    let slow =
        cluster.client_with(ClientOptions { timeout: SECOND, ..ClientOptions::default() }).await.unwrap();
    let other = cluster.client().await.unwrap();
    slow.put(b"k", b"before").await.unwrap();
    let _delay = cluster.delay_requests(&slow, 3 * SECOND).await.unwrap();
    assert_eq!(slow.put(b"k", b"late").await.unwrap_err().outcome, Outcome::Unknown);
    assert_eq!(value(&other, "k").await.unwrap(), "before");
    sleep(3 * SECOND).await;
    assert_eq!(value(&other, "k").await.unwrap(), "late");
    cluster.check().all().await.unwrap();
    assert!(matches!(cluster.delay_requests(&slow, 61 * SECOND).await, Err(Error::Invalid(_))));
}

#[tokio::test]
async fn a_write_without_replies_runs_once_and_has_an_unknown_outcome() {
    let cluster = start(Mode::Sim).await;
    let deaf = cluster.client().await.unwrap();
    let lost = cluster.drop_replies(&deaf).await.unwrap();
    assert_eq!(deaf.incr(b"n", 1).await.unwrap_err().outcome, Outcome::Unknown);
    assert_eq!(value(&deaf, "n").await.unwrap(), "1");
    assert_eq!(cluster.client().await.unwrap().incr(b"n", 1).await.unwrap().value, 2);
    drop(lost);
    assert_eq!(deaf.incr(b"n", 1).await.unwrap().value, 3);
    cluster.check().all().await.unwrap();
}

#[tokio::test]
async fn a_transaction_that_only_reads_keeps_its_reply() {
    let cluster = start(Mode::Sim).await;
    let deaf = cluster.client().await.unwrap();
    let _lost = cluster.drop_replies(&deaf).await.unwrap();
    let keys: Vec<String> = (0..16).map(|number| format!("k{number}")).collect();
    deaf.read_keys(&keys, KeyParts::Values).await.unwrap();
    assert!(deaf.transact(Transaction::new().get("k")).await.unwrap().held);
    assert_eq!(deaf.multi_get(&keys).await.unwrap(), vec![None; 16]);
}

#[tokio::test]
async fn a_fault_of_a_foreign_client_is_refused() {
    let cluster = start(Mode::Sim).await;
    assert!(matches!(cluster.cut_off(&ClientOptions::default()).await, Err(Error::Invalid(_))));
    let foreign = start(Mode::Sim).await.client_options();
    assert!(matches!(cluster.cut_off(&foreign).await, Err(Error::Invalid(_))));
}

#[tokio::test]
async fn a_workload_lasts_as_long_as_its_faults() {
    let cluster = start(Mode::Sim).await;
    let calls = || cluster.recorder().look(<[_]>::len);
    let meanwhile = async {
        sleep(5 * SECOND).await;
        let before = calls();
        sleep(SECOND).await;
        Ok::<_, Error>((before, calls()))
    };
    let ((before, after), _) = cluster.workload().clients(1).during(meanwhile).await.unwrap();
    assert!(before > 100, "{before}");
    assert!(after > before + 10, "{after}");
}

#[tokio::test]
async fn mode_sim_rejects_real_clients_and_tls() {
    let cluster = start(Mode::Sim).await;
    for endpoint in cluster.endpoints() {
        assert!(endpoint.parse::<std::net::SocketAddr>().unwrap().ip().is_multicast(), "{endpoint}");
    }
    let began = Instant::now();
    let options = ClientOptions { endpoints: cluster.endpoints(), ..ClientOptions::default() };
    let error = Client::connect(options).await.err().unwrap();
    assert!(error.message.contains("client_options()"), "{error}");

    let mut options = ClientOptions::default();
    options.access.tls = Some(client::Tls { ca: Vec::new(), identity: None });
    assert!(matches!(cluster.client_with(options).await, Err(Error::Unsupported { what: "TLS", .. })));
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[test]
fn a_simulated_cluster_cant_be_used_from_another_test() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cluster = runtime().block_on(start(Mode::Sim));
    runtime().block_on(async {
        assert!(matches!(cluster.client().await, Err(Error::Unsupported { .. })));
        assert!(matches!(cluster.crash(1).await, Err(Error::Unsupported { .. })));
        assert!(matches!(cluster.wait().leaders().await, Err(Error::Unsupported { .. })));
    });
}
