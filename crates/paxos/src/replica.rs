//! A replica of one group.
//!
//! This file contains the state that survives a change of role, and passes each input to the role that
//! handles it. Each role of the Paxos papers has a module, which also defines the state of this role. A batch
//! passes through `leader` (`on_propose`), the `acceptor` of each voter (`on_accept`), `leader` again
//! (`on_accepted`) and `learner` (`deliver`). What a change of the group's members means for the roles is in
//! `membership`. `search` finds a group whose members this replica no longer knows.
//!
//! To keep P1 and P2, only one function raises the promise and only one votes.

mod acceptor;
mod candidate;
mod follower_reads;
mod inspection;
mod leader;
mod learner;
mod membership;
mod reader;
mod search;
mod seeded;
mod transfer;

use std::sync::Arc;

use crate::durable::Durable;
use crate::ids::{Ballot, MonotonicTime, NodeId, Slot};
use crate::io::{Delay, Input, Output, Timer, Write};
use crate::limits::Limits;
use crate::log::Log;
use crate::message::{Command, Entry, Envelope, Message};
use crate::mutants::Mutant;
use crate::quorum::{Membership, NodeSet, Voters};
use acceptor::HeartbeatRound;
pub use candidate::Promised;
pub(crate) use candidate::adopted;
use candidate::{Candidate, PreVoteRound, PromisePart};
use leader::{Ack, Leader};
use learner::CommitNotice;
use search::Search;

/// Maximum increase of the ballot round in one message. Without this limit, one forged round near the end of
/// the range would make further elections impossible.
pub const ROUND_JUMP_MAX: u64 = 1 << 32;

/// Configuration of a replica. It doesn't change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// This replica's node.
    pub me: NodeId,
    /// The voters with which the group began. Changes are in the log and in the state.
    pub voters: Voters,
    /// Limits and timeouts.
    pub limits: Limits,
}

/// Data that recovery read from disk.
#[derive(Clone, Debug)]
pub struct Recovered<C> {
    /// The state replayed from the log.
    pub durable: Durable<C>,
    /// `applied_end` of the restored state machine; [`FIRST_SLOT`] for a new one. The driver must log it as the next
    /// `trimmed_end` before any new write: a checkpoint may be ahead of the log, and then skips votes that lost (P4).
    pub state_end: Slot,
    /// Slots below were removed from the log, since a checkpoint contained them.
    pub trimmed_end: Slot,
    /// Whether the data directory was in use before. A lease granted by the previous process may still be
    /// valid.
    pub restarted: bool,
    /// The membership in the restored state, or the one with which the replica joined its group if that is
    /// newer. `None` if the group still has its first voters, as far as this node knows.
    pub membership: Option<Arc<Membership>>,
}

impl<C> Recovered<C> {
    /// The beginning of a replica that joins an existing group. The chosen `membership` names its node.
    /// `promised` is the promise of the node's last replica of this group, or [`Ballot::ZERO`] if it never had
    /// one.
    ///
    /// The replica votes, but says nothing about the slots up to the change that made it a member: it could
    /// only say that it never voted for them. So it begins as if its log had been trimmed there and its state
    /// were lost. It neither leads nor serves before it has a snapshot.
    pub fn joining(membership: Arc<Membership>, promised: Ballot) -> Recovered<C> {
        seeded::bug!(Mutant::PromiseLeftBehind => let promised = Ballot::ZERO);
        seeded::bug!(Mutant::NewbornJoins => let membership = seeded::as_new_group(&membership));
        Recovered {
            durable: Durable { promised, ..Durable::default() },
            state_end: FIRST_SLOT,
            trimmed_end: membership.since.next(),
            restarted: false,
            membership: Some(membership),
        }
    }
}

/// The first slot after Genesis.
pub const FIRST_SLOT: Slot = Slot(1);

/// The current role of a replica, in addition to acceptor and learner.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Role<C> {
    /// Neither candidate nor leader.
    Follower,
    /// Asks the other voters whether they would promise its ballot.
    PreCandidate(PreVoteRound),
    /// Runs phase 1.
    Candidate(Candidate<C>),
    /// Runs phase 2.
    Leader(Leader<C>),
}

/// The role of a replica, without the state that belongs to the role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RoleKind {
    /// Neither candidate nor leader.
    Follower,
    /// Holds a pre-vote.
    PreCandidate,
    /// Runs phase 1.
    Candidate,
    /// Runs phase 2.
    Leader,
}

/// One replica. It is always acceptor and learner, and sometimes candidate or leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replica<C: Command> {
    config: Arc<Config>,
    /// The promise: no lower ballot is promised or accepted (P1, P2).
    promised: Ballot,
    /// A promise from before a restart that this replica must not send again.
    unrepeatable: Option<Ballot>,
    log: Log<C>,
    /// All slots below are known to be chosen.
    chosen_end: Slot,
    /// The membership that the entries below `chosen_end` have made.
    membership: Arc<Membership>,
    /// All slots below were passed to the driver to be applied.
    applied_end: Slot,
    /// All members have applied the slots below, as far as this replica knows.
    keep_end: Slot,
    role: Role<C>,
    /// The ballot of the leader that this replica follows. Other candidates are rejected.
    followed: Option<Ballot>,
    /// A lease granted before a restart may still be valid.
    restart_wait: bool,
    /// A lease granted to a leader before the followed one may still be valid.
    grant_wait: bool,
    /// The highest ballot seen in a rejection. The next own ballot must be above it.
    highest_rejection: Ballot,
    /// The newest commit notice, while this replica is behind it.
    commit_notice: Option<CommitNotice>,
    /// Whether the CatchUp timer is set.
    asking: bool,
    /// An own vote that wasn't durable in time. The replica doesn't run for leader until it is.
    disk_wait: Option<(Ballot, Slot)>,
    /// Whether the replica has already stood back once for a more advanced one.
    deferred: bool,
    /// Maximum size of the log, in bytes; 0 for the usual limit.
    hold_bytes: u64,
    search: Search,
}

impl<C: Command> Replica<C> {
    /// Creates a replica for a new data directory.
    pub fn new(config: Arc<Config>) -> Replica<C> {
        let recovered = Recovered {
            durable: Durable::default(),
            state_end: FIRST_SLOT,
            trimmed_end: FIRST_SLOT,
            restarted: false,
            membership: None,
        };
        Replica::recover(config, recovered)
    }

    /// Restores a replica from its durable state. The first step must be [`Input::Start`].
    ///
    /// The driver has restored the state machine from its last checkpoint, and has replayed the log with
    /// [`Durable::replay`]. A snapshot from another replica survives a crash only once it is in a checkpoint:
    ///
    /// - If it is, the replica continues at the end of the checkpoint, and drops its votes below.
    /// - If it isn't, the replica is back at the older checkpoint. Its votes for the slots that the snapshot skipped
    ///   are still votes, and don't count as chosen. So `chosen_end` stops there, and the replica catches up again.
    pub fn recover(config: Arc<Config>, recovered: Recovered<C>) -> Replica<C> {
        let Recovered { durable, state_end, trimmed_end, restarted, membership } = recovered;
        let state_end = state_end.max(FIRST_SLOT);
        // The log in memory begins where the state ends. If the log on disk was trimmed beyond that, the slots in
        // between are lost, and the replica needs a snapshot: see `state_lost`.
        let compacted_end = state_end.max(trimmed_end);
        let mut log = Log::new(compacted_end);
        // All slots below are chosen, so the votes for them are no longer needed. Later promises must report the others.
        for (slot, (ballot, entry)) in durable.votes.range(compacted_end..) {
            log.set_vote(*slot, *ballot, entry.clone());
        }
        for (slot, entry) in durable.chosen.range(compacted_end..) {
            log.set_chosen(*slot, entry.clone());
        }
        let membership = membership.unwrap_or_else(|| Arc::new(Membership::first(config.voters.clone())));
        // Lease grants aren't stored. So the replica assumes that it granted one just before the crash (P7).
        let waits = restarted && config.limits.leases;
        let mut replica = Replica {
            config,
            promised: durable.promised,
            unrepeatable: None,
            log,
            chosen_end: compacted_end,
            membership,
            applied_end: state_end,
            keep_end: Slot::default(),
            role: Role::Follower,
            followed: None,
            restart_wait: waits,
            grant_wait: false,
            highest_rejection: Ballot::ZERO,
            commit_notice: None,
            asking: false,
            disk_wait: None,
            deferred: false,
            hold_bytes: 0,
            search: Search::default(),
        };
        // Advance `chosen_end` to the first hole, and repeat the changes of the members on the way. The first step
        // returns these entries, so that the driver applies them again.
        replica.skip_chosen();
        replica.forbid_repeated_chunks();
        seeded::bug!(Mutant::LastChangeRecovered => seeded::take_last_change(&mut replica));
        replica
    }

    /// Handles one event. `now` is used for leases only. The driver appends the writes, applies `chosen`,
    /// sends `sends`, and sends `after_sync` once the writes of this and all earlier steps are durable.
    pub fn step(&mut self, now: MonotonicTime, input: Input<C>) -> Output<C> {
        seeded::bug!(Mutant::Canary => panic!("canary: every step fails"));
        let mut out = Output::default();
        let since = self.membership.since;
        match input {
            Input::Start => self.on_start(&mut out),
            Input::Receive(envelope) => self.on_receive(now, envelope, &mut out),
            Input::Propose(batch) => self.on_propose(batch, &mut out),
            Input::Read(id) => self.on_read(now, id, &mut out),
            Input::FollowerRead(id) => self.on_follower_read(id, &mut out),
            Input::Expired(timer) => self.on_expired(now, timer, &mut out),
            Input::Installed(end, membership) => self.on_installed(end, membership, &mut out),
            Input::Transfer(to) => self.on_transfer_wanted(now, to, &mut out),
            Input::ChangeMembers(desired) => self.on_change_members(now, &desired, &mut out),
            Input::HoldBytes(bytes) => self.hold_bytes = bytes,
            Input::Peers(peers) => self.search.peers = peers,
        }
        self.settle(since, &mut out);
        out
    }

    fn on_start(&mut self, out: &mut Output<C>) {
        if self.state_lost() {
            self.request_snapshot(out);
        }
        let lease_us = self.limits().lease_us;
        if self.restart_wait {
            out.arm(Timer::RestartWait, Delay::Exactly(lease_us));
            out.arm(Timer::Election, Delay::Between(lease_us, lease_us + 50_000));
        } else {
            out.arm(Timer::Election, Delay::Between(0, 50_000));
        }
    }

    fn on_receive(&mut self, now: MonotonicTime, envelope: Envelope<C>, out: &mut Output<C>) {
        let Envelope { from, to, message } = envelope;
        if to != self.node() || !(self.membership.contains(from) || self.accepts_from_outsider(&message)) {
            return;
        }
        match message {
            Message::PreVote { ballot, chosen_end } => self.on_pre_vote(from, ballot, chosen_end, out),
            Message::PreVoteResponse {
                ballot,
                granted,
                promised,
                leader: _,
                chosen_end: _,
                compacted_end,
            } => {
                self.on_pre_vote_response(from, ballot, granted, promised, compacted_end, out);
            }
            Message::Prepare { ballot, chosen_end, released } => {
                self.on_prepare(from, ballot, chosen_end, released, out);
            }
            Message::Promise { ballot, chosen_end, compacted_end: _, known, chunk, chunks } => {
                let part = PromisePart { chosen_end, known, chunk, chunks };
                self.on_promise(now, from, ballot, part, out);
            }
            Message::Accept { ballot, slot, entry, chosen_end } => {
                self.on_accept(from, ballot, slot, entry, chosen_end, out);
            }
            Message::Accepted { ballot, slot } => self.on_accepted(from, ballot, slot, out),
            Message::Preempted { ballot, promised, leader } => {
                self.on_preempted(ballot, promised, leader, out);
            }
            Message::AlreadyChosen { ballot: _, slot: _, chosen_end } => {
                self.on_already_chosen(from, chosen_end, out);
            }
            Message::Heartbeat { ballot, chosen_end, keep_end, round, sent_at } => {
                let beat = HeartbeatRound { chosen_end, keep_end, round, sent_at };
                self.on_heartbeat(from, ballot, beat, out);
            }
            Message::HeartbeatAck { ballot, round, sent_at, chosen_end } => {
                let ack = Ack { round, sent_at, chosen_end };
                self.on_heartbeat_ack(from, ballot, ack, out);
            }
            Message::CatchUp { from: slot, held } => self.on_catch_up(from, slot, &held, out),
            Message::CatchUpResponse { from: slot, entries, chosen_end, compacted_end } => {
                self.on_catch_up_response(from, slot, entries, chosen_end, compacted_end, out);
            }
            Message::Transfer { ballot } => self.on_transfer(ballot, out),
            Message::ReadIndex { ballot, id, chosen_end } => {
                self.on_read_index(now, from, ballot, id, chosen_end, out);
            }
            Message::ReadIndexResponse { id, needs } => Self::on_read_index_response(from, id, needs, out),
        }
    }

    fn on_expired(&mut self, now: MonotonicTime, timer: Timer, out: &mut Output<C>) {
        match timer {
            Timer::Election => self.on_election_due(out),
            Timer::LeaderSilent => self.on_leader_silent(),
            Timer::Heartbeat => self.on_heartbeat_due(now, out),
            Timer::CheckQuorum => self.on_check_quorum(out),
            Timer::Resend => self.on_resend(out),
            Timer::CatchUp => self.ask_for_missing(out),
            Timer::RestartWait => self.restart_wait = false,
            Timer::GrantWait => self.grant_wait = false,
            Timer::DiskStall => self.on_disk_stall(out),
            Timer::Transfer => self.on_transfer_expired(out),
        }
    }

    /// Runs at the end of every step: returns newly chosen entries, ends a ballot whose members were replaced or
    /// whose proposal lost, continues proposals that were waiting, and limits the size of the log. `since` names the
    /// membership at the beginning of the step.
    fn settle(&mut self, since: Slot, out: &mut Output<C>) {
        self.deliver(out);
        // A ballot must end before the leader proposes again, because each Accept carries a commit notice.
        self.end_replaced_ballot(since, out);
        self.end_overtaken_ballot(out);
        self.resume_proposals(out);
        self.deliver(out);
        self.bound_log();
        assert!(self.applied_end <= self.chosen_end || self.state_lost(), "P5: applied beyond chosen");
        if let Role::Leader(leader) = &self.role {
            assert_eq!(
                leader.ballot, self.promised,
                "P1: a leader has promised its own ballot and no higher"
            );
        }
    }

    /// The only place that raises the promise without a vote. Votes raise it in [`Replica::vote`].
    fn set_promised(&mut self, ballot: Ballot, out: &mut Output<C>) {
        assert!(self.promised <= ballot, "P1: a promise is never taken back");
        if self.promised < ballot {
            self.promised = ballot;
            out.writes.push(Write::Promised(ballot));
        }
    }

    /// The only place that votes. A vote at a ballot also promises this ballot.
    fn vote(&mut self, slot: Slot, ballot: Ballot, entry: Entry<C>, out: &mut Output<C>) {
        assert!(self.promised <= ballot, "P2: nothing is accepted below the promise");
        self.promised = ballot;
        self.log.set_vote(slot, ballot, entry.clone());
        out.writes.push(Write::Accepted { slot, ballot, entry });
    }

    /// Restarts the election timer. Its delay is random, so that replicas rarely campaign at the same time.
    fn arm_election(&self, out: &mut Output<C>) {
        let limits = self.limits();
        out.arm(Timer::Election, Delay::Between(limits.election_min_us, limits.election_max_us));
    }

    fn limits(&self) -> &Limits {
        &self.config.limits
    }

    /// The other voters and the standbys.
    fn others(&self) -> Vec<NodeId> {
        self.membership.nodes().filter(|n| *n != self.config.me).collect()
    }

    fn other_voters(&self) -> Vec<NodeId> {
        self.voters().iter().filter(|n| *n != self.config.me).collect()
    }

    /// Whether the state ends before the start of the trimmed log. Such a replica may vote, but can neither
    /// lead nor serve.
    pub fn state_lost(&self) -> bool {
        self.applied_end < self.log.compacted_end()
    }

    /// Whether the replica restarted less than one lease ago. Until the lease expires it neither votes for a
    /// leader nor becomes one.
    pub fn waits_after_restart(&self) -> bool {
        self.restart_wait
    }

    /// This replica's node.
    pub fn node(&self) -> NodeId {
        self.config.me
    }

    /// The voters of the group.
    pub fn voters(&self) -> &Voters {
        self.membership.voters()
    }

    /// The membership that the entries below `chosen_end` have made.
    pub fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// The membership with which the group began.
    pub fn first_membership(&self) -> Membership {
        Membership::first(self.config.voters.clone())
    }

    /// The nodes of the last [`Input::Peers`].
    pub fn peers(&self) -> &NodeSet {
        &self.search.peers
    }

    /// The highest ballot promised.
    pub fn promised(&self) -> Ballot {
        self.promised
    }

    /// The votes and chosen entries in memory.
    pub fn log(&self) -> &Log<C> {
        &self.log
    }

    /// All slots below are known to be chosen.
    pub fn chosen_end(&self) -> Slot {
        self.chosen_end
    }

    /// All slots below were passed to the driver to be applied.
    pub fn applied_end(&self) -> Slot {
        self.applied_end
    }

    /// The current role.
    pub fn role_kind(&self) -> RoleKind {
        match &self.role {
            Role::Follower => RoleKind::Follower,
            Role::PreCandidate(_) => RoleKind::PreCandidate,
            Role::Candidate(_) => RoleKind::Candidate,
            Role::Leader(_) => RoleKind::Leader,
        }
    }

    /// The name of the current role, for display: `leader`, `candidate`, `canvassing` or `follower`.
    pub fn role_name(&self) -> &'static str {
        match self.role_kind() {
            RoleKind::Follower => "follower",
            RoleKind::PreCandidate => "canvassing",
            RoleKind::Candidate => "candidate",
            RoleKind::Leader => "leader",
        }
    }

    /// Whether this replica is in the prepare phase.
    pub fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    /// The ballot at which this replica leads, if it does.
    pub fn leading(&self) -> Option<Ballot> {
        Some(self.leader()?.ballot)
    }

    /// The current leader as far as known. It may be this replica.
    pub fn leader_hint(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(leader) => Some(leader.ballot.node),
            Role::Follower | Role::PreCandidate(_) | Role::Candidate(_) => self.followed.map(|b| b.node),
        }
    }

    /// Whether [`Input::Propose`] would be accepted now.
    pub fn can_propose(&self) -> bool {
        self.has_memory() && self.leader().is_some_and(|l| l.has_room(self.chosen_end, self.limits()))
    }

    /// The slot of the next batch, if this replica leads.
    pub fn next_slot(&self) -> Option<Slot> {
        self.leader().map(|leader| leader.next_slot())
    }

    /// Number of slots that this leader has proposed and that aren't chosen yet.
    pub fn in_flight(&self) -> usize {
        self.leader().map_or(0, Leader::in_flight)
    }

    fn leader(&self) -> Option<&Leader<C>> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            Role::Follower | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }
}
