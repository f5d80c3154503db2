//! A process of `kvmirror` under one ballot. The shipped planner makes its decisions.

use kvmirror::lost;
use kvmirror::plan::{Goal, Step, View};
use kvmirror::round::Transfer;
use kvstore::cluster_snapshot::ClusterSnapshotId;
use kvstore::command::ShardId;
use kvstore::mirror::{Action, MirrorCommand, MirrorReply, Side};
use paxos::ids::LogTime;
use paxos::mutants::{self, Mutant};

use super::clusters::{Closed, Clusters, Collector, at_once};
use crate::hashed::{Hashed, Shared};
use crate::steps::Checked;

/// A command for one shard of a cluster.
pub(super) type Command = Shared<(Side, MirrorCommand)>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Process {
    pub(super) goal: Goal,
    ballot: u64,
    view: View,
    log_time: LogTime,
    /// The commands without a reply. Only the first one for each shard is sent.
    pub(super) pending: Vec<Command>,
    /// The step that reads the clusters next.
    pub(super) reads: Option<Step>,
    snapshots: u8,
    /// The primary, once the goal is reached.
    pub(super) reached: Option<Side>,
}

/// The cluster and the shard of a command.
pub(super) fn destination(command: &(Side, MirrorCommand)) -> (Side, ShardId) {
    (command.0, command.1.actions[0].0)
}

impl Process {
    /// A process that claims the shards. The replies replace all reports in `view`.
    pub(super) fn new(goal: Goal, ballot: u64, mut view: View) -> Process {
        if let Goal::Failover(to) = goal {
            view.shards[to.other() as usize].clear();
        }
        let mut process = Process { view, ..Process::ended(goal, ballot, None) };
        for side in Side::BOTH {
            process.send(
                side,
                process.view.of(side).iter().map(|report| (report.shard, Action::Claim(0))).collect(),
            );
        }
        process
    }

    fn ended(goal: Goal, ballot: u64, reached: Option<Side>) -> Process {
        let (view, log_time, pending, reads, snapshots) = Default::default();
        Process { goal, ballot, view, log_time, pending, reads, snapshots, reached }
    }

    pub(super) fn stop(&mut self) {
        *self = Process::ended(self.goal, self.ballot, self.reached);
    }

    pub(super) fn sent(&self) -> impl Iterator<Item = &Command> {
        let first_for =
            |command: &Command| self.pending.iter().find(|other| destination(other) == destination(command));
        self.pending.iter().filter(move |command| first_for(command) == Some(command))
    }

    pub(super) fn on_reply(&mut self, command: &Command, reply: &MirrorReply) -> Checked<()> {
        let Some(report) = reply.shards.first() else { return Ok(()) };
        let part = if let Action::Stage(part) = &command.1.actions[0].1 { Some(part) } else { None };
        // With this bug, the process expects that the last part installs the round.
        let part = part.filter(|part| !mutants::is_on(Mutant::InstalledWhenStaged) || part.end.is_none());
        let staged = report.staged.filter(|staged| staged.ballot == self.ballot);
        if report.state.ballot > self.ballot
            || part.is_some_and(|part| staged.is_none_or(|it| it.parts != part.index + 1))
        {
            self.stop();
            return Ok(());
        }
        if part.zip(staged).is_some_and(|(part, staged)| part.end != staged.round) {
            return Err("P15: a staged round differs from its snapshot".into());
        }
        self.pending.retain(|other| other != command);
        self.log_time = self.log_time.max(reply.log_time);
        self.view.update(command.0, [*report]);
        self.plan();
        Ok(())
    }

    /// Takes snapshots for a round or for the lost writes. Returns the values that it saves.
    pub(super) fn read(&mut self, clusters: &Clusters) -> Checked<Vec<u8>> {
        let id = ClusterSnapshotId(u128::from(self.ballot) << 8 | u128::from(self.snapshots));
        let closed = Side::BOTH.map(|side| Closed::new(clusters.of(side), id));
        let mut saved = Vec::new();
        match self.reads.take() {
            Some(Step::Round(from)) => {
                let snapshot = &closed[from as usize].open()?;
                let to = from.other();
                if snapshot.reports.iter().any(|report| report.state.ballot > self.ballot) {
                    self.stop();
                    return Ok(Vec::new());
                }
                self.snapshots += 1;
                self.view.update(from, snapshot.reports.iter().copied());
                let secondary = &Collector { groups: clusters.of(to), parts: Default::default() };
                at_once(
                    Transfer { snapshot, taken_ms: 1, base: None, secondary, copies: self.view.of(to) }
                        .stage(),
                )?;
                self.send(
                    to,
                    secondary
                        .parts
                        .take()
                        .into_iter()
                        .map(|(shard, part)| (shard, Action::Stage(part.into())))
                        .collect(),
                );
            }
            Some(Step::SaveLost(old)) => {
                at_once(lost::save(
                    &closed[old as usize].open()?,
                    &closed[old.other() as usize].open()?,
                    &mut saved,
                    |_| (),
                ))?;
                self.view.is_saved = true;
                self.plan();
            }
            _ => {}
        }
        Ok(saved.into_iter().filter_map(|key| key.lost).flat_map(|entry| entry.value).collect())
    }

    fn plan(&mut self) {
        if !self.pending.is_empty() {
            return;
        }
        let takes_round =
            matches!(self.goal, Goal::Start | Goal::Settle | Goal::Rejoin) && self.snapshots == 0;
        match self.view.next_step(self.goal, 0) {
            Ok(Step::Send(side, actions)) => self.send(side, actions),
            Ok(Step::Done(primary)) if takes_round => self.reads = Some(Step::Round(primary)),
            Ok(Step::Done(primary)) => *self = Process::ended(self.goal, self.ballot, Some(primary)),
            Ok(step) => self.reads = Some(step),
            Err(_) => self.stop(),
        }
    }

    fn send(&mut self, side: Side, actions: Vec<(ShardId, Action)>) {
        let peer = self.view.peer_of(side);
        let ballot = self.ballot;
        let log_time = self.log_time;
        let command =
            |action| Hashed::new((side, MirrorCommand { peer, ballot, log_time, actions: vec![action] }));
        self.pending.extend(actions.into_iter().map(command));
    }
}
