//! Runs some random scripts of transactions.

use scripted::shard::random::transactions::{run, script};

#[test]
fn no_property_breaks_in_random_transactions() {
    let mut ran = 0;
    for seed in 0..5 {
        let failure = match std::panic::catch_unwind(|| run(seed)) {
            Ok(Ok(transactions)) => {
                ran += transactions;
                continue;
            }
            Ok(Err(failure)) => failure,
            Err(_) => format!("seed {seed} panicked, after\n> {}", script(seed).join("\n> ")),
        };
        panic!("{failure}\nreplay: cargo x replay transactions {seed}");
    }
    println!("{ran} answers of transactions that ran");
    assert!(ran > 0, "the scripts are worth something");
}
