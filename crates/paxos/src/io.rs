//! Input and output of a step. The rule for durability: a message in [`Output::after_sync`] is sent only when
//! the writes of its step and of all earlier steps are durable (P0).

mod seeded;

use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::ids::{Ballot, NodeId, Slot};
pub use crate::message::ReadId;
use crate::message::{Entry, Envelope, Message};
use crate::mutants::Mutant;
use crate::quorum::{DesiredMembers, Membership, NodeSet};

/// The timers of a replica. Setting a timer again replaces it, and the driver drops the expiry of a replaced
/// timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// Follower: no leader for too long. Candidate: the election failed.
    Election,
    /// Follower: no message from the leader for one lease.
    LeaderSilent,
    /// Leader: heartbeats are due.
    Heartbeat,
    /// Leader: check whether a quorum has answered since the last check.
    CheckQuorum,
    /// Leader and candidate: resend unanswered messages.
    Resend,
    /// Any role: request missing chosen slots.
    CatchUp,
    /// After a restart: leases granted before the restart have expired.
    RestartWait,
    /// Follower: leases granted to earlier leaders have expired.
    GrantWait,
    /// Leader: its own vote isn't durable yet.
    DiskStall,
    /// Leader: the leadership transfer timed out.
    Transfer,
}

/// The delay of a timer, in µs. The driver chooses the random part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Delay {
    /// A fixed delay.
    Exactly(u64),
    /// A random delay, uniformly distributed between the two.
    Between(u64, u64),
}

/// Sets or cancels a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TimerUpdate {
    /// Expires once after the delay. Replaces an earlier setting.
    Set(Timer, Delay),
    /// Cancels the timer.
    Cancel(Timer),
}

/// An event for a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input<C> {
    /// The first step after creation or recovery. Sets timers and returns the recovered entries that have to
    /// be applied.
    Start,
    /// A message from a peer, or from the replica itself.
    Receive(Envelope<C>),
    /// A batch to propose. Rejected with [`Reply::NotProposed`] unless `Replica::can_propose` is true.
    Propose(C),
    /// A linearizable read, or a batch of them.
    Read(ReadId),
    /// Like [`Input::Read`], for a follower, which asks its leader. The driver must never use the id again, not even after
    /// a restart, because answers may come late (P7). If a message is lost, there is no reply.
    FollowerRead(ReadId),
    /// A timer expired.
    Expired(Timer),
    /// The driver replaced the state with a snapshot that ends at this slot. The driver must reject snapshots
    /// older than the state. The state contains the group's membership if that has ever changed.
    Installed(Slot, Option<Arc<Membership>>),
    /// Asks the leader to transfer leadership, to the most advanced follower if no target is given.
    Transfer(Option<NodeId>),
    /// Asks the leader to bring the group one step closer to these members. The driver repeats the request
    /// until [`Reply::Members`] says that the group has them.
    ChangeMembers(DesiredMembers),
    /// Replaces [`Limits::keep_bytes_max`](crate::limits::Limits::keep_bytes_max), unless it is 0. A higher value
    /// holds the entries that are chosen while a snapshot is on its way. A lower one frees only applied entries.
    HoldBytes(u64),
    /// The other nodes that the driver can send messages to, members or not. A replica that finds no leader asks them.
    Peers(NodeSet),
}

/// A change that must survive a crash. Replaying all of them gives [`crate::durable::Durable`] (P0).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Write<C> {
    /// No lower ballot is promised or accepted from now on.
    Promised(Ballot),
    /// A vote. It also promises its ballot.
    Accepted {
        /// The slot of the vote.
        slot: Slot,
        /// The ballot of the vote.
        ballot: Ballot,
        /// The entry voted for.
        entry: Entry<C>,
    },
    /// A chosen entry that was learnt without a vote for it at its ballot. Replaces no vote.
    Chosen {
        /// The slot.
        slot: Slot,
        /// The chosen entry.
        entry: Entry<C>,
    },
    /// All slots below are chosen. So are the votes for them that precede this record, unless a [`Write::Chosen`] or
    /// [`Write::Installed`] overrides them, or they are trimmed. The driver must not move this record. It needs no sync
    /// of its own.
    ChosenEnd(Slot),
    /// A snapshot replaced the log up to this slot in memory. Earlier votes below this slot may have lost, so no later
    /// [`Write::ChosenEnd`] confirms them.
    Installed(Slot),
}

impl<C> Write<C> {
    /// Whether the write may wait for the next sync that another write causes.
    pub fn is_lazy(&self) -> bool {
        matches!(self, Write::ChosenEnd(_))
    }
}

/// The progress of a group towards its desired members.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MembersProgress {
    /// The group has the desired members.
    Done,
    /// A change is in progress.
    Changing,
    /// The next change waits for these members. Each comes with the end of the slots that it has applied, as
    /// far as the leader knows.
    Waiting(Vec<(NodeId, Slot)>),
    /// The leader is to leave the group, and hands its leadership to this node first.
    HandingOver(NodeId),
    /// The group already follows a later request.
    Outdated,
    /// This replica isn't the leader. Names the leader, if known.
    NotLeader(Option<NodeId>),
}

/// An answer to the driver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Reply<C> {
    /// The read may run on any state with `applied_end >= needs`.
    ReadAt {
        /// The read.
        id: ReadId,
        /// The minimum `applied_end` of the state.
        needs: Slot,
    },
    /// This replica can't serve the read. The read had no effect.
    ReadRefused {
        /// The read.
        id: ReadId,
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The batch wasn't proposed, and no message about it was sent.
    NotProposed {
        /// The rejected batch.
        batch: C,
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The leadership transfer couldn't start.
    TransferRefused {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The entries below `at_least` aren't available any more: fetch a snapshot from `from`, then step
    /// `Installed`.
    FetchSnapshot {
        /// A node that has a snapshot.
        from: NodeId,
        /// Minimum end of the snapshot.
        at_least: Slot,
    },
    /// Answer to [`Input::ChangeMembers`].
    Members {
        /// The present membership.
        membership: Arc<Membership>,
        /// The progress towards the desired members.
        progress: MembersProgress,
    },
}

/// The result of a step. The driver carries it out.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[must_use]
pub struct Output<C> {
    /// Messages that may be sent immediately.
    pub sends: Vec<Envelope<C>>,
    /// Records to append to the log, in this order.
    pub writes: Vec<Write<C>>,
    /// Messages to send once the writes of this and all earlier steps are durable. Includes messages to this
    /// replica.
    pub after_sync: Vec<Envelope<C>>,
    /// Timers to set or cancel.
    pub timers: Vec<TimerUpdate>,
    /// Entries to apply before the next step: consecutive slots in order, each exactly once between two
    /// starts.
    pub chosen: Vec<(Slot, Entry<C>)>,
    /// Answers to the driver.
    pub replies: Vec<Reply<C>>,
}

impl<C> Default for Output<C> {
    fn default() -> Self {
        Output {
            sends: Vec::new(),
            writes: Vec::new(),
            after_sync: Vec::new(),
            timers: Vec::new(),
            chosen: Vec::new(),
            replies: Vec::new(),
        }
    }
}

impl<C> Output<C> {
    pub(crate) fn send(&mut self, from: NodeId, to: NodeId, message: Message<C>) {
        self.sends.push(Envelope { from, to, message });
    }

    pub(crate) fn send_after_sync(&mut self, from: NodeId, to: NodeId, message: Message<C>) {
        seeded::bug!(Mutant::PrepareBeforeSync if seeded::is_prepare(&message) => return self.send(from, to, message));
        seeded::bug!(Mutant::AnswersBeforeSync if !seeded::is_prepare(&message) => return self.send(from, to, message));
        self.after_sync.push(Envelope { from, to, message });
    }

    pub(crate) fn arm(&mut self, timer: Timer, delay: Delay) {
        self.timers.push(TimerUpdate::Set(timer, delay));
    }

    pub(crate) fn cancel(&mut self, timer: Timer) {
        self.timers.push(TimerUpdate::Cancel(timer));
    }
}
