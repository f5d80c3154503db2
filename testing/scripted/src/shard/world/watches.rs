//! The commands of watchers, and those for the followers that watchers may ask (P11).

use kvstore::command::ShardId;
use kvstore::entry::GroupCommand;
use kvstore::query::{Answer, Query, ShardChanges, WatchedKeys};
use paxos::ids::{GroupId, Slot};
use paxos::rsm::state_machine::StateMachine;
use shardmaster::ids::GroupRef;

use super::World;
use crate::shard::follower::Follower;
use crate::shard::text;
use crate::shard::trace::Fact;
use crate::violation::Violation;

const NO_FOLLOWER: &str = "the group has no follower";

impl World {
    /// Lets a group record the changes of a shard.
    pub(in crate::shard) fn watch(&mut self, shard: ShardId, at: Option<GroupId>) -> Result<(), String> {
        let at = self.asked(shard, at)?;
        let end = self.groups.get(&at).map_or(Slot(0), |group| group.end);
        let words = format!("watch {shard}");
        let text = format!("{} {end} <- {words}", text::group(at));
        self.note(Fact::Ordered(words).line(text));
        self.log(at, GroupCommand::Watch { shards: vec![shard], previous: false });
        self.check();
        Ok(())
    }

    /// Reads the changes of a shard after a version. They must have the next versions (P11).
    pub(in crate::shard) fn changes(
        &mut self,
        shard: ShardId,
        after: u64,
        at: Option<GroupId>,
        of_follower: bool,
    ) -> Result<(), String> {
        let at = self.asked(shard, at)?;
        let Some(group) = self.groups.get(&at) else { return Ok(()) };
        let shards = vec![(shard, Some(after))];
        let keys = WatchedKeys::Prefix(Vec::new());
        let query = Query::Changes { shards, keys, previous: false, keys_only: None };
        let (store, name) = if of_follower {
            (group.follower.as_ref().ok_or(NO_FOLLOWER)?.store(), text::group(at) + " follower")
        } else {
            (&group.store, text::group(at))
        };
        let Answer::Changes(shard_changes) = store.query(&query) else { return Err("no answer".to_string()) };
        for (_, shard_changes) in shard_changes {
            if let ShardChanges::Changes { through, changes, .. } = &shard_changes
                && !changes.iter().map(|change| change.version).eq(after.saturating_add(1)..=*through)
            {
                let missed = (after.saturating_add(1)..=*through)
                    .find(|it| changes.iter().all(|change| change.version != *it));
                let write = missed.and_then(|version| self.checker.write_of(shard, version));
                let text = format!(
                    "A client that watches {shard} asked for all changes after version {after}. The answer skips {} \
                     without a warning, so the client never learns of it.",
                    if write.is_some() { "this write" } else { "a change" }
                );
                self.record_verdict(Err(Violation::new("P11", text)
                    .at(text::group(at), "skips a change for a watcher")
                    .after(write)));
            }
            self.note(format!("{name} {shard} after v{after}: {}", text::shard_changes(&shard_changes)));
        }
        Ok(())
    }

    /// Reads the first page of a shard, as a watcher does that has to begin again.
    pub(in crate::shard) fn state(&mut self, shard: ShardId, at: Option<GroupId>) -> Result<(), String> {
        let at = self.asked(shard, at)?;
        let query = Query::State { shard, keys: WatchedKeys::Prefix(Vec::new()), after: None };
        let answer = self.groups.get(&at).map(|group| group.store.query(&query));
        let Some(Answer::State { revision, pairs, .. }) = answer else { return Err("no answer".to_string()) };
        let pairs =
            pairs.iter().map(|pair| format!("{}={}", text::name(&pair.key), text::lossy(&pair.value)));
        self.note(format!(
            "{} {shard} at v{revision}: [{}]",
            text::group(at),
            pairs.collect::<Vec<_>>().join(" ")
        ));
        Ok(())
    }

    /// Drops the oldest change of a shard, as a group does whose changelogs are full.
    pub(in crate::shard) fn trim(&mut self, shard: ShardId, at: Option<GroupId>) -> Result<(), String> {
        let at = self.asked(shard, at)?;
        let group = self.groups.get_mut(&at).filter(|group| group.follower.is_none());
        group.ok_or("this isn't in the log, so a follower would miss it")?.store.forget_changes(shard, 1);
        self.check();
        Ok(())
    }

    /// Starts a follower from a snapshot of the present state.
    pub(in crate::shard) fn start_follower(&mut self, at: GroupRef) {
        let Some(group) = self.groups.get_mut(&at) else { return };
        let started = Follower::new(&group.store, group.end).map(|follower| group.follower = Some(follower));
        let verdict = started.ok_or_else(|| self.checker.incomplete_snapshot(at, &group.store));
        self.record_verdict(verdict);
    }

    /// Lets the follower of a group take a step, which may violate a property.
    pub(in crate::shard) fn step_follower(
        &mut self,
        at: GroupRef,
        step: impl FnOnce(&mut Follower) -> Result<(), Violation>,
    ) -> Result<(), String> {
        let follower =
            self.groups.get_mut(&at).and_then(|group| group.follower.as_mut()).ok_or(NO_FOLLOWER)?;
        let verdict = step(follower);
        let end = follower.applied_end();
        self.note(format!("{} follower applied_end={end}", text::group(at)));
        self.record_verdict(verdict.map_err(|it| it.at(text::group(at), "its replicas differ")));
        Ok(())
    }
}
