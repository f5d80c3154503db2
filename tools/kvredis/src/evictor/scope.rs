//! Finds out which keys count toward a limit, and how much room the limit has.
//!
//! A key is in a scope only after a positive answer of the cluster. An error makes no scope, and so evicts nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use client::{GroupId, NodeId, Routing};
use futures_util::future::join_all;
use redis_layout::keys::{Id, page_key};
use tokio::time::{Instant, timeout};
use wire::v1;

use crate::abort::Abort;
use crate::gateway::ClusterMemory;
use crate::glob;
use crate::health::{memory_of, usage_of_nodes};
use crate::limits::DATABASES;
use crate::logins::{Logins, REFUSED_PAUSE};
use crate::pressure::{Limit, Need, Shortage};
use crate::user::User;
use crate::volume::Volume;

/// Time to live of a probe that a tenant has accepted.
const PROBE_TTL: Duration = Duration::from_millis(1);
/// Maximum time for which writes wait for the reports of the nodes.
const REPORTS_WAIT: Duration = Duration::from_millis(500);
/// A node keeps at most this fraction (1/n) of its limit for small changes.
const RESERVE_PART: u64 = 64;

/// The keys that may match `--evict`, and that count toward a limit.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Scope {
    /// In ascending order. None begins with another.
    pub(super) prefixes: Vec<Vec<u8>>,
    /// `None` stands for all groups.
    pub(super) groups: Option<BTreeSet<GroupId>>,
}

/// A limit, and the data that counts toward it.
#[derive(Clone, Copy)]
pub(super) struct Fill {
    max: Volume,
    used: Volume,
}

impl Fill {
    /// Whether a write with this growth fits after `freed` is deleted. A unit in which it doesn't grow doesn't matter.
    pub(super) fn admits(self, growth: Volume, freed: Volume) -> bool {
        growth.minus(self.max.minus(self.used.minus(freed))) == Volume::default()
    }

    /// Whether a write with this growth would fit if there were no other data.
    pub(super) fn could_hold(self, growth: Volume) -> bool {
        self.admits(growth, self.used)
    }

    /// Whether the data is below the limit in both units.
    pub(super) fn is_below(self) -> bool {
        !self.used.reaches(self.max)
    }

    fn of_node(memory: ClusterMemory) -> Fill {
        let max = memory.limit - memory.limit / RESERVE_PART;
        Fill { max: volume(u64::MAX, max), used: volume(0, memory.used) }
    }
}

/// Asks the cluster about tenants.
#[derive(Default)]
pub(super) struct Tenants {
    /// The last time that the credentials weren't allowed to list them.
    refused_at: Option<Instant>,
}

impl Tenants {
    /// The fill is unknown unless the user may monitor the cluster.
    pub(super) async fn find(&mut self, user: &User, name: &str) -> Result<(Scope, Option<Fill>), Abort> {
        if self.refused_at.is_none_or(|at| at.elapsed() > REFUSED_PAUSE) {
            match user.read(user.client.shardmaster().tenants(true)).await {
                Err(Abort::Refused(_)) => self.refused_at = Some(Instant::now()),
                table => return look_up(user, name, &table?),
            }
        }
        if user.gateway.health.lock().problem.is_some() {
            return Err(stays_full());
        }
        Ok((Scope { prefixes: probe(user, name).await?, groups: None }, None))
    }
}

fn look_up(user: &User, name: &str, table: &v1::TenantsResponse) -> Result<(Scope, Option<Fill>), Abort> {
    let Some(tenant) = table.tenants.iter().find(|tenant| tenant.name == name) else {
        return Ok((Scope::default(), None));
    };
    let storage = table.storage.iter().find(|storage| storage.tenant == name).ok_or_else(stays_full)?;
    let narrow = |prefix: Vec<u8>| {
        if prefix.starts_with(&tenant.prefix) {
            return Some(prefix);
        }
        tenant.prefix.starts_with(&prefix).then(|| tenant.prefix.to_vec())
    };
    let prefixes = evictable_prefixes(user).into_iter().filter_map(narrow).collect();
    let max = volume(tenant.max_keys.unwrap_or(u64::MAX), tenant.max_bytes.unwrap_or(u64::MAX));
    Ok((Scope { prefixes, groups: None }, Some(Fill { max, used: volume(storage.keys, storage.bytes) })))
}

/// Returns the prefixes under which this tenant refuses a new key. Usually, it has the whole root.
async fn probe(user: &User, name: &str) -> Result<Vec<Vec<u8>>, Abort> {
    let prefixes = evictable_prefixes(user);
    if refuses(user, name, format!("{}/", user.root).as_bytes()).await? {
        return Ok(prefixes);
    }
    let answers = join_all(prefixes.iter().map(|prefix| refuses(user, name, prefix))).await;
    let answers = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(prefixes
        .into_iter()
        .zip(answers)
        .filter_map(|(prefix, is_inside)| is_inside.then_some(prefix))
        .collect())
}

/// The probe has the key of a page that no collection has, so no command sees it. It assumes that no tenant's prefix
/// contains the reserved bytes: the probe is then in a tenant only if all keys with the prefix are.
async fn refuses(user: &User, name: &str, prefix: &[u8]) -> Result<bool, Abort> {
    let key = page_key(prefix, Id::LAST, rand::random::<u32>().into());
    let Err(error) = user.client.put_for(&key, b"", PROBE_TTL).await else { return Ok(false) };
    match Shortage::of(&error) {
        Some(shortage) => Ok(matches!(shortage.limit, Limit::Tenant(full) if full == name)),
        None => Err(user.on_error(error)),
    }
}

fn stays_full() -> Abort {
    Abort::TryAgain("a tenant gets no room while a group doesn't answer".to_owned())
}

/// The groups that share a full node with the refused writes. Without the reports of all their nodes, any of these may be
/// full. Then only the written groups count, and those that run on all these nodes.
pub(super) async fn of_memory(logins: &Logins, user: &User, needs: &[Need]) -> Scope {
    let routing = user.client.routing().await;
    let nodes = nodes_of(&routing, needs);
    let on_all_nodes = |group: &client::Group| nodes.iter().all(|node| has_member(group, *node));
    let prefixes = evictable_prefixes(user);
    if !nodes.is_empty() && routing.groups.iter().all(on_all_nodes) {
        return Scope { prefixes, groups: None };
    }
    let full_node = fullest(logins, user, &nodes).await;
    let groups = routing.groups.iter().filter(|group| match full_node {
        Some((node, _)) => has_member(group, node),
        None => {
            needs.iter().any(|need| need.groups.contains(&group.id))
                || (!nodes.is_empty() && on_all_nodes(group))
        }
    });
    Scope { prefixes, groups: Some(groups.map(|group| group.id).collect()) }
}

/// That of the fullest node of the refused writes. It is unknown unless the gateway may monitor the cluster.
pub(super) async fn fill_of_memory(logins: &Logins, user: &User, needs: &[Need]) -> Option<Fill> {
    let nodes = nodes_of(&user.client.routing().await, needs);
    fullest(logins, user, &nodes).await.map(|(_, memory)| Fill::of_node(memory))
}

async fn fullest(logins: &Logins, user: &User, nodes: &BTreeSet<NodeId>) -> Option<(NodeId, ClusterMemory)> {
    let reports = timeout(REPORTS_WAIT, usage_of_nodes(logins, user)).await.ok()?;
    let memories = reports.iter().filter_map(|report| Some((NodeId(report.node), memory_of(report)?)));
    let memories = Vec::from_iter(memories.filter(|(node, _)| nodes.contains(node)));
    // The full node may be the one without a report. A node without a limit reports, but has no memory here.
    let has_all = nodes.iter().all(|node| reports.iter().any(|report| report.node == node.0));
    memories.into_iter().min_by_key(|(_, memory)| memory.room()).filter(|_| has_all)
}

fn nodes_of(routing: &Routing, needs: &[Need]) -> BTreeSet<NodeId> {
    let is_written = |id: &GroupId| needs.iter().any(|need| need.groups.contains(id));
    let groups = routing.groups.iter().filter(|group| is_written(&group.id));
    groups.flat_map(|group| &group.members).map(|member| member.node).collect()
}

fn has_member(group: &client::Group, node: NodeId) -> bool {
    group.members.iter().any(|member| member.node == node)
}

/// The beginnings of all keys of the root that may match `--evict`.
fn evictable_prefixes(user: &User) -> Vec<Vec<u8>> {
    let mut prefixes = Vec::new();
    for pattern in &user.gateway.evictable {
        let prefix = glob::literal_prefix(pattern.as_bytes());
        prefixes.extend((0..DATABASES).map(|database| user.key(database, prefix)));
    }
    prefixes.sort_unstable();
    prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
    prefixes
}

fn volume(keys: u64, bytes: u64) -> Volume {
    Volume { keys: keys.try_into().unwrap_or(usize::MAX), bytes: bytes.try_into().unwrap_or(usize::MAX) }
}
