//! Clients that scan, count and run functions on one range while the faults last.
//!
//! The range has a few *slots*, of which three hold a token. Functions add tokens until there are three, and then move them.
//! Each scan and each run is one transaction of a history of its own (P7), so a phantom, half a move, or a commit with two
//! effects has no valid order. Some runs put thousands of keys between the slots, so that a scan needs several pages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Entry, Error, ErrorKind, Transaction, Tx, TxnOp, TxnReply, TxnResult};
use history::prng::Prng;
use history::{History, Operation, Outcome, Verdict};
use parking_lot::Mutex;
use testcluster::Recorder;
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;

/// The beginning of the keys. No tenant or other client has it.
const PREFIX: &str = "u/r/";
/// The slots, in ascending order. The fillers lie between the halves.
const SLOTS: [&str; 8] = ["u/r/a", "u/r/b", "u/r/c", "u/r/d", "u/r/w", "u/r/x", "u/r/y", "u/r/z"];
pub(super) const FILLERS: &str = "u/r/m";
const AFTER_FILLERS: &str = "u/r/n";
/// A key that expires. It lies above the slots, and isn't part of the history.
const EXPIRING: &str = "u/r/~";
const TOKENS: usize = 3;
/// Number of fillers: more than a page for each of three groups.
const FILLER_KEYS: usize = 3300;
const CLIENTS: u64 = 3;
/// Number of times that all clients work at once, and number of their steps each time.
const TURNS: u64 = 4;
const STEPS: u64 = 4;
/// Time for the last steps, besides the plan's grace.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The value of each slot that has a token.
type Tokens = BTreeMap<&'static str, Vec<u8>>;

/// The state that the clients share.
struct Ranges {
    cluster: Arc<Cluster>,
    /// Only its clock is used.
    recorder: Recorder,
    operations: Mutex<Vec<Operation>>,
    /// Whether a finished read has found all tokens. They never become fewer.
    is_filled: Mutex<bool>,
}

/// Runs the clients, and checks their history.
pub(super) async fn work(cluster: Arc<Cluster>) {
    let ranges = Ranges {
        cluster,
        recorder: Recorder::default(),
        operations: Mutex::default(),
        is_filled: false.into(),
    };
    let cluster = &ranges.cluster;
    let plan = &cluster.plan;
    let mut rng = Prng::new(plan.seed ^ 23 << 56);
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.extend(cluster.client().await);
    }
    if let Some(client) =
        clients.first().filter(|_| plan.resources.state_limit().is_none() && rng.chance(250))
    {
        let fillers =
            (0..FILLER_KEYS).fold(Transaction::new(), |txn, at| txn.put(format!("{FILLERS}{at}"), ""));
        let _may_meet_a_fault = client.transact(fillers).await;
    }
    for _ in 0..TURNS {
        sleep(Duration::from_millis(rng.between(1, plan.calm_ms / TURNS + 1))).await;
        if cluster.now_us() >= plan.calm_ms * 1_000 {
            break;
        }
        let turns = clients.iter().map(|client| ranges.take_turn(client, Prng::new(rng.below(u64::MAX))));
        futures_util::future::join_all(turns.collect::<Vec<_>>()).await;
    }
    ranges.finish(&mut rng).await;
    let mut history =
        History { operations: std::mem::take(&mut ranges.operations.lock()), ..History::default() };
    history.operations.sort_by_key(|operation| operation.invoked);
    match history::check(&history) {
        Verdict::Ordered(_) => {}
        Verdict::Violation(window) => {
            cluster.violated("P7", format!("scans and runs can't be ordered:\n{window}"))
        }
        Verdict::Undecided(_) => {
            cluster.violated("P7", "no order of the scans and runs was found".to_string())
        }
    }
}

impl Ranges {
    async fn take_turn(&self, client: &Client, mut rng: Prng) {
        for _ in 0..STEPS {
            if self.cluster.now_us() >= self.cluster.plan.calm_ms * 1_000 {
                return;
            }
            let _may_meet_a_fault = match rng.below(8) {
                0..=2 => self.run(client, &mut rng).await,
                3..=5 => self.scan(client, &mut rng).await,
                6 => self.count(client).await,
                _ => client
                    .put_for(EXPIRING.as_bytes(), b"", Duration::from_millis(rng.between(1, 200)))
                    .await
                    .map(drop),
            };
        }
    }

    /// Without faults, each kind of step succeeds (P10).
    async fn finish(&self, rng: &mut Prng) {
        let cluster = &self.cluster;
        let Ok(client) = cluster.client_within(TIMEOUT + cluster.grace).await else { return };
        let left = Duration::from_micros((cluster.plan.calm_ms * 1_000).saturating_sub(cluster.now_us()));
        sleep(left).await;
        let deadline = Instant::now() + TIMEOUT + cluster.grace;
        loop {
            let steps = async {
                self.scan(&client, rng).await?;
                self.count(&client).await?;
                match self.run(&client, rng).await {
                    // A hold keeps the formats without ranges, and P20 checks which writes a full store refuses.
                    Err(error)
                        if error.is_state_full() || (error.is_old_release() && cluster.plan.is_held) =>
                    {
                        Ok(())
                    }
                    result => result,
                }
            };
            match steps.await {
                Ok(()) => return,
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Err(error) => {
                    return cluster
                        .violated("P10", format!("a scan or a run fails without a fault: {error}"));
                }
            }
        }
    }

    /// Scans the slots, or the first ones in either order. A scan with fillers may pause between its pages.
    async fn scan(&self, client: &Client, rng: &mut Prng) -> Result<(), Error> {
        let is_reverse = rng.chance(400);
        let limit = *rng.pick(&[1, 2, u64::MAX, u64::MAX]);
        let scan = client.scan(PREFIX.as_bytes()).before(EXPIRING).limit(limit);
        let scan = if is_reverse { scan.reverse() } else { scan };
        let mut scan = if rng.chance(200) { scan.with_ttls() } else { scan };
        let invoked = self.recorder.now();
        let mut pairs = scan.next_page().await?.unwrap_or_default();
        // The moment lies before the first page.
        let returned = self.recorder.now();
        while let Some(page) = scan.next_page().await? {
            pairs.extend(page);
            sleep(Duration::from_millis(rng.below(300))).await;
        }

        if is_reverse {
            pairs.reverse();
        }
        let fillers = pairs.iter().filter(|pair| pair.key.starts_with(FILLERS.as_bytes())).count();
        let is_whole = (pairs.len() as u64) < limit;
        if !pairs.is_sorted_by(|a, b| a.key < b.key) || (is_whole && ![0, FILLER_KEYS].contains(&fillers)) {
            self.cluster.violated("P7", format!("a scan returns keys out of order, or {fillers} fillers"));
        }
        let is_covered = |slot: &&str| match (pairs.first(), pairs.last()) {
            (Some(first), _) if !is_whole && is_reverse => slot.as_bytes() >= &first.key[..],
            (_, Some(last)) if !is_whole => slot.as_bytes() <= &last.key[..],
            _ => true,
        };
        self.record_read(SLOTS.into_iter().filter(is_covered), &tokens_in(&pairs), invoked, returned);
        self.cluster.observer.count(|figures| {
            figures.range_reads += 1;
            figures.long_range_reads += u64::from(fillers == FILLER_KEYS);
        });
        Ok(())
    }

    /// Moves keep the number of keys, and one transaction puts all fillers.
    async fn count(&self, client: &Client) -> Result<(), Error> {
        let lowest = if *self.is_filled.lock() { TOKENS } else { 0 };
        let count = client.scan(PREFIX.as_bytes()).before(EXPIRING).count().await? as usize;
        if !(lowest..=TOKENS).contains(&(count % FILLER_KEYS)) || count > FILLER_KEYS + TOKENS {
            self.cluster.violated(
                "P7",
                format!("a count finds {count} keys, and there are at least {lowest} tokens"),
            );
        }
        Ok(())
    }

    /// Adds a token to a free slot, and removes another one if there are enough.
    async fn run(&self, client: &Client, rng: &mut Prng) -> Result<(), Error> {
        let choice = rng.below(u64::MAX) as usize;
        // The start of the last run of the function, and its transaction.
        let last = Mutex::new(None);
        let function = async |tx: &mut Tx| {
            *last.lock() = None;
            let invoked = self.recorder.now();
            let mut pairs = tx.scan(PREFIX).before(FILLERS).all().await?;
            if choice.is_multiple_of(2) {
                pairs.extend(tx.scan(PREFIX).from(AFTER_FILLERS).reverse().all().await?);
            } else {
                let found = tx.get_many(&SLOTS[4..]).await?.into_iter().zip(&SLOTS[4..]);
                pairs.extend(found.filter_map(|(found, slot)| {
                    found.map(|found| Entry {
                        key: slot.as_bytes().to_vec(),
                        value: found.value,
                        version: found.version,
                    })
                }));
            }
            // Even a run that doesn't commit has seen one state.
            let tokens = tokens_in(&pairs);
            self.record_read(SLOTS.into_iter(), &tokens, invoked, self.recorder.now());

            let txn = next_move(&tokens, choice, format!("{invoked}"));
            for op in &txn.then {
                match op {
                    TxnOp::Put { key, value } => tx.put(key, value),
                    other => tx.delete(other.key()),
                }
            }
            *last.lock() = Some((invoked, txn));
            Ok::<(), Error>(())
        };
        let result = client.run(function).await;
        let Some((invoked, txn)) = last.into_inner() else { return result };
        let outcome = match &result {
            Ok(()) => {
                Outcome::Replied(TxnReply { held: true, results: txn.then.iter().map(result_of).collect() })
            }
            Err(error) if error.outcome == client::Outcome::Unknown => Outcome::Unknown,
            Err(error) => {
                debug_assert!(
                    !matches!(error.kind, ErrorKind::TxnFailed { .. }),
                    "puts and deletes can't fail"
                );
                Outcome::NotExecuted
            }
        };
        self.record(Operation { client: 0, invoked, returned: self.recorder.now(), txn, outcome });
        self.cluster.observer.count(|figures| figures.functions += u64::from(result.is_ok()));
        result
    }

    fn record_read(
        &self,
        slots: impl Iterator<Item = &'static str>,
        tokens: &Tokens,
        invoked: u64,
        returned: u64,
    ) {
        let slots: Vec<_> = slots.collect();
        *self.is_filled.lock() |= tokens.len() == TOKENS;
        let results =
            slots.iter().map(|slot| TxnResult::Value(tokens.get(slot).map(|value| (value.clone(), 0))));
        let outcome = Outcome::Replied(TxnReply { held: true, results: results.collect() });
        if !slots.is_empty() {
            let txn = slots.into_iter().fold(Transaction::new(), Transaction::get).into_txn();
            self.record(Operation { client: 0, invoked, returned, txn, outcome });
        }
    }

    fn record(&self, operation: Operation) {
        self.operations.lock().push(Operation { client: self.recorder.new_client(), ..operation });
    }
}

fn tokens_in(pairs: &[Entry]) -> Tokens {
    let token = |slot: &'static str| {
        Some((slot, pairs.iter().find(|pair| pair.key == slot.as_bytes())?.value.clone()))
    };
    SLOTS.into_iter().filter_map(token).collect()
}

/// The transaction that has the effect of a function which has found these tokens.
fn next_move(tokens: &Tokens, choice: usize, value: String) -> client::Txn {
    let unchanged = |txn: Transaction, slot| match tokens.get(slot) {
        Some(value) => txn.when_value(slot, value),
        None => txn.when_absent(slot),
    };
    let free: Vec<_> = SLOTS.into_iter().filter(|slot| !tokens.contains_key(slot)).collect();
    let txn = SLOTS.into_iter().fold(Transaction::new(), unchanged).put(free[choice / 2 % free.len()], value);
    match tokens.keys().nth(choice / 16 % TOKENS) {
        Some(slot) if tokens.len() >= TOKENS => txn.delete(slot).into_txn(),
        Some(_) | None => txn.into_txn(),
    }
}

fn result_of(op: &TxnOp) -> TxnResult {
    match op {
        TxnOp::Put { value, .. } => TxnResult::Written { length: value.len() as u64 },
        _ => TxnResult::Deleted { existed: true },
    }
}
