//! Moves money between two accounts in different groups. Both accounts change, or neither does.
//!
//! Start `cargo demo`, then run `cargo run -p examples --example transactions [ADDRESS]`.

use synod::{Client, Error, Transaction};

/// Returns whether the payer had enough money.
async fn pay(db: &Client, from: &str, to: &str, amount: i64) -> Result<bool, Error> {
    let transfer = Transaction::new().when_number(from, amount..).incr(from, -amount).incr(to, amount);
    Ok(db.transact(transfer).await?.held)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7101".to_owned());
    let db = synod::connect(address).await?;

    db.multi_put(&[("ann", "100"), ("max", "50")]).await?;
    for amount in [70, 40] {
        let is_paid = pay(&db, "ann", "max", amount).await?;
        println!("ann {} {amount}", if is_paid { "paid" } else { "can't pay" });
    }

    // Both values are from the same moment, so their sum is always 150.
    let names = ["ann", "max"];
    for (name, account) in names.iter().zip(db.multi_get(&names).await?) {
        if let Some(account) = account {
            println!("{name} has {}", account.text()?);
        }
    }
    db.close().await;
    Ok(())
}
