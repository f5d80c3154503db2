//! Two workers take turns with a lock. Its fencing token protects their writes, even if a worker is paused.
//!
//! Start `cargo demo`, then run `cargo run -p examples --example lock [ADDRESS]`.

use synod::{ClaimOptions, Client, Error, ErrorKind, Transaction};

async fn work(db: &Client, name: &str) -> Result<(), Error> {
    // Waits until the lock is free. The client renews it in the background, and it expires if this process dies.
    let claim = db.lock("locks/report", ClaimOptions::default()).await?;
    println!("{name} has the lock, with token {}", claim.token());

    // The guard compares the token, so the write has no effect once another worker has the lock.
    let write = claim.guard(Transaction::new().put("report", name));
    match db.transact(write).await {
        Ok(_) => println!("{name} wrote the report"),
        Err(error) if error.kind == ErrorKind::LockLost => println!("{name} has lost the lock"),
        Err(error) => return Err(error),
    }
    claim.release().await?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7101".to_owned());
    let db = synod::connect(address).await?;
    tokio::try_join!(work(&db, "ann"), work(&db, "max"))?;
    db.close().await;
    Ok(())
}
