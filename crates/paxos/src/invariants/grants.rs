//! Checks the assumption of leases: a replica helps to elect no other node until its grant has expired, or the holder
//! has given up its ballot (P7).

use std::collections::BTreeSet;

use super::{Violation, violation};
use crate::ids::Ballot;
use crate::io::{Input, Output, Timer};
use crate::message::{Command, Message};
use crate::replica::{Replica, RoleKind};

/// The ballots whose leases may rely on one replica.
#[derive(Clone, Debug)]
pub(super) struct Grants(BTreeSet<Ballot>);

impl Grants {
    pub(super) fn of<C: Command>(replica: &Replica<C>) -> Grants {
        Grants(replica.grant().into_iter().collect())
    }

    /// Records the grants that a step begins or ends, and checks that the replica keeps the others.
    pub(super) fn check_step<C: Command>(
        &mut self,
        input: &Input<C>,
        replica: &Replica<C>,
        out: &Output<C>,
    ) -> Option<Violation> {
        self.0.retain(|grant| !ends(*grant, input));
        self.0.extend(replica.grant());
        let grant = self.0.iter().find(|grant| !keeps(replica, **grant) || promises_rival(out, **grant))?;
        violation(
            "P7",
            format!(
                "{} would help to elect another leader, although the lease that it granted to {} may still be valid",
                replica.node(),
                grant.node
            ),
        )
    }
}

/// Whether an input shows that a grant has expired, or that its holder has given it up.
fn ends<C>(grant: Ballot, input: &Input<C>) -> bool {
    let Input::Receive(envelope) = input else {
        return matches!(input, Input::Expired(Timer::LeaderSilent | Timer::GrantWait));
    };
    let is_next_ballot = |ballot: Ballot| ballot.node == grant.node && ballot > grant;
    match envelope.message {
        Message::Prepare { ballot, released, .. } => is_next_ballot(ballot) || released == Some(grant),
        Message::Accept { ballot, .. } | Message::Heartbeat { ballot, .. } => is_next_ballot(ballot),
        Message::Transfer { ballot } => ballot == grant,
        _ => false,
    }
}

/// Whether a replica is no candidate itself, and refuses all candidates but the holder of a grant.
fn keeps<C: Command>(replica: &Replica<C>, grant: Ballot) -> bool {
    let mut candidates = replica.membership().nodes().chain(replica.leader_hint());
    replica.role_kind() == RoleKind::Follower
        && candidates.all(|node| node == grant.node || replica.is_sticky_against(node, None))
}

/// Whether a step sends a promise to another node than the holder of a grant.
fn promises_rival<C>(out: &Output<C>, grant: Ballot) -> bool {
    out.after_sync.iter().any(|sent| matches!(sent.message, Message::Promise { .. }) && sent.to != grant.node)
}
