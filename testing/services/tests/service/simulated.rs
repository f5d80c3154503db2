//! Scenarios in virtual time.

use std::time::Duration;

use service::{App, Client, ErrorKind, Outcome, Role};
use services::{Command, CommandV2, Counter, CounterV2};
use testcluster::TestService;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

async fn start() -> (TestService<Counter>, Client<Counter>) {
    let cluster = TestService::start(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    (cluster, client)
}

async fn add_spare<A: App>(cluster: &mut TestService<A>) -> u32 {
    let node = cluster.add_node();
    cluster.wait_for("the new node", |status| status.nodes.iter().any(|it| it.id == node)).await.unwrap();
    node
}

async fn change<A: App>(cluster: &TestService<A>, add: &[u32], remove: &[u32]) {
    let number = cluster.client().await.unwrap().change_members(add, remove).await.unwrap();
    cluster.wait_for("the change", |status| status.changes >= number).await.unwrap();
}

#[tokio::test]
async fn a_client_with_one_address_follows_the_leader_to_entirely_new_nodes() {
    let (mut cluster, _) = start().await;
    let mut options = cluster.client_options();
    options.endpoints.truncate(1);
    let client = Client::<Counter>::connect_with(options).await.unwrap();
    for old in 1..=3 {
        let new = add_spare(&mut cluster).await;
        change(&cluster, &[new], &[old]).await;
        cluster.crash(old);
        assert_eq!(client.execute(Command::Add(1)).await, Ok(old.into()));
    }
}

#[tokio::test]
async fn a_node_that_was_away_finds_members_that_it_has_never_seen() {
    let (mut cluster, client) = start().await;
    cluster.crash(3);
    client.execute(Command::Add(5)).await.unwrap();
    let new = [add_spare(&mut cluster).await, add_spare(&mut cluster).await];
    change(&cluster, &new, &[1, 2]).await;
    for node in [1, 2, 4, 5] {
        cluster.crash(node);
    }
    cluster.restart(3);
    cluster.restart(4);
    assert_eq!(cluster.client().await.unwrap().query(1).await, Ok(5));
}

#[tokio::test]
async fn a_leader_with_a_full_disk_hands_over() {
    let (cluster, client) = start().await;
    let full = cluster.leader().await.unwrap();
    cluster.world().machine(full).limit_disk(Some(0));
    sleep(Duration::from_secs(3)).await;
    assert_ne!(cluster.leader().await.unwrap(), full);
    assert_eq!(client.execute(Command::Add(1)).await, Ok(1));
}

#[tokio::test]
async fn a_removal_that_would_lose_the_majority_waits_and_can_be_undone() {
    let (cluster, client) = start().await;
    cluster.crash(3);
    sleep(Duration::from_secs(5)).await;
    assert!(client.change_members(&[1], &[2]).await.unwrap_err().message.contains("already a member"));
    client.change_members(&[], &[2]).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    assert_eq!(client.status().await.unwrap().pending.unwrap(), "waiting for node 3 to answer and catch up");
    assert_eq!(client.execute(Command::Add(1)).await, Ok(1));
    change(&cluster, &[2], &[]).await;
}

#[tokio::test]
async fn a_version_becomes_active_with_the_last_member_and_can_be_rolled_back_before() {
    let (cluster, old) = start().await;
    let new = Client::<CounterV2>::connect_with(cluster.client_options()).await.unwrap();
    cluster.crash(3);
    cluster.restart_as::<CounterV2>(1);
    cluster.restart_as::<CounterV2>(2);
    for _ in 0..500 {
        old.execute(Command::Add(1)).await.unwrap();
    }
    assert_eq!(new.execute(CommandV2::Reset).await.unwrap_err().kind, ErrorKind::Precondition);

    // Version 1 reads a checkpoint and a snapshot of version 2.
    cluster.restart_as::<Counter>(2);
    cluster.restart(3);
    cluster
        .wait_for("the old nodes", |status| status.nodes.iter().all(|node| node.checkpoint_end > 200))
        .await
        .unwrap();
    for node in [2, 3] {
        assert_eq!(old.status().await.unwrap().version, 1);
        cluster.restart_as::<CounterV2>(node);
    }
    cluster.wait_for("version 2", |status| status.version == 2).await.unwrap();
    assert_eq!(old.execute(Command::Add(1)).await, Ok(501));
    assert_eq!(new.execute(CommandV2::Reset).await, Ok(500));
    assert_eq!(cluster.failure(), None);
}

#[tokio::test]
async fn a_client_leaves_a_paused_or_isolated_leader_within_seconds() {
    let (cluster, client) = start().await;
    for round in 1..=2 {
        let leader = cluster.leader().await.unwrap();
        let began = Instant::now();
        if round == 1 {
            cluster.world().machine(leader).pause()
        } else {
            cluster.isolate(leader)
        }
        assert_eq!(client.execute(Command::Add(1)).await, Ok(round));
        assert!(began.elapsed() < Duration::from_secs(4));
        cluster.world().machine(leader).resume();
        sleep(Duration::from_secs(3)).await;
    }
}

#[tokio::test]
async fn without_a_majority_a_command_is_not_executed_and_time_stands_still() {
    let (cluster, client) = start().await;
    let before = client.execute(Command::Time).await.unwrap();
    sleep(Duration::from_secs(20)).await;
    cluster.crash(1);
    cluster.crash(2);
    sleep(Duration::from_secs(30)).await;
    let late = cluster.client().await.unwrap();
    let error = late.execute(Command::Add(1)).await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Unavailable, Outcome::NotExecuted));
    assert_eq!(late.status().await.unwrap().nodes[0].role, Role::Down);
    cluster.restart(1);
    let passed = client.execute(Command::Time).await.unwrap() - before;
    assert!((19_000..23_000).contains(&passed), "{passed} ms");
}

#[tokio::test]
async fn a_client_works_after_its_sessions_have_expired() {
    let cluster = TestService::<Counter>::start(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.execute(Command::Add(1)).await.unwrap();
    sleep(Duration::from_secs(1210)).await;
    assert_eq!(client.execute(Command::Add(1)).await, Ok(2));
}

#[tokio::test]
#[ignore = "slow: simulates twenty minutes"]
async fn the_first_command_after_a_quiet_time_outlasts_a_silent_node() {
    let cluster = TestService::<Counter>::start(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    sleep(Duration::from_secs(1210)).await;
    cluster.world().machine(1).pause();
    let resume = async {
        sleep(Duration::from_secs(3)).await;
        cluster.world().machine(1).resume();
    };
    let (sum, ()) = tokio::join!(client.execute(Command::Add(1)), resume);
    assert_eq!(sum, Ok(1));
}

#[tokio::test]
async fn thousands_of_concurrent_commands_get_their_own_replies() {
    let (_cluster, client) = start().await;
    let add = async |client: Client<Counter>| client.execute(Command::Add(1)).await.unwrap();
    let mut sums = (0..5000).map(|_| add(client.clone())).collect::<JoinSet<_>>().join_all().await;
    sums.sort_unstable();
    assert!(sums.into_iter().eq(1..=5000));
}
