//! `status`: calls all nodes in parallel and shows the answers that arrive in time. It needs no quorum.

mod flow;
mod hashes;
pub(crate) mod health;
mod problems;
mod routes;
mod security;
mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::time::Duration;

use connections::admin_v2;
use connections::context::Context;
use connections::nodes::{self, CallOptions, Node, leader_of};
use serde_json::{Value as Json, json};
use wire::v1::{
    Faults, FaultsRequest, MembersResponse, MigrationsResponse, MirrorRole, ReplicaStatus, Routing,
    RoutingRequest, StatusResponse,
};
use wire::v2;

use crate::admin::json::{members_json, migration_json};
use crate::admin::names::group_name;
use crate::admin::placement;
use crate::admin::releases::Releases;
use crate::failure::{Exit, Failure};
use crate::output::{self, hex};

const REDRAW_EVERY: Duration = Duration::from_secs(1);
/// Clears the terminal and moves the cursor to its first line.
const CLEAR: &str = "\x1b[2J\x1b[H";

/// Arguments of `status`.
#[derive(clap::Args, Debug)]
pub(crate) struct StatusArgs {
    /// Refresh the output every second until Ctrl-C
    #[arg(long)]
    watch: bool,
}

pub(crate) async fn run(args: &StatusArgs, context: &Context) -> Result<(), Failure> {
    if !args.watch {
        let picture = ClusterStatus::take(context).await?;
        if let Some(nobody) = picture.nobody() {
            return Err(nobody);
        }
        return picture.show(context, "");
    }
    let clear = if !context.is_json() && std::io::stdout().is_terminal() { CLEAR } else { "" };
    loop {
        let picture = ClusterStatus::take(context).await?;
        if let Some(refused) = picture.nobody().filter(|failure| failure.exit() == Exit::NotAllowed) {
            return Err(refused);
        }
        picture.show(context, clear)?;
        tokio::time::sleep(REDRAW_EVERY).await;
    }
}

/// Returns one sentence for each reason why clients fail.
pub(crate) async fn outages(context: &Context) -> Result<Vec<String>, Failure> {
    Ok(ClusterStatus::take(context).await?.outages())
}

/// The state of the cluster, as its nodes report it.
struct ClusterStatus {
    nodes: Vec<Node>,
    /// In the same order as `nodes`.
    answers: Vec<Result<StatusResponse, Failure>>,
    /// The further facts of the nodes whose release reports them, in the same order as `nodes`.
    details: Vec<Option<v2::StatusResponse>>,
    /// The newest routing table of all nodes.
    routing: Option<Routing>,
    /// `None` if the shardmaster can't answer at the moment.
    migrations: Option<MigrationsResponse>,
    /// The injected faults, in the same order as `nodes`; `None` if a node doesn't report them.
    faults: Vec<Option<Faults>>,
    /// `None` if the shardmaster can't answer at the moment.
    drained: Option<BTreeSet<u32>>,
    /// `None` if the shardmaster can't answer at the moment.
    members: Option<MembersResponse>,
}

impl ClusterStatus {
    async fn take(context: &Context) -> Result<ClusterStatus, Failure> {
        ClusterStatus::take_with(context, &nodes::reach(context)).await
    }

    async fn take_with(context: &Context, options: &CallOptions) -> Result<ClusterStatus, Failure> {
        let mut nodes = nodes::discover(context).await?;
        let reach = options.clone().sharing_connections();
        let tables =
            nodes::on_all(
                &nodes,
                &reach,
                |mut node| async move { node.get_routing(RoutingRequest {}).await },
            );
        let faults =
            nodes::on_all(&nodes, &reach, |mut node| async move { node.get_faults(FaultsRequest {}).await });
        let (mut answers, mut details, tables, migrations, faults, registered, members) = tokio::join!(
            nodes::statuses(&nodes, &reach),
            admin_v2::statuses(&nodes, &reach),
            tables,
            nodes::migrations(&nodes, &reach),
            faults,
            nodes::registered(&nodes, &reach),
            nodes::members(&nodes, &reach),
        );
        let routing = tables.into_iter().flatten().max_by_key(|table| table.version);
        let mut faults: Vec<_> = faults.into_iter().map(Result::ok).collect();
        let others = match &registered {
            Some(registered) => nodes::others(&nodes, registered),
            None => unlisted(&nodes, details.iter().flatten()),
        };
        let (more_answers, more_details) =
            tokio::join!(nodes::statuses(&others, &reach), admin_v2::statuses(&others, &reach));
        for ((node, answer), detail) in others.into_iter().zip(more_answers).zip(more_details) {
            // Without the shardmaster, a silent node may be one that never joined.
            if registered.is_some() || answer.is_ok() {
                nodes.push(node);
                answers.push(answer);
                details.push(detail);
                faults.push(None);
            }
        }
        let drained =
            registered.as_ref().map(|all| all.iter().filter(|it| it.drained).map(|it| it.node).collect());
        let details = details.into_iter().map(Result::ok).collect();
        let mut status =
            ClusterStatus { nodes, answers, details, routing, migrations, faults, drained, members };
        status.test_routes(registered.as_deref(), options).await;
        Ok(status)
    }

    fn releases(&self) -> Releases {
        let upgrades = self.details.iter().flatten().filter_map(|details| details.upgrade.as_ref());
        Releases::new(self.answers.iter().flatten(), upgrades)
    }

    /// Suggests new groups if there are enough nodes without data.
    fn advice(&self) -> Option<String> {
        let is_drained = |node| self.drained.iter().flatten().any(|drained| *drained == node);
        // During a change, nodes that no group wants may still have data, or may be leaving the cluster.
        let members =
            self.members.as_ref().filter(|members| members.groups.iter().all(|group| group.settled))?;
        let cluster = placement::cluster(self.answers.iter().flatten(), is_drained, members);
        let command = match cluster.spare_groups() {
            0 => return None,
            1 => "kvctl group add".to_owned(),
            count => format!("kvctl group add --count {count}"),
        };
        let unused = cluster.nodes.keys().filter(|node| !cluster.stores_data(**node)).count();
        Some(format!("{unused} nodes store no data: `{command}` gives them a share"))
    }

    fn nobody(&self) -> Option<Failure> {
        let reason = nodes::reason(&self.answers);
        self.answers.iter().all(Result::is_err).then(|| nodes::nobody(&self.nodes, reason))
    }

    fn show(&self, context: &Context, before: &str) -> Result<(), Failure> {
        if context.is_json() {
            return output::object(self.json());
        }
        output::data(format!("{before}{}", self.text()).as_bytes())
    }

    /// Returns the groups that have a replica on any node that answers, with their replicas by node.
    fn groups(&self) -> BTreeMap<u32, BTreeMap<u32, &ReplicaStatus>> {
        let mut groups: BTreeMap<u32, BTreeMap<u32, &ReplicaStatus>> = BTreeMap::new();
        for status in self.answers.iter().flatten() {
            for replica in &status.replicas {
                groups.entry(replica.group).or_default().insert(status.node, replica);
            }
        }
        groups
    }

    /// Returns the replica that represents its group: the leader's, or the one that has applied the most
    /// slots if there is no leader.
    fn reporting_node<'a>(
        &self,
        group: u32,
        replicas: &BTreeMap<u32, &'a ReplicaStatus>,
    ) -> Option<&'a ReplicaStatus> {
        let leader = leader_of(group, &self.answers).and_then(|node| replicas.get(&node).copied());
        leader.or_else(|| replicas.values().copied().max_by_key(|replica| replica.applied_end))
    }

    /// Returns the newest role in a mirror that a node knows.
    fn mirror(&self) -> Option<&MirrorRole> {
        let roles = self.answers.iter().flatten().filter_map(|status| status.mirror.as_ref());
        roles.max_by_key(|role| (role.timeline, role.term))
    }

    fn json(&self) -> Json {
        let cluster = self.answers.iter().flatten().map(|status| hex(&status.cluster)).next();
        let is_drained = |node: &Node| Some(self.drained.as_ref()?.contains(&node.id?));
        let nodes = self.nodes.iter().zip(&self.answers);
        let nodes = nodes.map(|(node, answer)| node_json(node, answer, is_drained(node)));
        let groups = self.groups();
        let groups = groups.iter().map(|(group, replicas)| {
            let reporting_node = self.reporting_node(*group, replicas);
            json!({
                "id": group,
                "name": group_name(*group),
                "generation": reporting_node.map(|replica| replica.generation),
                "leader": leader_of(*group, &self.answers),
                "ballot": reporting_node.map(ballot_json),
                "shards": reporting_node.map(|replica| replica.shards),
                "keys": reporting_node.map(|replica| replica.keys),
                "voters": reporting_node.map(|replica| &replica.voters),
                "replicas": replicas.iter().map(|(node, replica)| replica_json(*node, replica)).collect::<Vec<_>>(),
            })
        });
        let migrations = self.migrations.as_ref();
        json!({
            "cluster": cluster,
            "nodes": nodes.collect::<Vec<_>>(),
            "groups": groups.collect::<Vec<_>>(),
            "config": migrations.map(|moving| moving.config),
            "migrations": migrations.map(|moving| moving.migrations.iter().map(migration_json).collect::<Vec<_>>()),
            "members": self.members.as_ref().map(members_json),
            "mirror": self.mirror().map(|role| json!({ "primary": role.primary, "timeline": role.timeline })),
            "upgrade": self.releases().json(),
            "problems": self.outages(),
            "warnings": self.warnings(),
        })
    }
}

/// Returns the nodes that others know, and that aren't among `nodes`.
fn unlisted<'a>(nodes: &[Node], details: impl Iterator<Item = &'a v2::StatusResponse>) -> Vec<Node> {
    let known: BTreeMap<u32, Node> =
        details.flat_map(|details| &details.nodes).map(|known| (known.node, Node::from(known))).collect();
    let is_listed =
        |other: &Node| nodes.iter().any(|node| node.id == other.id || node.address == other.address);
    known.into_values().filter(|other| !is_listed(other)).collect()
}

fn node_json(node: &Node, answer: &Result<StatusResponse, Failure>, drained: Option<bool>) -> Json {
    match answer {
        Ok(status) => json!({
            "id": status.node,
            "address": node.address,
            "up": true,
            "condition": status.condition,
            "version": status.version,
            "boot": status.boot,
            "uptime_ms": status.uptime_ms,
            "memory_bytes": status.memory_bytes,
            "log_disk_bytes": status.log_disk_bytes,
            "security": status.security.as_ref().map(security::json),
            "drained": drained,
        }),
        Err(failure) => json!({
            "id": node.id,
            "address": node.address,
            "up": false,
            "condition": failure.message(),
            "drained": drained,
        }),
    }
}

fn replica_json(node: u32, replica: &ReplicaStatus) -> Json {
    json!({
        "node": node,
        "role": replica.role,
        "leader": (replica.leader != 0).then_some(replica.leader),
        "promised": ballot_json(replica),
        "chosen_end": replica.chosen_end,
        "applied_end": replica.applied_end,
        "compacted_end": replica.compacted_end,
        "durable_end": replica.durable_end,
        "log_bytes": replica.log_bytes,
        "state_bytes": replica.state_bytes,
        "state_hash": replica.state_hash,
        "log_time": replica.log_time,
        "catch_up": replica.catch_up.as_ref().map(flow::catch_up_json),
    })
}

fn ballot_json(replica: &ReplicaStatus) -> Json {
    json!({ "round": replica.promised_round, "node": replica.promised_node })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    /// Returns the state of group 1 on three nodes: a follower that is one slot behind, the leader, and a
    /// node that is down.
    pub(super) fn picture() -> ClusterStatus {
        let node = |id: u32| Node { id: Some(id), address: format!("h:{id}") };
        let replica = |role: &str, applied_end| ReplicaStatus {
            group: 1,
            role: role.to_owned(),
            promised_round: 4,
            promised_node: 2,
            chosen_end: 8,
            applied_end,
            voters: vec![1, 2, 3],
            leader: 2,
            shards: 128,
            keys: applied_end * 10,
            ..ReplicaStatus::default()
        };
        let up = |id, role: &str, applied_end| {
            Ok(StatusResponse {
                node: id,
                cluster: vec![0xab, 1].into(),
                boot: 1,
                replicas: vec![replica(role, applied_end)],
                condition: "ok".to_owned(),
                ..StatusResponse::default()
            })
        };
        let down = Err(Failure::new(Exit::Unavailable, "TIMEOUT", "no answer in 900 ms"));
        ClusterStatus {
            nodes: vec![node(1), node(2), node(3)],
            answers: vec![up(1, "follower", 7), up(2, "leader", 8), down],
            details: vec![None; 3],
            routing: None,
            migrations: None,
            faults: vec![None; 3],
            drained: Some(BTreeSet::new()),
            members: None,
        }
    }

    #[test]
    fn json_has_the_leaders_view_of_a_group() {
        let json = picture().json();
        assert_eq!(json["cluster"], "ab01");
        assert_eq!(json["nodes"][2]["up"], false);
        let group = &json["groups"][0];
        assert_eq!((group["leader"].as_u64(), group["keys"].as_u64()), (Some(2), Some(80)));
        assert_eq!(group["replicas"].as_array().unwrap().len(), 2);
    }

    #[test]
    fn the_newest_role_in_a_mirror_is_shown() {
        let mut picture = picture();
        assert!(picture.json()["mirror"].is_null());
        assert!(!picture.text().contains("mirror"));
        for (status, (term, primary)) in picture.answers.iter_mut().flatten().zip([(2, false), (1, true)]) {
            status.mirror = Some(MirrorRole { term, primary, ..MirrorRole::default() });
        }
        assert_eq!(picture.json()["mirror"], json!({ "primary": false, "timeline": 0 }));
        assert!(picture.text().contains("secondary of a mirror"), "{}", picture.text());
    }

    #[test]
    fn status_fails_if_no_node_responds() {
        let mut picture = picture();
        assert!(picture.nobody().is_none());
        for answer in &mut picture.answers {
            *answer = Err(Failure::new(Exit::Unavailable, "UNAVAILABLE", "refused"));
        }
        assert_eq!(picture.nobody().unwrap().exit(), Exit::Unavailable);
    }
}
