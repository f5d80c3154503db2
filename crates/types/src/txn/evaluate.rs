//! Evaluates a transaction on the values of its keys, and returns its reply and its writes. This is a pure
//! function, the same for transactions within one group and over several.
//!
//! Operations run on an overlay with the writes of earlier operations. A key that is only written is never
//! looked up, because its shard doesn't report its value.
//!
//! For example, `ann` is 100, and the transaction is `if ann > 59 then incr ann -60, incr ann -1`. The compare sees 100,
//! so the branch `then` runs. The first `incr` puts 40 into the overlay. The second finds it there, and replaces it with
//! 39. The reply has the results 40 and 39, and the only write is `ann=39`. If an operation fails, the overlay is
//! dropped, so the transaction writes nothing.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use base::mutants::{self, Mutant};

use crate::command::number;
use crate::limits::HAS_DEADLINE;
use crate::limits::{
    BASE_TXN_KEYS_MAX, BASE_TXN_OPS_MAX, KEY_BYTES_MAX, LARGE_TXN_BYTES_FACTOR, LARGE_TXN_ITEM_BYTES,
};
use crate::txn::language::{Branch, Expiry, Predicate, Relation, Txn, TxnError, TxnOp, TxnReply, TxnResult};
use crate::txn::seeded;

/// Maximum size by which the changed keys may take the changes above `txn_bytes_max`, in bytes. The limit keeps a
/// decision within a log entry. Its value allows a write and an expiry for `BASE_TXN_KEYS_MAX` of the longest keys, so it
/// never fails a transaction that every release accepts (P5).
const CHANGED_KEY_BYTES_MAX: u64 = 2 * BASE_TXN_KEYS_MAX * KEY_BYTES_MAX as u64;

/// Size limits of a transaction.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Maximum size of each value, in bytes.
    pub value_bytes_max: u64,
    /// Maximum size of all values that the transaction reads, writes, or returns, each counted separately, in
    /// bytes.
    pub txn_bytes_max: u64,
}

/// New values by key.
pub type Writes<'t> = BTreeMap<&'t [u8], Option<Vec<u8>>>;

/// The result of a transaction that ran.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evaluated<'t> {
    /// The reply.
    pub reply: TxnReply,
    /// New values of the written keys, `None` to remove a key. Deleting an absent key writes nothing. Writing
    /// the value that a key already has is a write.
    pub writes: Writes<'t>,
    /// When keys expire. Written keys that aren't here never do.
    pub expiries: BTreeMap<Vec<u8>, Expiry>,
}

impl Evaluated<'_> {
    /// Size of the changed keys, their values and the returned values, in bytes.
    pub fn bytes(&self) -> u64 {
        let written = self.writes.iter().map(|(key, value)| size(key) + value.as_deref().map_or(0, size));
        let returned = self.reply.results.iter().map(|result| match result {
            TxnResult::Value(Some((value, _))) => size(value),
            _ => 0,
        });
        written.chain(returned).chain(self.expiries.keys().map(|key| size(key))).sum()
    }
}

/// Evaluates `txn`. `lookup` returns the value and version that a key had before the transaction. The version
/// contains [`HAS_DEADLINE`] if the key expires. `deadline` returns the deadline of a key that a compare needs, and
/// `count` the number of keys in an encoded range.
///
/// An error names the failed operation in the branch that ran. It names the first one if the transaction reads too much
/// in total, whichever branch runs, or if its changes are too large with their keys.
pub fn evaluate<'a, 't>(
    txn: &'t Txn,
    bounds: &Bounds,
    lookup: impl Fn(&[u8]) -> Option<(&'a [u8], u64)>,
    deadline: impl Fn(&[u8]) -> Option<u64>,
    count: impl Fn(&[u8]) -> u64,
) -> Result<Evaluated<'t>, (u32, TxnError)> {
    // Check the limit on reads, and note which keys have a deadline.
    let mut read_bytes = 0;
    let mut expiring = Vec::new();
    for (key, access) in txn.sorted_accesses().into_iter().filter(|(_, access)| access.reads) {
        let Some((value, version)) = lookup(key) else { continue };
        if access.needs_value() {
            read_bytes += size(value);
        }
        if version & HAS_DEADLINE != 0 {
            expiring.push(key);
        }
    }
    if read_bytes > bounds.txn_bytes_max {
        return Err((0, TxnError::TooLarge));
    }

    // Compares and results use the version without the bit for the deadline.
    let lookup = |key: &[u8]| lookup(key).map(|(value, version)| (value, version & !HAS_DEADLINE));

    // The compares select the branch.
    let held = txn.predicates().all(|(key, predicate)| holds(predicate, lookup(key), || deadline(key)))
        && txn.ranges().all(|(_, encoded, given)| given.is_none_or(|given| count(encoded) == given));
    let held = held || (mutants::is_on(Mutant::UnlockWithoutToken) && seeded::is_release(txn));
    let branch = if held { Branch::Then } else { Branch::Otherwise };

    // Run its operations on an empty overlay. The first error ends the transaction.
    let written_max = bounds.txn_bytes_max * if txn.is_large() { LARGE_TXN_BYTES_FACTOR } else { 1 };
    let overlay = BTreeMap::new();
    let mut run = Run { lookup, bounds: *bounds, overlay, written: 0, written_max, returned: 0, copied: 0 };
    let results =
        txn.ops(branch).iter().zip(0_u32..).map(|(op, index)| run.apply(op).map_err(|error| (index, error)));
    let results = results.collect::<Result<Vec<TxnResult>, _>>()?;
    debug_assert_eq!(
        run.written,
        run.overlay.values().flatten().map(|value| size(value)).sum::<u64>(),
        "`written` is the size of the values in the overlay"
    );

    let expiries = expiries_after(txn, branch, &expiring, &run.overlay, &|key| run.present(key).is_some());

    // The changes must fit into a log entry together with their keys.
    let changed_keys = run.overlay.keys().copied().chain(expiries.keys().map(Vec::as_slice));
    let item_bytes = if txn.is_large() { LARGE_TXN_ITEM_BYTES } else { 0 };
    let changed_bytes = run.written + changed_keys.map(|key| size(key) + item_bytes).sum::<u64>();
    let changed_max =
        if txn.is_large() { written_max } else { written_max.saturating_add(CHANGED_KEY_BYTES_MAX) };
    if changed_bytes > changed_max {
        return Err((0, TxnError::TooLarge));
    }
    Ok(Evaluated { reply: TxnReply { held, results }, writes: run.overlay, expiries })
}

/// When keys expire after a branch. `expiring` has the read keys that had a deadline before, in ascending order.
fn expiries_after(
    txn: &Txn,
    branch: Branch,
    expiring: &[&[u8]],
    writes: &Writes<'_>,
    exists: &dyn Fn(&[u8]) -> bool,
) -> BTreeMap<Vec<u8>, Expiry> {
    let mut expiries = BTreeMap::new();
    // Appends and additions keep the deadline, and all other writes remove it.
    for key in expiring.iter().filter(|key| matches!(writes.get(**key), Some(Some(_)))) {
        expiries.insert(key.to_vec(), Expiry::Unchanged);
    }
    for op in txn.ops(branch).iter().filter(|op| replaces(op)) {
        expiries.remove(op.key());
    }
    // The transaction's own expiries override that. A later one for the same key overrides an earlier one.
    for (key, change) in txn.expiries().filter(|(_, change)| change.branch == branch) {
        let expiry = change.expiry;
        let had_deadline = expiring.binary_search(&key).is_ok();
        // Without an entry, a written key never expires, and any other key keeps its deadline.
        let needs_entry = match expiry {
            Expiry::In(_) => true,
            Expiry::Never => had_deadline && !writes.contains_key(key),
            Expiry::Unchanged => had_deadline && writes.contains_key(key),
        };
        if needs_entry && exists(key) {
            expiries.insert(key.to_vec(), expiry);
        } else {
            expiries.remove(key);
        }
    }
    expiries
}

/// Whether an operation sets a value without regard to the one before.
fn replaces(op: &TxnOp) -> bool {
    match op {
        TxnOp::Put { .. } | TxnOp::Delete { .. } | TxnOp::Cas { .. } | TxnOp::Copy { .. } => true,
        TxnOp::Get { .. } | TxnOp::Append { .. } | TxnOp::Incr { .. } => false,
    }
}

impl Predicate<'_> {
    /// Whether it holds for a key with this value and version, and this deadline.
    pub fn holds(self, found: Option<(&[u8], u64)>, deadline: Option<u64>) -> bool {
        holds(self, found, || deadline)
    }
}

/// Whether a predicate holds for a key. `found` is the key's value and version, and `deadline` looks up its deadline.
fn holds(predicate: Predicate<'_>, found: Option<(&[u8], u64)>, deadline: impl Fn() -> Option<u64>) -> bool {
    match predicate {
        Predicate::Present(present) => found.is_some() == present,
        Predicate::Value(relation, given) => match found {
            Some((value, _)) => relates(relation, value.cmp(given)),
            None => relation == Relation::NotEqual,
        },
        Predicate::Version(relation, given) => {
            relates(relation, found.map_or(0, |(_, version)| version).cmp(&given))
        }
        Predicate::Number(relation, given) => {
            let present = found.map_or(Some(0), |(value, _)| number(value));
            present.is_some_and(|present| relates(relation, present.cmp(&given)))
        }
        Predicate::Deadline(given) => deadline() == given,
    }
}

fn relates(relation: Relation, order: Ordering) -> bool {
    match relation {
        Relation::Equal => order.is_eq(),
        Relation::NotEqual => order.is_ne(),
        Relation::Less => order.is_lt(),
        Relation::Greater => order.is_gt(),
    }
}

fn size(value: &[u8]) -> u64 {
    value.len() as u64
}

/// A branch that is being executed.
struct Run<'t, F> {
    lookup: F,
    bounds: Bounds,
    /// Writes so far.
    overlay: Writes<'t>,
    /// Size of the values in the overlay, in bytes.
    written: u64,
    /// Maximum of `written`.
    written_max: u64,
    /// Size of the values in the results, in bytes.
    returned: u64,
    /// Size of all copied values, including those that were overwritten since, in bytes.
    copied: u64,
}

impl<'t, 'a, F: Fn(&[u8]) -> Option<(&'a [u8], u64)>> Run<'t, F> {
    fn apply(&mut self, op: &'t TxnOp) -> Result<TxnResult, TxnError> {
        match op {
            TxnOp::Get { key } => self.get(key),
            TxnOp::Put { key, value } => self.write(key, value),
            TxnOp::Append { key, value } => self.append(key, value),
            TxnOp::Delete { key } => {
                let existed = self.present(key).is_some();
                if existed {
                    self.set(key, None)?;
                }
                Ok(TxnResult::Deleted { existed })
            }
            TxnOp::Incr { key, by } => {
                let present = self.present(key).map_or(Some(0), |(value, _)| number(value));
                let value = present.and_then(|number| number.checked_add(*by)).ok_or(TxnError::NotANumber)?;
                self.set(key, Some(value.to_string().into_bytes()))?;
                Ok(TxnResult::Number { value })
            }
            TxnOp::Cas { key, expected, value } => {
                if self.present(key).map(|(value, _)| value) != expected.as_deref() {
                    return Err(TxnError::Mismatch);
                }
                self.write(key, value)
            }
            TxnOp::Copy { key, from } => {
                let found = (self.lookup)(from).map(|(value, _)| value.to_vec());
                // This bounds the time of a transaction that copies a large value again and again.
                self.copied += found.as_deref().map_or(0, size);
                if self.copied > self.bounds.txn_bytes_max.saturating_mul(BASE_TXN_OPS_MAX as u64) {
                    return Err(TxnError::TooLarge);
                }
                let existed = found.is_some();
                self.set(key, found)?;
                Ok(TxnResult::Copied { existed })
            }
        }
    }

    /// The present value of a key. Its version is 0 if this transaction wrote it.
    fn present<'s>(&'s self, key: &[u8]) -> Option<(&'s [u8], u64)>
    where
        'a: 's,
    {
        match self.overlay.get(key) {
            Some(written) => written.as_deref().map(|value| (value, 0)),
            None => (self.lookup)(key),
        }
    }

    fn get(&mut self, key: &[u8]) -> Result<TxnResult, TxnError> {
        let returned = self.returned + self.present(key).map_or(0, |(value, _)| size(value));
        if returned > self.bounds.txn_bytes_max {
            return Err(TxnError::TooLarge);
        }
        self.returned = returned;
        Ok(TxnResult::Value(self.present(key).map(|(value, version)| (value.to_vec(), version))))
    }

    fn write(&mut self, key: &'t [u8], value: &[u8]) -> Result<TxnResult, TxnError> {
        self.check_length(size(value))?;
        self.set(key, Some(value.to_vec()))?;
        Ok(TxnResult::Written { length: size(value) })
    }

    fn append(&mut self, key: &'t [u8], tail: &[u8]) -> Result<TxnResult, TxnError> {
        let head = self.present(key).map_or(0, |(value, _)| size(value));
        let length = head.saturating_add(size(tail));
        self.check_length(length)?;
        let mut value = match self.overlay.get_mut(key) {
            // The value is moved, not copied, because a transaction may append to a long value many times.
            Some(written) => {
                self.written -= written.as_deref().map_or(0, size);
                written.take()
            }
            None => (self.lookup)(key).map(|(value, _)| value.to_vec()),
        }
        .unwrap_or_default();
        value.extend_from_slice(tail);
        self.set(key, Some(value))?;
        Ok(TxnResult::Written { length })
    }

    fn check_length(&self, length: u64) -> Result<(), TxnError> {
        if length <= self.bounds.value_bytes_max { Ok(()) } else { Err(TxnError::TooLarge) }
    }

    /// Puts a value into the overlay, if the total size stays within the limit.
    fn set(&mut self, key: &'t [u8], value: Option<Vec<u8>>) -> Result<(), TxnError> {
        self.written += value.as_deref().map_or(0, size);
        if let Some(Some(replaced)) = self.overlay.insert(key, value) {
            self.written -= size(&replaced);
        }
        if self.written <= self.written_max { Ok(()) } else { Err(TxnError::TooLarge) }
    }
}

#[cfg(test)]
#[path = "evaluate_tests.rs"]
mod tests;
