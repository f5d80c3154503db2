//! Checks and numbers the records that a parser finds, and sends them from its thread to the writer.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::rc::Rc;

use kvstore::limits::{KEY_BYTES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX};
use tokio::sync::mpsc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::options::Format;
use super::progress::FilePosition;
use super::stop::{Stop, malformed, too_large};
use super::text::Place;
use crate::records::Record;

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

/// A message from the parser's thread.
pub(super) enum Parsed {
    /// It comes before all records.
    Format(Format),
    Entries(Vec<Entry>),
    Note(String),
    End(Result<(), Stop>),
}

/// The records that aren't sent yet. Clones share them.
#[derive(Clone)]
pub(super) struct Outbox {
    send: mpsc::Sender<Parsed>,
    state: Rc<RefCell<State>>,
}

#[derive(Default)]
struct State {
    /// The records of each read, the last of which is in progress.
    groups: Vec<Vec<Entry>>,
    /// No records are sent before the input has reached this offset.
    held_until: u64,
    end: FilePosition,
    noted: BTreeSet<&'static str>,
    drops_ttls: bool,
}

impl Outbox {
    pub(super) fn new(send: mpsc::Sender<Parsed>) -> Outbox {
        Outbox { send, state: Rc::default() }
    }

    /// Number of records so far.
    pub(super) fn records(&self) -> u64 {
        self.state.borrow().end.records
    }

    /// Makes all further records permanent.
    pub(super) fn drop_ttls(&self) {
        self.state.borrow_mut().drops_ttls = true;
    }

    pub(super) fn push(&self, mut record: Record, place: Place) -> Result<(), Stop> {
        let State { groups, end, drops_ttls, .. } = &mut *self.state.borrow_mut();
        record.ttl_ms.take_if(|_| *drops_ttls);
        let Place { line, lines, offset } = place;
        for (bytes, most, what) in
            [(&record.key, KEY_BYTES_MAX, "key"), (&record.value, VALUE_BYTES_MAX, "value")]
        {
            if bytes.len() > most {
                let why = format!("the {what} has {} bytes, at most {most} are allowed", bytes.len());
                return Err(Stop::at(line, too_large(why)));
            }
            end.hash = xxh3_64_with_seed(bytes, end.hash.wrapping_add(bytes.len() as u64));
        }
        if let Some(ttl_ms) = record.ttl_ms {
            if !(1..=TTL_MS_MAX).contains(&ttl_ms) {
                return Err(Stop::at(line, malformed("ttl_ms must be between 1 ms and 10 years")));
            }
            end.ttls = xxh3_64_with_seed(&ttl_ms.to_le_bytes(), end.ttls ^ end.records);
        }
        *end = FilePosition { records: end.records + 1, lines, offset, ..*end };
        let entry = Entry { record, line, end: *end };
        match groups.last_mut() {
            Some(group) => group.push(entry),
            None => groups.push(vec![entry]),
        }
        Ok(())
    }

    /// Holds the records back until the input has reached this offset or its end. If it stops before, none of them is sent.
    pub(super) fn hold_until(&self, offset: u64) {
        self.state.borrow_mut().held_until = offset;
    }

    /// Prints a note, unless one with this topic was printed.
    pub(super) fn note(&self, topic: &'static str, text: impl FnOnce() -> String) {
        if self.state.borrow_mut().noted.insert(topic) {
            self.send(Parsed::Note(text()));
        }
    }

    /// Waits for room. Without a receiver the message is dropped, and the next read ends the parser.
    pub(super) fn send(&self, message: Parsed) {
        let _ = self.send.blocking_send(message);
    }

    pub(super) fn finish(&self, result: Result<(), Stop>) {
        if result.is_ok() {
            self.hold_until(0);
        }
        self.flush();
        self.send(Parsed::End(result));
    }

    fn flush(&self) {
        let state = &mut *self.state.borrow_mut();
        if state.end.offset < state.held_until {
            if let Some(group) = state.groups.last_mut() {
                group.shrink_to_fit();
            }
            state.groups.push(Vec::new());
            return;
        }
        for group in state.groups.drain(..).filter(|group| !group.is_empty()) {
            self.send(Parsed::Entries(group));
        }
    }
}

/// Sends the records of an outbox before each read, which may wait for a pipe.
pub(super) struct Flushing<R>(pub(super) R, pub(super) Outbox);

impl<R: Read> Read for Flushing<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let Flushing(from, outbox) = self;
        outbox.flush();
        if outbox.send.is_closed() { Err(io::ErrorKind::BrokenPipe.into()) } else { from.read(to) }
    }
}
