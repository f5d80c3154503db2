//! The search for a group. A replica that finds no leader asks all nodes, because the members that it knows may be unable
//! to help (P10).
//!
//! A snapshot is only in memory until the next checkpoint, so a restart can take a replica back:
//!
//! - It has no state again. If the group has just moved, neither have the other members, and only former members have one.
//! - It has an older state, with older members. It may take itself for a standby although it is the only voter.
//!
//! Former members keep their replicas until a majority of the present ones has a checkpoint. But they don't run for
//! leader, and the log may not name them, because a snapshot skips changes. So the driver names all nodes of the cluster.
//!
//! The search doesn't affect safety: it changes nothing on other replicas, and any node may report chosen entries.

use super::{Replica, seeded};
use crate::ids::{Ballot, NodeId};
use crate::io::Output;
use crate::message::{Command, Message};
use crate::mutants::Mutant;
use crate::quorum::NodeSet;

/// Number of election timeouts without a leader before each round of a search. An ordinary election ends earlier.
const TIMEOUTS_PER_ROUND: u8 = 3;

/// The state of the search.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Search {
    /// The other nodes of the cluster.
    pub(super) peers: NodeSet,
    /// Number of election timeouts since the last leader or round.
    timeouts: u8,
    is_active: bool,
}

impl Search {
    /// Counts an election timeout, and returns whether a round is due.
    fn on_timeout(&mut self) -> bool {
        if self.peers.is_empty() {
            return false;
        }
        self.timeouts = (self.timeouts + 1) % TIMEOUTS_PER_ROUND;
        self.is_active |= self.timeouts == 0;
        self.timeouts == 0
    }

    /// The nodes that may be asked for entries beside the members. None unless a search has begun.
    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.peers.iter().filter(|_| self.is_active)
    }

    /// Ends the search, because the group has a leader.
    pub(super) fn end(&mut self) {
        self.timeouts = 0;
        self.is_active = false;
    }
}

impl<C: Command> Replica<C> {
    /// Handles an election timeout. From time to time, asks the nodes that get no other requests from this replica.
    pub(super) fn search_group(&mut self, out: &mut Output<C>) {
        seeded::bug!(Mutant::FormerMembersNotAsked => return);
        if !self.search.on_timeout() {
            return;
        }
        let chosen_end = self.chosen_end;
        let (message, asked): (Message<C>, NodeSet) = if self.state_lost() {
            (Message::CatchUp { from: chosen_end, held: Vec::new() }, self.membership.nodes().collect())
        } else {
            // Nobody grants this ballot, but a node that knows newer members reports them. Unlike a request for entries, this
            // doesn't make a former member follow the log of a group that works.
            let is_voter = self.voters().contains(self.node());
            let voters = self.voters().iter().filter(|_| is_voter);
            (Message::PreVote { ballot: Ballot::ZERO, chosen_end }, voters.collect())
        };
        for to in self.search.peers.without(&asked).iter() {
            out.send(self.node(), to, message.clone());
        }
    }
}
