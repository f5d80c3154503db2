//! The form of a transaction in requests, logs and snapshots, and its conversion from and to [`Clause`]s.
//!
//! A stored transaction is three lists: the compares and the two branches. The format has no other field, so the first list
//! also carries the expiries and the marker of a large transaction. A client may send them in any order, and repeat them.
//! The list is kept as it came, because replicas encode it again for their digests and snapshots (P5, ADR 77).
//!
//! The store and the server don't match on a [`Condition`]. They read [`Txn::clauses`].

use bincode::de::{BorrowDecoder, Decoder};
use bincode::error::DecodeError;
use bincode::{BorrowDecode, Decode, Encode};

use super::{
    AsClause, Branch, Clause, Compare, Expiry, ExpiryChange, FirstCondition, Predicate, Relation, Txn,
};
use crate::limits::{LARGE_TXN_KEYS_FACTOR, TXN_COMPARES_MAX};

/// Maximum length of a list that is decoded at all. It is the number of compares of a large transaction, the longest
/// valid list. So the limit changes no reply: a longer transaction would be refused in the same way after decoding.
const DECODED_OPS_MAX: u64 = TXN_COMPARES_MAX as u64 * LARGE_TXN_KEYS_FACTOR;

/// The stored form of a [`Clause`]. The position of a variant is its tag in the encoding, so new ones go last.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Condition {
    /// Stores [`Predicate::Present`].
    Present(bool),
    /// Stores [`Predicate::Value`].
    Value(Relation, Vec<u8>),
    /// Stores [`Predicate::Version`].
    Version(Relation, u64),
    /// Stores [`Predicate::Number`].
    Number(Relation, i64),
    /// Stores an [`ExpiryChange`] that sets or removes a TTL.
    ThenExpires {
        /// The branch: `then` if set, `otherwise` if not.
        held: bool,
        /// Time until the key expires, in ms. `None` if it never does.
        ttl_ms: Option<u64>,
    },
    /// Stores [`Predicate::Deadline`].
    Deadline(Option<u64>),
    /// Stores an [`ExpiryChange`] that keeps the deadline.
    ThenKeepsDeadline {
        /// The branch: `then` if set, `otherwise` if not.
        held: bool,
    },
    /// Stores [`Clause::LargeMarker`].
    Large,
    /// Stores [`Clause::Range`].
    Range {
        /// The encoded [`LockedRange`](super::LockedRange).
        encoded: Vec<u8>,
        /// The number of keys to compare with. A pin has none.
        count: Option<u64>,
    },
}

impl Condition {
    pub(super) fn of_expiry(ExpiryChange { branch, expiry }: ExpiryChange) -> Condition {
        let held = branch == Branch::Then;
        match expiry {
            Expiry::In(ttl_ms) => Condition::ThenExpires { held, ttl_ms: Some(ttl_ms) },
            Expiry::Never => Condition::ThenExpires { held, ttl_ms: None },
            Expiry::Unchanged => Condition::ThenKeepsDeadline { held },
        }
    }
}

impl AsClause for Condition {
    #[inline]
    fn as_clause(&self) -> Clause<'_> {
        let change = |held: bool, expiry| {
            let branch = if held { Branch::Then } else { Branch::Otherwise };
            Clause::Expiry(ExpiryChange { branch, expiry })
        };
        match *self {
            Condition::Present(present) => Clause::Compare(Predicate::Present(present)),
            Condition::Value(relation, ref value) => Clause::Compare(Predicate::Value(relation, value)),
            Condition::Version(relation, version) => Clause::Compare(Predicate::Version(relation, version)),
            Condition::Number(relation, number) => Clause::Compare(Predicate::Number(relation, number)),
            Condition::Deadline(deadline) => Clause::Compare(Predicate::Deadline(deadline)),
            Condition::ThenExpires { held, ttl_ms } => change(held, ttl_ms.map_or(Expiry::Never, Expiry::In)),
            Condition::ThenKeepsDeadline { held } => change(held, Expiry::Unchanged),
            Condition::Large => Clause::LargeMarker,
            Condition::Range { ref encoded, count } => Clause::Range { encoded, count },
        }
    }
}

impl From<FirstCondition> for Condition {
    fn from(condition: FirstCondition) -> Condition {
        match condition {
            FirstCondition::Present(present) => Condition::Present(present),
            FirstCondition::Value(relation, value) => Condition::Value(relation, value),
            FirstCondition::Version(relation, version) => Condition::Version(relation, version),
        }
    }
}

impl From<Txn<FirstCondition>> for Txn {
    fn from(txn: Txn<FirstCondition>) -> Txn {
        let compare = |Compare { key, condition }| Compare { key, condition: Condition::from(condition) };
        let Txn { compares, then, otherwise } = txn;
        Txn { compares: compares.into_iter().map(compare).collect(), then, otherwise }
    }
}

impl<X, C: Decode<X>> Decode<X> for Txn<C> {
    fn decode<D: Decoder<Context = X>>(decoder: &mut D) -> Result<Txn<C>, DecodeError> {
        Ok(Txn {
            compares: decode_list(decoder)?,
            then: decode_list(decoder)?,
            otherwise: decode_list(decoder)?,
        })
    }
}

impl<'de, X, C: Decode<X>> BorrowDecode<'de, X> for Txn<C> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = X>>(decoder: &mut D) -> Result<Txn<C>, DecodeError> {
        Txn::decode(decoder)
    }
}

/// Decodes a list like `Vec`, but rejects one above [`DECODED_OPS_MAX`] before it decodes any item.
fn decode_list<C, D: Decoder<Context = C>, T: Decode<C>>(decoder: &mut D) -> Result<Vec<T>, DecodeError> {
    let count = u64::decode(decoder)?;
    if count > DECODED_OPS_MAX {
        return Err(DecodeError::Other("more compares or operations than any transaction may have"));
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    decoder.claim_container_read::<T>(count)?;
    let mut all = Vec::with_capacity(count.min(TXN_COMPARES_MAX));
    for _ in 0..count {
        decoder.unclaim_bytes_read(size_of::<T>());
        all.push(T::decode(decoder)?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use base::codec;
    use base::formats::Formats;

    use super::*;
    use crate::txn::{Access, TxnOp};

    /// A transaction with every kind of clause, in an order that no client library produces.
    #[rustfmt::skip]
    const ODD_ORDER: &[u8] = &[
        10,                     // the number of clauses
        1, b'a', 4, 1, 1, 9,    // after `then`, a expires in 9 ms
        1, b'b', 7,             // a marker that isn't last
        1, b'c', 0, 1,          // c is present
        1, b'a', 6, 0,          // after `otherwise`, a keeps its deadline
        1, b'c', 1, 1, 1, b'v', // c != "v"
        1, b'c', 2, 2, 5,       // the version of c < 5
        1, b'a', 4, 1, 0,       // after `then`, a never expires
        1, b'c', 3, 3, 3,       // c > -2
        1, b'd', 5, 1, 8,       // d has the deadline 8
        1, b'e', 6, 1,          // after `then`, e keeps its deadline
        1, 0, 1, b'f',          // then: get f
        0,                      // otherwise: nothing
    ];

    fn odd_order() -> Txn {
        codec::decode(ODD_ORDER).unwrap()
    }

    fn change(branch: Branch, expiry: Expiry) -> ExpiryChange {
        ExpiryChange { branch, expiry }
    }

    #[test]
    fn clauses_in_any_order_are_encoded_as_they_came() {
        assert_eq!(codec::encode(&odd_order()), ODD_ORDER);
    }

    #[test]
    fn compares_and_expiries_are_read_separately() {
        let txn = odd_order();
        let predicates: [(&[u8], _); 5] = [
            (b"c", Predicate::Present(true)),
            (b"c", Predicate::Value(Relation::NotEqual, b"v")),
            (b"c", Predicate::Version(Relation::Less, 5)),
            (b"c", Predicate::Number(Relation::Greater, -2)),
            (b"d", Predicate::Deadline(Some(8))),
        ];
        assert_eq!(txn.predicates().collect::<Vec<_>>(), predicates);
        let expiries: [(&[u8], _); 4] = [
            (b"a", change(Branch::Then, Expiry::In(9))),
            (b"a", change(Branch::Otherwise, Expiry::Unchanged)),
            (b"a", change(Branch::Then, Expiry::Never)),
            (b"e", change(Branch::Then, Expiry::Unchanged)),
        ];
        assert_eq!(txn.expiries().collect::<Vec<_>>(), expiries);
        assert_eq!(txn.ttls().collect::<Vec<_>>(), [9]);
    }

    #[test]
    fn every_clause_counts_for_limits_and_locks() {
        let txn = odd_order();
        assert!(!txn.is_large(), "the marker isn't last");
        assert!(!txn.is_read_only());
        assert_eq!(txn.formats(), Formats::SLOW_BATCHES);
        assert_eq!(txn.first_key(), Some(&b"a"[..]));
        assert_eq!(txn.items(), 11);
        assert_eq!(txn.bytes(), 12);
        let accesses: [(&[u8], _); 6] = [
            (b"a", Access::READ_WRITE),
            (b"b", Access::READ),
            (b"c", Access::READ),
            (b"d", Access { reads_deadline: true, ..Access::READ }),
            (b"e", Access::READ),
            (b"f", Access::READ),
        ];
        assert_eq!(txn.sorted_accesses(), accesses);
    }

    #[test]
    fn expiries_and_the_marker_are_stored_among_the_compares() {
        let mut txn = Txn { then: vec![TxnOp::Get { key: b"f".to_vec() }], ..Txn::default() };
        txn.add_expiry(b"a".to_vec(), change(Branch::Then, Expiry::In(9)));
        txn.add_expiry(b"b".to_vec(), change(Branch::Otherwise, Expiry::Never));
        txn.add_expiry(b"c".to_vec(), change(Branch::Then, Expiry::Unchanged));
        txn.make_large();
        assert!(txn.is_large());
        #[rustfmt::skip]
        let expected = [
            4,
            1, b'a', 4, 1, 1, 9,
            1, b'b', 4, 0, 0,
            1, b'c', 6, 1,
            1, b'a', 7,
            1, 0, 1, b'f',
            0,
        ];
        assert_eq!(codec::encode(&txn), expected);
    }
}
