//! The crate `testcluster`, as "Embed a cluster in your tests" uses it.

use std::time::Duration;

use testcluster::client::{Client, ClientOptions, Transaction, TxnOp, TxnReply, TxnResult};
use testcluster::history::{Outcome, alone};
use testcluster::{Builder, Mode, SeedError, TestCluster, TestResult};
use tokio::time::sleep;

fn builder() -> Builder {
    TestCluster::builder().mode(Mode::Sim).nodes(3).groups(2).replicas(3).shards(16).seed(5)
}

#[tokio::test]
async fn an_order_survives_the_leader() -> TestResult {
    drop(TestCluster::builder().mode(Mode::Process).binary("kvserver").configure(|_| {}));
    let cluster = builder().start().await?;
    let shop = cluster.client_with(ClientOptions::default()).await?;
    shop.put(b"stock", b"3").await?;

    let leader = cluster.wait().leader(1).await?;
    let down = cluster.crash(leader).await?;
    cluster.wait().down(leader).await?;
    assert!(shop.transact(Transaction::new().incr("stock", -1).put("order/1", "ann")).await?.held);
    down.heal().await?;

    let stock = shop.get(b"stock").await?;
    assert_eq!(stock.map(|found| found.value), Some(b"2".to_vec()));
    cluster.wait().quiescent().await?;
    cluster.check().all().await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn nothing_goes_wrong_while_shards_move_and_nodes_fail() -> TestResult {
    let cluster = builder().start().await?;
    let meanwhile = async {
        cluster.join(3).await?;
        let _fault = cluster.any_fault(&mut cluster.rng("faults")).await?;
        sleep(Duration::from_millis(200)).await;
        cluster.heal().await?;
        cluster.wait().settled().await
    };
    let ((), summary) = cluster.workload().clients(3).during(meanwhile).await?;
    assert!(summary.done > 0, "{} without an answer", summary.failed.len());
    cluster.check().all().await?;
    Ok(())
}

#[tokio::test]
async fn a_test_records_operations_of_its_own() -> TestResult {
    let cluster = builder().start().await?;
    let recorder = cluster.recorder();
    recorder.initially(b"absent", b"");
    cluster.recorded().await?.put(b"x", b"1").await?;
    let txn = alone(TxnOp::Get { key: b"y".to_vec() });
    let absent = |(): &()| Outcome::Replied(TxnReply { held: true, results: vec![TxnResult::Value(None)] });
    recorder.record(recorder.new_client(), txn, async {}, absent).await;
    assert_eq!(cluster.check().all().await?.history.operations, 2);
    assert!(cluster.world().is_some());
    Ok(())
}

#[test]
fn the_faults_of_clients_begin_and_heal_for_each_seed() -> Result<(), SeedError> {
    let seeds = TestCluster::builder().seeds(0..1).time_limit(Duration::from_secs(600));
    seeds.run(async |cluster| {
        let options = cluster.client_options();
        let client = Client::connect(options.clone()).await?;
        cluster.cut_off(&options).await?.heal().await?;
        cluster.delay_requests(&client, Duration::from_secs(1)).await?.heal().await?;
        cluster.drop_replies(&client).await?.heal().await?;

        let links = cluster.client_links();
        links.disconnect().await?;
        links.delay_requests(Duration::from_millis(10))?;
        links.drop_replies(2)?;
        links.heal()?;
        assert_eq!(client.incr(b"n", 1).await?.value, 1);
        Ok(())
    })
}

#[tokio::test]
async fn the_faults_of_nodes_begin_and_heal() -> TestResult {
    let cluster = builder().start().await?;
    let brief = Duration::from_millis(5);
    let faults = [
        cluster.partition(&[1], &[2]).await?,
        cluster.one_way(1, 3).await?,
        cluster.slow(1, 2, brief).await?,
        cluster.lossy(1).await?,
        cluster.doubled(1).await?,
        cluster.shuffled(1).await?,
        cluster.full_disk(1, 1 << 30).await?,
        cluster.skew_clock(1, 10).await?,
        cluster.clog(2, 3).await?,
        cluster.sever(2, 3).await?,
        cluster.stall_disk(3).await?,
        cluster.isolate(3).await?,
    ];
    for fault in faults {
        fault.keep();
    }
    assert_eq!(cluster.faults().len(), 12);
    cluster.heal().await?;
    cluster.jump_clock(1, brief)?;
    drop(cluster.pause(2).await?);
    drop(cluster.crash_at(2, "prepare-logged").await?);

    let failed_sync = cluster.fail_sync(3).await?;
    cluster.client().await?.multi_put(&[("a", "1"), ("b", "1"), ("c", "1"), ("d", "1")]).await?;
    cluster.wait().down(3).await?;
    drop(failed_sync);
    cluster.restart(3).await?;
    cluster.wait().leaders().await?;

    let never = cluster.wait().timeout(brief).until("the end of time", |_| Err::<(), _>("never".to_owned()));
    assert!(never.await.is_err());
    Ok(())
}
