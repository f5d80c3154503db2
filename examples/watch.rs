//! Follows the changes of all keys with a prefix, here a key that is written, deleted, written again and expires.
//!
//! Start `cargo demo`, then run `cargo run -p examples --example watch [ADDRESS]`.

use std::time::Duration;

use client::{Client, ClientOptions, Error, WatchKind, WatchOptions, WatchedKeys};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7101".to_owned());
    let client =
        Client::connect(ClientOptions { endpoints: vec![address], ..ClientOptions::default() }).await?;

    // The watch reports each later change, also across elections and moves of shards.
    let keys = WatchedKeys::Prefix(b"online/".to_vec());
    let mut watch = client.watch(keys, WatchOptions::default()).await?;

    // Usually, other programs make the changes.
    client.put(b"online/ann", b"laptop").await?;
    client.delete(b"online/ann").await?;
    client.put_for(b"online/ann", b"phone", Duration::from_secs(1)).await?;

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
    client.close().await;
    Ok(())
}
