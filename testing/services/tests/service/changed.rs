//! States, commands and replies that serde would read back as other values.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use service::{App, Client, ErrorKind, NodeStatus, Outcome};
use testcluster::{ServiceCheck, TestService};

/// A job is finished when it has a result, which may be null.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Jobs {
    results: BTreeMap<u32, Option<Value>>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Finish(u32, Value),
    Set(u32, Option<Value>),
    Take(u32),
    /// Only fills the log.
    Pad(String),
}

impl App for Jobs {
    const NAME: &str = "jobs";
    type Command = Command;
    type Reply = Option<Value>;
    type Query = u32;
    /// Whether the job is finished.
    type Answer = bool;

    fn apply(&mut self, command: Command) -> Option<Value> {
        match command {
            Command::Finish(job, result) => self.results.insert(job, Some(result)).flatten(),
            Command::Set(job, result) => self.results.insert(job, result).flatten(),
            Command::Take(job) => self.results.remove(&job).flatten(),
            Command::Pad(_) => None,
        }
    }

    fn query(&self, job: u32) -> bool {
        self.results.get(&job).is_some_and(Option::is_some)
    }
}

/// Writes more log than a simulated node needs for a checkpoint.
async fn fill_log(client: &Client<Jobs>) {
    for _ in 0..4 {
        client.execute(Command::Pad("x".repeat(10_000))).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
}

#[tokio::test]
async fn a_null_result_survives_a_restart_and_is_reported() {
    let cluster = TestService::<Jobs>::start(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.execute(Command::Finish(7, Value::Null)).await.unwrap();
    fill_log(&client).await;
    for node in 1..=3 {
        cluster.crash(node);
        cluster.restart(node);
    }
    assert_eq!(client.query(7).await, Ok(true));
    let names_place = |node: &NodeStatus| {
        node.problem.as_ref().is_some_and(|problem| problem.contains("`results[7]` is `Some` of a null"))
    };
    let status =
        cluster.wait_for("the problem", |status| status.nodes.iter().all(names_place)).await.unwrap();

    let error = client.execute(Command::Take(7)).await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Failed, Outcome::Executed));
    fill_log(&client).await;
    let end = status.nodes[0].applied_end;
    let is_saved = |node: &NodeStatus| node.problem.is_none() && node.checkpoint_end > end;
    cluster.wait_for("checkpoints", |status| status.nodes.iter().all(is_saved)).await.unwrap();
}

#[tokio::test]
async fn a_command_that_json_would_change_isnt_sent() {
    let cluster = TestService::<Jobs>::start(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.execute(Command::Finish(7, 1.into())).await.unwrap();
    let error = client.execute(Command::Set(7, Some(Value::Null))).await.unwrap_err();
    assert_eq!((error.kind, error.outcome), (ErrorKind::Invalid, Outcome::NotExecuted));
    assert!(error.message.contains("`Set.1` is `Some` of a null"), "{error}");
    assert_eq!(client.query(7).await, Ok(true));
}

#[test]
fn the_check_names_the_place_of_a_value_that_would_change() {
    let violation = |command: fn(u32) -> Command| {
        let check = ServiceCheck::<Jobs>::new(move |rng| command(rng.below(1 << 30) as u32));
        check.seeds(0..1).run().unwrap_err().message
    };
    let message = violation(|job| Command::Finish(job, Value::Null));
    assert!(message.contains("the state can't be saved: `results["), "{message}");
    let message = violation(|job| Command::Set(job, Some(Value::Null)));
    assert!(message.starts_with("a command can't be written as JSON: `Set.1`"), "{message}");
}
