//! Adds a job, and works until the queue is empty. The argument is the address of a node.

use job_queue::{Command, Queue};
use synod::service;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), service::Error> {
    let endpoint = std::env::args().nth(1).unwrap_or("127.0.0.1:8101".into());
    let queue = service::Client::<Queue>::connect([endpoint]).await?;
    queue.execute(Command::Push("fold".into())).await?;
    while let Some(job) = queue.execute(Command::Pop).await? {
        println!("working on {job:?}; {} left", queue.query(()).await?);
    }
    Ok(())
}
