//! Seeded bugs (mutants), which check that the tests detect bugs. While a mutant is on, it breaks one rule of
//! the shipped code, in the function that implements the rule.
//!
//! Mutants exist only in builds with the feature `mutants`, which is off by default. In other builds
//! [`is_on`] is constant, and the compiler removes the check. The switch is global and not per thread,
//! because the model checker runs its search on threads of its own. Therefore at most one mutant is on at a
//! time.
//!
//! `model/mutants.md` lists the test that detects each mutant.

use std::fmt;

macro_rules! seeded {
    ($($number:literal $variant:ident $name:literal in $place:literal: $bug:literal against $rule:literal;)*) => {
        /// A seeded bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Mutant {
            $(#[doc = concat!($bug, " Rule: ", $rule, ".")] $variant,)*
        }

        impl Mutant {
            /// All mutants by number. The canary is the last.
            pub const ALL: &'static [Mutant] = &[$(Mutant::$variant),*];

            /// The number in `model/mutants.md`; 0 for the canary. Variants of a mutant share its number.
            pub const fn number(self) -> u8 {
                match self { $(Mutant::$variant => $number),* }
            }

            /// The name for command lines.
            pub const fn name(self) -> &'static str {
                match self { $(Mutant::$variant => $name),* }
            }

            /// Describes the bug.
            pub const fn bug(self) -> &'static str {
                match self { $(Mutant::$variant => $bug),* }
            }

            /// The rule that the mutant breaks.
            pub const fn rule(self) -> &'static str {
                match self { $(Mutant::$variant => $rule),* }
            }

            /// The file that implements the rule.
            pub const fn place(self) -> &'static str {
                match self { $(Mutant::$variant => $place),* }
            }
        }
    };
}

seeded! {
    1 MinorityQuorum "minority-quorum" in "crates/paxos/src/quorum.rs":
        "Half of the voters, rounded down, are a quorum." against "P4: any two quorums share a member";
    2 DuplicateVotes "duplicate-votes" in "crates/paxos/src/replica/leader.rs":
        "A vote that comes twice counts twice." against "P4: a quorum is a set of members";
    3 VotesNotAdopted "votes-not-adopted" in "crates/paxos/src/replica/candidate.rs":
        "A new leader ignores the votes that promises report." against "P4: what may be chosen is adopted";
    4 LowestBallotAdopted "lowest-ballot-adopted" in "crates/paxos/src/replica/candidate.rs":
        "Of several votes for a slot, a new leader adopts the one at the lowest ballot." against "P4: the highest ballot wins";
    5 AnswersBeforeSync "answers-before-sync" in "crates/paxos/src/io.rs":
        "Promise and Accepted leave before the disk has what they confirm." against "P0, P6: durable before visible";
    6 AcceptsBelowPromise "accepts-below-promise" in "crates/paxos/src/replica/acceptor.rs":
        "An acceptor votes at a ballot below its promise." against "P2: nothing is accepted below the promise";
    7 HoleSkipped "hole-skipped" in "crates/paxos/src/replica/learner.rs":
        "A slot that isn't known to be chosen is passed over if a later one is." against "P5: applied in order, without holes";
    8 UnappliedCompacted "unapplied-compacted" in "crates/paxos/src/replica/learner.rs":
        "Votes for slots that aren't applied are dropped with the log in memory." against "P0: what is written is held until it is applied";
    9 DedupOff "dedup-off" in "crates/kvstore/src/session.rs":
        "The session table doesn't know what was executed." against "P9: a request takes effect at most once";
    10 SessionsNotInSnapshot "sessions-not-in-snapshot" in "crates/kvstore/src/snapshot.rs":
        "Snapshots leave the session tables out." against "P5, P9: a snapshot is the whole replicated state";
    11 SessionsNotMoved "sessions-not-moved" in "crates/kvstore/src/handoff/pull.rs":
        "A shard moves without its session table." against "P9: the table travels with the shard";
    12 ReadsBeforeBarrier "reads-before-barrier" in "crates/paxos/src/replica/leader.rs":
        "A new leader reads before all slots that it adopted are applied." against "P7: what was acknowledged is seen";
    13 FrozenTakesWrites "frozen-takes-writes" in "crates/kvstore/src/handoff/state.rs":
        "A frozen copy executes writes." against "P8: an operation takes effect between Activate and Freeze";
    13 FrozenAnswersReads "frozen-answers-reads" in "crates/kvstore/src/handoff/state.rs":
        "A frozen copy answers reads." against "P8: who gave a shard away doesn't serve it";
    14 ReleasedBeforeMoved "released-before-moved" in "crates/shardmaster/src/duties.rs":
        "The source is told to drop its copy when the move begins, not when the destination serves." against "P8, P9: one whole copy at any time";
    15 DecisionNotLogged "decision-not-logged" in "crates/kvstore/src/txn/commit/coordinator.rs":
        "A decision is sent, and the coordinator's log doesn't keep it." against "P7: what is sent is what was applied, until all know it";
    16 LocksNotInSnapshot "locks-not-in-snapshot" in "crates/kvstore/src/snapshot.rs":
        "A leader that begins from a snapshot knows of no locks." against "P5, P7: locks are replicated state";
    17 WipedNodeVotes "wiped-node-votes" in "crates/runtime/src/genesis.rs":
        "A node with another data directory votes under the old id." against "P6: a voter is a node and its incarnation";
    18 CorruptionIsTail "corruption-is-tail" in "crates/runtime/src/log/recovery.rs":
        "A damaged frame counts as the torn end of the log." against "P6: only what was never durable may be cut off";
    19 LateRejection "late-rejection" in "crates/paxos/src/replica/leader.rs":
        "A refusal of an earlier ballot is taken for one of the present." against "P10: an answer names what it answers";
    20 PrepareBeforeSync "prepare-before-sync" in "crates/paxos/src/io.rs":
        "Prepare leaves before its ballot is durable." against "P3: a ballot is used in one life only";
    21 CopyOnNewBase "copy-on-new-base" in "crates/kvstore/src/handoff/state.rs":
        "A Start that comes again begins a new list of changes, and the copy goes on at its old place." against "P9: every change since the base reaches the destination";
    22 ReleaseWithoutEpoch "release-without-epoch" in "crates/kvstore/src/handoff/state.rs":
        "Release drops whatever copy of the shard there is." against "P8: an order names its copy by the epoch";
    23 RefusalRecorded "refusal-recorded" in "crates/kvstore/src/handoff/state.rs":
        "A request that is refused for lack of room is kept in the session table." against "P9: a refused request leaves no trace";
    24 StrangerAcknowledges "stranger-acknowledges" in "crates/kvstore/src/txn/commit/participant.rs":
        "A group that doesn't serve the shard acknowledges a decision." against "P7: only the serving owner answers";
    25 LockNumberIgnored "lock-number-ignored" in "crates/kvstore/src/txn/seeded.rs":
        "A late Prepare locks again, and a repeated Commit is installed under that lock." against "P9: a Commit names the lock that it was voted under";
    26 RecordLeftBehind "record-left-behind" in "crates/kvstore/src/handoff/pull.rs":
        "A home shard moves without the decisions that it still has to tell." against "P7: the coordinator's records move with their shard";
    27 LogTimeLeftBehind "log-time-left-behind" in "crates/kvstore/src/handoff/apply.rs":
        "The destination keeps its own log time." against "P9: what expired at the source is expired";
    28 GenerationIgnored "generation-ignored" in "crates/runtime/src/record.rs":
        "A group accepts messages from an earlier generation of itself." against "P1, P4: a group is a number and a generation";
    29 CaughtUpIsVote "caught-up-is-vote" in "crates/paxos/src/replica/learner.rs":
        "An entry learnt from another replica is stored as a vote." against "P3: what is learnt is Chosen, never a vote";
    30 VoteTrimmed "vote-trimmed" in "crates/runtime/src/log/trim.rs":
        "A segment goes as soon as one of its groups doesn't need it." against "P6: a vote stays until a checkpoint covers it";
    31 BallotOutlivesMembership "ballot-outlives-membership" in "crates/paxos/src/replica/membership.rs":
        "A leader keeps its ballot when the members change." against "P4: a ballot belongs to one membership";
    32 EntriesAboveChange "entries-above-change" in "crates/paxos/src/replica/candidate.rs":
        "A leader proposes entries above a change of the members that isn't chosen yet." against "P4, P7: the next members decide on what comes after a change";
    33 OldMembershipElected "old-membership-elected" in "crates/paxos/src/replica/acceptor.rs":
        "An acceptor promises to a candidate that doesn't know the present members." against "P4: a candidate asks the members that decide";
    34 ChangeUnconditional "change-unconditional" in "crates/paxos/src/quorum.rs":
        "A change of the members takes effect whatever the members are by then." against "P4: a change names the membership that it replaces";
    35 TwoVotersAtOnce "two-voters-at-once" in "crates/paxos/src/quorum.rs":
        "A group gets all desired members in one step." against "P4: quorums of successive memberships share a member";
    36 NewbornJoins "newborn-joins" in "crates/paxos/src/replica.rs":
        "A node joins an old group as if the group were new." against "P4: who joins says nothing about earlier slots";
    37 PromiseLeftBehind "promise-left-behind" in "crates/paxos/src/replica.rs":
        "A node that left a group joins it again without its promise." against "P1, P4: a promise is never taken back";
    38 MembershipNotInSnapshot "membership-not-in-snapshot" in "crates/paxos/src/replica/learner.rs":
        "A snapshot leaves the members as they were." against "P4, P5: the members are replicated state";
    39 StandbyCounts "standby-counts" in "crates/paxos/src/quorum.rs":
        "The vote of a standby counts." against "P4: only voters make a quorum";
    40 ReadsBesideChange "reads-beside-change" in "crates/paxos/src/replica/leader.rs":
        "A new leader answers reads although it has found a change of the members." against "P7: the next members may have acknowledged more";
    41 DismissedLate "dismissed-late" in "crates/paxos/src/replica/membership.rs":
        "A node drops its replica by an old order, although it has voted as a member again since." against "P1, P4, P6: a vote of a member is kept";
    42 DeposedTimeCounts "deposed-time-counts" in "crates/paxos/src/rsm/led_time.rs":
        "Time counts that a deposed leader has measured." against "P12: no moment counts twice";
    43 KeysInLogTime "keys-in-log-time" in "crates/kvstore/src/apply.rs":
        "Keys expire by log time." against "P12: a clock that clients can advance ends no key";
    44 ShardTimeLeftBehind "shard-time-left-behind" in "crates/kvstore/src/handoff/state.rs":
        "A shard that moves gets the time of its new group." against "P12: the time of a shard goes on when it moves";
    45 ExpiresBeforeRequests "expires-before-requests" in "crates/kvstore/src/apply.rs":
        "A batch removes expired keys before it executes its requests." against "P12: a renewal that waited for the disk is in time";
    46 LockedKeysExpire "locked-keys-expire" in "crates/kvstore/src/extensions/expiry.rs":
        "Keys expire while a transaction has locked them." against "P7: a transaction is decided on what it has read";
    47 RenewalIsWrite "renewal-is-write" in "crates/kvstore/src/shard.rs":
        "A renewal gives the value a new version." against "P13: the version identifies the holder of a lock";
    48 ExpiresByLeaves "expires-by-leaves" in "crates/kvstore/src/btree/mod.rs":
        "When too many keys are due for one batch, it stops at the end of a leaf." against "P5: the layout in memory decides nothing";
    49 UnlockWithoutToken "unlock-without-token" in "crates/types/src/txn/evaluate.rs":
        "A release deletes the lock whatever its token is." against "P13: only the holder releases a lock";
    50 HistoryNotMoved "history-not-moved" in "crates/kvstore/src/handoff/pull.rs":
        "A watched shard moves without its recent changes." against "P11: a watch goes on after a move";
    51 ThroughTooFar "through-too-far" in "crates/kvstore/src/extensions/watch/mod.rs":
        "An answer claims to cover changes that are newer than those in it." against "P11: an answer says exactly what it covers";
    52 GapPassedOver "gap-passed-over" in "crates/kvstore/src/extensions/watch/mod.rs":
        "A watcher whose next changes are gone gets the oldest ones that are kept." against "P11: a watcher is told when changes are missing";
    53 ResyncFromNewestPage "resync-from-newest-page" in "crates/kvstore/src/extensions/watch/resync.rs":
        "After a resync, a watcher gets only the changes after its newest page." against "P11: each page is brought up to date";
    54 RepliesWhileClosed "replies-while-closed" in "crates/kvstore/src/concerns.rs":
        "A group that is closed for a cluster snapshot answers writes." against "P14: no client learns of a write after the snapshot until all groups are closed";
    55 DutiesWhileClosed "duties-while-closed" in "crates/kvstore/src/store.rs":
        "A group that is closed for a cluster snapshot sends messages to other groups." against "P14: no group learns of a step after the snapshot until all groups are closed";
    56 NoSecondLook "no-second-look" in "crates/kvstore/src/extensions/cluster_snapshot/coordinator.rs":
        "A cluster snapshot counts although a group has joined meanwhile." against "P14: a cluster snapshot includes every group that may serve a shard";
    57 ReopenedCounts "reopened-counts" in "crates/kvstore/src/extensions/cluster_snapshot/apply.rs":
        "A cluster snapshot counts although a group has opened by itself." against "P14: all groups were closed at one moment";
    58 HalvesLeftOut "halves-left-out" in "crates/types/src/cluster_snapshot/manifest.rs":
        "A cluster snapshot lacks the writes that were decided but not installed yet." against "P14: a cluster snapshot has all of a transaction or nothing";
    59 RevisionRestored "revision-restored" in "crates/types/src/backup/content.rs":
        "A restored shard goes on at the revision in the backup." against "P13: versions and tokens are never used twice";
    60 DroppedUnsettled "dropped-unsettled" in "crates/kvserver/src/cluster/hosting.rs":
        "A former member drops its replica before the next voters have a checkpoint." against "P6: nobody leaves before a majority has the state on disk";
    61 MirrorBallotIgnored "mirror-ballot-ignored" in "crates/kvstore/src/extensions/mirror/apply.rs":
        "A shard obeys a mirror process with an older ballot." against "P15: a process decides only about shards that it has claimed";
    62 InstalledWhenStaged "installed-when-staged" in "crates/kvstore/src/extensions/mirror/apply.rs":
        "A shard installs a round before the others have staged it." against "P15: a secondary can always complete one moment of the primary";
    63 RoundNotFinished "round-not-finished" in "tools/kvmirror/src/plan.rs":
        "A failover promotes a cluster in the middle of a round." against "P15: a failover continues from one moment";
    64 RoleVersionIgnored "role-version-ignored" in "crates/kvstore/src/extensions/mirror/apply.rs":
        "A shard is demoted although it has served since the last round." against "P15: a switchover loses no write";
    65 PromotedWhilePaused "promoted-while-paused" in "tools/kvmirror/src/plan.rs":
        "A switchover promotes the secondary before it demotes the primary." against "P15: a shard has one primary in each timeline";
    66 SameTimelines "same-timelines" in "tools/kvmirror/src/plan.rs":
        "Opposite failovers choose the same timeline." against "P15: a shard has one primary in each timeline";
    67 NoDeposedRole "no-deposed-role" in "crates/kvstore/src/extensions/mirror/roles.rs":
        "The old primary accepts rounds right after a failover." against "P15: lost writes are saved before they are overwritten";
    68 ReportBeforeDepose "report-before-depose" in "tools/kvmirror/src/plan.rs":
        "A rejoin saves the lost writes while some shards still serve." against "P15: lost writes are saved before they are overwritten";
    69 PendingWritesNotMirrored "pending-writes-not-mirrored" in "tools/kvmirror/src/round.rs":
        "A round lacks the writes that were decided but not installed yet." against "P15: a secondary has all of a transaction or nothing";
    70 LogTimeNotMirrored "log-time-not-mirrored" in "crates/kvstore/src/extensions/mirror/apply.rs":
        "A secondary keeps its own log time." against "P15: both clusters agree on which retries have expired";
    71 ShardTimeNotMirrored "shard-time-not-mirrored" in "crates/kvstore/src/extensions/mirror/roles.rs":
        "A promoted shard keeps its own shard time." against "P15: times to live continue after a switchover";
    72 RoleLeftBehind "role-left-behind" in "crates/kvstore/src/handoff/pull.rs":
        "A shard moves without its role." against "P15: a shard has one primary in each timeline";
    73 StagedRoundLeftBehind "staged-round-left-behind" in "crates/kvstore/src/handoff/state/copy.rs":
        "A shard moves without its staged round." against "P15: a secondary can always complete one moment of the primary";
    74 ServesWhilePaused "serves-while-paused" in "crates/kvstore/src/handoff/state/copy.rs":
        "A paused shard serves." against "P15: a switchover loses no write";
    75 SecondaryServes "secondary-serves" in "crates/kvstore/src/handoff/state/copy.rs":
        "A secondary serves, and expires keys." against "P15: a shard has one primary in each timeline";
    76 NoRevisionJump "no-revision-jump" in "crates/kvstore/src/extensions/mirror/roles.rs":
        "Versions continue without a gap after a failover." against "P15: the versions of lost writes never come again";
    77 UsageReadFirst "usage-read-first" in "crates/kvstore/src/extensions/quota/coordinator.rs":
        "The usage is read before the counters." against "P16: a tenant exceeds a limit by at most one request per group";
    78 MovingShardMissed "moving-shard-missed" in "crates/kvstore/src/extensions/quota/coordinator.rs":
        "Room is granted although a shard moved during the reads." against "P16: a tenant exceeds a limit by at most one request per group";
    79 LoweredGrantedAtOnce "lowered-granted-at-once" in "crates/kvstore/src/extensions/quota/shares.rs":
        "A lowered allowance is handed out in the same round." against "P16: a tenant exceeds a limit by at most one request per group";
    80 LateGrantAccepted "late-grant-accepted" in "crates/types/src/quota/accounts.rs":
        "A group accepts a grant with a lower number." against "P16: a tenant exceeds a limit by at most one request per group";
    81 UninstalledNotCounted "uninstalled-not-counted" in "crates/kvstore/src/extensions/quota/coordinator.rs":
        "Committed writes that aren't installed yet count as free room." against "P16: a tenant exceeds a limit by at most one request per group";
    82 ActiveWithoutTenants "active-without-tenants" in "crates/shardmaster/src/tenants.rs":
        "A joining group gets shards before it has the tenants." against "P16: a tenant exceeds a limit by at most one request per group";
    83 QuotaBeforeSessions "quota-before-sessions" in "crates/kvstore/src/extensions/quota/charge.rs":
        "The quota is checked before the session table." against "P9: a retry gets the reply of the first execution";
    84 QuotaRefusalRecorded "quota-refusal-recorded" in "crates/kvstore/src/extensions/quota/charge.rs":
        "A refusal by a quota is stored as the reply." against "P9: a refused request leaves no trace";
    85 ParticipantChecksQuota "participant-checks-quota" in "crates/kvstore/src/txn/seeded/effects.rs":
        "A participant without an allowance drops committed writes." against "P7: a transaction takes effect in all shards or in none";
    86 AllowanceOutlivesRound "allowance-outlives-round" in "crates/kvstore/src/extensions/quota/charge.rs":
        "A new primary spends allowances that were granted before its last round." against "P16 with a mirror: a limit holds through a switchover";
    87 LostExpiryIgnored "lost-expiry-ignored" in "tools/kvmirror/src/lost.rs":
        "A rejoin erases a key whose lost `persist` let it expire in the new primary." against "P15 with expiry: lost writes are saved before they are overwritten";
    88 FailoverAheadOfRestore "failover-ahead-of-restore" in "crates/types/src/backup/content.rs":
        "A restore begins at the present time, although a failover jumps ahead of it." against "P13 with a mirror: tokens grow through a failover and a restore";
    89 RetriesReplicated "retries-replicated" in "crates/runtime/src/node/calls/retries.rs":
        "A leader proposes every retry of a write that it already has." against "P18: a retry costs no second entry";
    90 WindowIgnored "window-ignored" in "crates/paxos/src/replica/acceptor.rs":
        "A follower ignores Accepts while the entries in flight exceed the limit of its log." against "P18: a follower accepts its leader's whole window";
    91 CatchUpOutrun "catch-up-outrun" in "crates/runtime/src/node/catch_up/laggards.rs":
        "Replicas drop the entries that a follower needs after its snapshot." against "P18: a catch-up ends under steady writes";
    92 EarlyCatchUp "early-catch-up" in "crates/runtime/src/node/catch_up/supply.rs":
        "A follower fetches entries whose Accepts are still on their way." against "P18: an entry passes a link once";
    93 AgePerShard "age-per-shard" in "crates/kvstore/src/txn/seeded.rs":
        "In each shard, a bundle has the age of its oldest member there." against "P10: bundles never wait for each other in a cycle";
    94 AgeOfYoungest "age-of-youngest" in "crates/kvstore/src/txn/seeded.rs":
        "A bundle has the age of its youngest member." against "P10: the oldest transaction wins";
    95 FirstAccess "first-access" in "crates/kvstore/src/txn/bundled.rs":
        "A bundle locks a key only for its first use." against "P7: a key is locked for the uses of all members";
    96 RefusalIgnored "refusal-ignored" in "crates/kvstore/src/txn/run.rs":
        "A member runs although one of its shards has refused." against "P17: a transaction uses only locked keys";
    97 PausedHomeRuns "paused-home-runs" in "crates/kvstore/src/txn/run.rs":
        "A member runs although its home shard doesn't serve." against "P9: a reply is stored in the step that executes its request";
    98 CheckedOnArrival "checked-on-arrival" in "crates/kvstore/src/txn/run.rs":
        "The session of a member is checked only when it arrives." against "P9: a retry in another bundle doesn't run again";
    99 SessionInAnchor "session-in-anchor" in "crates/kvstore/src/txn/seeded.rs":
        "The replies of all members are stored in the shard with the record." against "P9: a reply is stored in the home shard of its request";
    100 NoOverlay "no-overlay" in "crates/kvstore/src/txn/run.rs":
        "All members read the values in the votes." against "P7: a member sees the writes of earlier members";
    101 VotedVersion "voted-version" in "crates/kvstore/src/txn/seeded.rs":
        "A key that a member has written keeps the version in its vote." against "P7: only the shard assigns a version";
    102 LastWriteOnly "last-write-only" in "crates/kvstore/src/txn/seeded.rs":
        "A commit contains only the last write of each key." against "P11: a watch reports the changes of every member";
    103 SeriesLockIgnored "series-lock-ignored" in "crates/kvstore/src/txn/seeded.rs":
        "A late Prepare locks again, and a repeated series is installed under that lock." against "P9: a series names the lock that it was voted under";
    104 SnapshotFirstStep "snapshot-first-step" in "crates/kvstore/src/extensions/cluster_snapshot/read.rs":
        "A cluster snapshot contains only the first step of a series." against "P14: a snapshot contains all committed transactions";
    105 OverlayDropsDeadline "overlay-drops-deadline" in "crates/kvstore/src/txn/overlay.rs":
        "Later members don't see that a written key expires." against "P12: appends and additions keep the deadline";
    106 ExpiryNotDeferred "expiry-not-deferred" in "crates/kvstore/src/txn/overlay.rs":
        "Two members of a bundle set the value and the deadline of one key." against "P14: the last pending write of a key is complete";
    107 TooLargeFailsAll "too-large-fails-all" in "crates/kvstore/src/txn/run.rs":
        "If a bundle reads too much in a shard, all members with keys there fail." against "P7: a transaction fails only because of its own size";
    108 FailedMemberWrites "failed-member-writes" in "crates/kvstore/src/txn/seeded/effects.rs":
        "Later members see the writes of a member that has failed." against "P17: a failed transaction changes nothing";
    109 QuotaVotedLength "quota-voted-length" in "crates/kvstore/src/txn/overlay.rs":
        "A member is charged for its growth over the value in the vote." against "P16: each member pays for its own growth";
    110 BundlesBeforeSwitch "bundles-before-switch" in "crates/kvstore/src/txn/admit.rs":
        "A group bundles transactions before its log says so." against "P5: all releases reach the same state from the same log";
    111 OverwriteGrows "overwrite-grows" in "crates/kvstore/src/growth.rs":
        "A write is charged its whole value, although it replaces another." against "P20: a full store accepts a write that adds nothing";
    112 VoteWithoutRoom "vote-without-room" in "crates/kvstore/src/store.rs":
        "A vote doesn't say how much room its group has." against "P19: a transaction is charged for its growth in every group";
    113 DuplicatePromises "duplicate-promises" in "crates/paxos/src/replica/candidate.rs":
        "A promise of another node that comes twice counts twice." against "P4: a quorum is a set of members";
    114 VotesOfOtherSlots "votes-of-other-slots" in "crates/paxos/src/replica/leader.rs":
        "When a vote arrives, the leader also counts the voters that have answered for other slots." against "P4: each slot has its own quorum";
    115 RoundsCompared "rounds-compared" in "crates/paxos/src/replica/candidate.rs":
        "A new leader compares only the rounds of ballots, and adopts the last vote of the highest round." against "P4: ballots are totally ordered";
    116 LastChangeRecovered "last-change-recovered" in "crates/paxos/src/replica.rs":
        "After a restart, the last chosen change gives the members, even if it had no effect." against "P4: a change names the membership that it replaces";
    117 FirstVoteDecides "first-vote-decides" in "crates/kvstore/src/txn/seeded.rs":
        "A transaction runs when its home shard and one other shard have voted." against "P17: a transaction needs the votes of all its shards";
    118 LostProposalAnnounced "lost-proposal-announced" in "crates/paxos/src/replica/leader.rs":
        "A leader keeps its ballot after it has fetched another entry for a slot in flight." against "P4: a commit notice covers only proposals that won";
    119 SkippedProposalAnnounced "skipped-proposal-announced" in "crates/paxos/src/replica/leader.rs":
        "A leader keeps its ballot after a snapshot has skipped a slot in flight." against "P4: a commit notice covers only proposals that won";
    120 GrantForgotten "grant-forgotten" in "crates/paxos/src/replica/acceptor.rs":
        "A voter that follows a new leader forgets the lease that it granted to the previous one." against "P7: a grant ends only when it expires or its holder gives it up";
    121 StateConfirmsVotes "state-confirms-votes" in "crates/runtime/src/record.rs":
        "Recovery trusts the `chosen_end` at the start of a segment, which may precede the record of a snapshot." against "P4: a snapshot confirms no vote";
    122 CopiedVoteConfirmed "copied-vote-confirmed" in "crates/paxos/src/durable.rs":
        "Recovery takes a vote for chosen because earlier records say that a higher slot is." against "P4: only a later record confirms a vote";
    123 GuessedMembersTrusted "guessed-members-trusted" in "crates/paxos/src/replica/acceptor.rs":
        "A replica without its state judges a candidate by the members that it has guessed." against "P4: a promise hides no change of the members";
    124 ClockLeadUnbounded "clock-lead-unbounded" in "crates/runtime/src/node/clock.rs":
        "A replica's clock counts any time since the last batch." against "P10: a retry gets its reply after an outage";
    125 IdleTimeNotLogged "idle-time-not-logged" in "crates/runtime/src/node/clock.rs":
        "An idle leader proposes no batches." against "P10: an idle group keeps pace with the others";
    126 NodeStampsWrite "node-stamps-write" in "crates/kvserver/src/clients/unary.rs":
        "A node stamps a write whose session has no timestamp." against "P9: only the sender stamps a write";
    127 OtherGroupsNotAsked "other-groups-not-asked" in "crates/kvserver/src/groups/log_time.rs":
        "A node doesn't ask for the log time of other groups." against "P10: a group accepts a timestamp from another group";
    128 OldTimeTold "old-time-told" in "crates/kvserver/src/clients/unary.rs":
        "A node gives a caller the last log time that it has received." against "P10: a caller can retry for an hour";
    129 WrongStampRaisesTime "wrong-stamp-raises-time" in "crates/kvserver/src/clients/cluster_time.rs":
        "A unary call that is refused as from the future advances log time." against "P10: one caller's mistake ends no other session";
    130 UnsureWriteRestamped "unsure-write-restamped" in "crates/kvserver/src/clients/unary.rs":
        "A node stamps an expired write again, although a try may have run." against "P9: only a write that never ran gets a new timestamp";
    131 LostReplyCalledExpired "lost-reply-called-expired" in "crates/kvserver/src/clients/unary.rs":
        "A node tells a caller that its write has expired, although a try of the node may have run." against "P9: only a write that never ran gets a new timestamp";
    132 ResentWriteNotExecuted "resent-write-not-executed" in "crates/kvserver/src/clients/unary.rs":
        "A busy or stopping node ignores that a gRPC library has sent a write before." against "P9: an outcome holds for all tries";
    133 FormerMembersNotAsked "former-members-not-asked" in "crates/paxos/src/replica/search.rs":
        "A replica without a leader asks only the members that it knows." against "P10: a group that has moved serves after a restart";
    134 EmptyGroupAwaited "empty-group-awaited" in "crates/shardmaster/src/reconcile.rs":
        "A group that owns nothing can leave only if it answers." against "P25: an operator gets back to health";
    135 OldAddressKept "old-address-kept" in "crates/runtime/src/peers/addresses.rs":
        "An outdated address replaces one that has answered, and calls try no other." against "P10: nodes find each other at new addresses";
    136 CallsNotPassedOn "calls-not-passed-on" in "crates/kvserver/src/node/paths/check.rs":
        "No node passes a call on to a leader that the caller can't reach." against "P24: a connected majority serves during a partition";
    137 NewOwnerIgnored "new-owner-ignored" in "crates/kvserver/src/node/directory.rs":
        "A node ignores the new owner that a refusal names." against "P24: keys don't need the shardmaster";
    138 FullLeaderStays "full-leader-stays" in "crates/runtime/src/node/succession.rs":
        "A leader whose disk is full keeps leading." against "P24: a majority with space accepts writes";
    139 OneRound "one-round" in "crates/types/src/reader/mod.rs":
        "A read of several groups asks each of them only once." against "P7: a read shows one moment";
    140 RemovalsIgnored "removals-ignored" in "crates/kvstore/src/removals.rs":
        "The second round of a read ignores removed keys." against "P7: a read shows one moment";
    141 WritersIgnored "writers-ignored" in "crates/kvstore/src/read_range.rs":
        "The second round of a read ignores locks." against "P7: a read shows all of a transaction or nothing";
    142 FloorForgotten "floor-forgotten" in "crates/kvstore/src/removals.rs":
        "After a move or a restart, a shard claims that it has removed no key." against "P7: a read shows one moment";
    143 OverflowForgotten "overflow-forgotten" in "crates/kvstore/src/removals.rs":
        "A full list of removed keys drops the oldest one without a trace." against "P7: a read shows one moment";
    144 RangeNotLocked "range-not-locked" in "crates/kvstore/src/txn/locks.rs":
        "The lock of a range stops no write." against "P7: a transaction admits no phantom";
    145 LockedRangeExpires "locked-range-expires" in "crates/kvstore/src/extensions/expiry.rs":
        "Keys expire in a locked range." against "P7, P12: nothing changes under a lock";
    146 PinAfterLapse "pin-after-lapse" in "crates/kvstore/src/txn/commit/participant.rs":
        "After a lapse, a commit makes its pin under the lock of a late Prepare." against "P7: a pin shows one moment";
    147 PinRepeated "pin-repeated" in "crates/kvstore/src/txn/run.rs":
        "The retry of a pin runs again, like that of a read." against "P7, P9: a pin shows one moment";
    148 RangeInBundle "range-in-bundle" in "crates/kvstore/src/txn/bundle.rs":
        "A transaction with a range shares a bundle with others." against "P7: a transaction admits no phantom";
    0 Canary "canary" in "crates/paxos/src/replica.rs":
        "Every step of a replica fails." against "whoever runs the suite notices failures";
}

impl Mutant {
    /// Finds a mutant by its name.
    pub fn named(name: &str) -> Option<Mutant> {
        Mutant::ALL.iter().copied().find(|mutant| mutant.name() == name)
    }
}

impl fmt::Display for Mutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Whether the mutant is on.
#[cfg(not(feature = "mutants"))]
pub const fn is_on(_: Mutant) -> bool {
    false
}

/// The mutant that is on.
#[cfg(not(feature = "mutants"))]
pub const fn present() -> Option<Mutant> {
    None
}

#[cfg(feature = "mutants")]
pub use switch::{On, is_on, present, switch_on};

#[cfg(feature = "mutants")]
mod switch {
    use std::sync::atomic::{AtomicU8, Ordering};
    use std::sync::{Mutex, MutexGuard, PoisonError};

    use super::Mutant;

    const NONE: u8 = u8::MAX;
    static PRESENT: AtomicU8 = AtomicU8::new(NONE);
    static ONE: Mutex<()> = Mutex::new(());

    /// Guard for an active mutant. The mutant is switched off when the guard is dropped.
    #[must_use]
    #[derive(Debug)]
    pub struct On(#[expect(dead_code, reason = "held, so that another one waits")] MutexGuard<'static, ()>);

    /// Whether the mutant is on.
    pub fn is_on(mutant: Mutant) -> bool {
        PRESENT.load(Ordering::Relaxed) == mutant as u8
    }

    /// The mutant that is on.
    pub fn present() -> Option<Mutant> {
        Mutant::ALL.iter().copied().find(|mutant| is_on(*mutant))
    }

    /// Switches a mutant on. Waits until no other one is on.
    pub fn switch_on(mutant: Mutant) -> On {
        let one = ONE.lock().unwrap_or_else(PoisonError::into_inner);
        PRESENT.store(mutant as u8, Ordering::SeqCst);
        On(one)
    }

    impl Drop for On {
        fn drop(&mut self) {
            PRESENT.store(NONE, Ordering::SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn they_are_numbered_and_the_last_is_a_canary() {
        let mut numbers: Vec<u8> = Mutant::ALL.iter().map(|mutant| mutant.number()).collect();
        assert_eq!(numbers.pop(), Some(0));
        assert!(numbers.is_sorted());
        numbers.dedup();
        assert_eq!(numbers, (1..=148).collect::<Vec<_>>());
        for mutant in Mutant::ALL {
            assert_eq!(Mutant::named(mutant.name()), Some(*mutant), "names are unique");
        }
    }

    #[cfg(not(feature = "mutants"))]
    #[test]
    fn without_the_feature_none_is_on() {
        const NONE: bool = is_on(Mutant::Canary);
        assert!(!NONE && Mutant::ALL.iter().all(|mutant| !is_on(*mutant)));
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn one_is_on_until_its_guard_goes() {
        let on = switch_on(Mutant::HoleSkipped);
        assert!(is_on(Mutant::HoleSkipped) && !is_on(Mutant::Canary));
        assert_eq!(present(), Some(Mutant::HoleSkipped));
        drop(on);
        assert_eq!(present(), None);
    }
}
