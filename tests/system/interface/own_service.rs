//! The crate `service` and its helpers in `testcluster`, as the tutorial and the reference use them.

use std::collections::VecDeque;
use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use service::{Config, Listen, NodeEntry};
use testcluster::{ServiceCheck, TestResult, TestService};

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Push(String),
    Pop,
}

/// Has only the required items of the trait.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Queue(VecDeque<String>);

impl service::App for Queue {
    const NAME: &str = "job-queue";
    type Command = Command;
    type Reply = Option<String>;
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, command: Command) -> Option<String> {
        match command {
            Command::Push(job) => {
                self.0.push_back(job);
                None
            }
            Command::Pop => self.0.pop_front(),
        }
    }

    fn query(&self, (): ()) -> usize {
        self.0.len()
    }
}

/// Has all items of the trait.
#[derive(Clone, Default, Serialize, Deserialize)]
struct QueueV2(Queue);

impl service::App for QueueV2 {
    const NAME: &str = "job-queue";
    const VERSION: u32 = 2;
    type Command = Command;
    type Reply = Option<String>;
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, command: Command) -> Option<String> {
        self.0.apply(command)
    }

    fn query(&self, (): ()) -> usize {
        self.0.query(())
    }

    fn tick(&mut self, _: Duration) {}

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Pop)
    }

    fn version_of(_: &Command) -> u32 {
        1
    }

    fn upgrade(&mut self, version: u32) {
        self.apply(Command::Push(format!("version {version}")));
    }
}

#[tokio::test]
async fn a_program_starts_a_node_and_calls_it() -> TestResult {
    let _: fn() -> ExitCode = service::main::<Queue>;
    let dir = tempfile::tempdir()?;
    let [client, peer, http]: [String; 3] = testcluster::internal::free_ports(3)?.try_into().unwrap();
    let listen = Listen { client: client.clone(), peer: peer.clone(), http: http.clone() };
    let nodes = vec![NodeEntry { id: 1, client: client.clone(), peer, http }];
    let config = Config { node: 1, data_dir: dir.path().into(), listen, nodes, ..Config::default() };
    let running = service::serve::<Queue>(config).await?;

    let mut options = service::ClientOptions::new([&client]);
    options.timeout = Duration::from_secs(60);
    let queue = service::Client::<Queue>::connect_with(options.clone()).await?;
    queue.execute(Command::Push("fold".into())).await?;
    assert_eq!(queue.execute(Command::Pop).await?, Some("fold".into()));
    running.stop().await;

    options.access.tls = Some(service::Tls { ca: b"no certificate".to_vec(), identity: None });
    options.access.token = Some(service::Token::new("secret")?);
    assert!(service::Client::<Queue>::connect_with(options).await.is_err());
    let error: service::Error = service::Client::<Queue>::connect([""; 0]).await.unwrap_err();
    assert_eq!(error.outcome, service::Outcome::NotExecuted);
    Ok(())
}

#[tokio::test]
async fn a_test_injects_faults_changes_members_and_upgrades() -> TestResult {
    let mut cluster = TestService::<Queue>::start(1).await?;
    let queue = cluster.client().await?;
    queue.execute(Command::Push("wash".into())).await?;
    let leader = cluster.leader().await?;
    cluster.isolate(leader);
    cluster.heal();
    cluster.crash(leader);
    cluster.restart(leader);
    assert_eq!(queue.query(()).await?, 1);

    let new = cluster.add_node();
    cluster.wait_for("the new node", |status| status.nodes.iter().any(|node| node.id == new)).await?;
    let number = queue.change_members(&[new], &[leader]).await?;
    cluster.wait_for("the change", |status| status.changes == number).await?;
    cluster.restart_as::<QueueV2>(new);
    cluster.wait_for("version 2", |status| status.version == 2).await?;
    let queue = service::Client::<QueueV2>::connect_with(cluster.client_options()).await?;
    assert_eq!(queue.query(()).await?, 2);
    assert_eq!(queue.status().await?.leader, Some(new));
    Ok(())
}

#[test]
fn random_commands_survive_random_faults() -> Result<(), testcluster::Violation> {
    let check = ServiceCheck::<Queue>::new(|rng| {
        let job = format!("{} {}", rng.pick(&["wash", "dry"]), rng.below(1000) + rng.between(1, 2));
        if rng.chance(500) { Command::Push(job) } else { Command::Pop }
    });
    assert!(check.seeds(0..1).run()?.commands > 0);
    Ok(())
}
