//! Read-only views of the state of the roles. The protocol doesn't use them. Checks need them to compare a replica with
//! the specification.

use std::collections::BTreeMap;

use super::{Promised, Replica, Role};
use crate::ids::{Ballot, NodeId, Slot};
use crate::message::{Command, Entry};
use crate::quorum::NodeSet;

impl<C: Command> Replica<C> {
    /// The promises that have arrived, if this replica is a candidate.
    pub fn collected_promises(&self) -> Option<&BTreeMap<NodeId, Promised<C>>> {
        let Role::Candidate(candidate) = &self.role else { return None };
        Some(&candidate.promises)
    }

    /// The entries that this leader has adopted, but not proposed yet.
    pub fn adopted_entries(&self) -> impl Iterator<Item = (Slot, &Entry<C>)> {
        self.leader().into_iter().flat_map(|leader| &leader.adopted).map(|(slot, entry)| (*slot, entry))
    }

    /// The proposals of this leader that are in flight, each with the votes that it has counted.
    pub fn open_proposals(&self) -> impl Iterator<Item = (Slot, &Entry<C>, &NodeSet)> {
        let proposals = self.leader().into_iter().flat_map(|leader| &leader.in_flight);
        proposals.map(|(slot, proposal)| (*slot, &proposal.entry, &proposal.votes))
    }

    /// The ballot and the end of the leader's commit notice that this replica has kept for later.
    pub fn kept_notice(&self) -> Option<(Ballot, Slot)> {
        let notice = self.commit_notice.filter(|notice| notice.ballot != Ballot::ZERO)?;
        Some((notice.ballot, notice.end))
    }
}
