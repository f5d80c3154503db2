//! The public view of the routing table: the group of each shard, with its members and its leader.

use base::ids::{Generation, GroupId, NodeId};
use types::command::ShardId;
use types::ids::{ConfigNum, Epoch};
use types::key::shard_of;

/// A copy of the client's routing table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routing {
    /// Version of the table; grows with each change.
    pub version: u64,
    /// Number of shards.
    pub shards: u16,
    /// The groups, sorted by id.
    pub groups: Vec<Group>,
    /// The group that serves each shard, indexed by shard.
    pub owners: Vec<GroupId>,
    /// Epoch of the owner's copy of each shard, indexed by shard; 0 if unknown.
    pub epochs: Vec<Epoch>,
    /// Number of the newest ShardMap (the desired assignment); 0 if unknown.
    pub config: ConfigNum,
}

/// A group of replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Id of the group.
    pub id: GroupId,
    /// Generation of the group. A group that is removed and added again gets a new one.
    pub generation: Generation,
    /// The nodes that have a replica.
    pub members: Vec<Member>,
    /// The current leader, if this client knows it.
    pub leader: Option<NodeId>,
}

/// A node with a replica of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Id of the node.
    pub node: NodeId,
    /// Address of its client port, `host:port`.
    pub address: String,
}

/// The location of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The key's shard.
    pub shard: ShardId,
    /// The group that serves the shard.
    pub group: GroupId,
    /// The leader of that group, if this client knows it.
    pub leader: Option<Member>,
    /// Version of the routing table that this location comes from.
    pub version: u64,
    /// Generation of the group.
    pub generation: Generation,
    /// Epoch of the group's copy of the shard; 0 if unknown.
    pub epoch: Epoch,
    /// Number of the newest ShardMap; 0 if unknown.
    pub config: ConfigNum,
}

impl Routing {
    /// Finds the location of `key`. Returns `None` if no group serves its shard.
    pub fn locate(&self, key: &[u8]) -> Option<Location> {
        let shard = shard_of(key, self.shards);
        let group = *self.owners.get(usize::from(shard.0))?;
        let known = self.group(group);
        Some(Location {
            shard,
            group,
            leader: known.and_then(Group::leader_member).cloned(),
            version: self.version,
            generation: known.map_or(Generation(0), |known| known.generation),
            epoch: self.epochs.get(usize::from(shard.0)).copied().unwrap_or_default(),
            config: self.config,
        })
    }

    /// The group with this id.
    pub fn group(&self, id: GroupId) -> Option<&Group> {
        self.groups.iter().find(|g| g.id == id)
    }
}

impl Group {
    /// The leader with its address, if this client knows it.
    pub fn leader_member(&self) -> Option<&Member> {
        self.members.iter().find(|m| Some(m.node) == self.leader)
    }
}

impl Routing {
    /// Converts a table from its wire format. Returns `None` if the table is inconsistent or empty. It is
    /// empty before the first start of a cluster.
    pub(crate) fn from_wire(table: wire::v1::Routing) -> Option<Routing> {
        let shards = u16::try_from(table.shards).ok()?;
        if shards == 0 || table.owners.len() != usize::from(shards) || table.groups.is_empty() {
            return None;
        }
        let member = |m: wire::v1::Member| Member { node: NodeId(m.node), address: m.client_address };
        let group = |g: wire::v1::Group| Group {
            id: GroupId(g.id),
            generation: Generation(g.generation),
            members: g.members.into_iter().map(member).collect(),
            leader: (g.leader != 0).then_some(NodeId(g.leader)),
        };
        let mut groups: Vec<Group> = table.groups.into_iter().map(group).collect();
        groups.sort_by_key(|g| g.id);
        let owners = table.owners.into_iter().map(GroupId).collect();
        let mut epochs: Vec<Epoch> = table.epochs.into_iter().map(Epoch).collect();
        epochs.resize(usize::from(shards), Epoch(0));
        Some(Routing {
            version: table.version,
            shards,
            groups,
            owners,
            epochs,
            config: ConfigNum(table.config),
        })
    }
}
