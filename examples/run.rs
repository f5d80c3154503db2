//! Transactions as functions. Two callers race each time, and neither write skew nor a phantom breaks the rule.
//!
//! Start `cargo demo`, then run `cargo run -p examples --example run [ADDRESS]`.

use client::{Client, ClientOptions, Error, Tx};

/// A doctor may leave only if the other one stays.
async fn leave(client: &Client, doctor: &str, other: &str) -> Result<bool, Error> {
    let sign_off = async |tx: &mut Tx| {
        let is_covered = tx.get(other).await?.is_some();
        if is_covered {
            tx.delete(doctor);
        }
        Ok(is_covered)
    };
    client.run(sign_off).await
}

/// There are two seats.
async fn book(client: &Client, guest: &str) -> Result<bool, Error> {
    let take_seat = async |tx: &mut Tx| {
        let has_room = tx.scan("seats/").all().await?.len() < 2;
        if has_room {
            tx.put(format!("seats/{guest}"), "booked");
        }
        Ok(has_room)
    };
    client.run(take_seat).await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7101".to_owned());
    let client =
        Client::connect(ClientOptions { endpoints: vec![address], ..ClientOptions::default() }).await?;

    let (ann, bob) = ("on-call/ann", "on-call/bob");
    client.multi_put(&[(ann, "yes"), (bob, "yes")]).await?;
    tokio::try_join!(leave(&client, ann, bob), leave(&client, bob, ann))?;
    println!("doctors on call: {}", client.scan(b"on-call/").count().await?);

    client.delete_prefix("seats/").await?;
    book(&client, "max").await?;
    tokio::try_join!(book(&client, "ann"), book(&client, "bob"))?;
    println!("seats taken: {}", client.scan(b"seats/").count().await?);

    client.close().await;
    Ok(())
}
