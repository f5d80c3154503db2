//! Sells one item of the stock in a transaction. The README shows this program.
//!
//! Start `cargo demo`, then run `cargo run -p examples --example shop [ADDRESS]`.

#[tokio::main(flavor = "current_thread")]
async fn main() -> synod::Result<()> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7101".to_owned());
    let db = synod::connect(address).await?;
    db.put_json("stock/tea", &5).await?;
    // Atomic. It runs again if another client changes the stock.
    let sell = async |tx: &mut synod::Tx| -> synod::Result<()> {
        let stock: i64 = tx.get_json("stock/tea").await?.unwrap_or(0);
        tx.put_json("stock/tea", &(stock - 1));
        Ok(())
    };
    db.run(sell).await?;
    println!("{} left", db.scan("stock/").all().await?[0].text()?); // 4 left
    db.close().await;
    Ok(())
}
