//! The writes of a function until its commit, and their effect on its reads.

use std::collections::BTreeMap;

use types::command::number;
use types::range::KeyRange;
use types::txn::{Branch, Expiry, ExpiryChange, Txn, TxnOp};

use crate::error::{Error, ErrorKind};
use crate::results::Versioned;

/// The writes of one run, by key.
#[derive(Default)]
pub(super) struct Writes(BTreeMap<Vec<u8>, Pending>);

/// The writes of one key.
#[derive(Default)]
struct Pending {
    /// Only the first one can be a put or a delete.
    ops: Vec<TxnOp>,
    expiry: Option<Expiry>,
}

impl Writes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, op: TxnOp) {
        let pending = self.0.entry(op.key().to_vec()).or_default();
        if is_replacement(&op) {
            *pending = Pending::default();
        }
        pending.ops.push(op);
    }

    pub(super) fn set_expiry(&mut self, key: &[u8], expiry: Expiry) {
        self.0.entry(key.to_vec()).or_default().expiry = Some(expiry);
    }

    /// Whether the value of a key no longer depends on the stored one.
    pub(super) fn replaces(&self, key: &[u8]) -> bool {
        self.0.get(key).and_then(|pending| pending.ops.first()).is_some_and(is_replacement)
    }

    /// The written keys of a range, in ascending order.
    pub(super) fn keys_in(&self, range: &KeyRange) -> impl Iterator<Item = &Vec<u8>> {
        self.0.range(range.start.clone()..).map(|(key, _)| key).take_while(|key| range.contains(key))
    }

    /// The state of a key after its writes.
    pub(super) fn apply(&self, key: &[u8], stored: Option<Versioned>) -> Result<Option<Versioned>, Error> {
        let Some(Pending { ops, .. }) = self.0.get(key).filter(|pending| !pending.ops.is_empty()) else {
            return Ok(stored);
        };
        let mut present = stored.map(|stored| stored.value);
        for op in ops {
            match op {
                TxnOp::Put { value, .. } => present = Some(value.clone()),
                TxnOp::Delete { .. } => present = None,
                TxnOp::Append { value, .. } => present.get_or_insert_default().extend(value),
                TxnOp::Incr { by, .. } => {
                    let sum =
                        present.as_deref().map_or(Some(0), number).and_then(|number| number.checked_add(*by));
                    present = Some(sum.ok_or_else(|| not_a_number(key))?.to_string().into_bytes());
                }
                TxnOp::Get { .. } | TxnOp::Cas { .. } | TxnOp::Copy { .. } => {
                    unreachable!("`Tx` has no such write")
                }
            }
        }
        Ok(present.map(|value| Versioned { value, version: 0 }))
    }

    /// Makes the writes the first branch of a transaction.
    pub(super) fn add_to(self, txn: &mut Txn) {
        for (key, Pending { ops, expiry }) in self.0 {
            txn.then.extend(ops);
            if let Some(expiry) = expiry {
                txn.add_expiry(key, ExpiryChange { branch: Branch::Then, expiry });
            }
        }
    }
}

fn is_replacement(op: &TxnOp) -> bool {
    matches!(op, TxnOp::Put { .. } | TxnOp::Delete { .. })
}

fn not_a_number(key: &[u8]) -> Error {
    let message = format!("the value of \"{}\" or the result is not a 64-bit integer", key.escape_ascii());
    Error::not_executed(ErrorKind::NotANumber, message)
}
