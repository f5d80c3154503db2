//! Takes a cluster snapshot with the shipped coordinator, one message at a time, and keeps back the replies
//! of closed groups (P14).

use std::collections::BTreeMap;

use kvstore::cluster_snapshot::{Action, ClusterSnapshotCommand, ClusterSnapshotId, Coordinator, Entry};
use kvstore::command::{Reply, Request, ShardId};
use kvstore::entry::{GroupCommand, GroupRequest};
use kvstore::query::{Answer, Query, WatchedKeys};
use kvstore::store::Store;
use paxos::ids::{LogTime, Sequence};
use paxos::rsm::concerns::Replies;
use paxos::rsm::state_machine::{RequestId, StateMachine};
use shardmaster::ids::GroupRef;

use super::{AGENT, Group, World};
use crate::shard::cluster_snapshot::KeptClusterSnapshot;
use crate::shard::follower::Follower;
use crate::shard::moments::Values;
use crate::shard::trace::{Fact, Line};
use crate::shard::{language, text};
use crate::violation::Violation;

/// Maximum time for which a group stays closed, in ms.
const HOLD_MS: u64 = 300;
const NOT_BEGUN: &str = "no cut has begun";

/// An attempt to take a cluster snapshot.
pub(super) struct SnapshotAttempt {
    id: ClusterSnapshotId,
    coordinator: Coordinator,
    /// The groups that take part, each with the command that closes it.
    closes: BTreeMap<GroupRef, ClusterSnapshotCommand>,
}

impl World {
    pub(in crate::shard) fn begin_cluster_snapshot(&mut self) -> Result<(), String> {
        let id = ClusterSnapshotId(self.cluster_snapshot.as_ref().map_or(1, |last| last.id.0 + 1));
        let count = |at: GroupRef| match self
            .groups
            .get(&at)
            .map(|group| group.store.query(&Query::ClusterSnapshotCount))
        {
            Some(Answer::ClusterSnapshotCount(count)) => Ok((at, count)),
            _ => Err(format!("{at} doesn't answer")),
        };
        let groups = Coordinator::participants(self.master.groups()).into_iter().map(count);
        let coordinator = Coordinator::new(id, groups.collect::<Result<_, _>>()?, HOLD_MS, false);
        let Action::Send(closes) = coordinator.action() else {
            return Err("there are no groups".to_string());
        };
        self.note(format!("cut {} of {}", id.0, names(closes.iter().map(|(at, _)| *at))));
        self.cluster_snapshot =
            Some(SnapshotAttempt { id, coordinator, closes: closes.into_iter().collect() });
        self.checker.begin_cluster_snapshot();
        Ok(())
    }

    /// Delivers the coordinator's next command for a group.
    pub(in crate::shard) fn send_snapshot_command(&mut self, at: GroupRef) -> Result<(), String> {
        let next = match self.cluster_snapshot.as_ref().ok_or(NOT_BEGUN)?.coordinator.action() {
            Action::Send(commands) => commands.into_iter().find(|(to, _)| *to == at),
            Action::ReadGroups | Action::Done | Action::Failed(_) => None,
        };
        self.log_snapshot_command(at, next.ok_or("the coordinator has no command for this group")?.1)
    }

    pub(in crate::shard) fn repeat_close(&mut self, at: GroupRef) -> Result<(), String> {
        let close = *self
            .cluster_snapshot
            .as_ref()
            .ok_or(NOT_BEGUN)?
            .closes
            .get(&at)
            .ok_or("the group doesn't take part")?;
        self.log_snapshot_command(at, close)
    }

    /// The coordinator asks the shardmaster for the groups a second time.
    pub(in crate::shard) fn read_groups_again(&mut self) -> Result<(), String> {
        let groups = Coordinator::participants(self.master.groups());
        self.cluster_snapshot.as_mut().ok_or(NOT_BEGUN)?.coordinator.on_groups(&groups);
        self.note(format!("m names {}", names(groups.into_iter())));
        Ok(())
    }

    /// Runs the coordinator to its end. Then the cluster snapshot is read and checked, or released.
    pub(in crate::shard) fn finish_cluster_snapshot(&mut self) -> Result<(), String> {
        // Close the groups, list them again, open them, and read.
        for _ in 0..4 {
            let SnapshotAttempt { id, coordinator, closes } =
                self.cluster_snapshot.as_ref().ok_or(NOT_BEGUN)?;
            match coordinator.action() {
                Action::Send(commands) => commands
                    .into_iter()
                    .try_for_each(|(at, command)| self.log_snapshot_command(at, command))?,
                Action::ReadGroups => self.read_groups_again()?,
                Action::Done => {
                    self.read_cluster_snapshot();
                    return Ok(());
                }
                Action::Failed(failure) => {
                    let release = ClusterSnapshotCommand::Release(*id);
                    let closes = closes.clone();
                    self.note(format!("the cut doesn't count: {failure}"));
                    return closes.into_keys().try_for_each(|at| self.log_snapshot_command(at, release));
                }
            }
        }
        self.record_verdict(Err(Violation::new(
            "P10",
            "The snapshot never ends, so a backup waits forever.",
        )));
        Ok(())
    }

    /// Restores the cluster snapshot into a new cluster of one group.
    pub(in crate::shard) fn restore_cluster_snapshot(&mut self) -> Result<(), String> {
        let restored = self.restored(&self.kept_cluster_snapshot()?);
        let verdict = restored.map(|lines| self.note_all(lines));
        self.record_verdict(verdict);
        Ok(())
    }

    /// Whether a group is closed and keeps this reply back. Another group that asked will ask again.
    pub(super) fn withholds(&mut self, at: GroupRef, reply: &Reply) -> bool {
        let withholds = self.groups.get(&at).is_some_and(|group| group.store.withholds(reply));
        self.note_all(withholds.then(|| "  closed: the reply is withheld".to_string()));
        withholds
    }

    /// Keeps the reply to a client for later, if the group is closed. Returns whether it did.
    pub(super) fn withhold(
        &mut self,
        at: GroupRef,
        request: &Request,
        reply: &Reply,
        has_just_asked: bool,
    ) -> bool {
        let id = id_of(request);
        if !(has_just_asked || self.clients.waits(at, id)) || !self.withholds(at, reply) {
            return false;
        }
        self.clients.wait(at, id);
        self.groups.entry(at).and_modify(|group| group.withheld.push((request.clone(), reply.clone())));
        true
    }

    /// Sends the replies that a group no longer keeps back.
    pub(super) fn send_withheld(&mut self, at: GroupRef) {
        let Some(Group { store, withheld, .. }) = self.groups.get_mut(&at) else { return };
        let free: Vec<_> = withheld.extract_if(.., |(_, reply)| !store.withholds(reply)).collect();
        let log_time = store.log_time();
        for (request, reply) in free {
            if self.clients.stop_waiting(at, id_of(&request)) {
                let words = format!("{} {}", request.sequence, language::reply(&reply));
                self.send_reply(&request, &reply, &words, log_time);
            }
        }
    }

    fn log_snapshot_command(&mut self, at: GroupRef, command: ClusterSnapshotCommand) -> Result<(), String> {
        let end = self.groups.get(&at).filter(|group| group.up).ok_or_else(|| format!("{at} is down"))?.end;
        let Some(Reply::ClusterSnapshot(reply)) = self.log(at, GroupCommand::ClusterSnapshot(command)) else {
            return Err("no answer".to_string());
        };
        let name = text::variant(&command);
        let text = format!("{} {end} <- {name}: {reply:?}", text::group(at));
        self.note(Line { text, facts: vec![Fact::Ordered(name), Fact::Snapshot(command)] });
        self.cluster_snapshot.as_mut().ok_or(NOT_BEGUN)?.coordinator.on_reply(at, reply);
        self.act(at);
        self.check();
        Ok(())
    }

    /// Finds a replica of each group that has the cluster snapshot. One that began from a later state
    /// doesn't.
    fn kept_cluster_snapshot(&self) -> Result<KeptClusterSnapshot<'_>, String> {
        let done =
            self.cluster_snapshot.as_ref().filter(|snapshot| snapshot.coordinator.action() == Action::Done);
        let SnapshotAttempt { id, closes, .. } = done.ok_or("no cut is complete")?;
        let mut stores = BTreeMap::new();
        for (at, group) in self.groups.iter().filter(|(at, _)| closes.contains_key(at)) {
            let mut replicas = [&group.store].into_iter().chain(group.follower.as_ref().map(Follower::store));
            let found = replicas.find(|store| store.cluster_snapshot_state(*id).is_some());
            stores
                .insert(*at, found.ok_or_else(|| format!("no replica of {} has the cut", text::group(*at)))?);
        }
        Ok(KeptClusterSnapshot { id: *id, shards: self.master.shard_count(), stores })
    }

    fn read_cluster_snapshot(&mut self) {
        let entries = match self.kept_cluster_snapshot().map(|snapshot| snapshot.entries()) {
            Ok(Ok(entries)) => entries,
            Ok(Err(text)) => return self.record_verdict(Err(inconsistent(text))),
            Err(gone) => return self.note(gone),
        };
        let shown: Vec<_> =
            entries.iter().map(|entry| self.pair(&entry.key, &entry.value, entry.version)).collect();
        let line = format!("the cut has [{}]", shown.join(", "));
        let values = values(entries);
        if self.checker.is_moment(&values) {
            self.note(line);
        } else {
            self.record_verdict(Err(self.checker.no_moment(&values)));
        }
    }

    /// The shards of a restored cluster, as lines. It must have the keys of the cluster snapshot (P14), and
    /// go on above all versions of this cluster (P13).
    fn restored(&self, snapshot: &KeptClusterSnapshot<'_>) -> Result<Vec<String>, Violation> {
        let shards: Vec<ShardId> = (0..snapshot.shards).map(ShardId).collect();
        let store = Store::awaiting_backup(self.limits.clone(), snapshot.shards, &shards);
        let mut group = Group { store, ..Group::new(self.rules, &self.limits, snapshot.shards, &[]) };
        let commands = snapshot.restore_commands(self.clock_ms / 1000).map_err(inconsistent)?;
        for command in commands.into_iter().map(GroupCommand::Restore) {
            let entry = GroupRequest { client: AGENT, sequence: Sequence(group.end.0), command }.encode();
            let batch = group.batch_of(&[entry], LogTime(0), 0);
            group.apply(batch);
        }
        let mut lines = Vec::new();
        let mut found = Values::new();
        let used = self.checker.revision();
        for shard in shards {
            let query = Query::State { shard, keys: WatchedKeys::Prefix(Vec::new()), after: None };
            let Answer::State { revision, pairs, .. } = group.store.query(&query) else {
                return Err(inconsistent(format!("The restored cluster doesn't serve {shard}.")));
            };
            if revision <= used {
                let text = format!(
                    "A backup is restored, and {shard} continues from version {revision}. The old cluster has reached \
                     {used}, so versions can repeat. A lock's version is the token with which its holder proves its right, so two \
                     clients could have the same proof."
                );
                let owner = self.master.owner(shard).map(|it| text::group(it.group)).unwrap_or_default();
                return Err(Violation::new("P13", text)
                    .at(owner, format!("is restored at version {revision}"))
                    .after(self.checker.write_of(shard, used)));
            }
            let shown: Vec<_> =
                pairs.iter().map(|pair| self.pair(&pair.key, &pair.value, pair.version)).collect();
            lines.push(format!("restored {shard} at v{revision}: [{}]", shown.join(", ")));
            found.extend(pairs.into_iter().map(|pair| (pair.key, pair.value)));
        }
        if found == values(snapshot.entries().map_err(inconsistent)?) {
            Ok(lines)
        } else {
            Err(inconsistent("The restored cluster has other keys than the snapshot.".to_string()))
        }
    }

    /// `0/a=x v3`.
    fn pair(&self, key: &[u8], value: &[u8], version: u64) -> String {
        format!("{}={} v{version}", text::full_key(key, self.master.shard_count()), text::lossy(value))
    }
}

fn inconsistent(text: String) -> Violation {
    Violation::new("P14", text)
}

fn id_of(request: &Request) -> RequestId {
    RequestId { client: request.client, sequence: request.sequence }
}

fn values(entries: Vec<Entry>) -> Values {
    entries.into_iter().map(|entry| (entry.key, entry.value)).collect()
}

fn names(groups: impl Iterator<Item = GroupRef>) -> String {
    groups.map(text::group).collect::<Vec<_>>().join(", ")
}
