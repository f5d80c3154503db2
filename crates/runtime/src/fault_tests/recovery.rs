//! Replays random histories of two followers through the real log. They have votes that lose, snapshots, checkpoints,
//! copied votes and crashes, and most commits begin a segment.
//!
//! Each entry that recovery calls chosen must be the chosen one (P4). Recovery must also find all entries that were
//! durably confirmed, unless only a snapshot had some of them (P0).

use std::path::Path;
use std::sync::Arc;

use paxos::ids::{Generation, GroupId, MonotonicTime, NodeId, Slot};
use paxos::io::{Input, Write};
use paxos::limits::Limits;
use paxos::message::{CaughtUpEntry, Entry, Envelope, Message, Payload};
use paxos::quorum::Voters;
use paxos::replica::{Config, FIRST_SLOT, Recovered};
use paxos::{Replica, codec};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::fs::sim::{Loss, SimFs};
use crate::log::{Committed, Hooks, Log, LogOptions, RecordBuf};
use crate::record::{LogRecord, Replayed, ReplayedGroup, copied_writes, slot_of};

const ME: NodeId = NodeId(1);
const LEADER: NodeId = NodeId(2);
const GENERATION: Generation = Generation(1);
/// Number of starts in a history. A copied vote needs two restarts to do harm.
const STARTS: u32 = 8;
/// Maximum number of events between a start and the next crash.
const EVENTS_MAX: u32 = 24;

/// Runs one history.
///
/// # Errors
/// The first violated property.
pub fn recovery(seed: u64) -> Result<(), String> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut fs = SimFs::new(seed);
    let mut followers = [GroupId(3), GroupId(9)].map(Follower::new);
    for _ in 0..STARTS {
        let (mut log, mut replayed) = open(&fs)?;
        for follower in &mut followers {
            let group = replayed.groups.remove(&(follower.group, GENERATION)).unwrap_or_default();
            follower.recover(group, &mut log)?;
        }
        for _ in 0..rng.random_range(1..EVENTS_MAX) {
            followers[rng.random_range(0..2)].run_event(&mut log, &mut rng);
            if rng.random_bool(0.5) {
                commit(&mut log, &mut followers);
            }
        }
        fs = fs.crash(Loss::Random);
    }
    Ok(())
}

fn open(fs: &SimFs) -> Result<(Log, Replayed), String> {
    let options =
        LogOptions { segment_bytes: 8192, threads: false, salt_seed: Some(7), ..LogOptions::new(1) };
    let hooks = Hooks { waker: Box::new(|| {}), on_fatal: Box::new(|_| {}) };
    let mut replayed = Replayed::default();
    let opened = Log::open(Arc::new(fs.clone()), Path::new("/data/log"), options, hooks, &mut |_, record| {
        replayed.replay((record.group, record.generation), record.bytes).expect("the test wrote this record");
    });
    let (log, _) = opened.map_err(|error| format!("P6: a crash keeps the log from opening: {error}"))?;
    Ok((log, replayed))
}

fn commit(log: &mut Log, followers: &mut [Follower]) {
    let state = |follower: &Follower| {
        let bytes = codec::encode(&follower.state_record());
        RecordBuf { group: follower.group, generation: GENERATION, slot: None, bytes }
    };
    if let Committed::Durable(_) = log.commit_inline(|| followers.iter().map(state).collect()) {
        for follower in followers {
            follower.confirmed_end = follower.written_end;
        }
    }
}

/// The entry that is chosen for a slot. All no-ops lose.
fn winner(slot: Slot) -> Entry<Payload> {
    Entry::Batch(Payload(slot.0.to_le_bytes().to_vec().into()))
}

fn config() -> Arc<Config> {
    Arc::new(Config { me: ME, voters: Voters::new([ME, LEADER, NodeId(3)]), limits: Limits::default() })
}

/// A replica, and what the test knows about its disk.
struct Follower {
    group: GroupId,
    replica: Replica<Payload>,
    checkpoint_end: Slot,
    /// The highest end of any snapshot that it has installed.
    snapshot_end: Slot,
    /// The last `ChosenEnd` since the start.
    written_end: Slot,
    /// The last durable one.
    confirmed_end: Slot,
}

impl Follower {
    fn new(group: GroupId) -> Follower {
        Follower {
            group,
            replica: Replica::new(config()),
            checkpoint_end: FIRST_SLOT,
            snapshot_end: FIRST_SLOT,
            written_end: FIRST_SLOT,
            confirmed_end: FIRST_SLOT,
        }
    }

    fn recover(&mut self, replayed: ReplayedGroup, log: &mut Log) -> Result<(), String> {
        let ReplayedGroup { durable, trimmed_end } = replayed;
        // The slots of the checkpoint count too, because it could have been lost.
        for (slot, entry) in durable.chosen.range(trimmed_end..) {
            if *entry != winner(*slot) {
                return Err(format!("P4: recovery takes a lost vote in {slot} of {} for chosen", self.group));
            }
        }
        let state_end = self.checkpoint_end;
        let recovered = Recovered { durable, state_end, trimmed_end, restarted: true, membership: None };
        self.replica = Replica::recover(config(), recovered);
        let chosen_end = self.replica.chosen_end();
        if self.snapshot_end <= state_end && chosen_end < self.confirmed_end {
            return Err(format!("P0: recovery forgets that {chosen_end} of {} is chosen", self.group));
        }
        self.written_end = FIRST_SLOT;
        self.confirmed_end = FIRST_SLOT;
        self.step(Input::Start, log);
        Ok(())
    }

    fn run_event(&mut self, log: &mut Log, rng: &mut SmallRng) {
        let next = self.replica.chosen_end();
        let ahead = Slot(next.0 + rng.random_range(0..3));
        match rng.random_range(0..12) {
            0..3 => self.accept(ahead, Entry::Noop, FIRST_SLOT, log),
            3..6 => self.accept(next, winner(next), next.next(), log),
            6 => self.catch_up(log),
            7..9 => {
                self.snapshot_end = self.snapshot_end.max(ahead.next());
                self.step(Input::Installed(ahead.next(), None), log);
            }
            9 => {
                self.checkpoint_end = self.replica.applied_end();
                self.append(None, &self.state_record(), log);
                log.release(self.group, GENERATION, self.checkpoint_end);
            }
            _ => self.copy_records(log),
        }
    }

    /// Receives a proposal at a new ballot, so that `chosen_end` confirms no other vote.
    fn accept(&mut self, slot: Slot, entry: Entry<Payload>, chosen_end: Slot, log: &mut Log) {
        let ballot = self.replica.promised().next(LEADER);
        self.receive(Message::Accept { ballot, slot, entry, chosen_end }, log);
    }

    /// Receives the next chosen entry from a peer.
    fn catch_up(&mut self, log: &mut Log) {
        let from = self.replica.chosen_end();
        let entries = vec![CaughtUpEntry::Entry(winner(from))];
        let chosen_end = from.next();
        self.receive(Message::CatchUpResponse { from, entries, chosen_end, compacted_end: FIRST_SLOT }, log);
    }

    /// Copies the live records to the end of the log, if they are all in memory, and frees the older segments.
    fn copy_records(&self, log: &mut Log) {
        let Some(pinned) = log.pinned(1) else { return };
        if self.replica.log().compacted_end() > self.checkpoint_end {
            return;
        }
        for write in copied_writes(self.replica.log(), self.checkpoint_end) {
            self.append(slot_of(&write), &LogRecord::Write(write), log);
        }
        log.reappended(self.group, GENERATION, pinned.since);
    }

    fn receive(&mut self, message: Message<Payload>, log: &mut Log) {
        self.step(Input::Receive(Envelope { from: LEADER, to: ME, message }), log);
    }

    fn step(&mut self, input: Input<Payload>, log: &mut Log) {
        for write in self.replica.step(MonotonicTime::default(), input).writes {
            if let Write::ChosenEnd(end) = write {
                self.written_end = end;
            }
            self.append(slot_of(&write), &LogRecord::Write(write), log);
        }
    }

    fn append(&self, slot: Option<Slot>, record: &LogRecord, log: &mut Log) {
        let lazy = false;
        log.append_with(self.group, GENERATION, slot, lazy, |buffer| codec::encode_into(record, buffer));
    }

    /// A State record with the `chosen_end` that releases up to 0.5.0 wrote. Their logs must replay safely, too.
    fn state_record(&self) -> LogRecord {
        let promised = self.replica.promised();
        LogRecord::State { promised, chosen_end: self.written_end, trimmed_end: self.checkpoint_end }
    }
}
