//! Limits that `apply` uses. They are part of the replicated state, since limits from a local configuration
//! would make replicas diverge.

use bincode::{Decode, Encode};

/// Bit of a stored version that says that a deadline follows. No version is as high as that.
pub const HAS_DEADLINE: u64 = 1 << 63;
/// Maximum size of a key, in bytes.
pub const KEY_BYTES_MAX: usize = 16 << 10;
/// Maximum size of a value, in bytes, also after an append.
pub const VALUE_BYTES_MAX: usize = 8 << 20;
/// Default maximum number of outcomes above `ack_through` that a shard keeps for one client. The limit is on
/// their number, not on the distance between `sequence` and `ack_through`: a client's sequences cover all
/// shards, so the distance in one shard grows with the client's requests to other shards, and a retry could
/// never get within the limit.
pub const SESSION_WINDOW: u64 = 1024;
/// Maximum size of one client's recorded outcomes in one shard, in bytes.
pub const SESSION_BYTES_MAX: usize = 16 << 20;
/// Maximum `handoff_chunk_bytes`. A chunk is one log entry.
const HANDOFF_CHUNK_BYTES_MAX: u64 = 1 << 20;
/// Maximum `handoff_freeze_lag`. Each pull counts up to that many items.
const HANDOFF_FREEZE_LAG_MAX: u64 = 1 << 16;
/// Maximum number of keys in one transaction, and in one read of several keys. It is high enough for a gateway that
/// commits whole pipelines (ADR 49). It can't be much higher, because a node applies a transaction in one step (ADR 57).
pub const TXN_KEYS_MAX: u64 = 4096;
/// Maximum number of keys in a transaction that every release accepts. It can't change, because it decides which entries
/// of a replayed log are valid (P5).
pub const BASE_TXN_KEYS_MAX: u64 = 128;
/// Maximum number of bytes that a transaction may carry, may read, and may write, each counted separately. It is the
/// default, and the upper limit for the configured value. It equals [`VALUE_BYTES_MAX`], so a transaction can read any
/// value.
pub const TXN_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of operations in each branch of a transaction: one for each of [`TXN_KEYS_MAX`] keys.
pub const TXN_OPS_MAX: usize = 4096;
/// Maximum number of compares in a transaction: a version, a deadline and an expiry for each key.
pub const TXN_COMPARES_MAX: usize = 3 * TXN_KEYS_MAX as usize;
/// Maximum factor by which a [large](crate::txn::Txn::is_large) transaction may exceed the limits on keys, compares and
/// operations. That allows 131,072 keys, because Redis libraries send tens of thousands in one command (ADR 57).
pub const LARGE_TXN_KEYS_FACTOR: u64 = 32;
/// Maximum factor by which a large transaction may exceed the limit on the bytes that it carries and writes. Its request
/// and its decisions then still fit into a log entry.
pub const LARGE_TXN_BYTES_FACTOR: u64 = 2;
/// Number of bytes that a large transaction is charged for each compare, operation and change, beside keys and values.
/// No encoding needs more.
pub const LARGE_TXN_ITEM_BYTES: u64 = 16;
/// Maximum number of compares, and of operations in each branch, that every release accepts. Like
/// [`BASE_TXN_KEYS_MAX`], it can't change.
pub(crate) const BASE_TXN_OPS_MAX: usize = 256;
/// Maximum number of transactions in a bundle. They all run in one step, and each change of the attempt's record encodes
/// them all again, so the limit bounds the time of a step. `apply` uses it, so it is the same in all releases.
pub const BUNDLE_TXNS_MAX: usize = 256;
/// Maximum number of keys in a bundle, counted for each transaction. It equals [`TXN_KEYS_MAX`], so a bundle uses no more
/// keys than one transaction may. `apply` uses it, so it is the same in all releases.
pub const BUNDLE_KEYS_MAX: usize = 4096;
/// Maximum time for which an undecided bundle delays the next one, in ms of log time. Without a wait, bundles would stay
/// small. Without a limit, a group that doesn't answer would stall the transactions with all other groups (ADR 47).
/// `apply` uses it, so it is the same in all releases.
pub const BUNDLE_WAIT_MS: u64 = 50;
/// Maximum time until a key expires, in ms: ten years. `apply` uses it, so it is the same in all releases.
pub const TTL_MS_MAX: u64 = 10 * 365 * 24 * 3_600_000;
/// Maximum number of expired keys that a batch removes beyond the deadlines that it sets, so that requests needn't wait for
/// long while many keys expire at once. `apply` uses it, so it is the same in all releases.
pub const EXPIRED_MAX: usize = 1024;
/// Maximum memory of all changelogs of a group, in bytes. `apply` uses it, so it is the same in all releases.
pub const CHANGELOG_BYTES_MAX: u64 = 64 << 20;
/// Time for which a shard stays watched after the last command to watch it, in ms of led time. `apply` uses
/// it, so it is the same in all releases.
pub const CHANGELOG_KEEP_MS: u64 = 600_000;
/// Maximum time for which a group stays closed for a cluster snapshot, in ms of led time. `apply` uses it, so
/// it is the same in all releases.
pub const CLUSTER_SNAPSHOT_HOLD_MS_MAX: u64 = 2_400;
/// Time for which a group keeps a new cluster snapshot until the first command to keep it, in ms of led time.
/// It is short, because the client may never learn of the cluster snapshot. `apply` uses it, so it is the
/// same in all releases.
pub const CLUSTER_SNAPSHOT_FIRST_KEEP_MS: u64 = 5_000;
/// Time for which a group keeps a cluster snapshot after the last command to keep it, in ms of led time.
/// `apply` uses it, so it is the same in all releases.
pub const CLUSTER_SNAPSHOT_KEEP_MS: u64 = 60_000;
/// Maximum number of cluster snapshots that a group keeps. Each may come to take as much memory as the state.
/// `apply` uses it, so it is the same in all releases.
pub const CLUSTER_SNAPSHOTS_MAX: usize = 2;
/// Maximum number of ranges in a transaction. `apply` uses it, so it is the same in all releases.
pub const TXN_RANGES_MAX: u64 = 64;
/// The size that a range counts for in each of its shards beside its bounds, in bytes. A transaction's ranges may have
/// [`TXN_BYTES_MAX`] in total, which bounds its locks to about 20,000. `apply` uses it, so it is the same in all releases.
pub const RANGE_SHARD_BYTES: u64 = 384;
/// Maximum time for which the transaction of a pin may lock its range, in ms of log time. `apply` uses it, so it is the same
/// in all releases.
pub const PIN_LAPSE_MS_MAX: u64 = 2_400;
/// Maximum age of a lock for which a draining shard refuses new transactions, in ms of log time. `apply` uses it, so it is the
/// same in all releases.
pub const DRAIN_MS_MAX: u64 = 2_000;
/// Time for which a group keeps a new pin, in ms of log time. The first page is read at once.
pub const PIN_FIRST_KEEP_MS: u64 = 5_000;
/// Time for which a group keeps a pin after each request for that, in ms of log time. Pages renew it after ten seconds,
/// so a reader has a minute for each.
pub const PIN_KEEP_MS: u64 = 70_000;
/// Maximum number of pins in a group. Each may come to take as much memory as its range.
pub const PINS_MAX: usize = 1024;
/// Maximum number of pins of one user with limited rights, so that others still get some.
pub const PINS_PER_USER_MAX: usize = 256;
/// Memory for one recorded outcome, in bytes.
pub const OUTCOME_BYTES: usize = 56;

/// Limits that are part of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Limits {
    /// Time for which a shard remembers a request after its stamp, in ms of log time. Older requests are
    /// refused.
    pub session_ttl_ms: u64,
    /// Maximum time by which a request's stamp may be ahead of the log time, in ms. Well below the TTL,
    /// because a client with a wrong clock can advance the log time by this much and so age the sessions of
    /// other clients.
    pub ahead_max_ms: u64,
    /// Maximum number of clients that a shard remembers. Above it, new clients are refused as busy.
    pub sessions_per_shard: u64,
    /// Maximum number of unacknowledged outcomes that a shard keeps for one client. Above it, requests are
    /// refused as busy.
    pub session_window: u64,
    /// Maximum size of a key, in bytes.
    pub key_bytes_max: u64,
    /// Maximum size of a value, in bytes.
    pub value_bytes_max: u64,
    /// Maximum size of a chunk of a moving shard, in bytes. A chunk may always hold one item.
    pub handoff_chunk_bytes: u64,
    /// Maximum number of items left to send when a moving shard is frozen. Writers to the shard wait until
    /// these are sent.
    pub handoff_freeze_lag: u64,
    /// Number of passes over the changed items after which the destination asks for the freeze, however much
    /// is left. The source then slows down writes until little is left.
    pub handoff_rounds: u64,
    /// Maximum number of keys that a bundle of several transactions locks in one shard. A value below the default also
    /// limits each transaction.
    pub txn_keys: u64,
    /// Maximum number of bytes that a transaction may carry, may read, and may write, each counted
    /// separately.
    pub txn_bytes: u64,
    /// Maximum number of transactions that one shard coordinates at a time, and maximum number of locks that
    /// it holds. Above it, new transactions are refused.
    pub txns_per_shard: u64,
    /// Maximum number of requests in one shard that wait for keys locked by transactions. Above it, they are
    /// refused as busy. This limit and the next two also apply to its transactions that wait for a bundle.
    pub parked_per_shard: u64,
    /// Maximum total size of these waiting requests, in bytes. One request may always wait.
    pub parked_bytes_per_shard: u64,
    /// Maximum time for which a request waits for locked keys before it is refused as busy, in ms of log
    /// time.
    pub parked_ms: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            session_ttl_ms: 3_600_000,
            ahead_max_ms: 300_000,
            sessions_per_shard: 100_000,
            session_window: SESSION_WINDOW,
            key_bytes_max: KEY_BYTES_MAX as u64,
            value_bytes_max: VALUE_BYTES_MAX as u64,
            handoff_chunk_bytes: 64 << 10,
            handoff_freeze_lag: 256,
            handoff_rounds: 8,
            txn_keys: BASE_TXN_KEYS_MAX,
            txn_bytes: TXN_BYTES_MAX,
            txns_per_shard: 1024,
            parked_per_shard: 1024,
            parked_bytes_per_shard: 32 << 20,
            parked_ms: 1_000,
        }
    }
}

impl Limits {
    /// Maximum number of keys in one transaction. The default of `txn_keys` can't grow, because it is part of the state
    /// hash of existing clusters (P5).
    pub fn txn_keys_max(&self) -> u64 {
        if self.txn_keys < BASE_TXN_KEYS_MAX { self.txn_keys } else { TXN_KEYS_MAX }
    }

    /// Checks that the limits are consistent and within what the encoding allows.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn validate(&self) -> Result<(), &'static str> {
        let window_bytes = self.session_window.saturating_mul(OUTCOME_BYTES as u64);
        let rules = [
            (self.session_ttl_ms > 0, "session_ttl must not be zero"),
            (self.ahead_max_ms < self.session_ttl_ms, "ahead_max must be below session_ttl"),
            (self.sessions_per_shard > 0, "sessions_per_shard must not be zero"),
            (self.session_window > 0, "session_window must not be zero"),
            (window_bytes <= SESSION_BYTES_MAX as u64, "session_window takes more than 16 MiB a client"),
            (self.key_bytes_max <= KEY_BYTES_MAX as u64, "key_bytes_max exceeds the limit for requests"),
            (
                self.value_bytes_max <= VALUE_BYTES_MAX as u64,
                "value_bytes_max exceeds the limit for requests",
            ),
            (self.handoff_chunk_bytes > 0, "handoff_chunk_bytes must not be zero"),
            (self.handoff_chunk_bytes <= HANDOFF_CHUNK_BYTES_MAX, "handoff_chunk_bytes is above 1 MiB"),
            (self.handoff_freeze_lag <= HANDOFF_FREEZE_LAG_MAX, "handoff_freeze_lag is above 65536 items"),
            (self.handoff_rounds > 0, "handoff_rounds must not be zero"),
            (self.txn_keys > 0, "txn_keys must not be zero"),
            (self.txn_keys <= BASE_TXN_KEYS_MAX, "txn_keys exceeds the limit for requests"),
            (self.txn_bytes > 0, "txn_bytes must not be zero"),
            (self.txn_bytes <= TXN_BYTES_MAX, "txn_bytes exceeds the limit for requests"),
            (self.txns_per_shard > 0, "txns_per_shard must not be zero"),
            (self.parked_per_shard > 0, "parked_per_shard must not be zero"),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(rule),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_above_the_encoding_are_refused() {
        let limits = Limits { key_bytes_max: 1 << 20, ..Limits::default() };
        assert!(limits.validate().is_err());
        let limits = Limits { ahead_max_ms: 3_600_000, ..Limits::default() };
        assert!(limits.validate().is_err());
        assert_eq!(Limits::default().validate(), Ok(()));
    }
}
