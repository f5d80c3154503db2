//! The transactions that clients send: compares, and the operations to run if all of them hold or if one
//! doesn't. The client library uses the same types.
//!
//! A transaction is atomic: it reads one state of all its keys and changes them in one step (strict
//! serializability). The form is that of etcd's `Txn` and of Sinfonia's minitransactions (M. Aguilera et al.,
//! SOSP 2007, §3). All keys are known beforehand, so a transaction never holds locks while it waits for a
//! client.
//!
//! For example, this transaction moves 60 from Ann to Bob if Ann can afford it:
//!
//! ```text
//! compares:   ann is a number greater than 59
//! then:       incr ann -60, incr bob 60
//! otherwise:  get ann
//! ```
//!
//! A compare that doesn't hold is no error. It selects the branch `otherwise`, and the reply says which branch ran. An
//! operation can fail, such as an `incr` of a value that isn't a number. Then the whole transaction has no effect.
//!
//! Besides its two branches, a transaction has four parts:
//!
//! | part | read with | added with |
//! |---|---|---|
//! | the compares, which select the branch | [`Txn::predicates`] | a [`Compare`] in the list |
//! | the counts of ranges, which are compares too | [`Txn::ranges`] | [`Txn::add_count`] |
//! | the expiries, which set or keep a TTL after a branch | [`Txn::expiries`] | [`Txn::add_expiry`] |
//! | the request for higher limits | [`Txn::is_large`] | [`Txn::make_large`] |
//!
//! Requests and logs store all four in one list. Only `stored` knows how, and you can skip it (ADR 77).

mod ranges;
mod stored;

use std::collections::BTreeMap;

use base::formats::Formats;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::ids::ShardId;
use crate::key::shard_of;
use crate::limits::{
    BASE_TXN_KEYS_MAX, BASE_TXN_OPS_MAX, KEY_BYTES_MAX, LARGE_TXN_BYTES_FACTOR, LARGE_TXN_ITEM_BYTES,
    LARGE_TXN_KEYS_FACTOR, TXN_COMPARES_MAX, TXN_OPS_MAX,
};

pub use ranges::LockedRange;
pub use stored::Condition;

/// Reads and writes any keys in one atomic step.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode)]
pub struct Txn<C = Condition> {
    /// The compares that select the branch. An empty list holds.
    // The store's own transactions, with `C = Condition`, keep all their clauses here. Read them with `Txn::clauses`.
    pub compares: Vec<Compare<C>>,
    /// The operations to run if all compares hold.
    pub then: Vec<TxnOp>,
    /// The operations to run if a compare doesn't hold.
    pub otherwise: Vec<TxnOp>,
}

/// A condition on one key, checked before any operation runs.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Compare<C = Condition> {
    /// The key.
    pub key: Vec<u8>,
    /// The condition.
    pub condition: C,
}

/// A compare, an expiry or a marker for one key of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clause<'a> {
    /// The branch `then` runs only if this holds for the key.
    Compare(Predicate<'a>),
    /// Sets or keeps the key's TTL.
    Expiry(ExpiryChange),
    /// As the last clause, it makes the transaction [large](Txn::is_large). In any position, its key is locked for reading
    /// and counts toward the limits.
    LargeMarker,
    /// Compares the number of keys in a range, or pins it. The key of this clause is the prefix of the range.
    Range {
        /// The encoded [`LockedRange`].
        encoded: &'a [u8],
        /// The branch `then` runs only if the range has this many keys. A pin has no count.
        count: Option<u64>,
    },
}

/// A test of the value, version or deadline that a key has before the transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Predicate<'a> {
    /// Whether the key exists.
    Present(bool),
    /// Compares the value, in byte order. An absent key has no value, so only `NotEqual` holds for it.
    Value(Relation, &'a [u8]),
    /// Compares the version. An absent key has version 0.
    Version(Relation, u64),
    /// Compares the value as a decimal number (i64), parsed as for [`TxnOp::Incr`]. An absent key is taken
    /// as 0. No relation holds for a value that isn't a number.
    Number(Relation, i64),
    /// Whether the key has this deadline, in ms of shard time. `None` holds for absent and for permanent keys.
    Deadline(Option<u64>),
}

/// Sets the expiry of a key after one of the branches. An absent key stays absent. If a branch has several changes for
/// one key, the last one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpiryChange {
    /// The change has an effect only if this branch runs.
    pub branch: Branch,
    /// The key's expiry after that branch.
    pub expiry: Expiry,
}

/// One of the two lists of operations in a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Branch {
    /// Runs if all compares hold.
    Then,
    /// Runs if a compare doesn't hold.
    Otherwise,
}

/// The expiry of a key after a transaction. This is a duration, because each group counts its own time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Expiry {
    /// It doesn't.
    Never,
    /// As before the transaction.
    Unchanged,
    /// After this time in ms, counted from the moment at which the shard's group applies the decision.
    In(u64),
}

/// The three basic conditions on a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum FirstCondition {
    /// Whether the key exists.
    Present(bool),
    /// Compares the value, in byte order. An absent key has no value, so only `NotEqual` holds for it.
    Value(Relation, Vec<u8>),
    /// Compares the version. An absent key has version 0.
    Version(Relation, u64),
}

/// A type that the list of a [`Txn`] can hold.
pub trait AsClause {
    /// Converts the item to its clause.
    fn as_clause(&self) -> Clause<'_>;
}

impl AsClause for FirstCondition {
    fn as_clause(&self) -> Clause<'_> {
        Clause::Compare(match *self {
            FirstCondition::Present(present) => Predicate::Present(present),
            FirstCondition::Value(relation, ref value) => Predicate::Value(relation, value),
            FirstCondition::Version(relation, version) => Predicate::Version(relation, version),
        })
    }
}

impl Clause<'_> {
    /// Size of the value to compare with, in bytes. 0 if the clause contains none.
    pub fn value_bytes(self) -> usize {
        match self {
            Clause::Compare(Predicate::Value(_, value)) | Clause::Range { encoded: value, .. } => value.len(),
            _ => 0,
        }
    }

    /// Whether it sets or removes a TTL. That changes the key, even if no operation does.
    pub fn sets_ttl(self) -> bool {
        matches!(self, Clause::Expiry(ExpiryChange { expiry: Expiry::In(_) | Expiry::Never, .. }))
    }

    /// The way in which the clause uses its key.
    fn access(self, is_large: bool) -> Access {
        let needs_value = matches!(self, Clause::Compare(Predicate::Value(..) | Predicate::Number(..)));
        Access {
            // An expiry reads, too: its effect depends on whether the key exists.
            reads: true,
            writes: self.sets_ttl(),
            reads_deadline: matches!(self, Clause::Compare(Predicate::Deadline(_))),
            skips_value: is_large && !needs_value,
            is_range: false,
        }
    }

    /// The formats that a release must support to read the clause.
    fn formats(self) -> Formats {
        match self {
            Clause::Compare(predicate) => match predicate {
                Predicate::Present(_) | Predicate::Value(..) | Predicate::Version(..) => Formats::BASE,
                Predicate::Number(..) => Formats::NUMBERS,
                Predicate::Deadline(_) => Formats::DEADLINES,
            },
            Clause::Expiry(change) => match change.expiry {
                Expiry::In(_) | Expiry::Never => Formats::EXPIRY,
                Expiry::Unchanged => Formats::DEADLINES,
            },
            Clause::LargeMarker => Formats::SLOW_BATCHES,
            Clause::Range { .. } => Formats::RANGES,
        }
    }
}

/// Relation of the present value or version to the given one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Relation {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `>`
    Greater,
}

/// An operation of a branch. Operations run in order and see the effects of earlier ones, except for
/// [`TxnOp::Copy`]. If one fails, the whole transaction has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum TxnOp {
    /// Reads a key.
    Get {
        /// The key.
        key: Vec<u8>,
    },
    /// Sets the value.
    Put {
        /// The key.
        key: Vec<u8>,
        /// The value.
        value: Vec<u8>,
    },
    /// Appends to the value. An absent value counts as empty.
    Append {
        /// The key.
        key: Vec<u8>,
        /// The bytes to append.
        value: Vec<u8>,
    },
    /// Removes the key.
    Delete {
        /// The key.
        key: Vec<u8>,
    },
    /// Adds to a decimal number (i64). An absent value counts as 0.
    Incr {
        /// The key.
        key: Vec<u8>,
        /// The number to add.
        by: i64,
    },
    /// Compare-and-swap: sets the value if the present one is as expected. Otherwise the transaction fails.
    Cas {
        /// The key.
        key: Vec<u8>,
        /// The expected value, or `None` if the key must be absent.
        expected: Option<Vec<u8>>,
        /// The new value.
        value: Vec<u8>,
    },
    /// Sets the key to the value that another key had **before the transaction**. If that key was absent,
    /// this one is removed. Two copies can swap two values.
    Copy {
        /// The key.
        key: Vec<u8>,
        /// The key to copy from.
        from: Vec<u8>,
    },
}

/// The reply to a transaction that ran.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
#[must_use = "check `held`: if a condition has failed, the first branch didn't run"]
pub struct TxnReply {
    /// Whether all compares held. This tells which branch ran.
    pub held: bool,
    /// The results of the operations in that branch, in order.
    pub results: Vec<TxnResult>,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum TxnResult {
    /// Of a get: value and version, or `None` if the key is absent. If the transaction itself wrote the
    /// value, the version is 0, because the final version is only assigned when the writes are installed.
    Value(Option<(Vec<u8>, u64)>),
    /// Of a put, an append or a cas.
    Written {
        /// New length of the value, in bytes.
        length: u64,
    },
    /// Of a delete.
    Deleted {
        /// Whether the key existed.
        existed: bool,
    },
    /// Of an incr.
    Number {
        /// The new number.
        value: i64,
    },
    /// Of a copy.
    Copied {
        /// Whether the other key existed.
        existed: bool,
    },
}

/// The reason why an operation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode, thiserror::Error)]
pub enum TxnError {
    /// An incr of a value that isn't a decimal i64, or whose result would be out of range.
    #[error("the value or the result is not a 64-bit integer")]
    NotANumber,
    /// A cas whose value wasn't as expected.
    #[error("the value differs")]
    Mismatch,
    /// A value would be larger than allowed, or the transaction reads or writes more in total than allowed.
    #[error("too large")]
    TooLarge,
}

/// The limit that a transaction breaks. Such a transaction is never run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum InvalidTxn {
    /// The transaction names no key.
    #[error("the transaction names no key")]
    NoKey,
    /// There are too many compares, or operations in a branch. Contains the maximum of each.
    #[error("the transaction has more than {0} compares, or {1} operations in a branch")]
    Operations(u64, u64),
    /// A key is larger than [`KEY_BYTES_MAX`].
    #[error("a key of the transaction is larger than {KEY_BYTES_MAX} bytes")]
    Key,
    /// The transaction names too many keys. Contains the maximum.
    #[error("the transaction names more keys than the {0} that it may")]
    Keys(u64),
    /// The keys and values are too large in total. Contains the maximum, in bytes.
    #[error("the transaction carries more bytes than the {0} that it may")]
    Bytes(u64),
    /// There are too many ranges, or their bounds are too long for the number of their shards.
    #[error("the transaction has more than 64 ranges, or their bounds have more than 8 MiB over all shards")]
    Ranges,
    /// A clause about a range contradicts itself, or a pin comes with anything else.
    #[error("a range of the transaction is malformed")]
    MalformedRange,
}

/// The way in which a transaction uses a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Access {
    /// Whether the transaction depends on the value or on the existence of the key.
    pub reads: bool,
    /// Whether a branch may change the key.
    pub writes: bool,
    /// Whether the transaction also depends on the key's deadline. Implies `reads`.
    pub reads_deadline: bool,
    /// Whether it reads everything but the bytes of the value. Implies `reads`.
    pub skips_value: bool,
    /// Whether the key stands for an encoded [`LockedRange`]. Only [`Access::RANGE`] has it.
    pub is_range: bool,
}

impl Access {
    /// Only reads the key.
    pub const READ: Access =
        Access { reads: true, writes: false, reads_deadline: false, skips_value: false, is_range: false };
    /// Reads a range.
    pub const RANGE: Access = Access { is_range: true, ..Access::READ };
    /// Only overwrites the key.
    pub const WRITE: Access = Access { reads: false, writes: true, ..Access::READ };
    /// Reads and changes the key.
    pub const READ_WRITE: Access = Access { writes: true, ..Access::READ };

    /// Whether the transaction depends on the bytes of the value.
    pub fn needs_value(self) -> bool {
        self.reads && !self.skips_value && !self.is_range
    }

    /// Adds another use of the same key.
    pub fn merge(&mut self, other: Access) {
        let needs_value = self.needs_value() || other.needs_value();
        self.reads |= other.reads;
        self.skips_value = self.reads && !needs_value;
        self.writes |= other.writes;
        self.reads_deadline |= other.reads_deadline;
    }
}

/// The encoding has two bytes. The second is `writes`. The first is 1 for `reads`, plus 1 for `reads_deadline`, plus 2
/// for `skips_value`, plus 4 for `is_range`. Without the last three, the bytes are two booleans, which every release can read.
impl Encode for Access {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let reads = u8::from(self.reads) + u8::from(self.reads_deadline) + 2 * u8::from(self.skips_value);
        (reads + 4 * u8::from(self.is_range), self.writes).encode(encoder)
    }
}

impl<X> Decode<X> for Access {
    fn decode<D: Decoder<Context = X>>(decoder: &mut D) -> Result<Access, DecodeError> {
        let (reads, writes): (u8, bool) = Decode::decode(decoder)?;
        if (reads, writes) == (5, false) {
            return Ok(Access::RANGE);
        }
        if reads > 4 {
            return Err(DecodeError::Other("unknown use of a key"));
        }
        Ok(Access {
            reads: reads > 0,
            writes,
            reads_deadline: matches!(reads, 2 | 4),
            skips_value: reads > 2,
            is_range: false,
        })
    }
}

bincode::impl_borrow_decode!(Access);

impl<C> Default for Txn<C> {
    fn default() -> Txn<C> {
        Txn { compares: Vec::new(), then: Vec::new(), otherwise: Vec::new() }
    }
}

impl Txn {
    /// The compares, each with its key.
    pub fn predicates(&self) -> impl Iterator<Item = (&[u8], Predicate<'_>)> {
        self.clauses().filter_map(|(key, clause)| match clause {
            Clause::Compare(predicate) => Some((key, predicate)),
            Clause::Expiry(_) | Clause::LargeMarker | Clause::Range { .. } => None,
        })
    }

    /// The changes of expiries in their order, each with its key.
    pub fn expiries(&self) -> impl Iterator<Item = (&[u8], ExpiryChange)> {
        self.clauses().filter_map(|(key, clause)| match clause {
            Clause::Expiry(change) => Some((key, change)),
            Clause::Compare(_) | Clause::LargeMarker | Clause::Range { .. } => None,
        })
    }

    /// All times until keys expire, in ms.
    pub fn ttls(&self) -> impl Iterator<Item = u64> {
        self.expiries().filter_map(|(_, change)| match change.expiry {
            Expiry::In(ttl_ms) => Some(ttl_ms),
            Expiry::Never | Expiry::Unchanged => None,
        })
    }

    /// Sets or keeps the TTL of a key after a branch.
    pub fn add_expiry(&mut self, key: Vec<u8>, change: ExpiryChange) {
        debug_assert!(!self.is_large(), "the marker of a large transaction must stay its last clause");
        self.compares.push(Compare { key, condition: Condition::of_expiry(change) });
    }

    /// Makes the transaction [large](Txn::is_large). Add no clause afterwards.
    pub fn make_large(&mut self) {
        // Every clause has a key. With the first key, the marker adds no shard and doesn't change the home shard.
        let key = self.first_key().unwrap_or_default().to_vec();
        self.compares.push(Compare { key, condition: Condition::Large });
    }

    /// The operations of a branch.
    pub fn ops(&self, branch: Branch) -> &[TxnOp] {
        match branch {
            Branch::Then => &self.then,
            Branch::Otherwise => &self.otherwise,
        }
    }

    /// The formats that a release must support to read the transaction.
    pub fn formats(&self) -> Formats {
        let longest = self.compares.len().max(self.then.len()).max(self.otherwise.len());
        let is_long = longest > BASE_TXN_OPS_MAX || self.has_more_keys_than(BASE_TXN_KEYS_MAX);
        let of_size = if is_long { Formats::LARGE_TXNS } else { Formats::BASE };
        self.clauses().map(|(_, clause)| clause.formats()).fold(of_size, Formats::max)
    }
}

impl<C: AsClause> Txn<C> {
    /// The clauses in the client's order, each with its key.
    pub fn clauses(&self) -> impl ExactSizeIterator<Item = (&[u8], Clause<'_>)> {
        self.compares.iter().map(|Compare { key, condition }| (&key[..], condition.as_clause()))
    }

    /// The keys of the transaction in ascending order, each with its use in both branches.
    pub fn accesses(&self) -> BTreeMap<&[u8], Access> {
        self.sorted_accesses().into_iter().collect()
    }

    /// Like [`Txn::accesses`], but cheaper.
    pub(crate) fn sorted_accesses(&self) -> Vec<(&[u8], Access)> {
        let mut keys = Vec::with_capacity(self.compares.len() + self.then.len() + self.otherwise.len());
        keys.extend(self.uses());
        keys.sort_unstable_by_key(|(key, _)| *key);
        // The uses of one key are neighbours now. Merge them into the first one.
        keys.dedup_by(|(key, access), (first, merged)| {
            let is_same = key == first;
            if is_same {
                merged.merge(*access);
            }
            is_same
        });
        keys
    }

    /// Each use of a key by a clause or an operation. A key may come several times. Ranges are left out.
    pub fn uses(&self) -> impl Iterator<Item = (&[u8], Access)> {
        let is_large = self.is_large();
        let clauses = self.clauses().filter(|(_, clause)| !matches!(clause, Clause::Range { .. }));
        let clauses = clauses.map(move |(key, clause)| (key, clause.access(is_large)));
        // The keys are locked before the branch is known, so both branches count.
        let ops = self.then.iter().chain(&self.otherwise);
        let copied = ops.clone().filter_map(|op| match op {
            TxnOp::Copy { from, .. } => Some((&from[..], Access::READ)),
            _ => None,
        });
        clauses.chain(ops.map(move |op| (op.key(), op.access(is_large)))).chain(copied)
    }

    /// Whether the transaction is *large*:
    ///
    /// - It may have 131,072 keys, and carry and write 16 MiB. A node pauses while it applies that many.
    /// - It doesn't read a value that it only deletes, or whose presence, version or deadline it compares.
    ///
    /// The second rule changes which transactions fail. So it can't apply to other transactions, or a replayed log would
    /// have different results (P5).
    pub fn is_large(&self) -> bool {
        self.compares.last().is_some_and(|last| matches!(last.condition.as_clause(), Clause::LargeMarker))
    }

    /// Number of clauses and operations.
    pub fn items(&self) -> u64 {
        (self.compares.len() + self.then.len() + self.otherwise.len()) as u64
    }

    /// Checks the limits that don't depend on the state. The client checks them, and so does the group that
    /// runs the transaction. `keys_max` and `bytes_max` are the cluster's limits, by default `TXN_KEYS_MAX`
    /// and `TXN_BYTES_MAX`. A large transaction gets a multiple of them.
    ///
    /// # Errors
    /// The limit that the transaction breaks.
    pub fn check(&self, keys_max: u64, bytes_max: u64) -> Result<(), InvalidTxn> {
        let is_large = self.is_large();
        let factor = if is_large { LARGE_TXN_KEYS_FACTOR } else { 1 };
        let keys_max = keys_max * factor;
        let compares_max = TXN_COMPARES_MAX as u64 * factor;
        let ops_max = TXN_OPS_MAX as u64 * factor;
        let bytes_max = if is_large { bytes_max * LARGE_TXN_BYTES_FACTOR } else { bytes_max };
        let item_bytes = if is_large { LARGE_TXN_ITEM_BYTES } else { 0 };

        // This check comes first, so that the others take a bounded time.
        let ops = self.then.len().max(self.otherwise.len());
        if self.compares.len() as u64 > compares_max || ops as u64 > ops_max {
            return Err(InvalidTxn::Operations(compares_max, ops_max));
        }
        if self.first_key().is_none() {
            return Err(InvalidTxn::NoKey);
        }
        if self.uses().any(|(key, _)| key.len() > KEY_BYTES_MAX) {
            return Err(InvalidTxn::Key);
        }
        if self.has_more_keys_than(keys_max) {
            return Err(InvalidTxn::Keys(keys_max));
        }
        let bytes = self.bytes() + self.items() * item_bytes;
        if bytes > bytes_max { Err(InvalidTxn::Bytes(bytes_max)) } else { Ok(()) }
    }

    fn has_more_keys_than(&self, count: u64) -> bool {
        // The first comparison usually saves the sorting.
        self.uses().count() as u64 > count && self.sorted_accesses().len() as u64 > count
    }

    /// Total size of all keys and values in the transaction, in bytes. Repeated ones count each time.
    pub fn bytes(&self) -> u64 {
        let clauses = self.clauses().map(|(key, clause)| key.len() + clause.value_bytes());
        let ops = self.then.iter().chain(&self.otherwise).map(|op| {
            op.key().len()
                + match op {
                    TxnOp::Put { value, .. } | TxnOp::Append { value, .. } => value.len(),
                    TxnOp::Cas { expected, value, .. } => expected.as_ref().map_or(0, Vec::len) + value.len(),
                    TxnOp::Copy { from, .. } => from.len(),
                    TxnOp::Get { .. } | TxnOp::Delete { .. } | TxnOp::Incr { .. } => 0,
                }
        });
        clauses.chain(ops).map(|bytes| bytes as u64).sum()
    }

    /// The first key that the transaction names. Its shard is the home shard. `None` if there is no key.
    pub fn first_key(&self) -> Option<&[u8]> {
        let of_clause = self.clauses().next().map(|(key, _)| key);
        of_clause.or_else(|| self.then.iter().chain(&self.otherwise).next().map(TxnOp::key))
    }

    /// Whether neither branch can change anything. The reply to such a transaction isn't recorded: a retry
    /// runs it again. A pin must be made only once, so it counts as a change.
    pub fn is_read_only(&self) -> bool {
        self.then.iter().chain(&self.otherwise).all(|op| matches!(op, TxnOp::Get { .. }))
            && !self.clauses().any(|(_, clause)| clause.sets_ttl())
            && !self.is_pin()
    }

    /// Whether a branch has an operation that may make the state larger. Only reads and deletes never do.
    pub fn may_grow(&self) -> bool {
        let shrinks = |op: &TxnOp| matches!(op, TxnOp::Get { .. } | TxnOp::Delete { .. });
        !self.then.iter().chain(&self.otherwise).all(shrinks)
    }

    /// Whether it may store values that it doesn't carry: a copy, or a read whose result is stored with the reply.
    pub fn stores_other_values(&self) -> bool {
        let reads = |op: &TxnOp| matches!(op, TxnOp::Get { .. } | TxnOp::Copy { .. });
        self.then.iter().chain(&self.otherwise).any(reads) && !self.is_read_only()
    }

    /// The shard of each use of a key, and the shards of each range. A shard may come several times.
    pub fn shards(&self, shards: u16) -> impl Iterator<Item = ShardId> {
        let of_ranges = self.ranges().flat_map(move |(locked, ..)| locked.range.shards(shards));
        self.uses().map(move |(key, _)| shard_of(key, shards)).chain(of_ranges)
    }

    /// The shards of the transaction in ascending order, each with its keys.
    pub fn parts(&self, shards: u16) -> BTreeMap<ShardId, Vec<(Vec<u8>, Access)>> {
        let mut parts: BTreeMap<ShardId, Vec<(Vec<u8>, Access)>> = BTreeMap::new();
        for (key, access) in self.sorted_accesses() {
            parts.entry(shard_of(key, shards)).or_default().push((key.to_vec(), access));
        }
        parts
    }
}

impl TxnOp {
    /// The way in which the operation uses its key.
    fn access(&self, is_large: bool) -> Access {
        match self {
            TxnOp::Delete { .. } => Access { skips_value: is_large, ..Access::READ_WRITE },
            TxnOp::Get { .. } => Access::READ,
            TxnOp::Put { .. } | TxnOp::Copy { .. } => Access::WRITE,
            TxnOp::Append { .. } | TxnOp::Incr { .. } | TxnOp::Cas { .. } => Access::READ_WRITE,
        }
    }

    /// The key that the operation reads or changes.
    #[inline]
    pub fn key(&self) -> &[u8] {
        match self {
            TxnOp::Get { key }
            | TxnOp::Put { key, .. }
            | TxnOp::Append { key, .. }
            | TxnOp::Delete { key }
            | TxnOp::Incr { key, .. }
            | TxnOp::Cas { key, .. }
            | TxnOp::Copy { key, .. } => key,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{TXN_BYTES_MAX, TXN_KEYS_MAX};

    fn gets(count: usize) -> Txn {
        let get = |n: usize| TxnOp::Get { key: n.to_string().into_bytes() };
        Txn { then: (0..count).map(get).collect(), ..Txn::default() }
    }

    #[test]
    fn a_transaction_over_a_limit_is_invalid() {
        let check = |txn: &Txn| txn.check(TXN_KEYS_MAX, TXN_BYTES_MAX);
        assert_eq!(check(&Txn::default()), Err(InvalidTxn::NoKey));
        assert_eq!(check(&gets(4096)), Ok(()));
        let compares =
            |count| vec![Compare { key: b"other".to_vec(), condition: Condition::Deadline(None) }; count];
        assert_eq!(check(&Txn { compares: compares(1), ..gets(4096) }), Err(InvalidTxn::Keys(TXN_KEYS_MAX)));
        assert_eq!(check(&Txn { compares: compares(3 * 4096), ..gets(1) }), Ok(()));
        assert_eq!(
            check(&Txn { compares: compares(3 * 4096 + 1), ..gets(1) }),
            Err(InvalidTxn::Operations(12_288, 4096))
        );
        assert_eq!(check(&gets(TXN_OPS_MAX + 1)), Err(InvalidTxn::Operations(12_288, 4096)));
        let long = |bytes| Txn { then: vec![TxnOp::Get { key: vec![0; bytes] }], ..Txn::default() };
        assert_eq!(check(&long(KEY_BYTES_MAX)), Ok(()));
        assert_eq!(check(&long(KEY_BYTES_MAX + 1)), Err(InvalidTxn::Key));
    }

    #[test]
    fn a_list_that_is_far_too_long_isnt_decoded() {
        let decoded = |count| base::codec::decode::<Txn>(&base::codec::encode(&gets(count)));
        assert_eq!(decoded(TXN_OPS_MAX + 1), Ok(gets(TXN_OPS_MAX + 1)));
        assert!(decoded(400_000).is_err());
    }

    #[test]
    fn it_carries_the_keys_and_values_of_all_its_parts() {
        let key = || b"k".to_vec();
        let txn = Txn {
            compares: vec![
                Compare { key: key(), condition: Condition::Value(Relation::Less, b"12".to_vec()) },
                Compare { key: key(), condition: Condition::Version(Relation::Less, 9) },
            ],
            then: vec![TxnOp::Cas { key: key(), expected: Some(b"1".to_vec()), value: b"22".to_vec() }],
            otherwise: vec![TxnOp::Copy { key: key(), from: b"from".to_vec() }],
        };
        assert_eq!(txn.bytes(), 3 + 1 + 4 + 5);
        assert_eq!(txn.check(2, 13), Ok(()));
        assert_eq!(txn.check(2, 12), Err(InvalidTxn::Bytes(12)));
        assert_eq!(txn.check(1, 13), Err(InvalidTxn::Keys(1)));
    }
}
