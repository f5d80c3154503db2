//! Kills, replaces and upgrades real nodes.

use std::sync::Arc;

use job_queue::{Command, Queue};
use rustix::process::Signal;
use service::{Client, ErrorKind, Outcome};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use crate::processes::{Nodes, expect, run, until};

const ELECTIONS: &str = "synod_leader_changes_total{group=\"1\",cause=\"election\"}";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: kills nodes five times, and replaces one"]
async fn each_of_10_000_jobs_comes_out_once_while_nodes_are_killed_and_replaced() {
    let mut nodes = Nodes::start("queue", 3, "limits.checkpoint_log = '1MiB'");
    let client = nodes.client::<Queue>().await;
    // Each fault begins in the middle of its own share of the jobs.
    let (permits, (sender, mut popped)) = (Arc::new(Semaphore::new(0)), mpsc::unbounded_channel());
    for worker in 0..50 {
        let client = client.clone();
        let permits = permits.clone();
        let sender = sender.clone();
        tokio::spawn(async move {
            for job in worker * 200..(worker + 1) * 200 {
                permits.acquire().await.unwrap().forget();
                client.execute(Command::Push(job.to_string())).await.unwrap();
                sender.send(client.execute(Command::Pop).await.unwrap()).unwrap();
            }
        });
    }
    drop(sender);
    let mut jobs: Vec<u32> = Vec::new();
    for round in 0..5 {
        let leader = nodes.status().leader.unwrap();
        permits.add_permits(2000);
        for count in 0..2000 {
            jobs.push(popped.recv().await.unwrap().expect("a job was pushed before").parse().unwrap());
            match (round, count) {
                (1 | 4, 200) => nodes.restart(Vec::from_iter(nodes.running.keys().copied())),
                (2, 200) => {
                    nodes.kill(leader);
                    nodes.restart([4]);
                    expect(
                        nodes.cli(&format!("member replace {leader} --with 4")),
                        0,
                        &nodes.addresses(4)[0],
                    );
                }
                (_, 200) => nodes.restart([leader]),
                _ => {}
            }
        }
    }
    jobs.sort_unstable();
    assert!(jobs.into_iter().eq(0..10_000));
    assert_eq!(client.query(()).await, Ok(0));
}

async fn push_all(client: &Client<Queue>, jobs: usize, bytes: usize) {
    let push = |client: Client<Queue>| async move {
        for _ in 0..jobs / 100 {
            client.execute(Command::Push("x".repeat(bytes))).await.unwrap();
        }
    };
    (0..100).map(|_| push(client.clone())).collect::<JoinSet<_>>().join_all().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "endurance: needs an optimized build and an idle machine; STATE_MB changes the size"]
async fn a_state_of_200_mb_is_checkpointed_and_sent_to_a_new_node() {
    let jobs = std::env::var("STATE_MB").map_or(200, |text| text.parse().unwrap()) * 1000;
    let mut nodes = Nodes::start("queue", 3, "limits.state = '4GiB'");
    let client = nodes.client::<Queue>().await;
    let elections =
        |nodes: &Nodes| nodes.running.keys().map(|node| nodes.metric(*node, ELECTIONS)).sum::<f64>();
    let before = elections(&nodes);
    push_all(&client, jobs, 1000).await;
    nodes.restart([4]);
    let began = std::time::Instant::now();
    expect(nodes.cli("member add 4"), 0, "follower");
    let memory_mb = nodes.metric(4, "synod_memory_bytes") / 1e6;
    println!(
        "added in {:.1?}, with {memory_mb:.0} MB of memory; {} elections",
        began.elapsed(),
        elections(&nodes) - before
    );
    assert_eq!(elections(&nodes), before);
    assert!(nodes.metric(4, "synod_snapshots_total") >= 1.0);
    for old in 1..=3 {
        expect(nodes.cli(&format!("member remove {old}")), 0, "leader");
        nodes.kill(old);
    }
    nodes.restart([4]);
    assert_eq!(nodes.client::<Queue>().await.query(()).await, Ok(jobs));
}

#[tokio::test]
async fn a_full_queue_refuses_pushes_until_jobs_are_popped() {
    let nodes = Nodes::start("queue", 1, "limits.state = '1MiB'");
    let client = nodes.client::<Queue>().await;
    let job = format!(r#"{{"push":"{}"}}"#, "x".repeat(100_000));
    let push = |key| nodes.post(1, "execute", &format!("Idempotency-Key: {key}\r\n"), &job).0;
    assert_eq!(push("first"), 200);
    let mut errors = Vec::new();
    for _ in 0..11 {
        errors.extend(client.execute(Command::Push("x".repeat(100_000))).await.err().map(|it| it.kind));
    }
    assert_eq!(errors, [ErrorKind::Full; 2]);
    assert_eq!([push("first"), push("last")], [200, 507]);
    let error = client.execute(Command::Push("x".repeat(8 << 20))).await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::TooLarge, Outcome::NotExecuted));
    for _ in 0..10 {
        expect(nodes.cli("execute pop"), 0, "xxx");
    }
    until(|| (nodes.metric(1, "synod_state_bytes") < 200_000.0).then_some(()));
    assert_eq!(client.execute(Command::Push("x".repeat(100_000))).await, Ok(None));
}

#[test]
fn a_panic_in_apply_names_the_command_and_a_fixed_build_has_all_data() {
    let mut nodes = Nodes::start("counter", 3, "");
    expect(nodes.cli(r#"execute {"Add":7}"#), 0, "7");
    expect(nodes.cli("query 0"), 1, "query panicked on 0: attempt to divide by zero");
    assert!(
        (1..=3).all(|node| nodes.exit_code(node).is_none()),
        "a query changes nothing, so the node continues"
    );

    let mut waiting = nodes.command(r#"execute {"Divide":{"by":0}}"#);
    let waiting = waiting.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let (node, code) = until(|| (1..=3).find_map(|node| Some((node, nodes.exit_code(node)?))));
    for part in [
        r#"apply panicked on {"Divide":{"by":0}}: attempt to divide by zero"#,
        "src/lib.rs:",
        "no data is lost",
    ] {
        expect((code, nodes.log(node)), 1, part);
    }
    nodes.sample = "fixed";
    nodes.restart(1..=3);
    assert_eq!(waiting.wait_with_output().unwrap().stdout, b"7\n");
}

#[test]
fn data_that_a_build_cant_read_is_refused_and_stays_whole() {
    let mut nodes = Nodes::start("counter", 1, "");
    expect(nodes.cli(r#"execute {"Add":8}"#), 0, "8");
    expect(nodes.cli(r#"execute {"Divide":{"by":2}}"#), 0, "4");
    nodes.sample = "queue";
    expect(nodes.cli("query"), 2, "serves counter, not job-queue");
    expect(nodes.fail(2), 1, "the data doesn't belong to job-queue");
    expect(nodes.fail(1), 1, "the data doesn't belong to job-queue");
    nodes.sample = "v2";
    expect(nodes.fail(1), 1, "unknown variant `Divide`");

    // A change of the members writes a checkpoint, which version 2 can read.
    nodes.sample = "counter";
    nodes.restart([1, 3]);
    expect(nodes.cli("member remove 3"), 0, "leader");
    nodes.sample = "v2";
    nodes.restart([1]);
    expect(nodes.cli("execute Reset"), 0, "4");
    nodes.sample = "counter";
    expect(nodes.fail(1), 1, "the data needs version 2 of counter, but this is version 1");
    nodes.sample = "v2";
    nodes.restart([1]);
    expect(nodes.cli("query 1"), 0, "4");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade_with_sigterm_fails_no_command() {
    let mut nodes = Nodes::start("counter", 3, "");
    let (client, (stop, stopped)) = (nodes.client::<services::Counter>().await, mpsc::channel::<()>(1));
    let load = tokio::spawn(async move {
        let mut sum = 0;
        while !stopped.is_closed() {
            sum += 1;
            assert_eq!(client.execute(services::Command::Add(1)).await, Ok(sum));
        }
        sum
    });
    nodes.sample = "v2";
    for node in 1..=3 {
        nodes.running[&node].signal(Signal::TERM);
        assert_eq!(until(|| nodes.exit_code(node)), 0);
        nodes.restart([node]);
    }
    until(|| (nodes.status().version == 2).then_some(()));
    drop(stop);
    let sum = load.await.unwrap();
    assert_eq!(nodes.cli("query 1"), (0, format!("{sum}\n")));
}

#[test]
fn replicas_whose_replies_differ_say_so() {
    let nodes = Nodes::start("counter", 3, "");
    assert_eq!(nodes.cli("execute ProcessId").0, 0);
    let differs = |node: &service::NodeStatus| {
        node.problem.as_ref().is_some_and(|it| it.contains("isn't deterministic"))
    };
    let node = until(|| nodes.status().nodes.into_iter().find(differs));
    assert_eq!(nodes.metric(node.id, "synod_service_mismatches_total"), 1.0);
}

#[test]
#[ignore = "slow: starts a cluster four times"]
fn a_service_whose_replicas_differ_refuses_calls_until_the_wrong_one_is_removed() {
    let mut nodes = Nodes::start("list", 2, "limits.checkpoint_log = '1MiB'");
    let dir = nodes.dir.path().to_owned();
    let shell = |nodes: &mut Nodes, script: &str| {
        nodes.kill(1);
        nodes.kill(2);
        expect(run(std::process::Command::new("sh").args(["-ec", script]).current_dir(&dir)), 0, "");
    };
    // The status may come from node 2, whose knowledge of node 1 lags.
    let applied_end = |nodes: &Nodes| nodes.metric(1, r#"synod_replica_applied_end{group="1"}"#) as u64;
    shell(&mut nodes, "mkdir common wrong; cp -R n1 n2 common");

    // Node 1 gets the checkpoint of another history, in which the list has one element instead of two.
    nodes.restart(1..=2);
    expect(nodes.cli(r#"execute {"Push":1}"#), 0, "null");
    // The next checkpoint may have begun before that command, as a start makes one.
    let pad = format!(r#"{{"Pad":"{}"}}"#, "x".repeat(2 << 20));
    let checkpoints = || nodes.metric(1, "synod_checkpoints_total");
    for _ in 0..2 {
        let before = checkpoints();
        assert_eq!(nodes.post(1, "execute", "", &pad).0, 200);
        until(|| (checkpoints() > before).then_some(()));
    }
    let wrong_end = applied_end(&nodes);
    shell(&mut nodes, "mv n1 n2 wrong; mv common/* .");
    nodes.restart(1..=2);
    expect(nodes.cli(r#"execute {"Push":2}"#), 0, "null");
    while applied_end(&nodes) < wrong_end + 5 {
        expect(nodes.cli(r#"execute {"Pad":""}"#), 0, "null");
    }
    shell(&mut nodes, "rm -rf n1/checkpoint-*; mv wrong/n1/checkpoint-* wrong/n1/CURRENT n1");

    nodes.spawn(1);
    nodes.spawn(2);
    for node in 1..=2 {
        until(|| nodes.http(node, "GET /readyz", "", b"").1.contains("its replicas differ").then_some(()));
    }
    for line in ["query", r#"execute {"Push":4}"#] {
        until(|| {
            let (code, text) = run(nodes.command(line).env("LIST_TIMEOUT", "2s"));
            assert_ne!(code, 0, "{text}");
            (code == 5 && text.contains("its replicas differ")).then_some(())
        });
    }
    expect(nodes.cli("member remove 1"), 0, "");
    nodes.kill(1);
    assert_eq!(nodes.cli("query"), (0, "2\n".to_owned()));
}
