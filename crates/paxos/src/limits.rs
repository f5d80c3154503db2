//! All limits and timeouts of a replica. They are validated at startup.

use bincode::{Decode, Encode};

/// Maximum lead of a replica's clock over the log time that it has applied, in ms. It bounds the jump of log time when a
/// node begins to lead, however long that node was cut off or suspended (P9).
pub const CLOCK_LEAD_MS_MAX: u64 = 120_000;

/// Maximum value of [`Limits::accept_ahead_slots`].
pub const ACCEPT_AHEAD_SLOTS_MAX: u64 = 1 << 20;
/// Maximum distance between a slot reported in a promise and the higher `chosen_end` of promiser and candidate. It is
/// larger than [`ACCEPT_AHEAD_SLOTS_MAX`], because a restart may lose the last `ChosenEnd` records.
pub(crate) const PROMISE_AHEAD_SLOTS_MAX: u64 = ACCEPT_AHEAD_SLOTS_MAX + (1 << 16);

/// Limits and timeouts of one replica. They are local: replicas of a group may use different values, except
/// for `lease_us`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Limits {
    /// Maximum number of slots a leader has in flight, including adopted ones.
    pub window_slots: u64,
    /// Maximum size of the entries a leader has in flight, in bytes. One entry is always allowed.
    pub window_bytes: u64,
    /// Maximum distance between an accepted slot and the acceptor's `chosen_end`.
    pub accept_ahead_slots: u64,
    /// Maximum size of the entries in one Promise or CatchUpResponse chunk, in bytes. One entry is always
    /// allowed.
    pub chunk_bytes: u64,
    /// Maximum number of slots in one CatchUpResponse chunk.
    pub chunk_slots: u64,
    /// Maximum size of the entries kept in memory after every voter has applied them, in bytes.
    pub keep_bytes_min: u64,
    /// Maximum size of the entries kept in memory for voters that lag, in bytes. Voters that lag further need
    /// a snapshot.
    pub keep_bytes_max: u64,
    /// Whether a replica holds a pre-vote before it uses a ballot, and rejects other candidates while it has
    /// a live leader.
    pub pre_vote: bool,
    /// Whether leaders hold leases.
    pub leases: bool,
    /// Duration of the lease that a follower grants, in µs. A follower rejects other candidates for this time
    /// after a message from its leader.
    pub lease_us: u64,
    /// Maximum clock drift between two nodes, in parts per million. Leases rely on it.
    pub drift_ppm: u64,
    /// Interval between a leader's heartbeats, in µs.
    pub heartbeat_us: u64,
    /// A leader that receives no answers from a quorum for this long steps down, in µs.
    pub check_quorum_us: u64,
    /// Minimum time without a leader after which a follower holds a pre-vote, in µs.
    pub election_min_us: u64,
    /// Maximum time without a leader after which a follower holds a pre-vote, in µs.
    pub election_max_us: u64,
    /// Time without an answer after which a replica resends a message, in µs.
    pub resend_us: u64,
    /// Time for which a follower waits for Accepts in transit before it requests missing slots, in µs.
    pub catch_up_us: u64,
    /// A leader whose own vote isn't durable after this time transfers leadership, in µs.
    pub disk_stall_us: u64,
    /// Maximum duration of a leadership transfer, in µs.
    pub transfer_us: u64,
}

/// Two limits contradict each other.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("limits: {0}")]
pub struct LimitsError(&'static str);

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            window_slots: 64,
            window_bytes: 32 << 20,
            accept_ahead_slots: 1024,
            chunk_bytes: 1 << 20,
            chunk_slots: 1024,
            keep_bytes_min: 1 << 20,
            keep_bytes_max: 64 << 20,
            pre_vote: true,
            leases: true,
            lease_us: 300_000,
            drift_ppm: 10_000,
            heartbeat_us: 50_000,
            check_quorum_us: 250_000,
            election_min_us: 300_000,
            election_max_us: 450_000,
            resend_us: 100_000,
            catch_up_us: 20_000,
            disk_stall_us: 2_000_000,
            transfer_us: 500_000,
        }
    }
}

impl Limits {
    /// Checks that the limits are consistent.
    ///
    /// # Errors
    /// Names the first rule that is violated, for example `heartbeat < check_quorum <= lease <= election_min
    /// < election_max`.
    pub fn validate(&self) -> Result<(), LimitsError> {
        let rules = [
            (self.heartbeat_us < self.check_quorum_us, "heartbeat must be shorter than check_quorum"),
            (self.check_quorum_us <= self.lease_us, "check_quorum must not be longer than lease"),
            (self.lease_us <= self.election_min_us, "lease must not be longer than election_min"),
            (self.election_min_us < self.election_max_us, "election_min must be shorter than election_max"),
            (
                self.pre_vote || !self.leases,
                "leases need pre_vote: without it, followers don't stay with their leader",
            ),
            (self.drift_ppm < 500_000, "drift must be below 50 %"),
            (self.window_slots >= 1 && self.chunk_slots >= 1, "window and chunk need room for one slot"),
            (self.accept_ahead_slots >= self.window_slots, "accept_ahead must cover the window"),
            (
                self.accept_ahead_slots <= ACCEPT_AHEAD_SLOTS_MAX,
                "accept_ahead must not be above 1048576 slots",
            ),
            (self.keep_bytes_min <= self.keep_bytes_max, "keep_bytes_min must not exceed keep_bytes_max"),
            (
                self.heartbeat_us > 0 && self.resend_us > 0 && self.catch_up_us > 0,
                "timeouts must not be zero",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(LimitsError(rule)),
            None => Ok(()),
        }
    }

    /// Duration of a lease after the leader sent the acknowledged heartbeat, in µs of the leader's clock:
    /// `lease * (1 - rho) / (1 + rho)`. The leader's lease thus expires before the follower's grant does,
    /// even if the leader's clock is slow by `rho` and the follower's is fast by `rho`.
    pub fn lease_held_us(&self) -> u64 {
        let million = 1_000_000_u128;
        let rho = u128::from(self.drift_ppm);
        let held = u128::from(self.lease_us) * (million - rho) / (million + rho);
        u64::try_from(held).unwrap_or(self.lease_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_fit() {
        assert_eq!(Limits::default().validate(), Ok(()));
    }

    #[test]
    fn an_election_shorter_than_the_lease_is_refused() {
        let limits = Limits { election_min_us: 160_000, ..Limits::default() };
        assert!(limits.validate().is_err());
    }

    #[test]
    fn a_lease_ends_before_the_grants_of_followers() {
        let limits = Limits { drift_ppm: 50_000, ..Limits::default() };
        assert!(limits.lease_held_us() < limits.lease_us * 91 / 100);
    }
}
