//! Exponential backoff with jitter ("Exponential Backoff And Jitter", AWS Architecture Blog, 2015). The
//! randomness keeps callers that failed together from retrying together.

use std::time::Duration;

use rand::{Rng, RngExt};

/// Bounds of a growing, random delay.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    /// Upper bound of the first delay.
    pub(crate) first: Duration,
    /// Upper bound of every delay.
    pub(crate) most: Duration,
}

/// For a call that a node refused temporarily.
pub(crate) const CALL: Backoff =
    Backoff { first: Duration::from_millis(2), most: Duration::from_millis(200) };
/// For a transaction that lost a conflict. Short, since the other transaction usually ends soon.
pub(crate) const CONFLICT: Backoff =
    Backoff { first: Duration::from_millis(1), most: Duration::from_millis(50) };
/// For a call whose shard is moving, or that was sent to the wrong group.
pub(crate) const MOVING: Backoff =
    Backoff { first: Duration::from_millis(4), most: Duration::from_millis(20) };
/// For a call whose shard is about to arrive at the group. Doesn't grow.
pub(crate) const AWAITING: Backoff =
    Backoff { first: Duration::from_millis(5), most: Duration::from_millis(5) };
/// For probing the members of a group for the leader.
pub(crate) const DISCOVERY: Backoff =
    Backoff { first: Duration::from_millis(4), most: Duration::from_millis(50) };
/// For a call about a snapshot. Two nodes that take one at the same time make each other fail. Doesn't grow.
pub(crate) const SNAPSHOT: Backoff =
    Backoff { first: Duration::from_millis(200), most: Duration::from_millis(200) };
/// For reconnecting.
pub(crate) const CONNECT: Backoff =
    Backoff { first: Duration::from_millis(10), most: Duration::from_millis(200) };
/// For the waiters of a lock that was just released or has lost its queue, so that they don't all call at once. Doesn't
/// grow.
pub(crate) const RELEASED: Backoff =
    Backoff { first: Duration::from_millis(100), most: Duration::from_millis(100) };
/// For checking that the key of a held lock still exists. Doesn't grow.
pub(crate) const HELD: Backoff =
    Backoff { first: Duration::from_millis(400), most: Duration::from_millis(400) };
/// For polling a lock that can't be watched, about once a second. Doesn't grow.
pub(crate) const CLAIM: Backoff =
    Backoff { first: Duration::from_millis(1500), most: Duration::from_millis(1500) };
/// For loading a cache again after an outage. Doesn't grow.
pub(crate) const CACHE: Backoff = Backoff { first: Duration::from_secs(1), most: Duration::from_secs(1) };

impl Backoff {
    /// The next delay after `round` others, which this counts: random, between a quarter of the bound and the
    /// bound.
    pub(crate) fn next(&self, round: &mut u32, random: &mut impl Rng) -> Duration {
        let bound = self.first.saturating_mul(1 << (*round).min(16)).min(self.most);
        *round = round.saturating_add(1);
        bound.mul_f64(random.random_range(0.25..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;

    proptest! {
        #[test]
        fn a_delay_is_never_none_and_bounded(mut round in 0_u32..1000, seed: u64) {
            let mut random = SmallRng::seed_from_u64(seed);
            for backoff in [CALL, CONFLICT, MOVING, AWAITING, DISCOVERY, CONNECT, RELEASED, CLAIM] {
                let delay = backoff.next(&mut round, &mut random);
                prop_assert!(delay >= backoff.first / 4 && delay <= backoff.most);
            }
        }
    }
}
