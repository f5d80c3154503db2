//! The rules that only old logs need. You can skip this file.
//!
//! A log is replayed after a restart, and a vote in it may be chosen years after it was written. Every release must reach
//! the same state from it (P5), so these rules never change. There are three kinds:
//!
//! - **Batches below formats 13.** A leader writes them only during an upgrade, or under a hold.
//! - **Batches below formats 12.** No leader of this release writes them.
//! - **Groups without bundles.** Genesis creates such a group, because it can't change while nodes of the previous release
//!   create replicas from it. A leader begins the group's first batch with `StartBundles`, before any request.
//!
//! `apply` computes [`Rules`] at the beginning of a batch. Each method says whether one old rule applies, so all of them
//! are false for today's batches.

use paxos::rsm::formats::Formats;

use crate::command::{Refusal, Reply};
use crate::session::{Head, Sessions};
use crate::txn::{Admission, Conflict, Plan};

/// The rules of a batch. The default is today's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rules {
    is_below_formats_13: bool,
    is_below_formats_12: bool,
    lacks_bundles: bool,
}

impl Rules {
    pub(crate) fn new(formats: Formats, has_bundles: bool) -> Rules {
        Rules {
            is_below_formats_13: formats < Formats::RANGES,
            is_below_formats_12: formats < Formats::BACKLOG,
            lacks_bundles: !has_bundles,
        }
    }

    /// The rest of the batch follows the rules of bundles.
    pub(crate) fn start_bundles(&mut self) {
        self.lacks_bundles = false;
    }

    /// A draining shard refuses new transactions, however long it has waited for a lock.
    pub(crate) fn drains_behind_stuck_locks(self) -> bool {
        self.is_below_formats_13
    }

    /// Each write of a single key checks two sessions for their expiry, and log time removes none.
    pub(crate) fn sweeps_sessions_per_request(self) -> bool {
        self.is_below_formats_12
    }

    /// A reader joins older readers of a key, however long its writes have waited.
    pub(crate) fn lets_writes_starve(self) -> bool {
        self.is_below_formats_12
    }

    /// A batch removes a fixed number of expired keys, however many deadlines it sets. Shards take turns by number.
    pub(crate) fn expires_at_fixed_pace(self) -> bool {
        self.is_below_formats_12
    }

    /// The size of values doesn't limit the expiries, the bundles and the resumed requests of a batch.
    pub(crate) fn ignores_large_values(self) -> bool {
        self.is_below_formats_12
    }

    /// The first write of a batch may add data although the batch has no share of the room.
    pub(crate) fn ignores_empty_share(self) -> bool {
        self.is_below_formats_12
    }

    /// A transaction that reads too much fails even if its client has given up. That leaves an outcome out of order, so
    /// the shard can't move until the session has expired.
    pub(crate) fn fails_without_session_check(self) -> bool {
        self.is_below_formats_12 && self.lacks_bundles
    }

    /// There is no queue: see [`admission`] and [`check_again`]. Each vote counts as soon as it is applied.
    pub(crate) fn runs_transactions_alone(self) -> bool {
        self.lacks_bundles
    }

    /// A request or a `Prepare` with these formats starts bundles by itself.
    pub(crate) fn starts_bundles_for(self, formats: Formats) -> bool {
        self.lacks_bundles && formats >= Formats::BUNDLES
    }

    /// After an unlock, waiting locks come before parked requests, and an overdue key stays until the next tick.
    pub(crate) fn grants_locks_first(self) -> bool {
        self.lacks_bundles
    }

    /// Changelogs are shrunk only after each request, and not at the end of the batch.
    pub(crate) fn skips_last_changelog_limit(self) -> bool {
        self.lacks_bundles
    }
}

/// Without bundles, a transaction begins an attempt of its own, or waits in the shard that blocks it.
pub(crate) fn admission(plan: Plan) -> Admission {
    match plan {
        Plan::RunHere => Admission::RunHere,
        Plan::Begin => Admission::BeginAlone,
        Plan::Wait(shard) => Admission::Park(shard),
        Plan::Refuse(reason) => Admission::Refuse(reason),
    }
}

/// Without bundles, a retry can't run while its original is undecided. So the decision only checks whether the client
/// has given up.
pub(crate) fn check_again(sessions: &Sessions, head: &Head) -> Option<Reply> {
    sessions.is_over(head).then_some(Reply::Refused(Refusal::Conflict(Conflict::GivenUp)))
}
