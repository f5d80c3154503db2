//! The amount of stored data, as quotas and reports count it.

use std::iter::Sum;
use std::ops::{Add, AddAssign, Sub};

use bincode::{Decode, Encode};

/// Memory of a pair beside its key and value, with a deadline, in bytes. `apply` uses it, so it is the same in all releases.
const PAIR_BYTES: u64 = 26;

/// A number of keys with their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Usage {
    /// Number of keys.
    pub keys: u64,
    /// Size of the keys and their values, in bytes. Versions and deadlines don't count.
    pub bytes: u64,
}

impl Usage {
    /// The usage of a key with a value of this length, or of an absent key.
    pub fn of(key: &[u8], value_bytes: Option<usize>) -> Usage {
        value_bytes.map_or(Usage::default(), |bytes| Usage {
            keys: 1,
            bytes: key.len().saturating_add(bytes) as u64,
        })
    }

    /// Memory of these pairs, in bytes.
    pub fn memory_bytes(self) -> u64 {
        self.bytes.saturating_add(self.keys.saturating_mul(PAIR_BYTES))
    }

    /// The amounts in the order of a tenant's storage limits.
    pub fn amounts(self) -> [u64; 2] {
        [self.keys, self.bytes]
    }
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        Usage { keys: self.keys.saturating_add(other.keys), bytes: self.bytes.saturating_add(other.bytes) }
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Usage) {
        *self = *self + other;
    }
}

/// Each amount stops at zero, so the difference of two usages is the growth.
impl Sub for Usage {
    type Output = Usage;

    fn sub(self, other: Usage) -> Usage {
        Usage { keys: self.keys.saturating_sub(other.keys), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Usage>>(parts: I) -> Usage {
        parts.fold(Usage::default(), Add::add)
    }
}
