//! Writes the blocks of an import, one after the other, and keeps the progress file.
//!
//! Before a block is sent, the file gets its extent, the session, and the sequence of its first batch. After a run was
//! killed, the next one sends the same batches with the same sequences, and the shards recognize those that they already
//! have (P9). A run that ends by a failure or a signal waits for the batches in flight, and saves which ones are done. It ends
//! the session only if it knows the outcome of all others.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use client::{Client, ClientId, ErrorKind, Outcome, Sequence};
use cmdline::failure::{Exit, Failure};
use cmdline::output::{message, plural};
use connections::context::Context;
use connections::shutdown::ShutdownSignals;
use indicatif::ProgressBar;
use kvstore::limits::SESSION_WINDOW;
use rustix::process::Signal;
use tokio::time::timeout;

use super::block::{Batch, Block};
use super::options::WriteOptions;
use super::outbox::Entry;
use super::progress::{OLD_AHEAD_MAX, OpenBlock, Progress};
use super::reader::Reader;
use super::recheck::Recheck;
use super::speed::ImportSpeed;
use crate::pipeline::{Event, Pipeline, Size};
use crate::throttled::should_repeat;

/// Maximum size of a new block.
const BLOCK_MAX: Size = Size { keys: 100_000, bytes: 16 << 20 };
/// Maximum size of a block that is continued. Progress files before version 4 have no blocks.
const CONTINUED_MAX: Size = Size { keys: OLD_AHEAD_MAX, bytes: 128 << 20 };
/// Maximum number of batches from the first one in flight to the last. A shard remembers more sequences than that per
/// session, so a batch never waits for room there and takes its sequence at once.
const BEGUN_MAX: usize = 1000;
const _: () = assert!((BEGUN_MAX as u64) < SESSION_WINDOW);
/// Maximum time for which the first record of a block waits for more input.
const FILL_TIME: Duration = Duration::from_millis(50);
/// Time without input after which the progress is saved.
const SAVE_AFTER: Duration = Duration::from_millis(300);

/// An import in progress.
pub(super) struct Writer<'a> {
    context: &'a Context,
    reader: Reader,
    progress: Progress,
    client: Client,
    /// The session and the first sequence of the next new block.
    session: (ClientId, Sequence),
    /// Each batch ends with its index and its result.
    pipeline: Pipeline<(usize, Result<(), client::Error>)>,
    /// Whether the shards may have batches of the open block that aren't known to be done.
    is_in_doubt: bool,
    recheck: Recheck,
    signals: ShutdownSignals,
    speed: ImportSpeed,
    bar: ProgressBar,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        options: WriteOptions,
        context: &'a Context,
        client: Client,
        reader: Reader,
        progress: Progress,
        signals: ShutdownSignals,
        bar: ProgressBar,
    ) -> Writer<'a> {
        Writer {
            context,
            reader,
            is_in_doubt: progress.session.is_some(),
            progress,
            session: client.session(),
            client,
            pipeline: Pipeline::new(options.in_flight),
            recheck: Recheck::new(options.changed),
            signals,
            speed: ImportSpeed::default(),
            bar,
        }
    }

    /// Writes all records, and prints their number.
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        self.speed.begin();
        let written = self.write_blocks().await;
        self.speed.count(self.reader.in_collections.get());
        self.bar.finish_and_clear();
        let ended = self.end(written).await;
        self.speed.print(self.recheck.kept(), self.context)?;
        let has_written = self.speed.records() > 0 || self.is_in_doubt;
        ended.map_err(|failure| if has_written { failure.after_writes() } else { failure })
    }

    async fn write_blocks(&mut self) -> Result<(), Failure> {
        let shards = self.client.routing().await.shards;
        let continued = self.continued_block(shards).await?;
        let done = continued.iter().zip(&self.progress.block).flat_map(|(block, open)| {
            open.done.keys().filter_map(|index| Some(block.batches.get(*index)?.size().keys as u64))
        });
        let done = self.progress.place.records + done.sum::<u64>();
        if done > 0 {
            self.bar.suspend(|| message(format!("continuing after {}", plural(done, "record"))));
        }
        if let Some(block) = continued {
            self.write_block(block, shards).await?;
        }
        while let Some(block) = self.next_block(shards).await? {
            self.write_block(block, shards).await?;
        }
        Ok(())
    }

    /// Reads the block that an earlier run has begun. The input may have other records there by now.
    async fn continued_block(&mut self, shards: u16) -> Result<Option<Block>, Failure> {
        let saved = self.progress.block.clone();
        if saved.is_none() && !self.is_in_doubt && self.progress.also_done.is_empty() {
            return Ok(None);
        }
        let (keys, batch_keys) =
            saved.as_ref().map_or((CONTINUED_MAX.keys, 1), |open| (open.records, open.batch_keys));
        self.read(Size { keys, ..CONTINUED_MAX }, Duration::MAX).await?;
        let Some(block) = Block::new(self.reader.take(), shards, batch_keys, &self.progress.also_done) else {
            return Ok(None);
        };
        match saved {
            Some(saved)
                if saved.hash == block.hash && saved.ttls.is_none_or(|ttls| ttls == block.end.ttls) =>
            {
                Ok(Some(block))
            }
            Some(saved) => {
                self.bar.suspend(|| {
                    message(
                        "the input has changed where the last run stopped; some records may be written again",
                    )
                });
                self.close_block();
                let Some(block) = self.new_block(block.into_entries(), shards, batch_keys).await? else {
                    return Ok(None);
                };
                // Unchanged batches stay done, unless their order matters.
                if !saved.repeats_keys && !block.repeats_keys() {
                    let hashes: BTreeSet<u64> = saved.done.into_values().collect();
                    let all = (0..block.batches.len()).map(|index| (index, block.hash_of(index)));
                    self.done().extend(all.filter(|(_, hash)| hashes.contains(hash)));
                }
                Ok(Some(block))
            }
            None => Ok(Some(self.open_block(block, batch_keys))),
        }
    }

    async fn next_block(&mut self, shards: u16) -> Result<Option<Block>, Failure> {
        let first = Size { keys: 1, ..BLOCK_MAX };
        self.read(first, SAVE_AFTER).await?;
        if self.reader.is_below(first) {
            self.progress.save()?;
            self.read(first, Duration::MAX).await?;
        }
        self.read(self.block_size(self.progress.place.records, shards), FILL_TIME).await?;
        let batch_keys = self.pipeline.batch_keys();
        let entries = self.reader.take();
        self.new_block(entries, shards, batch_keys).await
    }

    /// Opens a block, without the unsure records that need no write.
    async fn new_block(
        &mut self,
        entries: Vec<Entry>,
        shards: u16,
        batch_keys: usize,
    ) -> Result<Option<Block>, Failure> {
        let unsure = entries.partition_point(|entry| entry.end.records <= self.progress.unsure);
        self.progress.also_done = tokio::select! {
            biased;
            signal = self.signals.next() => return Err(interrupted(signal)),
            left_out = self.recheck.left_out(&entries[..unsure], &self.client) => left_out?,
        };
        if entries.last().is_none_or(|last| last.end.records >= self.progress.unsure) {
            self.recheck.finish()?;
        }
        let block = Block::new(entries, shards, batch_keys, &self.progress.also_done);
        Ok(block.map(|block| self.open_block(block, batch_keys)))
    }

    /// The size of a block that follows `start` records, and in which nearly every shard has one batch. The last unsure
    /// record ends its block, so that a repeated recheck writes no later record again.
    fn block_size(&self, start: u64, shards: u16) -> Size {
        let mut keys =
            (self.pipeline.batch_keys() * usize::from(shards.max(256)) * 7 / 8).min(BLOCK_MAX.keys);
        if start < self.progress.unsure {
            keys = (keys as u64).min(self.progress.unsure - start) as usize;
        }
        Size { keys, ..BLOCK_MAX }
    }

    async fn read(&mut self, limit: Size, time: Duration) -> Result<(), Failure> {
        tokio::select! {
            biased;
            signal = self.signals.next() => Err(interrupted(signal)),
            _ = timeout(time, self.reader.fill(limit)) => Ok(()),
        }
    }

    fn open_block(&mut self, block: Block, batch_keys: usize) -> Block {
        self.progress.block = Some(OpenBlock {
            records: block.records(),
            batch_keys,
            hash: block.hash,
            ttls: Some(block.end.ttls),
            repeats_keys: block.repeats_keys(),
            done: BTreeMap::new(),
        });
        block
    }

    /// The batches of the open block that are done.
    fn done(&mut self) -> &mut BTreeMap<usize, u64> {
        &mut self.progress.block.get_or_insert_default().done
    }

    fn close_block(&mut self) {
        self.progress.block = None;
        self.progress.session = None;
        self.progress.also_done.clear();
        self.is_in_doubt = false;
    }

    async fn write_block(&mut self, block: Block, shards: u16) -> Result<(), Failure> {
        let block = Rc::new(block);
        // The session of an earlier run serves only for its block. That run may have used later sequences, too.
        let session = *self.progress.session.get_or_insert(self.session);
        self.session.1.0 += block.batches.len() as u64;
        self.progress.save()?;
        while let Err(failure) =
            self.send_batches(&block, session, self.block_size(block.end.records, shards)).await
        {
            // A batch keeps its sequence, so it may be repeated even if its last attempt got no answer in time.
            if !should_repeat(&failure) {
                for (index, hash) in self.done().range_mut(..block.batches.len()) {
                    *hash = block.hash_of(*index);
                }
                return Err(failure);
            }
        }
        self.close_block();
        self.progress.place = block.end;
        self.bar.set_position(block.end.offset);
        self.bar.set_message(self.pipeline.note());
        self.pipeline.adapt_batches();
        Ok(())
    }

    /// Sends the batches that aren't done, and meanwhile reads as many records, up to `next_size`. None is sent after a
    /// failure, because it would acknowledge the sequence of the failed one.
    async fn send_batches(
        &mut self,
        block: &Rc<Block>,
        (id, first): (ClientId, Sequence),
        next_size: Size,
    ) -> Result<(), Failure> {
        let mut next = 0;
        let mut in_flight = BTreeSet::<usize>::new();
        let mut failure = None::<Failure>;
        let mut ahead = Size { keys: 0, ..next_size };
        loop {
            while self.done().contains_key(&next) {
                next += 1;
            }
            let batch = block.batches.get(next).filter(|_| failure.is_none());
            if batch.is_none() && in_flight.is_empty() {
                return failure.map_or(Ok(()), Err);
            }
            let batch = batch.filter(|batch| {
                let is_behind = batch.repeats_key
                    && in_flight.iter().any(|other| block.batches[*other].shard == batch.shard);
                !is_behind && in_flight.first().is_none_or(|oldest| next - oldest < BEGUN_MAX)
            });
            let event = tokio::select! {
                biased;
                signal = self.signals.next() => Err(signal),
                event = self.pipeline.next(&self.client, batch.map(Batch::size)) => Ok(event),
                () = self.reader.fill(ahead), if self.reader.is_below(ahead) => continue,
            };
            match event {
                Ok(Event::Room) => {
                    self.client.set_session(id, Sequence(first.0 + next as u64))?;
                    let size = block.batches[next].size();
                    let block = block.clone();
                    let client = self.client.clone();
                    self.pipeline.send(size, async move { (next, block.write(next, &client).await) });
                    ahead.keys = (ahead.keys + size.keys).min(next_size.keys);
                    in_flight.insert(next);
                    next += 1;
                }
                Ok(Event::Done((index, result))) => {
                    in_flight.remove(&index);
                    // Later failures are consequences of the first, or the same failure.
                    failure = failure.or(self.on_result(block, index, result).err());
                }
                // The second Ctrl-C doesn't wait. SIGTERM often comes twice, to the process and to its group.
                Err(Signal::INT)
                    if failure.as_ref().is_some_and(|failure| failure.exit() == Exit::Interrupted) =>
                {
                    self.is_in_doubt = true;
                    in_flight.clear();
                }
                Err(signal) => failure = Some(interrupted(signal)),
            }
        }
    }

    fn on_result(
        &mut self,
        block: &Block,
        index: usize,
        result: Result<(), client::Error>,
    ) -> Result<(), Failure> {
        match result {
            Ok(()) => {}
            // Only this import uses the session, so whatever its shard knows under this sequence is this batch.
            Err(error)
                if self.is_in_doubt
                    && matches!(error.kind, ErrorKind::AlreadyAcknowledged | ErrorKind::SequenceReused) => {}
            Err(error) => {
                self.is_in_doubt |= error.outcome == Outcome::Unknown;
                return Err(Failure::from(error).at(block.lines(index)));
            }
        }
        self.speed.count(block.batches[index].size().keys);
        // Only a block that fails is saved with its batches, and needs their hashes.
        self.done().insert(index, 0);
        let done = self.done().len();
        let start = self.progress.place.offset;
        self.bar.set_position(
            start + block.end.offset.saturating_sub(start) * done as u64 / block.batches.len() as u64,
        );
        Ok(())
    }

    async fn end(&mut self, written: Result<(), Failure>) -> Result<(), Failure> {
        self.progress.session = self.progress.session.filter(|_| self.is_in_doubt);
        self.progress.save()?;
        // Closing acknowledges all sequences, so the shards would no longer know which batches they have.
        if !self.is_in_doubt {
            self.client.clone().close().await;
        }
        let (failure, broken_line) = match (written, self.reader.stop.take()) {
            (Err(failure), _) => (failure, None),
            (Ok(()), Some(stop)) => (stop.failure, stop.line),
            (Ok(()), None) => {
                self.progress.remove();
                return Ok(());
            }
        };
        if self.progress.is_empty() {
            self.progress.remove();
        }
        if self.progress.is_kept() {
            let fixed = broken_line.map(|line| format!(", once line {line} is fixed"));
            let flag = (failure.code() == "CHANGED").then(|| ", with --changed".to_owned());
            message(format!("the same command continues from here{}", fixed.or(flag).unwrap_or_default()));
        }
        Err(failure)
    }
}

/// Ends an import that a signal has stopped. Its summary says how far it got.
pub(super) fn interrupted(signal: Signal) -> Failure {
    Failure::silent(Exit::Interrupted).by_signal(signal.as_raw())
}
