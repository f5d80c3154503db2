//! The state machine of a service: the user's type, the sessions that execute each command once, and the roster.
//!
//! A snapshot consists of MessagePack values: the format, the version of the service that wrote it, [`Bookkeeping`], and
//! the user's type. Serde writes values that it can't read, or reads as other values. So a snapshot is read back and
//! compared before anything relies on it.

pub(crate) mod checksums;
pub(crate) mod entry;
mod pages;
pub(crate) mod roster;
mod sessions;
#[cfg(test)]
mod tests;

use std::io::{BufWriter, Read, Write};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use paxos::codec;
use paxos::ids::{Incarnation, LogTime, NodeId, Slot};
use paxos::rsm::batch::BatchView;
use paxos::rsm::concerns::{
    Counts, Description, Duties, Growth, Integrity, Memory, Queries, Replies, Snapshots, Time, Work,
};
use paxos::rsm::led_time::LedTime;
use paxos::rsm::state_machine::{Page, RequestId, RestoreError, StateMachine};
use serde::{Deserialize, Serialize};
use wire::service::Kind;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::app::{Definition, JsonResult, OwnedApp, from_json, load, own_json, save};
use crate::error::{Error, ErrorKind, printable};
use crate::nesting::{TRIAL_BYTES_MAX, limited};
use crate::panics::{RECOVERY, fatal, guarded};
use crate::retry::KEYED;
use crate::state::checksums::{Checksum, Checksums};
use crate::state::entry::Entry;
use crate::state::pages::{ByteCounter, PAGE_BYTES, PageReader, PageWriter};
use crate::state::roster::{NodeInfo, Roster};
use crate::state::sessions::{Generation, Sessions};

/// Minimum size of a command whose stored reply the leader looks up before it proposes the command, in bytes.
const LARGE_COMMAND_BYTES: usize = 4 << 10;
/// The number of the snapshot format.
const FORMAT: u32 = 1;
/// Maximum time between two ticks, in ms.
const TICK_MS: u64 = 1000;
/// The next step if a build can't read the data.
const OTHER_BUILD: &str = "no data is lost: start a build that can read it";
/// Maximum size of a state that is read back whenever it is measured, in bytes. A larger one waits for a checkpoint
/// or a suspicious value, because the trial needs memory for a second copy.
const SMALL_STATE_BYTES: u64 = 4 << 20;

#[derive(Clone)]
pub(crate) struct Machine {
    definition: Definition,
    app: OwnedApp,
    time: LedTime,
    books: Bookkeeping,
    /// Size of the commands that this replica has applied, in bytes.
    command_bytes: u64,
    /// The last measured size of `app`, minus `command_bytes` at that time. Clones share it, and it may wrap around.
    size_offset: Arc<AtomicU64>,
    /// Why the last trial couldn't read the state back. Clones share it.
    unreadable: Arc<Mutex<Option<String>>>,
    expired: Option<Generation>,
}

/// The replicated data beside the user's type and the time.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Bookkeeping {
    /// Running hash of the executed commands and their times.
    hash: u64,
    roster: Arc<Roster>,
    sessions: Sessions,
    checksums: Checksums,
}

/// A command of a node to its cluster.
#[derive(Serialize, Deserialize)]
pub(crate) enum Control {
    Register(NodeInfo),
    /// The checkpoints of a majority contain the members of the change with this number.
    Complete(u64),
    Compare(Checksum),
}

pub(crate) enum Query {
    App(Bytes),
    /// Lets the node look at its own replica.
    Inspect(Box<dyn Fn(&Machine) + Send>),
}

impl Machine {
    pub(crate) fn new(definition: Definition, founders: &[(NodeId, Incarnation)]) -> Machine {
        Machine {
            definition,
            app: (definition.create)(),
            time: LedTime::default(),
            books: Bookkeeping { roster: Arc::new(Roster::new(founders)), ..Bookkeeping::default() },
            command_bytes: 0,
            size_offset: Arc::default(),
            unreadable: Arc::default(),
            expired: None,
        }
    }

    pub(crate) fn roster(&self) -> Arc<Roster> {
        self.books.roster.clone()
    }

    pub(crate) fn checksums(&self) -> Checksums {
        self.books.checksums
    }

    /// Why this state, or a recent clone, can't be saved.
    pub(crate) fn unreadable(&self) -> Option<String> {
        self.unreadable.lock().clone()
    }

    /// Corrects the size of this state and of the one that it is a clone of, and returns it. Between two measurements,
    /// each command counts as if it were added to the state. Also finds out early whether the state can be saved.
    pub(crate) fn measure(&self) -> u64 {
        let mut counter = ByteCounter(0);
        let is_written = guarded("serialize", b"the state", || self.app.save(&mut counter)).flatten().is_ok();
        if is_written {
            self.size_offset.store(counter.0.wrapping_sub(self.command_bytes), Ordering::Relaxed);
        }
        let is_suspicious = || guarded("serialize", b"the state", || self.app.has_some_null()) != Ok(false);
        if !is_written || counter.0 <= SMALL_STATE_BYTES || self.unreadable().is_some() || is_suspicious() {
            let _remembered = self.check_pages();
        }
        self.state_bytes()
    }

    /// The error says why this build can't read the batch.
    fn apply_batch(
        &mut self,
        batch: &[u8],
        replies: &mut Vec<(RequestId, JsonResult)>,
    ) -> Result<(), String> {
        const NEWER: &str = "it comes from a newer release of Synod";
        let batch = BatchView::new(batch).map_err(|_| NEWER)?;
        self.time.add(batch.tick);
        self.expired = self.books.sessions.expire(self.time.ms).or(self.expired.take());
        let now = Duration::from_millis(self.time.ms);
        replicated("tick", format!("{now:?}").as_bytes(), || self.app.advance(now));
        for bytes in batch {
            let entry = bytes.ok().and_then(Entry::decode).ok_or(NEWER)?;
            replies.push((entry.id, self.execute_once(&entry)?));
        }
        Ok(())
    }

    fn execute_once(&mut self, entry: &Entry<'_>) -> Result<JsonResult, String> {
        if let Some(reply) = self.books.sessions.known_reply(entry) {
            return Ok(reply);
        }
        if let Err(error) = self.require_version(entry.version) {
            return Ok(Err(error));
        }
        let quoted = |reason| format!("{reason}, in {}", String::from_utf8_lossy(entry.json));
        let reply = if entry.kind == Kind::Command {
            let reply =
                replicated("apply", entry.json, || self.app.apply_json(entry.json)).map_err(quoted)?;
            self.books.checksums.add(reply.as_deref().unwrap_or_default());
            self.command_bytes += entry.json.len() as u64;
            reply
        } else if entry.kind == Kind::Acknowledge {
            Ok(Bytes::new())
        } else {
            let before = self.books.roster.version;
            let reply = self.control(entry).map_err(quoted)?;
            self.check_version()?;
            for version in before.max(1) + 1..=self.books.roster.version {
                replicated("upgrade", format!("version {version}").as_bytes(), || self.app.activate(version));
            }
            reply
        };
        self.books.hash = xxh3_64_with_seed(entry.json, self.books.hash ^ self.time.ms);
        self.books.sessions.store(entry, reply.clone());
        Ok(reply)
    }

    /// Executes a command of an operator or a node. The reply is the number of the last change of the members.
    fn control(&mut self, entry: &Entry<'_>) -> Result<JsonResult, String> {
        let roster = Arc::make_mut(&mut self.books.roster);
        let mut result = Ok(());
        if entry.kind == Kind::Members {
            result = roster.change(&from_json(entry.json)?);
        } else {
            match from_json(entry.json)? {
                Control::Register(node) => result = roster.register(node),
                Control::Complete(number) => roster.complete(number),
                Control::Compare(checksum) => self.books.checksums.compare(checksum),
            }
        }
        Ok(result
            .map(|()| own_json(&roster.requested).into())
            .map_err(|reason| Error::new(ErrorKind::Precondition, reason)))
    }

    fn require_version(&self, needed: u32) -> Result<(), Error> {
        match self.books.roster.version {
            active if active >= needed => Ok(()),
            0 => Err(Error::new(ErrorKind::Busy, "the cluster is starting")),
            active => {
                let message = format!(
                    "the command needs version {needed}, but version {active} is active until all members are upgraded"
                );
                Err(Error::new(ErrorKind::Precondition, message))
            }
        }
    }

    /// Checks that this build knows the active version.
    fn check_version(&self) -> Result<(), String> {
        let (Definition { name, version, .. }, active) = (self.definition, self.books.roster.version);
        if active > version {
            return Err(format!("the data needs version {active} of {name}, but this is version {version}"));
        }
        Ok(())
    }

    /// Writes a snapshot into memory, reads it, and compares the result with this state.
    fn read_back(&self) -> Result<(), String> {
        let mut pages = Vec::new();
        let mut put = |page| {
            pages.push(page);
            ControlFlow::Continue(())
        };
        let written = guarded("serialize", b"the state", || self.write_pages(&mut put)).flatten();
        written.map_err(|reason| format!("it can't be serialized: {reason}"))?;
        let input = PageReader { pages: &mut pages.into_iter(), body: Default::default(), bytes: 0 };
        let mut copy = Machine::new(self.definition, &[]);
        guarded("deserialize", b"the state", || limited(input, TRIAL_BYTES_MAX, |input| copy.read(input)))
            .flatten()?;
        guarded("serialize", b"the state", || self.app.check_copy(&*copy.app)).flatten()
    }

    /// It is no error if `put` wants no more pages.
    fn write_pages(&self, put: &mut dyn FnMut(Page) -> ControlFlow<()>) -> Result<(), String> {
        let mut output = BufWriter::with_capacity(PAGE_BYTES, PageWriter { put, pages: 0, is_closed: false });
        let written = self.write(&mut output);
        if output.get_ref().is_closed { Ok(()) } else { written }
    }

    fn write(&self, output: &mut dyn Write) -> Result<(), String> {
        save(&FORMAT, output)?;
        save(&(self.definition.version, codec::encode(&self.time), &self.books), output)?;
        self.app.save(output)?;
        output.flush().map_err(|error| error.to_string())
    }

    fn read(&mut self, input: &mut dyn Read) -> Result<(), String> {
        if load::<u32>(input, true)? != FORMAT {
            return Err("it comes from a newer release of Synod".to_owned());
        }
        let (writer, time, books): (u32, Vec<u8>, _) = load(input, true)?;
        self.time = codec::decode(&time).map_err(|error| error.to_string())?;
        self.books = books;
        self.check_version()?;
        let Definition { name, version, .. } = self.definition;
        // A newer version that isn't active yet has no data in its new fields.
        self.app.load(input, writer <= version).map_err(|reason| {
            format!("version {version} of {name} can't read the state that version {writer} wrote: {reason}")
        })
    }
}

/// Runs one of the user's functions that change the state. After a panic, the state is unusable.
fn replicated<T>(function: &'static str, input: &[u8], run: impl FnOnce() -> T) -> T {
    guarded(function, input, run).unwrap_or_else(|message| fatal(&message, RECOVERY))
}

impl StateMachine for Machine {
    type Reply = JsonResult;
    type Query = Query;
    type Answer = JsonResult;
    type Due = ();

    fn apply(&mut self, slot: Slot, batch: &[u8], replies: &mut Vec<(RequestId, JsonResult)>) {
        if let Err(reason) = self.apply_batch(batch, replies) {
            fatal(&format!("slot {} of the log can't be applied: {reason}", slot.0), OTHER_BUILD);
        }
    }

    fn query(&self, query: &Query) -> JsonResult {
        match query {
            Query::App(json) => {
                self.require_version(1)?;
                guarded("query", json, || self.app.query_json(json))
                    .map_err(|message| Error::new(ErrorKind::Failed, message))?
            }
            Query::Inspect(inspect) => {
                inspect(self);
                Ok(Bytes::new())
            }
        }
    }

    fn log_time(&self) -> LogTime {
        LogTime(self.time.ms)
    }

    fn state_hash(&self) -> u128 {
        self.books.hash.into()
    }

    fn state_bytes(&self) -> u64 {
        let app_bytes = self.size_offset.load(Ordering::Relaxed).wrapping_add(self.command_bytes);
        app_bytes.saturating_add(self.books.sessions.bytes())
    }

    fn pages(&self) -> Box<dyn Iterator<Item = Page> + '_> {
        let mut pages = Vec::new();
        self.clone().into_pages(&mut |page| {
            pages.push(page);
            ControlFlow::Continue(())
        });
        Box::new(pages.into_iter())
    }

    fn restore(mut self, pages: &mut dyn Iterator<Item = Page>) -> Result<Machine, RestoreError> {
        let mut input = PageReader { pages, body: Default::default(), bytes: 0 };
        match self.read(&mut input) {
            Ok(()) => {
                self.size_offset.store(input.bytes, Ordering::Relaxed);
                Ok(self)
            }
            Err(_) if input.body.get_ref().is_empty() => {
                Err(RestoreError("the pages end too early".to_owned()))
            }
            // The data is whole, so another attempt or another node's copy wouldn't help.
            Err(reason) => fatal(&reason, OTHER_BUILD),
        }
    }
}

impl Queries for Machine {}
impl Replies for Machine {
    /// A request with a known idempotency key gets its reply even if the state is full. The retry of a large
    /// command isn't replicated again.
    fn foresee(&self, request: &[u8]) -> Option<JsonResult> {
        let entry = Entry::decode(request).filter(|entry| {
            entry.id.client.0 & KEYED != 0
                || (entry.kind == Kind::Command && request.len() >= LARGE_COMMAND_BYTES)
        })?;
        self.books.sessions.known_reply(&entry).filter(Result::is_ok)
    }
}

impl Duties for Machine {}
impl Time for Machine {
    fn wakes_in_ms(&self) -> Option<u64> {
        Some(TICK_MS)
    }
}

impl Growth for Machine {}
impl Work for Machine {}
impl Memory for Machine {
    fn discarded(&mut self) -> Option<Box<dyn Send>> {
        Some(Box::new(self.expired.take()?))
    }
}

impl Snapshots for Machine {
    fn check_pages(&self) -> Result<(), String> {
        let result = self.read_back().map_err(|reason| {
            let problem = "the state can't be saved, so the log grows until you change the state or the code";
            printable(&format!("{problem}: {reason}"))
        });
        *self.unreadable.lock() = result.clone().err();
        result
    }

    fn into_pages(self, put: &mut dyn FnMut(Page) -> ControlFlow<()>) {
        if let Err(reason) = self.write_pages(put) {
            fatal(&format!("the state can't be serialized: {reason}"), RECOVERY);
        }
    }
}

impl Integrity for Machine {
    fn is_request_for_repair(&self, request: &[u8]) -> bool {
        Entry::decode(request).is_some_and(|entry| matches!(entry.kind, Kind::Members | Kind::Control))
    }

    fn is_query_for_repair(query: &Query) -> bool {
        matches!(query, Query::Inspect(_))
    }
}

impl Description for Machine {
    fn counts(&self) -> Counts {
        Counts { sessions: self.books.sessions.len() as u64, ..Counts::default() }
    }
}
