//! Transactions as functions. Two callers race each time, and neither write skew nor a phantom breaks the rule.
//!
//! Start `cargo demo`, then run `cargo run -p examples --example run [ADDRESS]`.

use synod::{Client, Error, Tx};

/// A doctor may leave only if the other one stays.
async fn leave(db: &Client, doctor: &str, other: &str) -> Result<bool, Error> {
    let sign_off = async |tx: &mut Tx| {
        let is_covered = tx.get(other).await?.is_some();
        if is_covered {
            tx.delete(doctor);
        }
        Ok(is_covered)
    };
    db.run(sign_off).await
}

/// There are two seats.
async fn book(db: &Client, guest: &str) -> Result<bool, Error> {
    let take_seat = async |tx: &mut Tx| {
        let has_room = tx.scan("seats/").all().await?.len() < 2;
        if has_room {
            tx.put(format!("seats/{guest}"), "booked");
        }
        Ok(has_room)
    };
    db.run(take_seat).await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7101".to_owned());
    let db = synod::connect(address).await?;

    let (ann, bob) = ("on-call/ann", "on-call/bob");
    db.multi_put(&[(ann, "yes"), (bob, "yes")]).await?;
    tokio::try_join!(leave(&db, ann, bob), leave(&db, bob, ann))?;
    println!("doctors on call: {}", db.scan("on-call/").count().await?);

    db.delete_prefix("seats/").await?;
    book(&db, "max").await?;
    tokio::try_join!(book(&db, "ann"), book(&db, "bob"))?;
    println!("seats taken: {}", db.scan("seats/").count().await?);

    db.close().await;
    Ok(())
}
