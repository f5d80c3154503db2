//! The expected values: a plain map that runs one request after the other, written from the description of
//! transactions and not from their code.
//!
//! The map runs a transaction in the step that decides it, which is before its values are installed. So a key
//! that is still locked may have its old value. Versions are assigned when values are installed. The map
//! learns each version where it first appears. After that the version of a value must stay the same, and must
//! be higher for each new value.

use std::collections::{BTreeMap, BTreeSet};

use kvstore::command::{Op, Reply, ShardId};
use kvstore::key::shard_of;
use kvstore::query::Pair;
use kvstore::txn::{Compare, Condition, Relation, Txn, TxnError, TxnOp, TxnReply, TxnResult};

use crate::shard::language::single;
use crate::shard::text::{self, lossy};

/// Maximum number of overdue keys in one transaction whose removal is tried in all combinations.
const OVERDUE_KEYS_MAX: usize = 8;

/// A value, and its version if that is known.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ReferenceValue {
    value: Vec<u8>,
    version: Option<u64>,
}

/// New values by key; `None` if the key is deleted.
type Writes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;
/// The outcome of a branch: results and writes, or the operation that fails.
type Branch = Result<(Vec<TxnResult>, Writes), (u32, TxnError)>;

/// The plain map.
#[derive(Clone, Debug, Default)]
pub(super) struct Reference {
    keys: BTreeMap<Vec<u8>, ReferenceValue>,
    /// Values from before a decided transaction whose writes may not be installed yet.
    before: BTreeMap<Vec<u8>, Option<ReferenceValue>>,
    /// The keys that transactions have written since their owner was last observed.
    just_written: BTreeSet<Vec<u8>>,
    /// The highest known version of each key.
    newest: BTreeMap<Vec<u8>, u64>,
    /// The true time, in ms.
    pub(super) now_ms: u64,
    /// The true time before which each key must not expire, in ms.
    expires_at: BTreeMap<Vec<u8>, u64>,
}

impl Reference {
    /// The value of a key as text; `-` if it is absent.
    pub(super) fn shown(&self, key: &[u8]) -> String {
        self.value(key).map_or("-".to_string(), |value| lossy(value))
    }

    /// The value of a key.
    pub(super) fn value(&self, key: &[u8]) -> Option<&Vec<u8>> {
        self.keys.get(key).map(|held| &held.value)
    }

    /// Whether a transaction has written the key, and its owner was not yet seen with the new value.
    pub(super) fn is_installing(&self, key: &[u8]) -> bool {
        self.before.contains_key(key)
    }

    /// All keys with their values.
    pub(super) fn values(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        self.keys.iter().map(|(key, held)| (key.clone(), held.value.clone())).collect()
    }

    /// All pairs of a shard as text.
    pub(super) fn shard_text(&self, shard: ShardId, shards: u16) -> String {
        let keys = self.keys.keys().filter(|key| shard_of(key, shards) == shard);
        keys.map(|key| format!("{}={}", text::name(key), self.shown(key))).collect::<Vec<_>>().join(" ")
    }

    fn set(&mut self, key: &[u8], value: Option<Vec<u8>>) {
        match value {
            Some(value) => {
                self.keys.insert(key.to_vec(), ReferenceValue { value, version: None });
            }
            None => {
                self.keys.remove(key);
            }
        }
    }

    /// Learns the version of a key. Returns whether it is the known one, or higher than all earlier ones.
    fn learn(&mut self, key: &[u8], version: u64) -> bool {
        let newest = self.newest.entry(key.to_vec()).or_default();
        let Some(held) = self.keys.get_mut(key) else { return false };
        let fits = held.version.map_or(version > *newest, |known| known == version);
        held.version = Some(version);
        *newest = version.max(*newest);
        fits
    }

    /// Changes when a key expires, if it exists.
    fn expire(&mut self, key: &[u8], ttl_ms: Option<u64>) {
        match ttl_ms.filter(|_| self.keys.contains_key(key)) {
            Some(ttl_ms) => {
                self.expires_at.insert(key.to_vec(), self.now_ms + ttl_ms);
            }
            None => {
                self.expires_at.remove(key);
            }
        }
    }

    /// Removes the keys of a shard that have expired: those that its owner doesn't hold any more. Keys for which
    /// `waits` returns `true` may not be written yet. Returns a key that went too early (P12).
    pub(super) fn remove_expired(
        &mut self,
        holds: impl Fn(&[u8]) -> bool,
        waits: impl Fn(&[u8]) -> bool,
    ) -> Result<(), (Vec<u8>, u64)> {
        let gone: Vec<(Vec<u8>, u64)> =
            self.expires_at.extract_if(.., |key, _| !holds(key) && !waits(key)).collect();
        for (key, expires_at) in gone {
            if self.now_ms < expires_at {
                return Err((key, expires_at));
            }
            self.keys.remove(&key);
        }
        Ok(())
    }

    /// Removes a key that a read didn't find, if it may have expired.
    pub(super) fn remove_due(&mut self, key: &[u8]) {
        if self.is_due(key) {
            self.expires_at.remove(key);
            self.keys.remove(key);
        }
    }

    fn is_due(&self, key: &[u8]) -> bool {
        self.expires_at.get(key).is_some_and(|expires_at| *expires_at <= self.now_ms)
    }

    /// Runs a request on a single key. Returns whether the reply is right.
    pub(super) fn execute(&mut self, op: &Op, reply: &Reply) -> bool {
        if let Op::Expire { key, ttl_ms } = op {
            self.expire(key, *ttl_ms);
            return *reply == Reply::Expires { exists: self.keys.contains_key(key) };
        }
        let is_right = self.execute_single(op, reply);
        match op {
            Op::PutFor { key, ttl_ms, .. } => self.expire(key, Some(*ttl_ms)),
            Op::Claim { key, ttl_ms, .. } if matches!(reply, Reply::Written { .. }) => {
                self.expire(key, Some(*ttl_ms));
            }
            Op::Put { key, .. } | Op::Delete { key } => self.expire(key, None),
            Op::Cas { key, .. } if matches!(reply, Reply::Written { .. }) => self.expire(key, None),
            _ => {}
        }
        is_right
    }

    fn execute_single(&mut self, op: &Op, reply: &Reply) -> bool {
        let Some(op) = single(op) else { return *reply == Reply::Acked };
        let key = op.key();
        match (self.branch(std::slice::from_ref(&op)), reply) {
            (Err((_, TxnError::Mismatch)), Reply::Mismatch { version }) => {
                self.value(key).is_none() && *version == 0 || self.learn(key, *version)
            }
            (Err((_, error)), Reply::NotANumber) => error == TxnError::NotANumber,
            (Err(_), _) => false,
            (Ok((results, writes)), reply) => {
                for (key, value) in writes {
                    self.set(&key, value);
                }
                let (result, version) = match *reply {
                    Reply::Written { length, version } => (TxnResult::Written { length }, Some(version)),
                    Reply::Number { value, version } => (TxnResult::Number { value }, Some(version)),
                    Reply::Deleted { existed } => (TxnResult::Deleted { existed }, None),
                    _ => return false,
                };
                results == [result] && version.is_none_or(|version| self.learn(key, version))
            }
        }
    }

    /// Runs a transaction. Returns whether the reply is right.
    ///
    /// One step may unlock a key that is overdue, remove it, and run a queued transaction. A transaction on one key isn't
    /// queued: it runs before the removal, like a put.
    pub(super) fn decide(&mut self, txn: &Txn, reply: &Reply) -> bool {
        let keys = txn.accesses();
        let overdue: Vec<&[u8]> = keys.keys().copied().filter(|key| self.is_due(key)).collect();
        if keys.len() == 1 || overdue.is_empty() {
            return self.run_txn(txn, reply);
        }
        // Each bit says whether one of the keys was removed.
        for removed in 0..1_u32 << overdue.len().min(OVERDUE_KEYS_MAX) {
            let mut candidate = self.clone();
            for (bit, key) in overdue.iter().take(OVERDUE_KEYS_MAX).enumerate() {
                if removed >> bit & 1 == 1 {
                    candidate.remove_due(key);
                }
            }
            if candidate.run_txn(txn, reply) {
                *self = candidate;
                return true;
            }
        }
        false
    }

    fn run_txn(&mut self, txn: &Txn, reply: &Reply) -> bool {
        let held = self.hold(&txn.compares);
        match reply {
            Reply::TxnFailed { op, error } => {
                let fails = |ops: &[TxnOp]| self.branch(ops).err() == Some((*op, *error));
                held != Some(false) && fails(&txn.then) || held != Some(true) && fails(&txn.otherwise)
            }
            Reply::Txn(reply) => {
                let TxnReply { held: reported, results } = &**reply;
                let ops = if *reported { &txn.then } else { &txn.otherwise };
                let Ok((expected, writes)) = self.branch(ops) else { return false };
                let fits = expected.len() == results.len()
                    && held.is_none_or(|held| held == *reported)
                    && ops.iter().zip(expected.iter().zip(results)).all(|(op, pair)| self.is_same(op, pair));
                for (key, value) in writes {
                    // The writes of earlier transactions to this key are installed: otherwise it would still
                    // be locked. Only the transactions of a bundle are installed together.
                    if self.just_written.insert(key.clone()) {
                        self.before.insert(key.clone(), self.keys.get(&key).cloned());
                    }
                    self.set(&key, value);
                }
                for op in ops {
                    if !matches!(op, TxnOp::Get { .. } | TxnOp::Append { .. } | TxnOp::Incr { .. }) {
                        self.expire(op.key(), None);
                    }
                }
                for compare in &txn.compares {
                    if let Condition::ThenExpires { held, ttl_ms } = compare.condition
                        && held == *reported
                    {
                        self.expire(&compare.key, ttl_ms);
                    }
                }
                fits
            }
            _ => false,
        }
    }

    /// Compares a result with the expected one, and learns its version.
    fn is_same(&mut self, op: &TxnOp, pair: (&TxnResult, &TxnResult)) -> bool {
        match pair {
            (TxnResult::Value(Some((expected, 1))), TxnResult::Value(Some((value, version)))) => {
                expected == value && self.learn(op.key(), *version)
            }
            (expected, result) => expected == result,
        }
    }

    /// Whether all conditions hold; `None` if that depends on an unknown version.
    fn hold(&self, compares: &[Compare]) -> Option<bool> {
        let each: Vec<Option<bool>> = compares.iter().map(|compare| self.holds(compare)).collect();
        if each.contains(&Some(false)) {
            Some(false)
        } else {
            each.into_iter().collect::<Option<Vec<bool>>>().map(|_| true)
        }
    }

    fn holds(&self, compare: &Compare) -> Option<bool> {
        let held = self.keys.get(&compare.key);
        let relates = |relation: &Relation, order: std::cmp::Ordering| match relation {
            Relation::Equal => order.is_eq(),
            Relation::NotEqual => order.is_ne(),
            Relation::Less => order.is_lt(),
            Relation::Greater => order.is_gt(),
        };
        Some(match &compare.condition {
            Condition::Present(present) => held.is_some() == *present,
            Condition::Value(relation, given) => match held {
                Some(held) => relates(relation, held.value.cmp(given)),
                None => *relation == Relation::NotEqual,
            },
            Condition::Version(relation, given) => {
                let version = held.map_or(Some(0), |held| held.version)?;
                relates(relation, version.cmp(given))
            }
            Condition::Number(relation, given) => {
                let number = number(held.map(|held| &held.value[..]));
                number.is_some_and(|number| relates(relation, number.cmp(given)))
            }
            Condition::ThenExpires { .. } | Condition::ThenKeepsDeadline { .. } | Condition::Large => true,
            Condition::Range { .. } => unreachable!("scripts have no ranges"),
            // The map doesn't know the clocks of shards.
            Condition::Deadline(_) => return None,
        })
    }

    /// Runs a branch. In the results, version 1 stands for the version of an existing value, and version 0 is
    /// that of a value that the branch wrote itself.
    fn branch(&self, ops: &[TxnOp]) -> Branch {
        let mut results = Vec::new();
        let mut writes = Writes::new();
        for (op, index) in ops.iter().zip(0_u32..) {
            let own = writes.get(op.key()).cloned();
            let version = u64::from(own.is_none());
            let now = own.unwrap_or_else(|| self.value(op.key()).cloned());
            let mut write = |value: Option<Vec<u8>>| drop(writes.insert(op.key().to_vec(), value));
            results.push(match op {
                TxnOp::Get { .. } => TxnResult::Value(now.map(|value| (value, version))),
                TxnOp::Put { value, .. } => {
                    write(Some(value.clone()));
                    TxnResult::Written { length: value.len() as u64 }
                }
                TxnOp::Append { value, .. } => {
                    let value = [now.unwrap_or_default(), value.clone()].concat();
                    let length = value.len() as u64;
                    write(Some(value));
                    TxnResult::Written { length }
                }
                TxnOp::Delete { .. } => {
                    write(None);
                    TxnResult::Deleted { existed: now.is_some() }
                }
                TxnOp::Incr { by, .. } => {
                    let sum = number(now.as_deref()).and_then(|n| n.checked_add(*by));
                    let value = sum.ok_or((index, TxnError::NotANumber))?;
                    write(Some(value.to_string().into_bytes()));
                    TxnResult::Number { value }
                }
                TxnOp::Cas { expected, value, .. } => {
                    if now != *expected {
                        return Err((index, TxnError::Mismatch));
                    }
                    write(Some(value.clone()));
                    TxnResult::Written { length: value.len() as u64 }
                }
                TxnOp::Copy { from, .. } => {
                    let value = self.value(from).cloned();
                    let existed = value.is_some();
                    write(value);
                    TxnResult::Copied { existed }
                }
            });
        }
        Ok((results, writes))
    }

    /// Compares the pairs of a served shard with the expected ones. `waits` says whether reads of a key wait.
    /// Such a key may still have its value from before the last transaction. The error is a key that differs.
    pub(super) fn observe(
        &mut self,
        shard: ShardId,
        shards: u16,
        pairs: &[Pair],
        waits: impl Fn(&[u8]) -> bool,
    ) -> Result<(), Vec<u8>> {
        self.just_written.retain(|key| shard_of(key, shards) != shard);
        let own = self.keys.keys().chain(self.before.keys()).filter(|key| shard_of(key, shards) == shard);
        let keys: Vec<Vec<u8>> = own.chain(pairs.iter().map(|pair| &pair.key)).cloned().collect();
        for key in keys {
            let found = pairs.iter().find(|pair| pair.key == key);
            if self.value(&key) == found.map(|pair| &pair.value) {
                // Else a write of the same value isn't installed yet.
                if !waits(&key) {
                    let fits = found.is_none_or(|pair| self.learn(&key, pair.version));
                    self.before.remove(&key);
                    if !fits {
                        return Err(key);
                    }
                }
                continue;
            }
            let before = self.before.get(&key).map(|held| held.as_ref().map(|held| &held.value));
            if !waits(&key) || before != Some(found.map(|pair| &pair.value)) {
                return Err(key);
            }
        }
        Ok(())
    }
}

/// An absent value counts as 0.
fn number(value: Option<&[u8]>) -> Option<i64> {
    value.map_or(Some(0), |value| std::str::from_utf8(value).ok()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARDS: u16 = 1;

    fn put(key: &[u8], value: &[u8]) -> Txn {
        let put = TxnOp::Put { key: key.to_vec(), value: value.to_vec() };
        Txn { then: vec![put, TxnOp::Get { key: b"x".to_vec() }], ..Txn::default() }
    }

    fn ran(results: Vec<TxnResult>) -> Reply {
        Reply::Txn(Box::new(TxnReply { held: true, results }))
    }

    fn pair(key: &[u8], value: &[u8], version: u64) -> Pair {
        Pair { key: key.to_vec(), value: value.to_vec(), version }
    }

    fn filled() -> Reference {
        let mut reference = Reference::default();
        let op = Op::Put { key: b"x".to_vec(), value: b"1".to_vec() };
        assert!(reference.execute(&op, &Reply::Written { length: 1, version: 3 }));
        reference
    }

    #[test]
    fn a_wrong_answer_to_a_transaction_is_noticed() {
        let answers = |length, value: &[u8], version| {
            let read = TxnResult::Value(Some((value.to_vec(), version)));
            filled().decide(&put(b"k", b"v"), &ran(vec![TxnResult::Written { length }, read]))
        };
        assert!(answers(1, b"1", 3));
        assert!(!answers(2, b"1", 3), "length, value");
        assert!(!answers(1, b"2", 3), "length, value");
        assert!(!answers(1, b"1", 2), "a version that was another one before");
        let failed =
            |txn: Txn| filled().decide(&txn, &Reply::TxnFailed { op: 0, error: TxnError::NotANumber });
        let incr = TxnOp::Incr { key: b"x".to_vec(), by: i64::MAX };
        assert!(failed(Txn { then: vec![incr], ..Txn::default() }));
        assert!(!failed(put(b"k", b"v")), "nothing in it can fail");
        let compares = vec![Compare { key: b"x".to_vec(), condition: Condition::Present(false) }];
        assert!(!filled().decide(&Txn { compares, ..Txn::default() }, &ran(Vec::new())), "the other branch");
    }

    #[test]
    fn decided_writes_must_be_visible_after_the_unlock() {
        let decided = || {
            let mut reference = filled();
            let read = TxnResult::Value(Some((b"1".to_vec(), 3)));
            assert!(reference.decide(&put(b"k", b"v"), &ran(vec![TxnResult::Written { length: 1 }, read])));
            reference
        };
        let x = || pair(b"x", b"1", 3);
        let observe = |pairs: &[Pair], locked| decided().observe(ShardId(0), SHARDS, pairs, |_| locked);
        assert_eq!(observe(&[x(), pair(b"k", b"v", 4)], false), Ok(()));
        assert_eq!(observe(&[x()], true), Ok(()), "not yet");
        assert_eq!(observe(&[x()], false), Err(b"k".to_vec()), "half of it");
        assert_eq!(observe(&[x(), pair(b"k", b"w", 4)], true), Err(b"k".to_vec()), "neither old nor new");
        assert_eq!(observe(&[pair(b"x", b"1", 2), pair(b"k", b"v", 4)], false), Err(b"x".to_vec()));
        let mut twice = decided();
        assert_eq!(twice.observe(ShardId(0), SHARDS, &[x(), pair(b"k", b"v", 4)], |_| false), Ok(()));
        let again = twice.observe(ShardId(0), SHARDS, &[x(), pair(b"k", b"v", 5)], |_| false);
        assert_eq!(again, Err(b"k".to_vec()), "written twice");
    }
}
