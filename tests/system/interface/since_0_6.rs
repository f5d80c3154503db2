//! The public items that release 0.6.0 added to `testcluster`.

use std::time::Duration;

use testcluster::client::{Client, ClientOptions};
use testcluster::{Builder, ClientHandle, Fault, Replay, SeedError, Seeds, TestCluster, TestResult};

fn small() -> Builder {
    TestCluster::builder().nodes(1_u32).replicas(1).groups(1).shards(1)
}

async fn start_and_heal_each_fault(cluster: &TestCluster, target: &impl ClientHandle) -> TestResult {
    let faults: [Fault; 3] = [
        cluster.cut_off(target).await?,
        cluster.delay_requests(target, Duration::from_secs(1)).await?,
        cluster.drop_replies(target).await?,
    ];
    for fault in faults {
        fault.heal().await?;
    }
    Ok(())
}

#[test]
fn the_faults_of_one_client_are_set_and_healed_for_each_seed() -> Result<(), SeedError> {
    let seeds: Seeds = small().seeds([1_u64]).time_limit(Duration::from_secs(600));
    seeds.run(async |cluster: &TestCluster| {
        let options: ClientOptions = cluster.client_options();
        let client = Client::connect(options.clone()).await?;
        start_and_heal_each_fault(cluster, &options).await?;
        start_and_heal_each_fault(cluster, &client).await?;
        assert_eq!(client.incr(b"n", 1).await?.value, 1);
        Ok(())
    })
}

#[test]
fn a_failed_seed_has_a_message_and_a_replay() {
    let result = small().seeds(7..8).run(async |_| Err("wrong".into()));
    let SeedError { message, replay, .. } = result.unwrap_err();
    let replay: Replay = replay;
    assert!(message.contains("wrong"), "{message}");
    assert!(replay.to_string().contains("SYNOD_SEED=7"), "{replay}");
}
