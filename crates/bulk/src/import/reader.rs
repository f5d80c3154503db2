//! Receives the records from the parser's thread, a block ahead of those being sent, and keeps the Redis gateway's data whole.

use std::cell::Cell;
use std::io::Read;
use std::path::Path;
use std::rc::Rc;

use client::ClientOptions;
use cmdline::failure::{Exit, Failure};
use cmdline::files;
use cmdline::output::{message, quoted};
use futures_util::stream::{self, LocalBoxStream, StreamExt as _};
use tokio::sync::mpsc;

use super::format;
use super::options::{Format, ReadOptions};
use super::outbox::{Entry, Outbox, Parsed};
use super::progress::FilePosition;
use super::stop::Stop;
use crate::collections::Collections;
use crate::owners::{Owners, Role};
use crate::pipeline::Size;

/// Maximum number of messages that wait for the writer. Each has the records of one read.
const READ_AHEAD: usize = 1;

/// The records of an input.
pub(super) struct Records {
    pub(super) format: Format,
    parsed: mpsc::Receiver<Parsed>,
    entries: std::vec::IntoIter<Entry>,
    has_ended: bool,
    allows_orphans: bool,
    owners: Owners,
    collections: Collections,
}

impl Records {
    /// Starts the parser. Fails if the input has no known format.
    pub(super) async fn begin(
        from: impl Read + Send + 'static,
        options: ReadOptions,
        path: &Path,
    ) -> Result<Records, Failure> {
        let (send, mut parsed) = mpsc::channel(READ_AHEAD);
        let allows_orphans = options.allow_incomplete;
        let name = path.to_owned();
        std::thread::spawn(move || {
            let outbox = Outbox::new(send);
            outbox.finish(format::parse(from, &name, &options, &outbox));
        });
        let format = match parsed.recv().await {
            Some(Parsed::Format(format)) => format,
            Some(Parsed::End(Err(stop))) => {
                let place = if path.as_os_str() == "-" { "stdin".to_owned() } else { files::shown(path) };
                return Err(stop.failure.at(place));
            }
            _ => unreachable!("the parser begins with the format or a failure"),
        };
        Ok(Records {
            format,
            parsed,
            entries: Vec::new().into_iter(),
            has_ended: false,
            allows_orphans,
            owners: Owners::default(),
            collections: Collections::default(),
        })
    }

    /// Skips to `place`. Returns the position there, if the keys and values before it are the same as when it was saved.
    pub(super) async fn skip_to(&mut self, place: FilePosition) -> Option<FilePosition> {
        let mut reached = FilePosition::default();
        while reached.records < place.records {
            let entry = self.next().await.ok()??;
            // A head before the position may have its pages after it. An earlier run has decided about the orphans.
            self.owners.add(&entry.record);
            self.collections.take(&entry.record).await.ok()?;
            reached = entry.end;
        }
        (reached.hash == place.hash).then_some(reached)
    }

    /// Returns the next record, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Entry>, Stop> {
        while self.entries.len() == 0 && !self.has_ended {
            match self.parsed.recv().await.expect("the parser reports its end") {
                Parsed::Entries(entries) => self.entries = entries.into_iter(),
                Parsed::Note(text) => message(text),
                Parsed::End(result) => {
                    self.has_ended = true;
                    result?;
                }
                Parsed::Format(_) => unreachable!("the format comes first"),
            }
        }
        Ok(self.entries.next())
    }

    /// Takes a record of the Redis gateway that must not be written by itself, and returns whether it did.
    pub(super) async fn take_part(&mut self, entry: &Entry) -> Result<bool, Stop> {
        match self.owners.add(&entry.record) {
            Role::Orphan { owner } if !self.collections.is_partial(owner) => {
                if self.allows_orphans {
                    return Ok(true);
                }
                let why =
                    format!("a page or the date of the Redis key {} comes without that key", quoted(owner));
                let hint = "keep all lines of an export in their order; if the key was deleted, add --allow-incomplete";
                Err(Stop::at(entry.line, Failure::new(Exit::Failed, "INCOMPLETE", why).hint(hint)))
            }
            // The gateway ignores a date whose key has got another time to live.
            Role::Date { ttl_ms, .. } if ttl_ms.is_none() || ttl_ms != entry.record.ttl_ms => Ok(true),
            Role::Owner | Role::Page | Role::Date { .. } | Role::Orphan { .. } => {
                Ok(self.collections.take(&entry.record).await?)
            }
        }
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
            if !self.take_part(&entry).await? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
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
