//! Connects to a cluster, and writes, reads and lists keys.
//!
//! Start `cargo demo`, then run `cargo run -p examples --example client [ADDRESS]`.

use synod::{Error, ErrorKind};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7101".to_owned());
    let db = synod::connect(address).await?;

    db.put("fruit/apple", "red").await?;
    db.put("fruit/banana", "yellow").await?;
    if let Some(apple) = db.get("fruit/apple").await? {
        println!("the apple is {}", apple.text()?);
    }

    // The client retries through elections and broken connections, but each write takes effect once.
    let runs = db.incr("runs", 1).await?;
    println!("this is run {}", runs.value);

    match db.cas("fruit/apple", Some(b"green"), "eaten").await {
        Ok(_) => println!("ate the apple"),
        Err(Error { kind: ErrorKind::Mismatch { .. }, .. }) => println!("the apple isn't green"),
        Err(error) => return Err(error),
    }

    let mut scan = db.scan("fruit/");
    while let Some(entry) = scan.next().await? {
        println!("{} = {}", entry.key_text()?, entry.text()?);
    }
    db.close().await;
    Ok(())
}
