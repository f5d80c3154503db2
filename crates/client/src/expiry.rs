//! The time until a key expires, in answers, requests and transactions.

use std::time::Duration;

use types::limits::TTL_MS_MAX;
use types::query::Ttl as StoredTtl;
use types::txn::{Branch, Compare, Condition, Expiry, ExpiryChange, Txn};

use crate::error::{Error, ErrorKind};

/// The time that is left until a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// The key is absent.
    Absent,
    /// The key doesn't expire.
    Never,
    /// About this much time is left.
    In(Duration),
}

/// Identifies when a key expires, for [`KeyExpiry::when_deadline`]. It stays the same while time passes and while the
/// key's shard moves. Its number is on a clock of that shard, and means nothing for other keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Deadline(u64);

impl From<u64> for Deadline {
    fn from(number: u64) -> Deadline {
        Deadline(number)
    }
}

impl From<Deadline> for u64 {
    fn from(deadline: Deadline) -> u64 {
        deadline.0
    }
}

/// A change of the time at which a key expires, or a condition on it, as part of a transaction. Of several changes of
/// one key, the last one counts. See [`Transaction::with_expiries`](crate::Transaction::with_expiries).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyExpiry {
    key: Vec<u8>,
    action: Action,
    held: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    Set(Option<Duration>),
    Keep,
    Compare(Option<Deadline>),
}

impl KeyExpiry {
    /// After the first branch, the key expires in `ttl`, or never if it is `None`. An absent key stays absent.
    pub fn new(key: impl AsRef<[u8]>, ttl: Option<Duration>) -> KeyExpiry {
        KeyExpiry { key: key.as_ref().to_vec(), action: Action::Set(ttl), held: true }
    }

    /// After the first branch, the key has the deadline that it had before the transaction, even after a put.
    pub fn keep(key: impl AsRef<[u8]>) -> KeyExpiry {
        KeyExpiry { key: key.as_ref().to_vec(), action: Action::Keep, held: true }
    }

    /// Requires that the key has this deadline. `None` holds for absent and for permanent keys. A version can't show
    /// this, because it stays the same when only the time to live changes.
    pub fn when_deadline(key: impl AsRef<[u8]>, deadline: Option<Deadline>) -> KeyExpiry {
        KeyExpiry { key: key.as_ref().to_vec(), action: Action::Compare(deadline), held: true }
    }

    /// The same after the branch that runs if a condition doesn't hold. A condition stays as it is.
    #[must_use]
    pub fn otherwise(self) -> KeyExpiry {
        KeyExpiry { held: false, ..self }
    }

    /// Adds it to a transaction. Fails if the time to live is out of range.
    pub(crate) fn add_to(self, txn: &mut Txn) -> Result<(), Error> {
        let KeyExpiry { key, action, held } = self;
        let branch = if held { Branch::Then } else { Branch::Otherwise };
        match action {
            Action::Set(ttl) => {
                let expiry = ttl.map(millis).transpose()?.map_or(Expiry::Never, Expiry::In);
                txn.add_expiry(key, ExpiryChange { branch, expiry });
            }
            Action::Keep => txn.add_expiry(key, ExpiryChange { branch, expiry: Expiry::Unchanged }),
            Action::Compare(deadline) => {
                txn.compares.push(Compare { key, condition: Condition::Deadline(deadline.map(u64::from)) });
            }
        }
        Ok(())
    }
}

/// Returns a time to live in ms. A part of a millisecond counts as a whole one, so no key expires early.
pub(crate) fn millis(ttl: Duration) -> Result<u64, Error> {
    let ttl_ms = u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
    match ttl_ms {
        1..=TTL_MS_MAX => Ok(ttl_ms),
        _ => {
            Err(Error::not_executed(ErrorKind::Invalid, "the time to live must be between 1 ms and 10 years"))
        }
    }
}

impl From<StoredTtl> for Ttl {
    fn from(ttl: StoredTtl) -> Ttl {
        match ttl {
            StoredTtl::Absent => Ttl::Absent,
            StoredTtl::Never => Ttl::Never,
            StoredTtl::In(ms) => Ttl::In(Duration::from_millis(ms)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_rounded_up_and_bounded() {
        assert_eq!(millis(Duration::from_micros(1)), Ok(1));
        assert_eq!(millis(Duration::from_micros(1_001)), Ok(2));
        assert_eq!(millis(Duration::from_millis(TTL_MS_MAX)), Ok(TTL_MS_MAX));
        for ttl in [Duration::ZERO, Duration::from_millis(TTL_MS_MAX + 1), Duration::MAX] {
            assert_eq!(millis(ttl).unwrap_err().kind, ErrorKind::Invalid);
        }
    }
}
