//! FAULTS rows 2 and 3: a crash at every operation, with every kind of data loss, over many restarts.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::fs::sim::Loss;

/// The owner's knowledge about the log. Slots are 0, 1, 2, … in the order of appending, so a list of slots
/// also shows the order.
#[derive(Default)]
struct Owner {
    /// Number of slots appended, and how many of them are covered by a record that isn't lazy.
    appended: u64,
    covered: u64,
    /// Number of slots reported durable.
    acknowledged: u64,
    /// Number of slots at the end of each commit. Only these numbers can be recovered.
    commit_ends: BTreeSet<u64>,
    /// Slots below this one may be missing.
    released: u64,
    /// The highest promise appended, and the highest one reported durable.
    promised: u64,
    promised_durably: u64,
    /// Number of runs whose newest segment was in a recycled file, and how many of them found a torn frame in
    /// it.
    recycled: u64,
    torn: u64,
}

impl Owner {
    /// One run of the owner: recovers, checks, and continues until the power fails or `commits` are done.
    fn live(&mut self, fs: &SimFs, commits: u64, rng: &mut SmallRng) {
        let is_recycled = newest(fs).is_some_and(|(_, is_recycled)| is_recycled);
        let Ok(Opened { mut log, records, recovery, .. }) = try_open(fs) else {
            assert!(fs.is_off(), "only a crash stops a log from opening: {:?}", try_open(fs).map(|_| ()));
            return;
        };
        self.recycled += u64::from(is_recycled);
        self.torn += u64::from(is_recycled && recovery.torn_tail.is_some());
        self.check(&records);
        log.release(GROUP, LIFE, Slot(self.released));
        let mut waiting: Vec<(FrameNo, u64, u64)> = Vec::new();
        for _ in 0..commits {
            self.append(&mut log, rng);
            let promised = self.promised;
            let states = || vec![state(&promised.to_string())];
            self.commit_ends.insert(self.appended);
            let frame = if rng.random_bool(0.6) {
                match log.commit_inline(states) {
                    Committed::Durable(frame) | Committed::Queued(frame) => frame,
                    Committed::Failed => break,
                }
            } else {
                log.commit(states)
            };
            waiting.push((frame, self.covered, self.promised));
            if rng.random_bool(0.3) {
                log.work();
            }
            if rng.random_bool(0.1) {
                log.mark();
            }
            self.learn(&log, &mut waiting);
            if rng.random_bool(0.2) {
                self.released = self.released.max(self.acknowledged.saturating_sub(rng.random_range(0..10)));
                log.release(GROUP, LIFE, Slot(self.released));
            }
        }
        while log.work() {}
        self.learn(&log, &mut waiting);
    }

    fn append(&mut self, log: &mut Log, rng: &mut SmallRng) {
        for _ in 0..rng.random_range(1..4) {
            if rng.random_bool(0.2) {
                self.promised += 1;
                log.append(state(&self.promised.to_string()).as_record(), false);
                self.covered = self.appended;
            }
            let bytes = if rng.random_bool(0.05) { 40_000 } else { rng.random_range(0..900) };
            // Real votes are never lazy. Here lazy ones show that uncovered records keep their order, too.
            let lazy = rng.random_bool(0.2);
            log.append(vote(self.appended, bytes).as_record(), lazy);
            self.appended += 1;
            if !lazy {
                self.covered = self.appended;
            }
        }
    }

    fn learn(&mut self, log: &Log, waiting: &mut Vec<(FrameNo, u64, u64)>) {
        let durable = log.durable();
        for (_, covered, promised) in waiting.extract_if(.., |(frame, _, _)| *frame <= durable) {
            self.acknowledged = self.acknowledged.max(covered);
            self.promised_durably = self.promised_durably.max(promised);
        }
    }

    fn check(&mut self, records: &[(FrameNo, RecordBuf)]) {
        let votes = votes(records);
        let slots: Vec<_> = votes.iter().map(|record| record.slot.unwrap().0).collect();
        let first = slots.first().copied().unwrap_or(self.appended.min(self.acknowledged));
        assert!(first <= self.released, "P6: {first} is the first, {} isn't released", self.released);
        let end = slots.last().map_or(first, |last| last + 1);
        assert_eq!(slots, (first..end).collect::<Vec<_>>(), "P6: nothing that follows a gap");
        assert!(end >= self.acknowledged, "P6: {end} recovered, {} acknowledged", self.acknowledged);
        assert!(end == self.acknowledged || self.commit_ends.contains(&end), "a commit is there or not");
        assert!(votes.iter().all(|record| *record == vote(record.slot.unwrap().0, record.bytes.len())));
        let promises = records.iter().filter(|(_, record)| record.slot.is_none());
        let promised = promises
            .map(|(_, record)| {
                String::from_utf8_lossy(&record.bytes["state ".len()..]).parse::<u64>().unwrap()
            })
            .max();
        assert!(promised.unwrap_or(0) >= self.promised_durably, "P1: a promise went with its segment");
        self.appended = end;
        self.covered = end;
        self.promised = promised.unwrap_or(0);
        self.commit_ends = self.commit_ends.range(..=end).copied().collect();
    }
}

/// Runs the owner several times. In the first run the power fails at the `nth` operation. Returns the number
/// of operations in the first run, and the owner.
fn lives(seed: u64, nth: Option<u64>, loss: Loss) -> (u64, Owner) {
    let fs = SimFs::new(seed);
    let mut owner = Owner::default();
    let mut rng = SmallRng::seed_from_u64(seed);
    if let Some(nth) = nth {
        fs.power_off_at(nth);
    }
    owner.live(&fs, 40, &mut rng);
    let operations = fs.operations();
    let mut fs = fs.crash(loss);
    for _ in 0..2 {
        owner.live(&fs, 6, &mut rng);
        fs = fs.crash(loss);
    }
    owner.live(&fs, 1, &mut rng);
    (operations, owner)
}

#[test]
#[ignore = "slow: tries every place for the fault"]
fn a_crash_at_every_operation_loses_nothing_that_was_durable() {
    let mut points = 0;
    let mut recycled = 0;
    let mut torn = 0;
    for seed in 0..10 {
        let (operations, _) = lives(seed, None, Loss::Random);
        for nth in 1..=operations {
            let (_, owner) = lives(seed, Some(nth), Loss::Random);
            recycled += owner.recycled;
            torn += owner.torn;
        }
        points += operations;
    }
    println!("{points} crashes, {recycled} in recycled segments, {torn} torn frames there");
    assert!(points >= 1200, "{points}, {recycled}, {torn}");
    assert!(recycled >= 500, "{points}, {recycled}, {torn}");
    assert!(torn >= 15, "{points}, {recycled}, {torn}");
}

#[test]
#[ignore = "slow: tries every place for the fault"]
fn a_crash_that_loses_all_or_only_the_process_is_survived_too() {
    for loss in [Loss::All, Loss::Nothing] {
        for nth in (1..=lives(9, None, loss).0).step_by(3) {
            lives(9, Some(nth), loss);
        }
    }
}

#[test]
#[ignore = "slow: many crashes"]
fn repeated_crashes_lose_nothing() {
    let mut recycled = 0;
    let mut torn = 0;
    for seed in 0..40 {
        let mut fs = SimFs::new(seed);
        let mut owner = Owner::default();
        let mut rng = SmallRng::seed_from_u64(seed);
        for _ in 0..25 {
            fs.power_off_at(rng.random_range(1..60));
            owner.live(&fs, 15, &mut rng);
            fs = fs.crash(*[Loss::Random, Loss::Random, Loss::Nothing].get(rng.random_range(0..3)).unwrap());
        }
        recycled += owner.recycled;
        torn += owner.torn;
    }
    println!("{recycled} crashes in recycled segments, {torn} torn frames there");
    assert!(recycled >= 50, "{recycled}, {torn}");
    assert!(torn >= 5, "{recycled}, {torn}");
}
