//! Transactions: the builder, the check of limits, and errors that name the failed operation.

use types::command::Op;
use types::limits::{KEY_BYTES_MAX, TXN_BYTES_MAX, TXN_KEYS_MAX, VALUE_BYTES_MAX};
use types::txn::{
    AsClause, Clause, Compare, FirstCondition as Condition, InvalidTxn, Predicate, Relation, TxnError, TxnOp,
};

use crate::error::{Error, ErrorKind, Outcome};

/// A transaction: conditions, and operations on any keys that run atomically.
pub type Txn = types::txn::Txn<Condition>;

/// A version that no key reaches.
const NO_VERSION: u64 = u64::MAX;
/// Follows the comparison of a lock's version, and makes it a guard. It always holds, so no program has another use for
/// it. The mark is part of the [`Txn`], so that no conversion can drop a guard.
pub(crate) const GUARD_MARK: Clause<'static> =
    Clause::Compare(Predicate::Version(Relation::NotEqual, NO_VERSION));

/// A condition on a value that is a decimal number, see [`crate::Client::transact_if`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NumberCompare {
    /// The key.
    pub key: Vec<u8>,
    /// The required relation of the stored number to `number`.
    pub relation: Relation,
    /// The number to compare with.
    pub number: i64,
}

impl NumberCompare {
    /// Creates a condition, for example `NumberCompare::new("stock", Relation::Greater, 0)`.
    pub fn new(key: impl AsRef<[u8]>, relation: Relation, number: i64) -> NumberCompare {
        NumberCompare { key: key.as_ref().to_vec(), relation, number }
    }
}

/// Builds a [`Txn`]: conditions, operations that run if all conditions hold, and after
/// [`Transaction::otherwise`] operations that run if one of them doesn't. Operations run in order, and each
/// sees the changes of those before it. [`Transaction::copy`] is the exception.
///
/// ```
/// use client::Transaction;
/// let take = Transaction::new()
///     .when_absent(b"lock")
///     .put(b"lock", b"me")
///     .incr(b"taken", 1)
///     .otherwise()
///     .get(b"lock");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    txn: Txn,
    is_otherwise: bool,
}

impl Transaction {
    /// An empty transaction. Without conditions, the first branch runs.
    pub fn new() -> Transaction {
        Transaction::default()
    }

    /// Adds a condition on a key.
    #[must_use]
    pub fn when(mut self, key: impl AsRef<[u8]>, condition: Condition) -> Transaction {
        self.txn.compares.push(Compare { key: key.as_ref().to_vec(), condition });
        self
    }

    /// Requires that a key exists.
    #[must_use]
    pub fn when_present(self, key: impl AsRef<[u8]>) -> Transaction {
        self.when(key, Condition::Present(true))
    }

    /// Requires that a key is absent.
    #[must_use]
    pub fn when_absent(self, key: impl AsRef<[u8]>) -> Transaction {
        self.when(key, Condition::Present(false))
    }

    /// Requires that a key has this value.
    #[must_use]
    pub fn when_value(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Transaction {
        self.when(key, Condition::Value(Relation::Equal, value.as_ref().to_vec()))
    }

    /// Requires that a key has this version, so that it wasn't written since it was read. An absent key has
    /// version 0.
    #[must_use]
    pub fn when_version(self, key: impl AsRef<[u8]>, version: u64) -> Transaction {
        self.when(key, Condition::Version(Relation::Equal, version))
    }

    /// Requires that the lock `name` is still held with this token. Otherwise neither branch runs, and the transaction
    /// fails with [`ErrorKind::LockLost`]. [`Claim::guard`](crate::Claim::guard) does the same for the holder itself.
    #[must_use]
    pub fn guarded_by(self, name: impl AsRef<[u8]>, token: u64) -> Transaction {
        // An absent key has version 0, but nobody holds it.
        let token = if token == 0 { NO_VERSION } else { token };
        self.when_version(&name, token).when(name, Condition::Version(Relation::NotEqual, NO_VERSION))
    }

    /// Starts the branch that runs if a condition doesn't hold. Operations added after this call belong to
    /// it.
    #[must_use]
    pub fn otherwise(mut self) -> Transaction {
        self.is_otherwise = true;
        self
    }

    /// Adds an operation.
    #[must_use]
    pub fn run(mut self, op: TxnOp) -> Transaction {
        let Txn { then, otherwise, .. } = &mut self.txn;
        if self.is_otherwise { otherwise } else { then }.push(op);
        self
    }

    /// Reads a key.
    #[must_use]
    pub fn get(self, key: impl AsRef<[u8]>) -> Transaction {
        self.run(TxnOp::Get { key: key.as_ref().to_vec() })
    }

    /// Sets a key.
    #[must_use]
    pub fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Transaction {
        self.run(TxnOp::Put { key: key.as_ref().to_vec(), value: value.as_ref().to_vec() })
    }

    /// Appends to a value. An absent value counts as empty.
    #[must_use]
    pub fn append(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Transaction {
        self.run(TxnOp::Append { key: key.as_ref().to_vec(), value: value.as_ref().to_vec() })
    }

    /// Deletes a key.
    #[must_use]
    pub fn delete(self, key: impl AsRef<[u8]>) -> Transaction {
        self.run(TxnOp::Delete { key: key.as_ref().to_vec() })
    }

    /// Adds `by` to a decimal number. An absent value counts as 0. If the value isn't a number, the whole
    /// transaction fails.
    #[must_use]
    pub fn incr(self, key: impl AsRef<[u8]>, by: i64) -> Transaction {
        self.run(TxnOp::Incr { key: key.as_ref().to_vec(), by })
    }

    /// Sets a key if its current value is `expected` (`None`: if the key is absent). Otherwise the whole
    /// transaction fails.
    #[must_use]
    pub fn cas(self, key: impl AsRef<[u8]>, expected: Option<&[u8]>, value: impl AsRef<[u8]>) -> Transaction {
        let key = key.as_ref().to_vec();
        let value = value.as_ref().to_vec();
        self.run(TxnOp::Cas { key, expected: expected.map(<[u8]>::to_vec), value })
    }

    /// Sets a key to the value that `from` had before the transaction. If `from` was absent, the key is
    /// deleted.
    #[must_use]
    pub fn copy(self, key: impl AsRef<[u8]>, from: impl AsRef<[u8]>) -> Transaction {
        self.run(TxnOp::Copy { key: key.as_ref().to_vec(), from: from.as_ref().to_vec() })
    }
}

impl From<Transaction> for Txn {
    fn from(transaction: Transaction) -> Txn {
        transaction.txn
    }
}

/// Whether a transaction has a guard. The client then sends it as one or more other transactions.
pub fn is_guarded<C: AsClause>(txn: &types::txn::Txn<C>) -> bool {
    txn.clauses().any(|(_, clause)| clause == GUARD_MARK)
}

/// Checks the limits before anything is sent.
pub(crate) fn check(txn: &types::txn::Txn, shards: u16) -> Result<(), Error> {
    for (key, _) in txn.uses() {
        Error::check_size(key, KEY_BYTES_MAX, "a key")?;
    }
    for op in txn.then.iter().chain(&txn.otherwise) {
        if let TxnOp::Put { value, .. } | TxnOp::Append { value, .. } | TxnOp::Cas { value, .. } = op {
            Error::check_size(value, VALUE_BYTES_MAX, "a value")?;
        }
    }
    match txn.check(TXN_KEYS_MAX, TXN_BYTES_MAX).and_then(|()| txn.check_ranges(shards)) {
        Ok(()) => Ok(()),
        Err(unfit @ InvalidTxn::NoKey) => Err(Error::not_executed(ErrorKind::Invalid, unfit.to_string())),
        Err(unfit) => Err(Error::not_executed(ErrorKind::TooLarge, unfit.to_string())),
    }
}

/// Whether a transaction had no effect because of a limit that a large one may exceed.
pub(crate) fn exceeds_usual_limits(error: &Error) -> bool {
    match error.kind {
        ErrorKind::TxnFailed { error, .. } => error == TxnError::TooLarge,
        ErrorKind::TooLarge => error.cause.is_none() && error.outcome == Outcome::NotExecuted,
        _ => false,
    }
}

pub(crate) fn make_large(op: &mut Op<&[u8]>) {
    if let Op::Txn(txn) = op {
        txn.make_large();
    }
}

/// Describes a failed operation. The reply has the index of the operation but not its branch, so the key is
/// named only if just one branch has an operation with that index.
pub(crate) fn failed(txn: &types::txn::Txn, op: u32, error: TxnError) -> Error {
    let at = usize::try_from(op).unwrap_or(usize::MAX);
    let otherwise = if txn.compares.is_empty() { None } else { txn.otherwise.get(at) };
    let culprit = match (txn.then.get(at), otherwise) {
        (Some(culprit), None) | (None, Some(culprit)) => format!(", on \"{}\"", culprit.key().escape_ascii()),
        _ => String::new(),
    };
    let message = format!("operation {} of the transaction{culprit}: {error}", u64::from(op) + 1);
    Error::new(ErrorKind::TxnFailed { op, error }, Outcome::Executed, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_put_together_in_order() {
        let txn = Txn::from(
            Transaction::new()
                .when_version(b"a", 3)
                .when_absent(b"b")
                .copy(b"a", b"b")
                .otherwise()
                .cas(b"c", None, b"x"),
        );
        let key = |name: &str| name.as_bytes().to_vec();
        let expected = Txn {
            compares: vec![
                Compare { key: key("a"), condition: Condition::Version(Relation::Equal, 3) },
                Compare { key: key("b"), condition: Condition::Present(false) },
            ],
            then: vec![TxnOp::Copy { key: key("a"), from: key("b") }],
            otherwise: vec![TxnOp::Cas { key: key("c"), expected: None, value: key("x") }],
        };
        assert_eq!(txn, expected);
    }

    #[test]
    fn the_operation_that_failed_is_named_where_it_is_known() {
        let message = |txn: Transaction, op| failed(&Txn::from(txn).into(), op, TxnError::Mismatch).message;
        let plain = Transaction::new().get(b"a").incr(b"n\n", 1).otherwise().get(b"x").get(b"y");
        assert_eq!(
            message(plain.clone(), 1),
            "operation 2 of the transaction, on \"n\\n\": the value differs"
        );
        assert_eq!(message(plain.when_present(b"a"), 1), "operation 2 of the transaction: the value differs");
    }

    #[test]
    fn invalid_transactions_are_rejected_locally() {
        let kind = |txn: Transaction| check(&Txn::from(txn).into(), 1).unwrap_err().kind;
        assert_eq!(kind(Transaction::new()), ErrorKind::Invalid);
        let many = (0..4097).fold(Transaction::new(), |txn, n: u32| txn.get(n.to_string()));
        assert_eq!(kind(many), ErrorKind::TooLarge);
        assert_eq!(kind(Transaction::new().get(vec![b'k'; KEY_BYTES_MAX + 1])), ErrorKind::TooLarge);
        let two = Transaction::new().put(b"a", vec![0; 5 << 20]).put(b"b", vec![0; 5 << 20]);
        assert_eq!(kind(two), ErrorKind::TooLarge);
    }
}
