//! Records which kinds of messages each role receives in a search, and names the gaps.

use std::collections::BTreeSet;

use paxos::Replica;
use paxos::message::Message;
use paxos::replica::RoleKind;

use crate::replicas::bounds::kind;

/// The [kinds](kind) of messages. A new kind also counts as soon as any role receives it.
pub const KINDS: [&str; 14] = [
    "PreVote",
    "PreVoteResponse",
    "PreVoteNo",
    "Prepare",
    "Promise",
    "Accept",
    "Accepted",
    "Preempted",
    "AlreadyChosen",
    "Heartbeat",
    "HeartbeatAck",
    "CatchUp",
    "CatchUpResponse",
    "Transfer",
];

/// The role of a receiver. The last three are followers for which the code has rules of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Runs phase 2.
    Leader,
    /// Runs phase 1.
    Candidate,
    /// Holds a pre-vote.
    PreCandidate,
    /// Any other voter that has its state.
    Follower,
    /// A member that isn't a voter.
    Standby,
    /// Knows that it is no longer a member.
    Removed,
    /// Has no state until it gets a snapshot.
    Stateless,
}

impl Role {
    /// All roles.
    pub const ALL: [Role; 7] = [
        Role::Leader,
        Role::Candidate,
        Role::PreCandidate,
        Role::Follower,
        Role::Standby,
        Role::Removed,
        Role::Stateless,
    ];

    fn of(replica: &Replica<u8>) -> Role {
        match replica.role_kind() {
            RoleKind::Leader => Role::Leader,
            RoleKind::Candidate => Role::Candidate,
            RoleKind::PreCandidate => Role::PreCandidate,
            RoleKind::Follower if replica.state_lost() => Role::Stateless,
            RoleKind::Follower if replica.voters().contains(replica.node()) => Role::Follower,
            RoleKind::Follower if replica.membership().contains(replica.node()) => Role::Standby,
            RoleKind::Follower => Role::Removed,
            other => unreachable!("`coverage::Role` lacks {other:?}"),
        }
    }
}

/// Kinds of messages that a role receives in no model.
#[derive(Clone, Copy, Debug)]
pub struct Exemption {
    /// The receiver.
    pub role: Role,
    /// The kinds of messages.
    pub kinds: &'static [&'static str],
    /// The reason why they don't arrive.
    pub reason: &'static str,
}

/// The pairs of a role and a kind of message that it has received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage(pub BTreeSet<(Role, &'static str)>);

impl Coverage {
    pub(crate) fn record(&mut self, receiver: &Replica<u8>, message: &Message<u8>) {
        self.0.insert((Role::of(receiver), kind(message)));
    }

    /// The kinds of messages that no role has received.
    pub fn missing_kinds(&self) -> Vec<&'static str> {
        KINDS.into_iter().filter(|kind| self.0.iter().all(|(_, received)| received != kind)).collect()
    }

    /// Describes each pair that is missing without an exemption, and each exemption that is out of date.
    pub fn errors(&self, exemptions: &[Exemption]) -> Vec<String> {
        let kinds: BTreeSet<&str> = self.0.iter().map(|(_, kind)| *kind).chain(KINDS).collect();
        let mut errors = Vec::new();
        for role in Role::ALL {
            for kind in &kinds {
                let is_exempt = exemptions.iter().any(|it| it.role == role && it.kinds.contains(kind));
                let is_received = self.0.contains(&(role, kind));
                if is_received && is_exempt {
                    errors.push(format!("{role:?} receives {kind}, but has an exemption"));
                } else if !is_received && !is_exempt {
                    errors.push(format!("{role:?} never receives {kind}"));
                }
            }
        }
        errors
    }
}
