//! Tests the queue on simulated clusters.

use job_queue::{Command, Queue};
use synod::testing::{ServiceCheck, TestService, Violation};

#[test]
fn random_commands_survive_random_faults() -> Result<(), Violation> {
    let check = ServiceCheck::<Queue>::new(|rng| match rng.below(2) {
        0 => Command::Push(format!("job {}", rng.below(1000))),
        _ => Command::Pop,
    });
    println!("{:?}", check.seeds(0..3).run()?);
    Ok(())
}

#[tokio::test]
async fn a_job_survives_the_crash_of_the_leader() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = TestService::<Queue>::start(3).await?;
    let queue = cluster.client().await?;
    queue.execute(Command::Push("wash".into())).await?;
    cluster.crash(cluster.leader().await?);
    assert_eq!(queue.execute(Command::Pop).await?, Some("wash".into()));
    assert_eq!(queue.query(()).await?, 0);
    Ok(())
}
