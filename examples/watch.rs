//! Follows the changes of all keys with a prefix, here a key that is written, deleted, written again and expires.
//!
//! Start `cargo demo`, then run `cargo run -p examples --example watch [ADDRESS]`.

use std::time::Duration;

use synod::Error;
use synod::watch::{WatchKind, WatchOptions};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7101".to_owned());
    let db = synod::connect(address).await?;

    // The watch reports each later change, also across elections and moves of shards.
    let mut watch = db.watch("online/", WatchOptions::default()).await?;

    // Usually, other programs make the changes.
    db.put("online/ann", "laptop").await?;
    db.delete("online/ann").await?;
    db.put_for("online/ann", "phone", Duration::from_secs(1)).await?;

    loop {
        let event = watch.next().await?;
        let key = event.key.escape_ascii();
        match event.kind {
            WatchKind::Put | WatchKind::Exists => println!("{key} = {}", event.value.escape_ascii()),
            WatchKind::Deleted => println!("{key} was deleted"),
            WatchKind::Expired => {
                println!("{key} has expired");
                break;
            }
            WatchKind::Resync => println!("changes are missing; all keys that exist follow"),
            _ => {}
        }
    }
    db.close().await;
    Ok(())
}
