//! Runs the service that the variable `SAMPLE` names. `SAMPLE=load sample-service ADDRESS` instead adds to a counter with
//! 256 callers, and prints the commands per second.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use service::{Client, Error};
use services::{Command, Counter, CounterV2};
use tokio::task::JoinSet;

const CALLERS: usize = 256;
const LOAD_TIME: Duration = Duration::from_secs(4);

fn main() -> Result<ExitCode, Error> {
    Ok(match std::env::var("SAMPLE").unwrap_or_default().as_str() {
        "queue" => service::main::<job_queue::Queue>(),
        "fixed" => service::main::<Counter<true>>(),
        "v2" => service::main::<CounterV2>(),
        "list" => service::main::<services::List>(),
        "load" => return load().map(|()| ExitCode::SUCCESS),
        _ => service::main::<Counter>(),
    })
}

#[tokio::main(flavor = "current_thread")]
async fn load() -> Result<(), Error> {
    let client = Client::<Counter>::connect(std::env::args().skip(1)).await?;
    let before = client.query(1).await?;
    let began = Instant::now();
    let call = |client: Client<Counter>| async move {
        while began.elapsed() < LOAD_TIME {
            client.execute(Command::Add(1)).await?;
        }
        Ok(())
    };
    let callers: JoinSet<_> = (0..CALLERS).map(|_| call(client.clone())).collect();
    callers.join_all().await.into_iter().collect::<Result<(), Error>>()?;
    println!("{:.0}", (client.query(1).await? - before) as f64 / began.elapsed().as_secs_f64());
    Ok(())
}
