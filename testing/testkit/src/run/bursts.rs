//! Runs several transactions at once, so that they meet in bundles. Those with different home groups compete for locks,
//! and a read after a write is deferred.

use client::{Consistency, Error, KeyParts, KeysRead, Transaction, TxnReply, TxnResult};
use history::Outcome;
use history::prng::Prng;
use testcluster::{Recorded, Recorder};
use tokio::task::JoinSet;

/// The keys of all bursts. They are only appended to, so their values show the order of all writes.
pub(super) const KEYS: [&str; 6] = ["log4", "log5", "log6", "log7", "log8", "log9"];

/// Runs this number of transactions. `token` is unique to the burst.
pub(super) async fn run(client: &Recorded, count: u8, seed: u64, token: &[u8]) -> Result<(), Error> {
    let mut rng = Prng::new(seed);
    let mut running = JoinSet::new();
    for number in 0..count {
        let first = rng.below(KEYS.len() as u64);
        let [a, b] =
            [first, first + rng.between(1, KEYS.len() as u64 - 1)].map(|at| KEYS[at as usize % KEYS.len()]);
        let value = [format!("<{number}/").as_bytes(), token].concat();
        let txn = match rng.below(8) {
            0 => Transaction::new().get(a).get(b),
            1 | 2 => Transaction::new().append(a, &value).get(b),
            // It fails after its first write.
            3 => Transaction::new().append(a, &value).cas("lacking", Some(b"never"), ""),
            _ => Transaction::new().append(a, &value).append(b, &value),
        };
        let client = client.clone();
        running.spawn(async move { client.transact(txn).await.err() });
    }
    let errors = running.join_all().await.into_iter().flatten().filter(|error| error.failed_step().is_none());
    // The checkers excuse a throttled call, so it must not hide another error.
    errors.min_by_key(Error::is_throttled).map_or(Ok(()), Err)
}

/// Reads a few sets of the keys, one after the other. The history gets all states of an atomic read, and otherwise the
/// first one.
pub(super) async fn read(client: &Recorded, recorder: &Recorder, seed: u64) -> Result<(), Error> {
    let mut rng = Prng::new(!seed);
    for _ in 0..6 {
        let keys: Vec<&str> = (0..rng.between(2, 3)).map(|_| *rng.pick(&KEYS)).collect();
        let gets = |count: usize| keys[..count].iter().fold(Transaction::new(), Transaction::get).into_txn();
        let reader =
            client.client().with_consistency(*rng.pick(&[Consistency::Linearizable, Consistency::Lease]));
        let read = reader.read_keys(&keys, KeyParts::Values);
        let read = recorder.record(client.number(), gets(1), read, |read| outcome(read, 1));
        recorder.record(client.number(), gets(keys.len()), read, |read| outcome(read, keys.len())).await?;
    }
    Ok(())
}

/// The outcome of a transaction that gets the first keys of a read. The history leaves out unknown reads.
fn outcome(read: &Result<KeysRead, Error>, count: usize) -> Outcome {
    let Some(read) = read.as_ref().ok().filter(|read| read.is_atomic || count == 1) else {
        return Outcome::Unknown;
    };
    let found =
        read.states[..count].iter().map(|state| state.as_ref().map(|it| (it.value.clone(), it.version)));
    Outcome::Replied(TxnReply { held: true, results: found.map(TxnResult::Value).collect() })
}
