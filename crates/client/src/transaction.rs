//! Transactions: the builder, the check of limits, and errors that name the failed operation.

use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use serde_core::Serialize;
use types::command::Op;
use types::limits::{KEY_BYTES_MAX, TXN_BYTES_MAX, TXN_KEYS_MAX, VALUE_BYTES_MAX};
use types::txn::{
    AsClause, Clause, Compare, FirstCondition as Condition, InvalidTxn, Predicate, Relation, TxnError, TxnOp,
};

use crate::error::{Error, ErrorKind, Outcome};
use crate::expiry::{Deadline, KeyExpiry};
use crate::json;

/// A simple transaction as plain data, in the form that the checker of histories knows. It converts into a [`Transaction`].
pub type Txn = types::txn::Txn<Condition>;

/// A version that no key reaches.
const NO_VERSION: u64 = u64::MAX;
/// Follows the comparison of a lock's version, and makes it a guard. It always holds, so no program has another use for
/// it. The mark is part of the [`Txn`], so that no conversion can drop a guard.
pub(crate) const GUARD_MARK: Clause<'static> =
    Clause::Compare(Predicate::Version(Relation::NotEqual, NO_VERSION));

/// A condition on a value that is a decimal number, see [`Transaction::with_numbers`].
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

/// The limits that apply to a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Limits {
    #[default]
    Usual,
    /// Those of [`Transaction::large`].
    Large,
}

/// A transaction whose keys are known beforehand, for [`Client::transact`](crate::Client::transact). To compute writes from
/// reads, use [`Client::run`](crate::Client::run) instead.
///
/// It has conditions, operations that run if all conditions hold, and after
/// [`Transaction::otherwise`] operations that run if one of them doesn't. Operations run in order, and each
/// sees the changes of those before it. [`Transaction::copy`] is the exception.
///
/// ```
/// # use client as synod;
/// let pay = synod::Transaction::new()
///     .when_number("ann", 30..)
///     .incr("ann", -30)
///     .incr("bob", 30)
///     .otherwise()
///     .get("ann");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "a transaction does nothing until it is passed to `transact`"]
pub struct Transaction {
    txn: Txn,
    numbers: Vec<NumberCompare>,
    expiries: Vec<KeyExpiry>,
    limits: Limits,
    is_otherwise: bool,
    /// The first part that can't be sent.
    invalid: Option<Box<Error>>,
}

impl Transaction {
    /// An empty transaction. Without conditions, the first branch runs.
    pub fn new() -> Transaction {
        Transaction::default()
    }

    /// Adds a condition on a key.
    pub fn when(mut self, key: impl AsRef<[u8]>, condition: Condition) -> Transaction {
        self.txn.compares.push(Compare { key: key.as_ref().to_vec(), condition });
        self
    }

    /// Requires that a key exists.
    pub fn when_present(self, key: impl AsRef<[u8]>) -> Transaction {
        self.when(key, Condition::Present(true))
    }

    /// Requires that a key is absent.
    pub fn when_absent(self, key: impl AsRef<[u8]>) -> Transaction {
        self.when(key, Condition::Present(false))
    }

    /// Requires that a key has this value.
    pub fn when_value(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Transaction {
        self.when(key, Condition::Value(Relation::Equal, value.as_ref().to_vec()))
    }

    /// Requires that a key has this version, so that it wasn't written since it was read. An absent key has
    /// version 0.
    pub fn when_version(self, key: impl AsRef<[u8]>, version: u64) -> Transaction {
        self.when(key, Condition::Version(Relation::Equal, version))
    }

    /// Requires that a key is a decimal number in this range, such as `30..`. An absent key counts as 0, as in
    /// [`Transaction::incr`]. If the value isn't a decimal i64, the condition doesn't hold.
    pub fn when_number(self, key: impl AsRef<[u8]>, range: impl RangeBounds<i64>) -> Transaction {
        let exclusive = |bound: Bound<&i64>, step| match bound {
            Bound::Included(number) => number.checked_add(step),
            Bound::Excluded(number) => Some(*number),
            Bound::Unbounded => None,
        };
        let above =
            exclusive(range.start_bound(), -1).map(|it| NumberCompare::new(&key, Relation::Greater, it));
        let below = exclusive(range.end_bound(), 1).map(|it| NumberCompare::new(&key, Relation::Less, it));
        if above.is_none() && below.is_none() {
            return self.invalid(Error::not_executed(
                ErrorKind::Invalid,
                "the range of a condition has every number",
            ));
        }
        self.with_numbers(above.into_iter().chain(below))
    }

    /// Requires that a key has this deadline. `None` holds for absent and for permanent keys. A version can't show
    /// this, because it stays the same when only the time to live changes.
    pub fn when_deadline(self, key: impl AsRef<[u8]>, deadline: Option<Deadline>) -> Transaction {
        self.with_expiries([KeyExpiry::when_deadline(key, deadline)])
    }

    /// Requires that the lock `name` is still held with this token. Otherwise neither branch runs, and the transaction
    /// fails with [`ErrorKind::LockLost`]. [`Claim::guard`](crate::Claim::guard) does the same for the holder itself.
    pub fn guarded_by(self, name: impl AsRef<[u8]>, token: u64) -> Transaction {
        // An absent key has version 0, but nobody holds it.
        let token = if token == 0 { NO_VERSION } else { token };
        self.when_version(&name, token).when(name, Condition::Version(Relation::NotEqual, NO_VERSION))
    }

    /// Starts the branch that runs if a condition doesn't hold. Operations added after this call belong to
    /// it.
    pub fn otherwise(mut self) -> Transaction {
        self.is_otherwise = true;
        self
    }

    /// Adds an operation.
    pub fn run(mut self, op: TxnOp) -> Transaction {
        let Txn { then, otherwise, .. } = &mut self.txn;
        if self.is_otherwise { otherwise } else { then }.push(op);
        self
    }

    /// Reads a key.
    pub fn get(self, key: impl AsRef<[u8]>) -> Transaction {
        self.run(TxnOp::Get { key: key.as_ref().to_vec() })
    }

    /// Sets a key.
    pub fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Transaction {
        self.run(TxnOp::Put { key: key.as_ref().to_vec(), value: value.as_ref().to_vec() })
    }

    /// Sets a key to the JSON of a value, like [`Client::put_json`](crate::Client::put_json).
    pub fn put_json<T: Serialize + ?Sized>(self, key: impl AsRef<[u8]>, value: &T) -> Transaction {
        match json::encode(key.as_ref(), value) {
            Ok(value) => self.put(key, value),
            Err(error) => self.invalid(error),
        }
    }

    /// Appends to a value. An absent value counts as empty.
    pub fn append(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Transaction {
        self.run(TxnOp::Append { key: key.as_ref().to_vec(), value: value.as_ref().to_vec() })
    }

    /// Deletes a key.
    pub fn delete(self, key: impl AsRef<[u8]>) -> Transaction {
        self.run(TxnOp::Delete { key: key.as_ref().to_vec() })
    }

    /// Adds `by` to a decimal number. An absent value counts as 0. If the value isn't a number, the whole
    /// transaction fails.
    pub fn incr(self, key: impl AsRef<[u8]>, by: i64) -> Transaction {
        self.run(TxnOp::Incr { key: key.as_ref().to_vec(), by })
    }

    /// Sets a key if its current value is `expected` (`None`: if the key is absent). Otherwise the whole
    /// transaction fails.
    pub fn cas(self, key: impl AsRef<[u8]>, expected: Option<&[u8]>, value: impl AsRef<[u8]>) -> Transaction {
        let key = key.as_ref().to_vec();
        let value = value.as_ref().to_vec();
        self.run(TxnOp::Cas { key, expected: expected.map(<[u8]>::to_vec), value })
    }

    /// Sets a key to the value that `from` had before the transaction. If `from` was absent, the key is
    /// deleted.
    pub fn copy(self, key: impl AsRef<[u8]>, from: impl AsRef<[u8]>) -> Transaction {
        self.run(TxnOp::Copy { key: key.as_ref().to_vec(), from: from.as_ref().to_vec() })
    }

    /// Lets a key expire after `ttl`, if it exists at the end of this branch. That also holds if a `put` follows.
    pub fn expire(self, key: impl AsRef<[u8]>, ttl: Duration) -> Transaction {
        self.in_branch(KeyExpiry::new(key, Some(ttl)))
    }

    /// Makes a key permanent at the end of this branch.
    pub fn persist(self, key: impl AsRef<[u8]>) -> Transaction {
        self.in_branch(KeyExpiry::new(key, None))
    }

    /// Gives a key the deadline that it had before the transaction, even if this branch overwrites it.
    pub fn keep_ttl(self, key: impl AsRef<[u8]>) -> Transaction {
        self.in_branch(KeyExpiry::keep(key))
    }

    fn in_branch(self, expiry: KeyExpiry) -> Transaction {
        let expiry = if self.is_otherwise { expiry.otherwise() } else { expiry };
        self.with_expiries([expiry])
    }

    /// Adds a list of conditions on numbers, for a program that collects them apart.
    pub fn with_numbers(mut self, numbers: impl IntoIterator<Item = NumberCompare>) -> Transaction {
        self.numbers.extend(numbers);
        self
    }

    /// Adds a list of changes and conditions of deadlines. Each names its own branch.
    pub fn with_expiries(mut self, expiries: impl IntoIterator<Item = KeyExpiry>) -> Transaction {
        self.expiries.extend(expiries);
        self
    }

    /// Allows higher limits: 131,072 keys, and 16 MiB to carry and to write, where each condition and operation counts
    /// for 16 more bytes. The limit of 8 MiB for reading doesn't cover the values that it only deletes, or whose presence,
    /// version or deadline it compares.
    ///
    /// A node serves no other request while it applies a transaction. With 100,000 keys that takes some tenths of a second.
    pub fn large(self) -> Transaction {
        Transaction { limits: Limits::Large, ..self }
    }

    fn invalid(mut self, error: Error) -> Transaction {
        self.invalid.get_or_insert(Box::new(error));
        self
    }

    /// Whether it has only operations and basic conditions.
    #[doc(hidden)]
    pub fn is_simple(&self) -> bool {
        self.numbers.is_empty()
            && self.expiries.is_empty()
            && self.limits == Limits::Usual
            && self.invalid.is_none()
    }

    /// Converts a transaction that [is simple](Transaction::is_simple) to plain data.
    #[doc(hidden)]
    pub fn into_txn(self) -> Txn {
        assert!(self.is_simple(), "a `Txn` would lose parts of this transaction");
        self.txn
    }

    /// Returns the form in which the cluster gets it.
    pub(crate) fn build(self) -> Result<(types::txn::Txn, Limits), Error> {
        if let Some(error) = self.invalid {
            return Err(*error);
        }
        let mut txn = types::txn::Txn::from(self.txn);
        for NumberCompare { key, relation, number } in self.numbers {
            txn.compares.push(Compare { key, condition: types::txn::Condition::Number(relation, number) });
        }
        for expiry in self.expiries {
            expiry.add_to(&mut txn)?;
        }
        Ok((txn, self.limits))
    }
}

impl From<Txn> for Transaction {
    fn from(txn: Txn) -> Transaction {
        Transaction { txn, ..Transaction::default() }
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
        let txn = Transaction::new()
            .when_version(b"a", 3)
            .when_absent(b"b")
            .copy(b"a", b"b")
            .otherwise()
            .cas(b"c", None, b"x");
        let key = |name: &str| name.as_bytes().to_vec();
        let expected = Txn {
            compares: vec![
                Compare { key: key("a"), condition: Condition::Version(Relation::Equal, 3) },
                Compare { key: key("b"), condition: Condition::Present(false) },
            ],
            then: vec![TxnOp::Copy { key: key("a"), from: key("b") }],
            otherwise: vec![TxnOp::Cas { key: key("c"), expected: None, value: key("x") }],
        };
        assert_eq!(txn.into_txn(), expected);
    }

    #[test]
    fn the_operation_that_failed_is_named_where_it_is_known() {
        let message = |txn: Transaction, op| failed(&txn.build().unwrap().0, op, TxnError::Mismatch).message;
        let plain = Transaction::new().get(b"a").incr(b"n\n", 1).otherwise().get(b"x").get(b"y");
        assert_eq!(
            message(plain.clone(), 1),
            "operation 2 of the transaction, on \"n\\n\": the value differs"
        );
        assert_eq!(message(plain.when_present(b"a"), 1), "operation 2 of the transaction: the value differs");
    }

    #[test]
    fn invalid_transactions_are_rejected_locally() {
        let kind = |txn: Transaction| check(&txn.build().unwrap().0, 1).unwrap_err().kind;
        assert_eq!(kind(Transaction::new()), ErrorKind::Invalid);
        let many = (0..4097).fold(Transaction::new(), |txn, n: u32| txn.get(n.to_string()));
        assert_eq!(kind(many), ErrorKind::TooLarge);
        assert_eq!(kind(Transaction::new().get(vec![b'k'; KEY_BYTES_MAX + 1])), ErrorKind::TooLarge);
        let two = Transaction::new().put(b"a", vec![0; 5 << 20]).put(b"b", vec![0; 5 << 20]);
        assert_eq!(kind(two), ErrorKind::TooLarge);
    }
}
