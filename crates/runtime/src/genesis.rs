//! Genesis: the contents of slot 0 of every group. It names the initial voters with the incarnations of their
//! data directories, and contains the configuration that must always be the same on all replicas.

use bincode::{Decode, Encode};
use paxos::codec;
use paxos::ids::{Generation, GroupId, Incarnation, NodeId};
use paxos::mutants::{self, Mutant};

/// Version of the encoding.
const VERSION: u16 = 1;

/// The initial configuration of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Genesis {
    version: u16,
    /// The cluster's id, computed from the incarnations of all initial voters.
    pub cluster: u128,
    /// The initial voters, which vote in every group.
    pub voters: Vec<(NodeId, Incarnation)>,
    /// The initial groups.
    pub groups: Vec<GroupId>,
    /// The generation of these groups.
    pub generation: Generation,
    /// Replicated configuration of the state machines.
    pub config: Vec<u8>,
}

impl Genesis {
    /// The Genesis of these voters. The same incarnations result in the same Genesis, so a proposer that
    /// crashes proposes the same value after its restart.
    pub fn new(mut voters: Vec<(NodeId, Incarnation)>, groups: Vec<GroupId>, config: Vec<u8>) -> Genesis {
        voters.sort_unstable();
        let cluster = voters.iter().fold(0_u128, |id, (node, incarnation)| {
            let mixed = id ^ (u128::from(incarnation.0) << 64 | u128::from(node.0));
            mixed.wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013b).rotate_left(61)
        });
        Genesis { version: VERSION, cluster, voters, groups, generation: Generation(1), config }
    }

    /// Encodes the Genesis.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a Genesis.
    ///
    /// # Errors
    /// If the bytes aren't a Genesis, or one of an unsupported version.
    pub fn decode(bytes: &[u8]) -> Result<Genesis, String> {
        let genesis: Genesis = codec::decode(bytes).map_err(|e| format!("Genesis is {e}"))?;
        if genesis.version != VERSION {
            return Err(format!("Genesis has version {}, this release reads {VERSION}", genesis.version));
        }
        Ok(genesis)
    }

    /// Whether the data directory with this incarnation may vote as `node`. An initial voter must still have
    /// its initial data directory. Nodes that joined later aren't checked here.
    pub fn admits(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let is_right = |known| known == incarnation || mutants::is_on(Mutant::WipedNodeVotes);
        self.incarnation_of(node).is_none_or(is_right)
    }

    /// The incarnation of an initial voter.
    pub fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        self.voters.iter().find(|(id, _)| *id == node).map(|(_, incarnation)| *incarnation)
    }
}
