//! Checks that an operator can recover from a state: with both clusters, and with either one alone.

use kvmirror::plan::Goal;
use kvstore::mirror::Side;

use super::{Action, Mirror, State, bits, properties};
use crate::cluster_snapshot::bounds::{KEYS, Operation};
use crate::search::World;
use crate::steps::Checked;

/// More rounds of messages than a process needs.
const ROUNDS_MAX: usize = 100;
/// A ballot above those of all processes in the bounds.
const BALLOT: u64 = 100;

impl Mirror {
    pub(super) fn recover(&self, state: &State) -> Checked<()> {
        if !self.bounds.paired || self.bounds.processes.contains(&Goal::Remove) {
            // Either the mirror can be completed, or it can be removed.
            let (primary, end) = match self.run_alone(state, Goal::Start, BALLOT)? {
                Some(result) => result,
                None => self
                    .run_alone(state, Goal::Remove, BALLOT)?
                    .ok_or("neither a start nor a removal succeeds")?,
            };
            let is_used = end.writes.iter().any(|write| write.timeline == Some(u64::MAX));
            if is_used && end.clusters.served(Side::Target).count() < KEYS.len() {
                return Err("a target with data of its own doesn't serve".into());
            }
            return self.moment(&end, primary).map(|_| ());
        }
        self.rejoin(state)?;
        for side in Side::BOTH {
            let (_, alone) = self
                .run_alone(state, Goal::Failover(side), BALLOT)?
                .ok_or(format!("a failover to {side} fails"))?;
            self.moment(&alone, side)?;
            self.rejoin(&alone)?;
        }
        Ok(())
    }

    /// Lets a new process run without faults. Returns the primary and the last state if it reaches its goal.
    pub(super) fn run_alone(&self, state: &State, goal: Goal, ballot: u64) -> Checked<Option<(Side, State)>> {
        let mut state = State::new(state.clusters.clone(), state.writes.clone());
        self.add_process(&mut state, goal, ballot);
        for _ in 0..ROUNDS_MAX {
            let before = state.clone();
            let commands = before.processes[0].sent().cloned().map(Action::Deliver);
            for action in commands.chain([Action::Read(0)]).chain(self.bounds.moves.map(Action::Move)) {
                state = self.after(&state, &action)?.unwrap_or(state);
            }
            if state == before {
                self.finish_transactions(&mut state)?;
            }
            if state.clusters == before.clusters && state.processes == before.processes {
                return Ok(state.processes[0]
                    .reached
                    .map(|primary| (primary, State::new(state.clusters, state.writes))));
            }
        }
        Err(format!("{goal:?} never ends").into())
    }

    /// Sends the pending messages of transactions, and logs their answers.
    fn finish_transactions(&self, state: &mut State) -> Checked<()> {
        for side in Side::BOTH {
            for duty in state.clusters.of(side).clone().iter().flat_map(|group| group.store.txn_duties()) {
                state.txns = Default::default();
                self.commit(state, &(side, duty.command))?;
                for answer in state.txns.clone().iter() {
                    self.commit(state, answer)?;
                }
            }
        }
        Ok(())
    }

    /// A new process restores the mirror. Every acknowledged write is then in the primary, or was saved.
    fn rejoin(&self, state: &State) -> Checked<()> {
        let (primary, end) = self.run_alone(state, Goal::Rejoin, BALLOT + 1)?.ok_or("a rejoin fails")?;
        let present = self.moment(&end, primary)?;
        let is_lost = |number: &usize| {
            end.writes[*number].after.is_some() && !end.writes[*number].is_saved && present & 1 << number == 0
        };
        (0..end.writes.len())
            .find(is_lost)
            .map_or(Ok(()), |number| Err(format!("write {number} is lost without a report").into()))
    }

    /// Checks that a cluster serves one moment of the history. Returns the bits of its writes.
    fn moment(&self, state: &State, side: Side) -> Checked<u8> {
        let values: Vec<u8> = state.clusters.served(side).map(|(.., value)| bits(value)).collect();
        let [first, second] = values[..] else {
            return Err(format!("{side} doesn't serve all shards").into());
        };
        let present = first | second;
        for (number, write) in
            state.writes.iter().enumerate().filter(|(number, _)| present & 1 << number != 0)
        {
            if self.bounds.ops[number] == Operation::AppendBoth && first & second & 1 << number == 0 {
                return Err(format!("{side} has half of transaction {number}").into());
            }
            if write.after.is_some_and(|after| after & !present != 0) {
                return Err(format!("{side} has write {number}, but lacks an earlier one").into());
            }
        }
        if properties::keeps_writes(self, state) { Ok(present) } else { Err(properties::WRITES.into()) }
    }
}
