//! P0: replaying the writes of steps 1 to k gives the durable part of the replica after step k; writes become
//! durable in order; and messages in `after_sync` of step k are sent only after that. Lazy writes may become
//! durable later, because nothing depends on them.
//!
//! This checker runs the [`Monitor`] of each replica, and reports its other findings, too.

use std::collections::{BTreeMap, VecDeque};

use paxos::invariants::{Monitor, Violation};
use paxos::io::Write;
use paxos::message::{Envelope, Payload};

use super::{Checker, violation};
use crate::observation::{At, Observation};

/// After this number of steps, the whole log of a replica is compared with its writes.
const WHOLE_EVERY: u64 = 64;

/// The checker of P0.
#[derive(Default)]
pub struct P0 {
    lives: BTreeMap<At, ReplicaLifetime>,
}

struct ReplicaLifetime {
    monitor: Monitor<Payload>,
    steps: u64,
    /// Writes that aren't durable yet.
    written: VecDeque<Write<Payload>>,
    /// Number of writes.
    writes: u64,
    /// Number of writes that must be durable before later messages are sent: all up to the last one that
    /// isn't lazy.
    needed: u64,
    /// Number of durable writes.
    durable: u64,
    /// Messages, each with the number of writes that must be durable before it is sent.
    held: VecDeque<(u64, Envelope<Payload>)>,
}

impl ReplicaLifetime {
    fn became_durable(&mut self, at: At, writes: &[Write<Payload>]) -> Result<(), Violation> {
        for write in writes {
            if self.written.pop_front().as_ref() != Some(write) {
                return violation("P0", format!("{at}: the disk has {write:?}, which isn't what comes next"));
            }
            self.durable += 1;
        }
        Ok(())
    }

    fn leaves(&mut self, at: At, envelope: &Envelope<Payload>) -> Result<(), Violation> {
        let Some((after, first)) = self.held.pop_front() else {
            return violation("P0", format!("{at} sends {envelope:?}, which no step asked for"));
        };
        if first != *envelope {
            return violation("P0", format!("{at} sends {envelope:?} before {first:?}"));
        }
        if after > self.durable {
            let missing = after - self.durable;
            return violation("P0", format!("{at} sends {envelope:?} with {missing} writes not durable"));
        }
        Ok(())
    }
}

impl Checker for P0 {
    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match *seen {
            Observation::Recovered { at, replica } => {
                let written = VecDeque::new();
                let held = VecDeque::new();
                let monitor = Monitor::of(replica);
                self.lives.insert(
                    at,
                    ReplicaLifetime { monitor, steps: 0, written, writes: 0, needed: 0, durable: 0, held },
                );
                Ok(())
            }
            Observation::Stepped { at, input, replica, out } => {
                let Some(life) = self.lives.get_mut(&at) else { return Ok(()) };
                life.steps += 1;
                for write in &out.writes {
                    life.writes += 1;
                    if !write.is_lazy() {
                        life.needed = life.writes;
                    }
                    life.written.push_back(write.clone());
                }
                life.held.extend(out.after_sync.iter().map(|envelope| (life.needed, envelope.clone())));
                let found = life.monitor.stepped(input, replica, out);
                let whole = || life.steps.is_multiple_of(WHOLE_EVERY).then(|| life.monitor.whole(replica));
                found.or_else(|| whole().flatten()).map_or(Ok(()), Err)
            }
            Observation::Durable { at, writes } => {
                self.lives.get_mut(&at).map_or(Ok(()), |life| life.became_durable(at, writes))
            }
            Observation::Released { at, envelopes } => {
                let Some(life) = self.lives.get_mut(&at) else { return Ok(()) };
                envelopes.iter().try_for_each(|envelope| life.leaves(at, envelope))
            }
            Observation::Crashed { node } => {
                self.lives.retain(|at, _| at.node != node);
                Ok(())
            }
            Observation::Left { at, .. } => {
                self.lives.remove(&at);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::{Three, at, property};

    #[test]
    fn a_right_run_passes() {
        let mut p0 = P0::default();
        Three::run(200, &mut |seen| p0.observe(seen)).unwrap();
        assert!(p0.lives.values().any(|life| life.durable > 100));
    }

    /// Runs until `changed` replaces an event, and returns the violation that the changed event causes.
    fn with(
        changed: impl Fn(&Observation<'_>, &mut P0) -> Option<Result<(), Violation>>,
    ) -> Option<&'static str> {
        let mut p0 = P0::default();
        let mut found = None;
        let end = Three::run(200, &mut |seen| match changed(seen, &mut p0) {
            Some(verdict) => {
                found = property(&verdict);
                violation("end", String::new())
            }
            None => p0.observe(seen),
        });
        assert_eq!(property(&end), Some("end"), "the run has no such observation");
        found
    }

    #[test]
    fn a_message_before_its_sync_is_noticed() {
        let found = with(|seen, p0| {
            let Observation::Stepped { at, out, .. } = seen else { return None };
            let early = out.after_sync.first().filter(|_| !out.writes.is_empty())?.clone();
            p0.observe(seen).unwrap();
            Some(p0.observe(&Observation::Released { at: *at, envelopes: &[early] }))
        });
        assert_eq!(found, Some("P0"));
    }

    #[test]
    fn a_message_nobody_asked_for_is_noticed() {
        let found = with(|seen, p0| {
            let Observation::Stepped { at, out, .. } = seen else { return None };
            let sent = out.sends.first()?.clone();
            Some(p0.observe(&Observation::Released { at: *at, envelopes: &[sent] }))
        });
        assert_eq!(found, Some("P0"));
    }

    #[test]
    fn a_step_that_forgets_a_write_is_noticed() {
        let found = with(|seen, p0| {
            let Observation::Stepped { at, input, replica, out } = *seen else { return None };
            if out.writes.is_empty() {
                return None;
            }
            let out = paxos::io::Output { writes: Vec::new(), ..out.clone() };
            Some(p0.observe(&Observation::Stepped { at, input, replica, out: &out }))
        });
        assert_eq!(found, Some("P0"));
    }

    #[test]
    fn writes_out_of_order_are_noticed() {
        let found = with(|seen, p0| {
            let Observation::Durable { at, writes: [first, second, ..] } = *seen else { return None };
            let writes = [second.clone(), first.clone()];
            Some(p0.observe(&Observation::Durable { at, writes: &writes }))
        });
        assert_eq!(found, Some("P0"));
    }

    #[test]
    fn a_crash_clears_the_state_of_its_node() {
        let mut p0 = P0::default();
        Three::run(20, &mut |seen| p0.observe(seen)).unwrap();
        p0.observe(&Observation::Crashed { node: at(1).node }).unwrap();
        assert!(p0.lives.keys().all(|life| life.node != at(1).node));
    }
}
