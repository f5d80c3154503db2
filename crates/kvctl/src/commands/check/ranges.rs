//! The operations of the check that read ranges. Each is recorded as one transaction on the keys of its round. One that
//! fails without an effect says nothing, and is left out.

use client::{Client, Consistency, Entry, Error, Transaction, Tx, Txn, TxnReply, TxnResult};
use history::Outcome;
use parking_lot::Mutex;

use super::rounds::{KeyKind, Keys};

/// Maximum number of runs of a function. The other clients may change its keys faster than it reads them.
const RUNS_MAX: usize = 3;

/// Scans all keys of a round.
pub(super) async fn scan(client: &Client, keys: &Keys, consistency: Consistency) -> Option<(Txn, Outcome)> {
    let pairs = client.with_consistency(consistency).scan(keys.prefix()).all().await.ok()?;
    let result =
        |name: &Vec<u8>| TxnResult::Value(find(&pairs, name).map(|pair| (pair.value.clone(), pair.version)));
    let reply = TxnReply { held: true, results: keys.names.iter().map(result).collect() };
    Some((keys.names.iter().fold(Transaction::new(), Transaction::get).into_txn(), Outcome::Replied(reply)))
}

/// Runs a function that scans the registers of a round, and sets the one that `choice` selects.
pub(super) async fn run(client: &Client, keys: &Keys, choice: usize, value: &[u8]) -> Option<(Txn, Outcome)> {
    let registers: Vec<&Vec<u8>> = KeyKind::Register.numbers().map(|number| &keys.names[number]).collect();
    let written = registers[choice % registers.len()];
    let prefix = [keys.prefix(), KeyKind::Register.name().as_bytes()].concat();
    // The pairs that each run has found.
    let runs = Mutex::new(Vec::new());
    let function = async |tx: &mut Tx| {
        if runs.lock().len() == RUNS_MAX {
            return Ok(false);
        }
        let found = tx.scan(&prefix).all().await?;
        runs.lock().push(found);
        tx.put(written, value);
        Ok::<bool, Error>(true)
    };
    let outcome = match client.run(function).await {
        Ok(true) => {
            let results = vec![TxnResult::Written { length: value.len() as u64 }];
            Outcome::Replied(TxnReply { held: true, results })
        }
        Err(error) if error.outcome == client::Outcome::Unknown => Outcome::Unknown,
        Ok(false) | Err(_) => return None,
    };
    let found = runs.into_inner().pop()?;
    let unchanged = |txn: Transaction, name: &Vec<u8>| match find(&found, name) {
        Some(pair) => txn.when_value(name, &pair.value),
        None => txn.when_absent(name),
    };
    Some((
        registers.iter().copied().fold(Transaction::new(), unchanged).put(written, value).into_txn(),
        outcome,
    ))
}

fn find<'a>(pairs: &'a [Entry], key: &[u8]) -> Option<&'a Entry> {
    pairs.iter().find(|pair| pair.key == key)
}
