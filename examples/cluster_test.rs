//! Starts a simulated cluster inside this process, crashes a leader, and checks what the client saw. The same code
//! works in a `#[tokio::test]`.
//!
//! Run it with `cargo run -p examples --example cluster_test`.

use std::error::Error;

use synod::testing::{Mode, TestCluster};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    // In this mode, the seed determines the whole run.
    let cluster = TestCluster::builder().mode(Mode::Sim).groups(1).replicas(3).seed(42).start().await?;
    let client = cluster.recorded().await?;
    client.put(b"log", b"before").await?;

    let leader = cluster.wait().leader(1).await?;
    let crash = cluster.crash(leader).await?;
    client.append(b"log", b" and after").await?;
    crash.heal().await?;

    let log = client.get(b"log").await?.ok_or("the key is lost")?;
    println!("written {} the crash", log.value.escape_ascii());

    // Checks that the recorded operations are linearizable, and that all replicas hold the same data.
    cluster.check().all().await?;
    println!("all checks passed");
    cluster.stop().await;
    Ok(())
}
