//! Bugs in the code around the shipped code: drivers, disks, clocks, networks, clients. They show that the
//! models can fail. [`paxos::mutants`] has the bugs in the shipped code itself.
//!
//! The bounds of a model name at most one bug. The model asks for it in the function that does the step.

/// A bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Replicas: the driver sends at once what must wait for the disk.
    SendsBeforeSync,
    /// Replicas: promises lose the entries that they report.
    PromisesForgetEntries,
    /// Replicas: the network returns Accepts to the leader that sent them.
    AcceptsComeBack,
    /// Replicas: a promise for an earlier ballot of a candidate counts for its present one.
    OldPromisesCount,
    /// Replicas: a restart loses the votes on disk, but not the promise.
    VotesLostAtRestart,
    /// Replicas: a restart loses the promise on disk, but not the votes.
    PromiseLostAtRestart,
    /// Replicas: the log is trimmed of everything that is applied, even if no checkpoint holds it.
    TrimsAhead,
    /// Replicas: trimming the log drops the promise with the votes.
    TrimDropsPromise,
    /// Replicas: the log doesn't record that a snapshot was installed.
    SnapshotNotLogged,

    /// Leases: a lease starts when the acknowledgement arrives, not when the heartbeat was sent.
    CountsFromAck,
    /// Leases: a refused heartbeat renews the lease.
    RefusalRenews,
    /// Leases: the leader counts the whole lease, as if there were no drift.
    DriftIgnored,
    /// Leases: a node votes right after a restart.
    VotesAfterRestart,
    /// Leases: a read needs what was chosen when it arrived, not the barrier.
    NoBarrier,
    /// Leases: a follower is sticky for half a lease.
    ImpatientFollower,
    /// Leases: every Prepare claims that the lease of the first leader was released.
    AlwaysReleased,
    /// Reads at followers: a read takes the answer to an earlier question.
    EarlierAnswerCounts,
    /// Reads at followers: a read needs only the slots that the follower knows to be chosen.
    FollowerTrustsItself,

    /// Exactly once: each try is stamped with the newest log time.
    StampedAnew,
    /// Exactly once: each try has a new sequence number.
    NumberedAnew,
    /// Exactly once: a client acknowledges answers that it didn't receive.
    AcknowledgesUnheard,
    /// Exactly once: a client has more requests in flight than the shard remembers.
    IgnoresWindow,

    /// Exactly once, handoff: a snapshot, or the copy of a shard, has no session rows.
    SessionsLost,

    /// Locks: a holder counts from when its renewal was answered, not from when it was first sent.
    CountsFromAnswer,
    /// Locks: a renewal doesn't name the token.
    RenewsAnyClaim,
    /// Locks: a release doesn't name the token.
    ReleasesAnyClaim,
    /// Locks: a holder writes without a check of its token.
    WritesUnchecked,

    /// Handoff: Release drops the copy, whatever its epoch.
    ReleasesAnyCopy,
    /// Handoff: a chunk is accepted at any position.
    NoExpectedPosition,
    /// Handoff: a client treats a refusal as an answer.
    RefusalsAreAnswers,
    /// Handoff: the source answers writes from its frozen copy.
    FrozenAnswers,
    /// Handoff: Cancel thaws a frozen copy.
    CancelThaws,
    /// Handoff: the destination reports Moved when staging begins.
    MovedTooEarly,
    /// Handoff: the destination never requests the freeze.
    NeverFreezes,
    /// Handoff: the shardmaster never orders the release.
    NeverReleases,
    /// Handoff: the source's log time isn't copied.
    TimeLeftBehind,

    /// Transactions: the coordinator sends the decision when it has the last vote, before that is applied.
    CommitsEarly,
    /// Transactions: a new leader doesn't know the locks.
    LocksLost,
    /// Transactions: a group that doesn't serve the shard acknowledges a decision.
    StrangerAcknowledges,
    /// Transactions: a group that doesn't serve the home shard says "aborted".
    StrangerAborts,
    /// Transactions: a Commit is installed under any lock that its attempt holds.
    LockIgnored,
    /// Transactions: the coordinator's record stays behind when its shard moves.
    RecordLeftBehind,
    /// Transactions: a refused attempt is kept in the session table.
    ConflictRecorded,
    /// Transactions: a Prepare that can't lock all keys locks one of them.
    LocksOneKey,
    /// Transactions: a decision is forgotten when it is sent.
    ForgottenWhenSent,
    /// Transactions: a written key gets only a read lock.
    WritersShare,

    /// Ranges: a reader confirms each part as soon as it has it, without waiting for the others.
    RoundsOverlap,
    /// Ranges: a later read of a function doesn't confirm the earlier ones.
    EarlierReadsUnchecked,
    /// Ranges: a commit compares the versions of the scanned keys, but not their number.
    CountNotCompared,

    /// Primary and backup: a primary acknowledges its view before its backup has the data.
    AcknowledgesEarly,
}
