//! Decides the next step towards a goal, from the states of the shards alone.
//!
//! The states must come from replies under the caller's ballot. No other process can then change them, except that a
//! pause may end and a shard may be deposed. Both raise the shard's version, which every change of a role names.

use kvstore::backup::revision_after_failover;
use kvstore::cluster_snapshot::ClusterSnapshotId;
use kvstore::command::ShardId;
use kvstore::mirror::{Action, Era, MirrorState, Pair, Role, RoleChange, ShardReport, Side};
use paxos::mutants::{self, Mutant};

use crate::error::{Error, Refusal};
use crate::lost::has_unmirrored_changes;

/// Length of a pause once some shard is demoted, in ms. The cluster is then down until the switchover is complete.
const LAST_PAUSE_MS: u64 = 600_000;

/// The state that a command wants to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Goal {
    /// One primary that serves, and one secondary.
    Settle,
    /// The same, and pairs the clusters if necessary.
    Start,
    /// The same, even if one cluster is deposed.
    Rejoin,
    /// This side is primary, and nothing is lost. The other side may pause for this long, in ms.
    Switchover(Side, u64),
    /// This side is primary, whatever is lost.
    Failover(Side),
    /// The primary is unpaired.
    Remove,
}

/// The next thing to do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Send these actions, and update the view with the replies.
    Send(Side, Vec<(ShardId, Action)>),
    /// Stage a round from this side, and update the view with the snapshot and the replies.
    Round(Side),
    /// Save the lost writes of this side, and set [`View::is_saved`].
    SaveLost(Side),
    /// The goal is reached, and this side serves.
    Done(Side),
}

/// A process's knowledge of the two clusters. The arrays are indexed by [`Side`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct View {
    /// The ids of the clusters that answer.
    pub ids: [Option<u128>; 2],
    /// The shards in ascending order. For [`View::next_step`], a cluster has all of them or none.
    pub shards: [Vec<ShardReport>; 2],
    /// Whether the lost writes were saved under this ballot.
    pub is_saved: bool,
}

impl View {
    /// The next step. Only a failover and a removal can do with one cluster. `now_s` is the time since 1970.
    ///
    /// # Errors
    /// [`Error::Refused`], or [`Error::Outdated`] if another process has claimed shards.
    pub fn next_step(&self, goal: Goal, now_s: u64) -> Result<Step, Error> {
        self.check_pair(goal)?;
        match goal {
            Goal::Remove => return Ok(self.remove()?),
            Goal::Failover(to) => return Ok(self.fail_over(to, now_s)?),
            Goal::Start if let Some(step) = self.pair()? => return Ok(step),
            _ if self.all().any(|state| state.role == Role::Unpaired) => {
                return Err(Refusal::NotPaired.into());
            }
            Goal::Switchover(..) if !self.has_copy() => return Err(Refusal::NoCopy.into()),
            _ => {}
        }
        if let Some(step) = Side::BOTH.into_iter().find_map(|side| self.install(side)) {
            return Ok(step);
        }
        let Some(primary) = self.primary() else { return self.finish_switchover(now_s) };
        if let Some(step) = self.promote(primary, self.era(), now_s) {
            return Ok(step);
        }
        if let Some(step) = self.rejoin(primary.other(), goal)? {
            return Ok(step);
        }
        Ok(match goal {
            Goal::Switchover(to, pause_ms) if to != primary => {
                self.hand_over(primary, self.era().next(), pause_ms, now_s)
            }
            _ => self.resume(primary),
        })
    }

    /// The shards of one side.
    pub fn of(&self, side: Side) -> &[ShardReport] {
        &self.shards[side as usize]
    }

    /// Takes newer reports about shards.
    pub fn update(&mut self, side: Side, reports: impl IntoIterator<Item = ShardReport>) {
        for report in reports {
            if let Some(known) = self.shards[side as usize].get_mut(usize::from(report.shard.0)) {
                *known = report;
            }
        }
    }

    /// The side that serves in the newest era. There is none between the first demotion and the first promotion.
    pub fn primary(&self) -> Option<Side> {
        let era = self.era();
        Side::BOTH.into_iter().find(|side| self.serves(*side, era))
    }

    /// The id of the peer, for commands to this side.
    pub fn peer_of(&self, side: Side) -> u128 {
        self.paired(side).map(|state| state.pair.peer).or(self.ids[side.other() as usize]).unwrap_or(0)
    }

    /// The snapshot of this side that the other side probably equals.
    pub fn base(&self, from: Side) -> Option<ClusterSnapshotId> {
        let installed = self.states(from.other()).next().filter(|state| state.is_copy);
        Some(installed.or(self.states(from).next())?.round?.cluster_snapshot)
    }

    /// Whether the target has completed a round.
    pub fn has_copy(&self) -> bool {
        self.states(Side::Target).any(|state| state.round.is_some())
    }

    /// The wall-clock time before which a secondary has all writes, in ms since 1970.
    pub fn synced_ms(&self, side: Side) -> Option<u64> {
        let secondaries = self.states(side).filter(|state| state.role == Role::Secondary);
        secondaries.map(|state| state.synced_ms).max().filter(|ms| *ms > 0)
    }

    /// The cluster that a failover has left behind, if it may have writes that the other one lacks.
    pub fn with_lost_writes(&self) -> Option<Side> {
        Side::BOTH.into_iter().find(|side| {
            // If some shard has rejoined, the lost writes are saved.
            let has_rejoined =
                self.states(*side).any(|state| state.role == Role::Secondary && state.era == self.era());
            let has_lost = |(old, new): (&ShardReport, &ShardReport)| {
                old.state.data_timeline < new.state.era.timeline && !old.state.role.is_passive()
                    || old.state.role == Role::Deposed && has_unmirrored_changes(old, new)
            };
            self.ids[side.other() as usize] == Some(self.peer_of(*side))
                && self.paired(*side).is_some()
                && !has_rejoined
                && self.of(*side).iter().zip(self.of(side.other())).any(has_lost)
        })
    }

    /// Whether a failover has left this side behind, so that a switchover is refused until it has rejoined.
    pub fn must_rejoin(&self, side: Side) -> bool {
        let is_deposed =
            !self.of(side).is_empty() && self.states(side).all(|state| state.role == Role::Deposed);
        is_deposed || self.depose(side).is_some()
    }

    /// Deposes the shards that belong to an older timeline than the peer. This needs no claim, and not all shards.
    pub fn depose(&self, side: Side) -> Option<Step> {
        let own = self.ids[side as usize]?;
        let peer = self.ids[side.other() as usize]?;
        let era =
            self.states(side.other()).filter(|state| state.pair.peer == own).map(|state| state.era).max()?;
        // A deposed peer only repeats the era of a failover to this side, whose promoted shards may be missing here.
        let is_newest = self.serves(side.other(), era)
            && self.states(side).all(|state| state.era <= era)
            && !self.serves(side, era);
        self.send(side, |ShardReport { state, .. }| {
            let is_paired = state.role != Role::Unpaired && state.pair.peer == peer;
            (is_newest && is_paired && state.era.timeline < era.timeline).then_some(Action::Depose(era))
        })
    }

    /// Checks that the clusters belong together, as far as they answer.
    ///
    /// # Errors
    /// The reason why they don't.
    pub fn check_pair(&self, goal: Goal) -> Result<(), Refusal> {
        if self.ids[0].is_some() && self.ids[0] == self.ids[1] {
            return Err(Refusal::SameCluster);
        }
        for side in Side::BOTH {
            let other = side.other();
            let other_id = self.ids[side.other() as usize];
            // A lost cluster may have been replaced with a new one.
            let may_differ =
                [Goal::Failover(side), Goal::Remove].contains(&goal) && self.paired(other).is_none();
            for MirrorState { role, pair, .. } in self.states(side) {
                if *role == Role::Unpaired {
                    if Some(pair.peer) == other_id && goal != Goal::Remove && self.paired(other).is_some() {
                        return Err(Refusal::Removed(side));
                    }
                } else if other_id.is_some_and(|id| id != pair.peer) && !may_differ {
                    return Err(Refusal::AnotherPeer(side, pair.peer));
                } else if pair.side != side && !(goal == Goal::Remove && self.is_half_paired(side)) {
                    return Err(Refusal::Swapped(side));
                }
            }
        }
        Ok(())
    }

    /// Pairs the target first, so that the source stays untouched if the target gets a write at the last moment.
    fn pair(&self) -> Result<Option<Step>, Refusal> {
        let [source, target] = &self.shards;
        let has_data = |shard: &ShardReport| shard.contents.revision > 0;
        if target.iter().any(|shard| shard.state.role == Role::Unpaired && has_data(shard)) {
            return Err(if source.iter().any(has_data) {
                Refusal::TargetHasData
            } else {
                Refusal::SeemSwapped
            });
        }
        if source.len() != target.len() {
            return Err(Refusal::ShardCounts(source.len(), target.len()));
        }
        // A source that was in another pair keeps the id that its clients know.
        let earlier = self.states(Side::Source).find(|state| state.version > 0).map(|state| state.pair.id);
        let new = (earlier.or(self.ids[0]).unwrap_or(0), self.era().next());
        let (id, era) = self.paired(Side::Target).map_or(new, |state| (state.pair.id, state.era));
        Ok([Side::Target, Side::Source].into_iter().find_map(|side| {
            let pair = Pair { id, peer: self.peer_of(side), side };
            self.change(side, RoleChange::Pair(pair, era), |state| state.role == Role::Unpaired)
        }))
    }

    /// Installs a round that every shard has staged completely or installed already.
    fn install(&self, side: Side) -> Option<Step> {
        let staged = |shard: &ShardReport| Some(shard.staged?.round?.cluster_snapshot);
        let snapshot = Some(self.of(side).iter().find_map(staged)?);
        let has_round = |shard: &ShardReport| {
            staged(shard) == snapshot || shard.state.round.map(|round| round.cluster_snapshot) == snapshot
        };
        let step = self.send(side, |shard| {
            (staged(shard) == snapshot).then_some(Action::Install(shard.state.rounds + 1))
        });
        step.filter(|_| self.of(side).iter().all(has_round))
    }

    fn finish_switchover(&self, now_s: u64) -> Result<Step, Error> {
        let era = self.era();
        let is_next = |side: &Side| {
            self.states(*side).all(|state| state.role == Role::Secondary && state.era.next() == era)
        };
        let next = Side::BOTH.into_iter().find(is_next).ok_or(Error::Outdated)?;
        Ok(self.hand_over(next.other(), era, LAST_PAUSE_MS, now_s))
    }

    /// The steps of a switchover: pause, round, demote, promote.
    fn hand_over(&self, old: Side, era: Era, pause_ms: u64, now_s: u64) -> Step {
        if let Some(step) = self.change(old, RoleChange::Pause(pause_ms), |state| state.role == Role::Primary)
        {
            return step;
        }
        // If a paused shard has the version that it had in the last snapshot, it hasn't served since.
        let is_copied = |(own, copy): (&MirrorState, &MirrorState)| {
            own.role == Role::Secondary
                || copy.round.is_some_and(|round| round.primary_version == own.version)
        };
        if !self.states(old).zip(self.states(old.other())).all(is_copied) {
            return Step::Round(old);
        }
        let demote = RoleChange::Demote(self.synced_ms(old.other()).unwrap_or(0));
        let demote = self.change(old, demote, |state| state.role != Role::Secondary);
        let demote = demote.filter(|_| !mutants::is_on(Mutant::PromotedWhilePaused));
        demote.or_else(|| self.promote(old.other(), era, now_s)).unwrap_or(Step::Done(old.other()))
    }

    fn fail_over(&self, to: Side, now_s: u64) -> Result<Step, Refusal> {
        if self.states(to).any(|state| state.role == Role::Unpaired) {
            return Err(Refusal::NotPaired);
        }
        if let Some(step) = self.install(to).filter(|_| !mutants::is_on(Mutant::RoundNotFinished)) {
            return Ok(step);
        }
        if to == Side::Target && !self.has_copy() {
            return Err(Refusal::NoCopy);
        }
        let mut era = self.states(to).map(|state| state.era).max().unwrap_or_default();
        // Old data may have a shard that is deposed in its own cluster's era. Only a newer era can promote it.
        let is_stuck = self.states(to).any(|state| state.era == era && state.role == Role::Deposed);
        if !self.serves(to, era) || is_stuck {
            // The source has the even timelines, so opposite failovers can't choose the same one.
            let is_own = (era.timeline + 1) % 2 == to as u64 || mutants::is_on(Mutant::SameTimelines);
            era = Era { timeline: era.timeline + if is_own { 1 } else { 2 }, ..era.next() };
        }
        Ok(self.promote(to, era, now_s).unwrap_or_else(|| self.resume(to)))
    }

    fn promote(&self, side: Side, era: Era, now_s: u64) -> Option<Step> {
        self.send(side, |ShardReport { state, contents, .. }| {
            let revision =
                revision_after_failover(contents.revision, (state.data_timeline, era.timeline), now_s);
            let change = RoleChange::Promote(era, revision);
            (state.era < era).then_some(Action::Change(state.version, change))
        })
    }

    /// The steps after a failover: depose, save the lost writes, and make the cluster secondary.
    fn rejoin(&self, old: Side, goal: Goal) -> Result<Option<Step>, Refusal> {
        let depose = self.depose(old);
        // If some shard has rejoined, an earlier process has saved the lost writes.
        let is_due = match depose {
            Some(_) => goal == Goal::Rejoin && mutants::is_on(Mutant::ReportBeforeDepose),
            None => self.states(old).all(|state| state.role == Role::Deposed),
        };
        if is_due && !self.is_saved {
            return if goal == Goal::Rejoin {
                Ok(Some(Step::SaveLost(old)))
            } else {
                Err(Refusal::Deposed(old))
            };
        }
        Ok(depose.or_else(|| self.change(old, RoleChange::Rejoin, |state| state.role == Role::Deposed)))
    }

    fn remove(&self) -> Result<Step, Refusal> {
        let is_paired = |state: &MirrorState| state.role != Role::Unpaired;
        let undo = |side: Side| self.change(side, RoleChange::Unpair(self.ids[side as usize]?), is_paired);
        if let Some(step) = Side::BOTH.into_iter().filter(|side| self.is_half_paired(*side)).find_map(undo) {
            return Ok(step);
        }
        // The source may not have received the first pairing.
        let unpaired = || {
            Some(Side::Source)
                .filter(|side| self.ids[0] == Some(self.peer_of(side.other())) && !self.has_copy())
        };
        let is_whole = |side: &Side| {
            !self.of(*side).is_empty() && self.states(*side).all(|state| !state.role.is_passive())
        };
        let primary = self.primary().or_else(unpaired).filter(is_whole).ok_or(Refusal::NoPrimary)?;
        let unpair = |state: &MirrorState| self.change(primary, RoleChange::Unpair(state.pair.id), is_paired);
        Ok(self.paired(primary).and_then(unpair).unwrap_or(Step::Done(primary)))
    }

    /// Whether some shards have become secondary, while another one got a write first. Unpaired shards can't be claimed,
    /// so only that write proves that no other process completes the pairing.
    fn is_half_paired(&self, side: Side) -> bool {
        self.of(side).iter().any(|shard| shard.state.role == Role::Unpaired && shard.contents.revision > 0)
            && self.states(side).any(|state| state.role == Role::Secondary && state.round.is_none())
    }

    fn resume(&self, primary: Side) -> Step {
        self.change(primary, RoleChange::Resume, |state| matches!(state.role, Role::Paused(_)))
            .unwrap_or(Step::Done(primary))
    }

    fn change(&self, side: Side, change: RoleChange, is_due: impl Fn(&MirrorState) -> bool) -> Option<Step> {
        self.send(side, |ShardReport { state, .. }| {
            is_due(state).then_some(Action::Change(state.version, change))
        })
    }

    fn send(&self, side: Side, action: impl Fn(&ShardReport) -> Option<Action>) -> Option<Step> {
        let actions: Vec<_> =
            self.of(side).iter().filter_map(|shard| Some((shard.shard, action(shard)?))).collect();
        (!actions.is_empty()).then_some(Step::Send(side, actions))
    }

    fn serves(&self, side: Side, era: Era) -> bool {
        self.states(side).any(|state| state.era == era && !state.role.is_passive())
    }

    fn era(&self) -> Era {
        self.all().map(|state| state.era).max().unwrap_or_default()
    }

    fn paired(&self, side: Side) -> Option<&MirrorState> {
        self.states(side).find(|state| state.role != Role::Unpaired)
    }

    fn states(&self, side: Side) -> impl Iterator<Item = &MirrorState> {
        self.of(side).iter().map(|shard| &shard.state)
    }

    /// The states of all known shards.
    pub fn all(&self) -> impl Iterator<Item = &MirrorState> {
        self.shards.iter().flatten().map(|shard| &shard.state)
    }
}

#[cfg(test)]
mod tests {
    use kvstore::mirror::Contents;

    use super::*;

    /// The eras before and after a failover to the source.
    const OLD: Era = Era { timeline: 0, term: 2 };
    const NEW: Era = Era { timeline: 2, term: 3 };

    /// A view with the role and the era of each shard that has answered.
    fn view(source: &[(Role, Era)], target: &[(Role, Era)]) -> View {
        let mut view = View { ids: [Some(0), Some(1)], ..View::default() };
        let contents = Contents { revision: 0, hash: 0, shard_ms: 0, changelog: None };
        for (side, shards) in [(Side::Source, source), (Side::Target, target)] {
            let pair = Pair { id: 0, peer: side.other() as u128, side };
            for (shard, &(role, era)) in (0..).map(ShardId).zip(shards) {
                let state = MirrorState { pair, role, era, ..MirrorState::default() };
                let report = ShardReport { shard, state, staged: None, contents, keys: 0, sessions: 0 };
                view.shards[side as usize].push(report);
            }
        }
        view
    }

    #[test]
    fn p15_an_unfinished_failover_doesnt_depose_its_own_cluster() {
        // The source's second shard is promoted, but doesn't answer.
        let partial = view(&[(Role::Secondary, OLD)], &[(Role::Deposed, NEW); 2]);
        assert_eq!(partial.depose(Side::Source), None);

        let partial = view(&[(Role::Primary, NEW)], &[(Role::Primary, OLD)]);
        let depose = Step::Send(Side::Target, vec![(ShardId(0), Action::Depose(NEW))]);
        assert_eq!(partial.depose(Side::Target), Some(depose));
    }

    #[test]
    fn a_failover_promotes_a_shard_that_was_deposed_in_the_era_of_its_cluster() {
        let stuck = view(&[(Role::Deposed, NEW), (Role::Primary, NEW)], &[]);
        let promote = stuck.promote(Side::Source, Era { timeline: 4, term: 4 }, 0).unwrap();
        assert_eq!(stuck.next_step(Goal::Failover(Side::Source), 0).unwrap(), promote);
    }
}
