//! Amounts of stored data, as limits count them.

/// An amount of data, in the two units of a tenant's limits.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Volume {
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
}

impl Volume {
    pub(crate) fn add(&mut self, other: Volume) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }

    /// Each unit stops at zero.
    pub(crate) fn minus(self, other: Volume) -> Volume {
        Volume { keys: self.keys.saturating_sub(other.keys), bytes: self.bytes.saturating_sub(other.bytes) }
    }

    /// Whether it is as large as the goal in one of the units.
    pub(crate) fn reaches(self, goal: Volume) -> bool {
        self.keys >= goal.keys || self.bytes >= goal.bytes
    }
}
