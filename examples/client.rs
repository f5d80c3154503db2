//! Connects to a cluster, and writes, reads and lists keys.
//!
//! Start `cargo demo`, then run `cargo run -p examples --example client [ADDRESS]`.

use client::{Client, ClientOptions, Error, ErrorKind};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7101".to_owned());
    let options = ClientOptions { endpoints: vec![address], ..ClientOptions::default() };
    let client = Client::connect(options).await?;

    client.put(b"fruit/apple", b"red").await?;
    client.put(b"fruit/banana", b"yellow").await?;
    if let Some(apple) = client.get(b"fruit/apple").await? {
        println!("the apple is {}", apple.value.escape_ascii());
    }

    // The client retries through elections and broken connections, but each write takes effect once.
    let runs = client.incr(b"runs", 1).await?;
    println!("this is run {}", runs.value);

    match client.cas(b"fruit/apple", Some(b"green"), b"eaten").await {
        Ok(_) => println!("ate the apple"),
        Err(Error { kind: ErrorKind::Mismatch { .. }, .. }) => println!("the apple isn't green"),
        Err(error) => return Err(error),
    }

    let mut scan = client.scan(b"fruit/");
    while let Some(page) = scan.next_page().await? {
        for pair in page {
            println!("{} = {}", pair.key.escape_ascii(), pair.value.escape_ascii());
        }
    }
    client.close().await;
    Ok(())
}
