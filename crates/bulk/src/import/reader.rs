//! Reads records from a text, a block ahead of those being sent, without loading the whole text.

use std::cell::Cell;
use std::collections::VecDeque;
use std::path::Path;
use std::rc::Rc;

use client::ClientOptions;
use cmdline::failure::Failure;
use futures_util::stream::{self, LocalBoxStream, StreamExt as _};
use kvstore::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::format::Format;
use super::options::ReadOptions;
use super::parser::Parser;
use super::pieces::{Stop, too_large};
use super::progress::FilePosition;
use super::source::Text;
use crate::collections::Collections;
use crate::pipeline::Size;
use crate::records::Record;

/// Maximum size of the beginning of an etcd dump that is held back until the dump is known to be complete.
const HELD_BYTES_MAX: u64 = 64 << 20;

/// A record with its position.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) record: Record,
    /// The line in which the record begins, from 1.
    pub(super) line: u64,
    /// The position after the record.
    pub(super) end: FilePosition,
}

impl Entry {
    pub(super) fn bytes(&self) -> usize {
        self.record.key.len() + self.record.value.len()
    }
}

/// The records of a text.
pub(super) struct Records {
    pub(super) parser: Parser,
    /// The position after the last record that was parsed.
    place: FilePosition,
    held: VecDeque<Entry>,
    pub(super) collections: Collections,
}

impl Records {
    /// Examines the beginning of a text. Fails if it isn't text or contains no records.
    pub(super) async fn begin(text: Text, options: ReadOptions, path: &Path) -> Result<Records, Failure> {
        let parser = Parser::begin(text, options, path).await?;
        Ok(Records {
            parser,
            place: FilePosition::default(),
            held: VecDeque::new(),
            collections: Collections::default(),
        })
    }

    /// Skips to `place`. Returns whether the records before it are the same as when the position was saved.
    pub(super) async fn skip_to(&mut self, place: FilePosition) -> bool {
        let mut reached = FilePosition::default();
        while reached.records < place.records {
            match self.next().await {
                // A head before the position may have its pages after it.
                Ok(Some(entry)) if self.collections.take(&entry.record).await.is_ok() => reached = entry.end,
                Ok(_) | Err(_) => return false,
            }
        }
        reached.hash == place.hash
    }

    /// Returns the next record, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Entry>, Stop> {
        if let Some(entry) = self.held.pop_front() {
            return Ok(Some(entry));
        }
        let entry = self.parse().await?;
        if self.place.records == 1 && entry.is_some() && self.parser.format() == Format::Etcd {
            while self.place.offset < HELD_BYTES_MAX
                && let Some(later) = self.parse().await?
            {
                self.held.push_back(later);
            }
            self.parser.check_so_far()?;
        }
        // The first row of a table must not be written as pairs.
        while self.parser.maps.are_in_doubt()
            && let Some(later) = self.parse().await?
        {
            self.held.push_back(later);
        }
        Ok(entry)
    }

    /// Fails if the text has ended without all pages of a Redis collection.
    pub(super) fn check_collections(&self, consequence: &str) -> Result<(), Failure> {
        self.collections.check_complete(consequence).map_err(Collections::advise_snapshot)
    }

    /// Like [`Records::next`], but it writes the records of Redis collections itself. That is done when it returns, because
    /// the position of the next record may be saved.
    async fn next_for_block(&mut self) -> Result<Option<Entry>, Stop> {
        let found = self.pass_collections().await;
        self.collections.settle().await?;
        if let Ok(None) = found {
            self.check_collections("all other records were imported")?;
        }
        found
    }

    async fn pass_collections(&mut self) -> Result<Option<Entry>, Stop> {
        while let Some(entry) = self.next().await? {
            if !self.collections.take(&entry.record).await? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    async fn parse(&mut self) -> Result<Option<Entry>, Stop> {
        let Some(record) = self.parser.next().await? else { return Ok(None) };
        let line = self.parser.pieces.line();
        for (bytes, most, what) in
            [(&record.key, KEY_BYTES_MAX, "key"), (&record.value, VALUE_BYTES_MAX, "value")]
        {
            if bytes.len() > most {
                let why = format!("the {what} has {} bytes, at most {most} are allowed", bytes.len());
                return Err(Stop::at(line, too_large(why)));
            }
            self.place.hash = xxh3_64_with_seed(bytes, self.place.hash.wrapping_add(bytes.len() as u64));
        }
        self.place.records += 1;
        (self.place.lines, self.place.offset) = self.parser.pieces.position();
        Ok(Some(Entry { record, line, end: self.place }))
    }
}

/// Collects the records of the next block.
pub(super) struct Reader {
    /// `None` after the last record.
    records: Option<LocalBoxStream<'static, Result<Entry, Stop>>>,
    ahead: Vec<Entry>,
    bytes: usize,
    /// The reason why the records end before the text does.
    pub(super) stop: Option<Stop>,
    /// Number of the records that were written as parts of Redis collections.
    pub(super) in_collections: Rc<Cell<usize>>,
}

impl Reader {
    /// `target` is the cluster for Redis collections.
    pub(super) fn new(mut records: Records, target: ClientOptions) -> Reader {
        records.collections.write_to(target);
        let in_collections = Rc::new(Cell::new(0));
        let records =
            stream::unfold((Box::new(records), in_collections.clone()), |(mut records, count)| async move {
                let next = records.next_for_block().await;
                count.update(|count| count + records.collections.take_written());
                Some((next.transpose()?, (records, count)))
            });
        Reader {
            records: Some(records.boxed_local()),
            ahead: Vec::new(),
            bytes: 0,
            stop: None,
            in_collections,
        }
    }

    /// Whether the collected records are below both limits, and more may follow.
    pub(super) fn is_below(&self, limit: Size) -> bool {
        self.records.is_some() && self.ahead.len() < limit.keys && self.bytes < limit.bytes
    }

    /// Reads up to one of the limits, or to the end. Cancelling loses nothing.
    pub(super) async fn fill(&mut self, limit: Size) {
        while self.is_below(limit)
            && let Some(records) = &mut self.records
        {
            match records.next().await {
                Some(Ok(entry)) => {
                    self.bytes += entry.bytes();
                    self.ahead.push(entry);
                }
                end => {
                    self.stop = end.and_then(Result::err);
                    self.records = None;
                }
            }
        }
    }

    /// Takes the collected records.
    pub(super) fn take(&mut self) -> Vec<Entry> {
        self.bytes = 0;
        std::mem::take(&mut self.ahead)
    }
}
