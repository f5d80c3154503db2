//! Led time: how long a group has had a leader, in ms. The lifetimes of keys are counted in it.
//!
//! No clock is replicated. Instead, a leader reads its own monotonic clock whenever it builds a batch, and the
//! batch says how much time has passed since the leader's previous reading ([`Tick`]). Replicas add up these
//! steps ([`LedTime`]). So led time never runs ahead of true time by more than the drift of the leaders'
//! clocks, and by [`STEP_MS_MAX`] when such a clock jumps. It stands still while the group has no leader.
//!
//! No moment may count twice, although deposed leaders go on for a while, and batches of several leaders may be
//! chosen. These rules ensure it:
//!
//! 1. The first tick of a ballot adds nothing, and is proposed only when all slots below it have been applied.
//!    So everything that ever counts below it was read before it. Later batches of that ballot all have ticks.
//! 2. From then on, no tick of a lower ballot counts.
//! 3. If a batch without a tick of that ballot appears nevertheless, it comes from another leader, and its
//!    requests may be newer than the steps that follow. So led time stands still until the next first tick.

use bincode::{Decode, Encode};

use crate::ids::{Ballot, MonotonicTime};
use crate::mutants::Mutant;
use crate::seeded;

/// Maximum step in one batch, in ms. A clock that jumps, and a leader that was suspended, add no more than
/// this.
pub const STEP_MS_MAX: u16 = 2_000;

/// A reading of the leader's clock in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Tick {
    /// The leader's ballot.
    pub ballot: Ballot,
    /// Time since the previous reading at this ballot, in ms. `None` for the first one.
    pub step_ms: Option<u16>,
}

/// The clock of a leader.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaderClock {
    /// The ballot and the time of the last reading.
    last: Option<(Ballot, MonotonicTime)>,
    /// The sum of the steps at that ballot, in ms.
    counted_ms: u64,
}

impl LeaderClock {
    /// The time of the last reading at this ballot. `None` if the next one is the first: it may only be
    /// proposed when all slots below it have been applied.
    pub fn last(&self, ballot: Ballot) -> Option<MonotonicTime> {
        self.last.filter(|(at, _)| *at == ballot).map(|(_, read)| read)
    }

    /// The sum of all steps since the last first reading, in ms.
    pub fn counted_ms(&self) -> u64 {
        self.counted_ms
    }

    /// Reads the clock for the next batch.
    pub fn read(&mut self, ballot: Ballot, now: MonotonicTime) -> Tick {
        let Some(last) = self.last(ballot) else {
            *self = LeaderClock { last: Some((ballot, now)), counted_ms: 0 };
            return Tick { ballot, step_ms: None };
        };
        let elapsed_ms = now.0.saturating_sub(last.0) / 1000;
        let step_ms = elapsed_ms.min(u64::from(STEP_MS_MAX)) as u16;
        // Parts of a millisecond count for the next step. Otherwise nothing would ever add up under load.
        let read = if elapsed_ms == u64::from(step_ms) { last.plus(elapsed_ms * 1000) } else { now };
        self.last = Some((ballot, read));
        self.counted_ms += u64::from(step_ms);
        Tick { ballot, step_ms: Some(step_ms) }
    }
}

/// The led time of a group. Part of the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct LedTime {
    /// The sum of all steps that counted, in ms.
    pub ms: u64,
    /// The highest ballot of all ticks so far.
    pub ballot: Ballot,
    /// Whether steps at this ballot count.
    pub runs: bool,
}

impl LedTime {
    /// Adds the tick of a batch, if it has one.
    pub fn add(&mut self, tick: Option<Tick>) {
        let Some(Tick { ballot, step_ms }) = tick else {
            self.runs = false;
            return;
        };
        let is_current = self.runs && ballot == self.ballot;
        seeded::bug!(Mutant::DeposedTimeCounts => let is_current = true);
        match step_ms {
            Some(step_ms) if is_current => {
                self.ms = self.ms.saturating_add(u64::from(step_ms.min(STEP_MS_MAX)));
            }
            None if ballot > self.ballot => {
                self.ballot = ballot;
                self.runs = true;
            }
            Some(_) | None => {
                self.ballot = self.ballot.max(ballot);
                self.runs = false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use proptest::test_runner::{Config, TestRunner};

    use super::*;
    use crate::ids::NodeId;

    fn ballot(round: u64) -> Ballot {
        Ballot { round, node: NodeId(1) }
    }

    #[test]
    fn steps_add_up_to_the_time_that_passed_however_short_they_are() {
        let mut clock = LeaderClock::default();
        let mut time = LedTime::default();
        for batch in 0..=10_000 {
            time.add(Some(clock.read(ballot(1), MonotonicTime(7_000_000 + batch * 300))));
        }
        assert_eq!(time.ms, 3_000);
        time.add(Some(clock.read(ballot(1), MonotonicTime(3_600_000_000))));
        assert_eq!(time.ms, 5_000, "a long sleep counts as one step");
        time.add(Some(clock.read(ballot(1), MonotonicTime(3_600_005_000))));
        assert_eq!(time.ms, 5_005);
    }

    #[test]
    fn a_late_batch_of_a_deposed_leader_stops_the_clock_until_the_next_leader() {
        let tick = |round, step_ms| Tick { ballot: ballot(round), step_ms };
        let mut time = LedTime::default();
        let mut add = |round, step_ms| {
            time.add(Some(tick(round, step_ms)));
            time.ms
        };
        assert_eq!([add(2, None), add(2, Some(9))], [0, 9]);
        assert_eq!([add(1, Some(9)), add(2, Some(9))], [9, 9]);
        assert_eq!([add(2, None), add(2, Some(9))], [9, 9], "its ballot can't begin again");
        assert_eq!([add(3, Some(9)), add(3, None)], [9, 9], "the first tick of 3 lost its slot");
        assert_eq!([add(4, None), add(4, Some(1))], [9, 10]);
        time.add(None);
        time.add(Some(tick(4, Some(1))));
        assert_eq!(time.ms, 10, "a batch of a leader without a clock");
    }

    const ACCEPTORS: usize = 3;
    /// A majority of the acceptors.
    const QUORUMS: [[usize; 2]; ACCEPTORS] = [[0, 1], [0, 2], [1, 2]];

    /// A batch, with the true time at which it was proposed. `None` is a no-op.
    type Entry = Option<(Option<Tick>, u64)>;

    struct Leader {
        ballot: Ballot,
        clock: LeaderClock,
        entries: Vec<Entry>,
    }

    /// A group in which deposed leaders go on proposing.
    #[derive(Default)]
    struct Group {
        now: u64,
        promised: [Ballot; ACCEPTORS],
        votes: [BTreeMap<usize, (Ballot, Entry)>; ACCEPTORS],
        leaders: Vec<Leader>,
        /// Chosen entries, each with the true time at which it was chosen.
        chosen: BTreeMap<usize, (Entry, u64)>,
    }

    impl Group {
        fn elect(&mut self, quorum: [usize; 2]) {
            let ballot = ballot(self.leaders.len() as u64 + 1);
            for acceptor in quorum.iter() {
                self.promised[*acceptor] = ballot;
            }
            let end = quorum.iter().filter_map(|of| Some(self.votes[*of].last_key_value()?.0 + 1)).max();
            let adopt = |slot| {
                let votes = quorum.iter().filter_map(|acceptor| self.votes[*acceptor].get(&slot));
                votes.max_by_key(|(ballot, _)| *ballot).and_then(|(_, entry)| *entry)
            };
            let entries = (0..end.unwrap_or(0)).map(adopt).collect();
            self.leaders.push(Leader { ballot, clock: LeaderClock::default(), entries });
        }

        fn has_chosen(&self, ballot: Ballot, slot: usize) -> bool {
            let voted =
                |votes: &&BTreeMap<_, (Ballot, Entry)>| votes.get(&slot).is_some_and(|v| v.0 == ballot);
            self.votes.iter().filter(voted).count() * 2 > ACCEPTORS
        }

        fn propose(&mut self, leader: usize, needs_clock: bool) {
            let Leader { ballot, clock, entries } = &self.leaders[leader];
            let ballot = *ballot;
            let now = MonotonicTime(self.now * 1000);
            let has_begun = clock.last(ballot).is_some();
            let may_begin = || (0..entries.len()).all(|slot| self.has_chosen(ballot, slot));
            if needs_clock && !has_begun && !may_begin() {
                return;
            }
            let leader = &mut self.leaders[leader];
            let tick = (needs_clock || has_begun).then(|| leader.clock.read(ballot, now));
            leader.entries.push(Some((tick, self.now)));
        }

        /// Delivers a leader's proposal for a slot to one acceptor.
        fn accept(&mut self, leader: usize, slot: usize, acceptor: usize) {
            let Leader { ballot, entries, .. } = &self.leaders[leader];
            let Some(entry) = entries.get(slot) else { return };
            if *ballot < self.promised[acceptor] {
                return;
            }
            let ballot = *ballot;
            let entry = *entry;
            self.promised[acceptor] = ballot;
            self.votes[acceptor].insert(slot, (ballot, entry));
            if self.has_chosen(ballot, slot) {
                self.chosen.entry(slot).or_insert((entry, self.now));
            }
        }

        /// The led time after each batch, with the true times at which the batch was proposed and applied.
        fn applied(&self) -> Vec<(u64, u64, u64)> {
            let mut time = LedTime::default();
            let mut applied_at = 0;
            let chosen = (0..).map_while(|slot| self.chosen.get(&slot));
            let batches = chosen.filter_map(|(entry, at)| {
                applied_at = applied_at.max(*at);
                let (tick, proposed_at) = (*entry)?;
                time.add(tick);
                Some((time.ms, proposed_at, applied_at))
            });
            batches.collect()
        }
    }

    /// P12: for a key that was written with one batch, no later batch counts more time than has passed since it
    /// was proposed.
    #[test]
    fn led_time_is_never_early() {
        let step = (0_u8..20, 0_usize..4, 0_usize..12, 0_usize..ACCEPTORS, 0_u64..50);
        let mut runner =
            TestRunner::new(Config { cases: 3_000, failure_persistence: None, ..Config::default() });
        let counted = Cell::new(0);
        let result = runner.run(&prop::collection::vec(step, 100..300), |steps| {
            let mut group = Group::default();
            group.elect(QUORUMS[0]);
            for (kind, leader, slot, acceptor, pause) in steps {
                group.now += pause;
                // Mostly one of the last leaders acts.
                let leader = group.leaders.len().saturating_sub(1 + leader / 2);
                match kind {
                    0 => group.elect(QUORUMS[acceptor]),
                    1..7 => group.propose(leader, kind > 1),
                    _ => group.accept(leader, slot, acceptor),
                }
            }
            let applied = group.applied();
            counted.set(counted.get() + applied.last().map_or(0, |(led_ms, ..)| *led_ms));
            for (at, (before, proposed_at, _)) in applied.iter().enumerate() {
                for (after, _, applied_at) in &applied[at..] {
                    prop_assert!(after - before <= applied_at - proposed_at, "{:?}", applied);
                }
            }
            Ok(())
        });
        result.unwrap();
        assert!(counted.get() > 0, "no time was counted");
    }
}
