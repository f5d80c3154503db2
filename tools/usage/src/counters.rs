//! The quantities that a report adds up. Sums saturate, because a sample may contain any numbers.

/// The calls of a tenant, as counts or rates. Shards and groups have only reads and writes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Calls<T = u64> {
    pub(crate) reads: T,
    pub(crate) writes: T,
    pub(crate) read_units: T,
    pub(crate) write_units: T,
    /// Refusals because the tenant is full.
    pub(crate) quota_exceeded: T,
    /// Refusals because of a rate.
    pub(crate) throttled: T,
}

/// Selects one of the counters.
pub(crate) type Counter<T> = fn(&Calls<T>) -> T;

impl<T> Calls<T> {
    /// Combines each counter with the same one of `other`.
    pub(crate) fn combine(self, other: Calls, mut with: impl FnMut(T, u64) -> T) -> Calls<T> {
        Calls {
            reads: with(self.reads, other.reads),
            writes: with(self.writes, other.writes),
            read_units: with(self.read_units, other.read_units),
            write_units: with(self.write_units, other.write_units),
            quota_exceeded: with(self.quota_exceeded, other.quota_exceeded),
            throttled: with(self.throttled, other.throttled),
        }
    }
}

impl Calls {
    pub(crate) fn add(&mut self, more: Calls) {
        *self = self.combine(more, u64::saturating_add);
    }
}

/// The number of keys, and their size with their values.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Storage {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

impl Storage {
    pub(crate) fn plus(self, keys: u64, bytes: u64) -> Storage {
        Storage { keys: self.keys.saturating_add(keys), bytes: self.bytes.saturating_add(bytes) }
    }
}
