//! The settings that are fixed at the first start of a cluster. The founder with the lowest id creates it with its own. A
//! node that omits a setting takes it from Genesis, so a new default changes no existing cluster.

use std::sync::Arc;

use daemon::config::Config;
use kvstore::genesis::{Genesis, GenesisError};
use kvstore::limits::Limits;
use kvstore::machine::Machine;
use kvstore::routing;
use paxos::ids::GroupId;
use runtime::api::Handle;
use runtime::genesis::Genesis as ClusterGenesis;
use runtime::options::GenesisCheck;

use crate::node::context::NodeContext;
use crate::node::directory::Directory;

/// The configuration of a node, as far as it concerns Genesis.
#[derive(Debug)]
pub(crate) struct Layout(Config);

impl Layout {
    pub(crate) fn of(config: &Config) -> Layout {
        Layout(config.clone())
    }

    /// The first assignment of the shards and the limits of the states, if this node creates the cluster.
    pub(crate) fn genesis(&self) -> Result<Genesis, GenesisError> {
        let genesis = spread(self.0.first_shards(), self.0.first_groups())?;
        Ok(if self.0.awaits_backup { genesis.awaiting_backup() } else { genesis })
    }
}

impl GenesisCheck for Layout {
    fn contradiction(&self, genesis: &ClusterGenesis) -> Option<String> {
        let Some((shards, groups)) = counts(genesis) else {
            return Some("the cluster was created by another program".to_string());
        };
        let settings = [("shards", self.0.shards, shards), ("groups", self.0.groups, groups)];
        if let Some((key, wanted, _)) =
            settings.iter().find(|(_, wanted, created)| ![0, *created].contains(wanted))
        {
            return Some(format!(
                "{key} = {wanted}, but the cluster was created with shards = {shards} and groups = {groups}: remove \
                 the setting"
            ));
        }
        // `awaits_backup` may be removed after the restore. But a node that has it must never serve an empty cluster.
        let is_empty = spread(shards, groups).is_ok_and(|empty| empty.encode() == genesis.config);
        (is_empty && self.0.awaits_backup)
            .then(|| "the cluster was created without awaits_backup: remove the setting".to_string())
    }
}

fn spread(shards: u16, groups: u16) -> Result<Genesis, GenesisError> {
    Genesis::spread(Limits::default(), shards, &Vec::<GroupId>::from_iter(routing::groups(groups)))
}

/// The numbers of shards and groups. `None` if no store has created this cluster.
fn counts(genesis: &ClusterGenesis) -> Option<(u16, u16)> {
    let created = Genesis::decode(&genesis.config).ok()?;
    let groups = u16::try_from(genesis.groups.len().checked_sub(1)?).ok()?;
    let empty = spread(created.shards(), groups).ok()?;
    (created == empty || created == empty.awaiting_backup()).then(|| (created.shards(), groups))
}

/// Fills in the numbers of shards and groups. Without Genesis they stay 0, because a guessed number of shards could send
/// keys to the wrong ones.
pub(crate) fn as_created(config: &Config, genesis: Option<&ClusterGenesis>) -> Config {
    let (shards, groups) = genesis.and_then(counts).unwrap_or((config.shards, config.groups));
    Config { shards, groups, ..config.clone() }
}

/// Gives a founder its first routing table as soon as it knows Genesis.
pub(crate) async fn await_genesis(handle: Handle<Machine>, context: Arc<NodeContext>, config: Config) {
    let genesis = handle.known_genesis().await;
    if context.directory.shards() == 0 && context.directory.version() == 0 {
        let table = Directory::new(&as_created(&config, Some(&genesis))).table();
        context.directory.restore(Arc::unwrap_or_clone(table));
    }
}

#[cfg(test)]
mod tests {
    use kvstore::command::ShardId;
    use paxos::ids::{Generation, Incarnation, NodeId};

    use super::*;

    fn config(shards: u16, groups: u16) -> Config {
        Config { shards, groups, ..Config::example() }
    }

    fn created_by(config: &Config) -> ClusterGenesis {
        let groups = (0..=u32::from(config.first_groups())).map(GroupId).collect();
        ClusterGenesis::new(
            vec![(NodeId(1), Incarnation(1))],
            groups,
            Layout::of(config).genesis().unwrap().encode(),
        )
    }

    #[test]
    fn genesis_and_routing_agree() {
        let genesis = Genesis::decode(&created_by(&config(100, 3)).config).unwrap();
        for (shard, owner) in (0..100).map(ShardId).zip(genesis.owners()) {
            assert_eq!(routing::group_of(shard, 100, 3), Some(*owner));
        }
        let birth = |group| genesis.machine(GroupId(group), Generation(1), &[]);
        let served: Vec<_> = birth(2).store().unwrap().shards().collect();
        assert_eq!(served, routing::shards_of(GroupId(2), 100, 3).collect::<Vec<_>>());
        assert_eq!(birth(0).master().unwrap().shard_count(), 100);
    }

    #[test]
    fn an_omitted_setting_fits_every_cluster_and_a_wrong_one_is_named() {
        let genesis = created_by(&config(256, 2));
        let contradiction = |config: Config| Layout::of(&config).contradiction(&genesis);
        for (shards, groups) in [(0, 0), (256, 0), (0, 2), (256, 2)] {
            assert_eq!(contradiction(config(shards, groups)), None);
            assert_eq!(as_created(&config(shards, groups), Some(&genesis)), config(256, 2));
        }
        assert!(contradiction(config(32, 0)).unwrap().starts_with("shards = 32, but"));
        assert!(contradiction(config(0, 1)).unwrap().starts_with("groups = 1, but"));
        let waiting = Config { awaits_backup: true, ..config(0, 0) };
        assert!(contradiction(waiting.clone()).unwrap().contains("without awaits_backup"));
        assert_eq!(Layout::of(&config(0, 0)).contradiction(&created_by(&waiting)), None);
    }

    #[test]
    fn no_node_guesses_the_number_of_shards() {
        let shards = |(shards, groups)| Directory::new(&as_created(&config(shards, groups), None)).shards();
        assert_eq!([(0, 0), (0, 2), (8, 0), (8, 2)].map(shards), [0, 0, 0, 8]);
    }
}
