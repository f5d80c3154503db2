//! The code of a seeded bug. You can skip this file.

use crate::txn::{Clause, Predicate, Txn, TxnOp};

/// Whether a transaction releases a client's lock: it compares the version of a key, and deletes that key.
pub(super) fn is_release(txn: &Txn) -> bool {
    let mut clauses = txn.clauses();
    let Some((compared, Clause::Compare(Predicate::Version(..)))) = clauses.next() else { return false };
    let [TxnOp::Delete { key }] = &txn.then[..] else { return false };
    compared == key && clauses.next().is_none()
}
