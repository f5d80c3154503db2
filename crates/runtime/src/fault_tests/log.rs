//! Tests the log of two groups on the simulated disk, with several runs that end in a crash. Finally one bit
//! is flipped (P6).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use paxos::ids::{Generation, GroupId, Slot};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::fs::sim::{Loss, SimFs};
use crate::log::{Committed, Hooks, Log, LogError, LogOptions, Record, RecordBuf};

const LIFE: Generation = Generation(1);
const LIVES: u64 = 4;

/// Expected contents of the log for one group. Its slots are numbered from 0.
#[derive(Default)]
struct Known {
    /// Number of slots appended.
    appended: u64,
    /// Number of slots reported durable.
    durable: u64,
    /// Slots below this one may be missing.
    released: u64,
    /// Slots recovered.
    found: Vec<u64>,
}

struct Drill {
    rng: SmallRng,
    dir: PathBuf,
    groups: BTreeMap<GroupId, Known>,
}

/// Runs the log several times on one disk.
///
/// # Errors
/// The first violated property.
pub fn log(seed: u64) -> Result<(), String> {
    let mut drill = Drill {
        rng: SmallRng::seed_from_u64(seed),
        dir: PathBuf::from("/data/log"),
        groups: [GroupId(3), GroupId(9)].into_iter().map(|group| (group, Known::default())).collect(),
    };
    let mut fs = SimFs::new(seed);
    for life in 0..LIVES {
        let log =
            drill.open(&fs).map_err(|error| format!("P6: a crash keeps the log from opening: {error}"))?;
        drill.check()?;
        if life > 0 && drill.rng.random_bool(0.8) {
            fs.power_off_at(drill.rng.random_range(1..120));
        }
        drill.live(log);
        fs = fs.crash(Loss::Random);
    }
    let damaged = drill.damage(&fs);
    match drill.open(&fs) {
        // An error is correct, and so is a log with all durable records: some bytes don't matter.
        Ok(_log) => drill.check().map_err(|broken| format!("{broken}, after a bit of {damaged} flipped")),
        Err(_refused) => Ok(()),
    }
}

impl Drill {
    fn open(&mut self, fs: &SimFs) -> Result<Log, LogError> {
        let options =
            LogOptions { segment_bytes: 8192, threads: false, salt_seed: Some(7), ..LogOptions::new(1) };
        // The power may fail. Records of a failed commit aren't reported durable, so the error itself can be
        // ignored.
        let hooks = Hooks { waker: Box::new(|| {}), on_fatal: Box::new(|_| {}) };
        for known in self.groups.values_mut() {
            known.found.clear();
        }
        let mut on_record = |record: Record<'_>| {
            let (Some(known), Some(slot)) = (self.groups.get_mut(&record.group), record.slot) else { return };
            if record.bytes == bytes(record.group, slot.0) {
                known.found.push(slot.0);
            }
        };
        let fs = Arc::new(fs.clone());
        let (mut log, _) = Log::open(fs, &self.dir, options, hooks, &mut |_, record| on_record(record))?;
        for (group, known) in &self.groups {
            log.release(*group, LIFE, Slot(known.released));
        }
        Ok(log)
    }

    /// Checks that every record that was durable and not released is there, once and in order.
    fn check(&mut self) -> Result<(), String> {
        for (group, known) in &mut self.groups {
            let end = known.found.last().map_or(known.durable, |last| last + 1);
            let first = known.found.first().copied().unwrap_or(known.durable);
            let released = known.released;
            let durable = known.durable;
            if first > released || end < durable || !known.found.iter().copied().eq(first..end) {
                let found = known.found.len();
                return Err(format!(
                    "P6: of {group}, s{released}..s{durable} was durable; s{first}..s{end}, {found} in all, is there"
                ));
            }
            known.appended = end;
            known.durable = end;
        }
        Ok(())
    }

    fn live(&mut self, mut log: Log) {
        let ids: Vec<GroupId> = self.groups.keys().copied().collect();
        for _ in 0..80 {
            let group = ids[self.rng.random_range(0..ids.len())];
            let Some(known) = self.groups.get_mut(&group) else { return };
            match self.rng.random_range(0..8) {
                0 => {
                    log.mark();
                }
                1 => {
                    known.released =
                        known.released.max(known.durable.saturating_sub(self.rng.random_range(0..5)));
                    log.release(group, LIFE, Slot(known.released));
                }
                _ => {
                    let slot = known.appended;
                    let bytes = bytes(group, slot);
                    log.append(
                        Record { group, generation: LIFE, slot: Some(Slot(slot)), bytes: &bytes },
                        false,
                    );
                    known.appended += 1;
                    let states =
                        || vec![RecordBuf { group, generation: LIFE, slot: None, bytes: Vec::new() }];
                    if !matches!(log.commit_inline(states), Committed::Durable(_)) {
                        return;
                    }
                    known.durable = known.appended;
                }
            }
        }
    }

    /// Flips a bit in the written part of a random file. Returns its position.
    fn damage(&mut self, fs: &SimFs) -> String {
        let written = |path: &Path| fs.contents(path).iter().rposition(|byte| *byte != 0);
        let files: Vec<(PathBuf, usize)> = fs
            .paths()
            .into_iter()
            .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
            .filter_map(|path| Some((path.clone(), written(&path)?)))
            .collect();
        let Some((path, last)) = files.get(self.rng.random_range(0..files.len().max(1))) else {
            return String::new();
        };
        let at = self.rng.random_range(0..=*last);
        fs.flip_bit(path, at, self.rng.random_range(0..8));
        format!("{}, byte {at},", path.display())
    }
}

/// The contents of a record. They are different for each group and slot.
fn bytes(group: GroupId, slot: u64) -> Vec<u8> {
    let length = 100 + (slot * 137 % 2900) as usize;
    (0..length).map(|at| (u64::from(group.0) * 101 + slot * 31 + at as u64) as u8).collect()
}
