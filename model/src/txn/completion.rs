//! Continues a state without losses. This shows whether everything ends as it should, and gives the values of
//! the keys after all decided transactions are installed.

use kvstore::command::{Reply, ShardId};
use kvstore::handoff::CopyPhase;
use kvstore::txn::{Decision, TxnCommand};

use crate::groups::{GROUPS, is_answer};
use crate::reference::{Values, format_values};
use crate::steps::Checked;
use crate::txn::bounds::{SHARDS, only_reads, shard_of_key};
use crate::txn::machines::{Done, Groups, Message, find};
use crate::txn::{Commit, is_retried};

/// Many times the number of rounds that a transaction takes.
const ROUNDS_MAX: usize = 50;

/// A run without losses.
pub(super) struct Run<'a> {
    model: &'a Commit,
    groups: Groups,
    received: Vec<Option<Reply>>,
}

impl<'a> Run<'a> {
    /// A run from a state of the groups.
    pub(super) fn new(model: &'a Commit, groups: &Groups) -> Run<'a> {
        Run { model, groups: groups.clone(), received: vec![None; model.bounds.ops.len()] }
    }

    fn server(&self, shard: ShardId) -> Option<usize> {
        (0..GROUPS).find(|at| self.groups[*at].serves(shard))
    }

    fn take(&mut self, at: usize, done: &Done) -> Checked<()> {
        self.groups[at] = done.group.clone();
        for (n, reply) in &done.replies {
            if is_answer(reply) {
                self.received[*n] = Some(reply.clone());
            } else if !is_retried(reply) {
                return Err(format!("operation {n} is refused permanently: {reply:?}").into());
            }
        }
        Ok(())
    }

    /// Delivers a message to the group that serves its shard. Returns what its sender logs after the answer.
    fn deliver(&mut self, message: &Message) -> Checked<Option<Message>> {
        let Some(to) = self.server(message.to()) else { return Ok(None) };
        let done = self.model.machines.deliver(to, &self.groups[to], message)?;
        self.take(to, &done)?;
        Ok(done.follow.clone())
    }

    /// Each group carries out each of its duties once, and logs the answer. A move continues.
    fn round(&mut self) -> Checked<()> {
        for at in 0..GROUPS {
            for message in &self.groups[at].clone().sends {
                if let Some(follow) = self.deliver(message)? {
                    self.deliver(&follow)?;
                }
            }
        }
        self.advance_move()
    }

    fn advance_move(&mut self) -> Checked<()> {
        for shard in (0..SHARDS).map(ShardId) {
            if self.groups.iter().any(|group| group.phase(shard) == Some(CopyPhase::Staging)) {
                self.groups = self.model.machines.advance_move(&self.groups, shard)?;
            }
        }
        Ok(())
    }

    /// The client asks until it has an answer.
    fn ask(&mut self, n: usize) -> Checked<()> {
        self.received[n] = None;
        for _ in 0..ROUNDS_MAX {
            if let Some(to) = self.server(self.model.bounds.ops[n].shard) {
                let done = self.model.machines.request(to, &self.groups[to], n)?;
                self.take(to, &done)?;
            }
            if self.received[n].is_some() {
                return Ok(());
            }
            self.round()?;
        }
        Err(format!("operation {n} is never answered").into())
    }

    /// Runs until nothing changes.
    fn settle(&mut self) -> Checked<()> {
        for _ in 0..ROUNDS_MAX {
            let before = self.groups.clone();
            self.round()?;
            if self.groups == before {
                let copies: usize = self.groups.iter().map(|group| group.copies.len()).sum();
                if !self.groups.iter().all(|group| group.store.is_idle()) {
                    return Err("a lock is never freed".into());
                }
                if copies != usize::from(SHARDS) {
                    return Err("a move never ends".into());
                }
                return Ok(());
            }
        }
        Err("it goes on forever".into())
    }

    /// Value and version of all keys, even if they are locked.
    fn values(&self) -> Checked<Values> {
        let mut values = Values::new();
        for key in self.model.bounds.keys() {
            let at = self.server(shard_of_key(&key)).ok_or("nobody serves a shard")?;
            if let Some(found) = find(&self.groups[at].store, &key).flatten() {
                values.insert(key, found);
            }
        }
        Ok(values)
    }

    /// Runs until nothing changes, then asks for every operation, first for those that write. Returns the
    /// answers.
    pub(super) fn complete(mut self) -> Checked<Vec<Option<Reply>>> {
        self.settle()?;
        let ops = &self.model.bounds.ops;
        let (read, write): (Vec<usize>, Vec<usize>) = (0..ops.len()).partition(|n| only_reads(&ops[*n]));
        for n in write.into_iter().chain(read) {
            self.ask(n)?;
            self.settle()?;
        }
        let values = self.values()?;
        let explained = self.model.replays.of(&values).any(|replay| {
            ops.iter().enumerate().all(|(n, op)| {
                if only_reads(op) {
                    self.received[n] == Some(replay.next(op))
                } else {
                    self.received[n] == replay.replies[n]
                }
            })
        });
        if explained {
            Ok(self.received)
        } else {
            let values = format_values(&values);
            let answers = self.received;
            Err(format!("no order explains {values} with the answers {answers:?}").into())
        }
    }

    /// The values of the keys, including writes that are decided and not yet installed.
    pub(super) fn decided(mut self) -> Checked<Values> {
        self.advance_move()?;
        let mut values = self.values()?;
        for message in self.groups.iter().flat_map(|group| &group.sends) {
            let TxnCommand::Decide { attempt, shard, decision } = &message.value else { continue };
            let Some(lock) = decision.lock() else { continue };
            let at = self.server(*shard).ok_or("nobody serves a shard")?;
            if self.groups[at].lock_of(attempt, *shard) != Some(lock) {
                continue;
            }
            let status = self.groups[at].store.shard_status(*shard);
            let mut revision = status.map_or(0, |status| status.revision);
            for (key, value) in decision.expand().into_iter().flat_map(writes_of) {
                let before = values.remove(&key);
                revision += u64::from(value.is_some() || before.is_some());
                values.extend(value.map(|value| (key, (value, revision))));
            }
        }
        Ok(values)
    }
}

/// The writes of one transaction. No key expires in these models.
fn writes_of(decision: Decision) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
    if let Decision::Commit { writes, .. } = decision { writes } else { Vec::new() }
}
