//! The numbers of keys that a pass of the sweeper has seen. `INFO` reports them, because counting needs a scan.

use bytes::Bytes;
use redis_layout::encoding::{put_number, take_number};

use crate::limits::DATABASES;

#[derive(Clone, Default)]
pub(crate) struct Census {
    pub(crate) databases: [Counts; DATABASES as usize],
    /// The cost of the pass without its garbage, in scanned keys.
    pub(crate) cost: usize,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) keys: u64,
    /// Number of the keys that expire, and the sum of their times to live in ms.
    pub(crate) expiring: u64,
    pub(crate) ttl_ms: u64,
}

impl Census {
    /// The form in which a sweeper passes it to those of other gateways.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let counts = self.databases.iter().flat_map(|counts| [counts.keys, counts.expiring, counts.ttl_ms]);
        let mut out = Vec::new();
        for number in [self.cost as u64].into_iter().chain(counts) {
            put_number(&mut out, number);
        }
        out
    }

    /// Returns `None` for an empty or damaged value.
    pub(crate) fn decode(mut input: Bytes) -> Option<Census> {
        let mut take = || take_number(&mut input);
        let mut census = Census { cost: take()?.try_into().ok()?, ..Census::default() };
        for counts in &mut census.databases {
            *counts = Counts { keys: take()?, expiring: take()?, ttl_ms: take()? };
        }
        Some(census)
    }
}
