//! Compares the replies of the replicas, to notice an `apply` that isn't deterministic. The leader regularly logs the
//! checksum of its replies in the previous period.
//!
//! A difference only raises an alarm. It may be harmless, such as a message that a new build words differently, and
//! stopping the followers would stop the service.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Checksums {
    pub(crate) previous: Checksum,
    current: u64,
    /// Number of periods in which this replica's replies differed from the leader's.
    #[serde(skip)]
    pub(crate) mismatches: u64,
}

/// The checksum of the replies in one period; 0 if there were none.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Checksum {
    period: u64,
    sum: u64,
}

impl Checksums {
    pub(super) fn add(&mut self, reply: &[u8]) {
        self.current = xxh3_64_with_seed(reply, self.current);
    }

    /// Whether some replies haven't been compared yet.
    pub(crate) fn is_due(&self) -> bool {
        self.previous.sum != 0 || self.current != 0
    }

    /// Compares the previous period, and ends the current one.
    pub(super) fn compare(&mut self, leaders: Checksum) {
        if leaders.period == self.previous.period {
            self.mismatches += u64::from(leaders.sum != self.previous.sum);
            self.previous = Checksum { period: leaders.period + 1, sum: std::mem::take(&mut self.current) };
        }
    }
}
