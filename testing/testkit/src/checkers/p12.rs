//! P12: no key expires early. The true time from the proposal of the entry that set a time to live to the choice of the
//! entry that removed the key is at least that time, less the errors of the clocks.
//!
//! The clients check that keys don't stay for too long.
//!
//! The allowed errors are 1 % for drift, and up to 2 s for each jump.

use std::collections::BTreeMap;
use std::time::Duration;

use kvstore::command::{Op, Reply};
use kvstore::key::shard_of;
use kvstore::query::{Answer, Query, Ttl};
use kvstore::store::Store;
use kvstore::txn::{Condition, TxnOp};
use paxos::invariants::Violation;
use paxos::io::Input;
use paxos::message::{Entry, Payload};
use paxos::rsm::led_time::STEP_MS_MAX;
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::GroupRef;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::{Checker, violation};
use crate::observation::Observation;

/// Each group that a key passes rounds its time to whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(3);

/// The checker of P12.
#[derive(Default)]
pub struct P12 {
    /// When each batch was first proposed, by its hash.
    proposals: BTreeMap<(GroupRef, u64), Instant>,
    /// When the last chosen batch was proposed.
    proposed: Option<Instant>,
    /// The keys that expire, each with the start and the length of its time to live.
    keys: BTreeMap<Vec<u8>, (Instant, Duration)>,
    /// When clocks jumped, and how much of each jump may count.
    jumps: Vec<(Instant, Duration)>,
    /// Number of keys that expired.
    pub(super) expired: u64,
}

impl Checker for P12 {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match *seen {
            Observation::Stepped { at, input: Input::Propose(Payload(batch)), .. } => {
                self.proposals.entry((at.group, xxh3_64(batch))).or_insert_with(Instant::now);
            }
            Observation::Chosen { group, entry: Entry::Batch(Payload(batch)), .. } => {
                self.proposed = self.proposals.get(&(group, xxh3_64(batch))).copied();
            }
            Observation::Jumped { by } | Observation::Skipped { by } => {
                self.jumps.push((Instant::now(), by.min(Duration::from_millis(STEP_MS_MAX.into()))));
            }
            Observation::Executed { op, reply, .. } => self.on_executed(op, reply),
            Observation::Stored { store, .. } => return self.check_removals(store),
            _ => {}
        }
        Ok(())
    }
}

impl P12 {
    fn on_executed(&mut self, op: &Op, reply: &Reply) {
        match (op, reply) {
            (Op::PutFor { key, ttl_ms, .. } | Op::Claim { key, ttl_ms, .. }, Reply::Written { .. }) => {
                self.set(key, Some(*ttl_ms));
            }
            (Op::Expire { key, ttl_ms }, Reply::Expires { exists: true }) => self.set(key, *ttl_ms),
            (Op::Delete { key }, Reply::Deleted { .. }) => self.set(key, None),
            // The holders of locks renew and release them with transactions.
            (Op::Txn(txn) | Op::TxnSince(_, txn), Reply::Txn(reply)) if reply.held => {
                for compare in &txn.compares {
                    if let Condition::ThenExpires { held: true, ttl_ms } = compare.condition {
                        self.set(&compare.key, ttl_ms);
                    }
                }
                for op in txn.then.iter().filter(|op| matches!(op, TxnOp::Delete { .. })) {
                    self.set(op.key(), None);
                }
            }
            _ => {}
        }
    }

    fn set(&mut self, key: &[u8], ttl_ms: Option<u64>) {
        let since = self.proposed.expect("a chosen batch was proposed");
        match ttl_ms {
            Some(ttl_ms) => self.keys.insert(key.to_vec(), (since, Duration::from_millis(ttl_ms))),
            None => self.keys.remove(key),
        };
    }

    fn check_removals(&mut self, store: &Store) -> Result<(), Violation> {
        let is_gone = |key: &Vec<u8>, _: &mut _| {
            let shard = shard_of(key, store.shard_count());
            store.query(&Query::Ttl { shard, key: key.clone() }) == Answer::Ttl(Ttl::Absent)
        };
        for (key, (since, ttl)) in self.keys.extract_if(.., is_gone) {
            self.expired += 1;
            let jumped: Duration = self.jumps.iter().filter(|(at, _)| *at >= since).map(|(_, by)| *by).sum();
            let lived = since.elapsed();
            let drift = ttl / 100;
            if lived + drift + jumped + ROUNDING < ttl {
                let key = key.escape_ascii();
                return violation(
                    "P12",
                    format!("{key} was to live for {ttl:?}, and is gone after {lived:?}"),
                );
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kvstore::command::ShardId;
    use kvstore::limits::Limits;

    use super::*;
    use crate::checkers::fixture::{at, property};

    /// Checks the removal of a key that was to live for 10 s.
    async fn removed(after_ms: u64, jump_ms: u64) -> Option<&'static str> {
        let mut p12 = P12 { proposed: Some(Instant::now()), ..P12::default() };
        let op = Op::PutFor { key: b"k".to_vec(), value: Vec::new(), ttl_ms: 10_000 };
        p12.on_executed(&op, &Reply::Written { length: 0, version: 1 });
        p12.observe(&Observation::Jumped { by: Duration::from_millis(jump_ms) }).unwrap();
        tokio::time::sleep(Duration::from_millis(after_ms)).await;
        let empty = Store::new(Limits::default(), 1, &[ShardId(0)]);
        property(&p12.observe(&Observation::Stored { group: at(1).group, store: &empty }))
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_may_go_early_only_by_drift_and_two_seconds_per_jump() {
        assert_eq!(removed(9_900, 0).await, None);
        assert_eq!(removed(9_890, 0).await, Some("P12"));
        assert_eq!(removed(7_900, 60_000).await, None);
        assert_eq!(removed(7_890, 60_000).await, Some("P12"));
    }
}
