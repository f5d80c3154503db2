//! The last reply of each session, so that a retry isn't executed again.
//!
//! The sessions are in two generations. Every ten minutes, the older one is dropped. A command without a session is new
//! only if it was sent after the end of the last dropped generation.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use wire::service::Kind;
use xxhash_rust::xxh3::xxh3_64;

use crate::app::JsonResult;
use crate::error::{Error, ErrorKind, Outcome};
use crate::state::entry::Entry;

/// Minimum time for which a reply is kept, in ms.
pub(super) const GENERATION_MS: u64 = 600_000;
/// Maximum number of sessions.
const SESSIONS_MAX: usize = 1_000_000;
/// Approximate size of a session without its reply, in bytes.
const SESSION_BYTES: u64 = 100;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Sessions {
    newer: Generation,
    older: Generation,
}

/// The sessions whose last command was executed in one period.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Generation {
    start_ms: u64,
    sessions: OrdMap<u128, Session>,
    bytes: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Session {
    sequence: u64,
    command_hash: u64,
    reply: JsonResult,
}

impl Sessions {
    /// Returns the reply to a command that must not be executed.
    pub(super) fn known_reply(&self, entry: &Entry<'_>) -> Option<JsonResult> {
        let id = entry.id.client.0;
        let sequence = entry.id.sequence.0;
        let expired =
            || Error::new(ErrorKind::SessionExpired, "the command is older than the stored replies");
        let error = match self.newer.sessions.get(&id).or_else(|| self.older.sessions.get(&id)) {
            Some(last) if last.sequence < sequence => return None,
            Some(last) if last.sequence > sequence => expired().with_outcome(Outcome::Unknown),
            Some(last) if last.command_hash == xxh3_64(entry.json) => return Some(last.reply.clone()),
            Some(_) => Error::new(ErrorKind::Invalid, "the idempotency key was used for another command"),
            None if entry.kind == Kind::Acknowledge => return Some(Ok(Default::default())),
            None if entry.sent_at_ms < self.older.start_ms => expired(),
            None if entry.kind == Kind::Command && self.len() >= SESSIONS_MAX => Error::new(
                ErrorKind::Busy,
                format!("{SESSIONS_MAX} sessions and idempotency keys are in use"),
            ),
            None => return None,
        };
        Some(Err(error))
    }

    pub(super) fn store(&mut self, entry: &Entry<'_>, reply: JsonResult) {
        let size = |it: &Session| SESSION_BYTES + it.reply.as_ref().map_or(0, |json| json.len() as u64);
        let session = Session { sequence: entry.id.sequence.0, command_hash: xxh3_64(entry.json), reply };
        self.newer.bytes += size(&session);
        if let Some(last) = self.newer.sessions.insert(entry.id.client.0, session) {
            self.newer.bytes -= size(&last);
        } else if let Some(last) = self.older.sessions.remove(&entry.id.client.0) {
            self.older.bytes -= size(&last);
        }
    }

    /// Begins a generation if it is time, and returns the dropped one.
    pub(super) fn expire(&mut self, now_ms: u64) -> Option<Generation> {
        if now_ms - self.newer.start_ms < GENERATION_MS {
            return None;
        }
        let ended =
            std::mem::replace(&mut self.newer, Generation { start_ms: now_ms, ..Generation::default() });
        Some(std::mem::replace(&mut self.older, ended))
    }

    pub(super) fn len(&self) -> usize {
        self.newer.sessions.len() + self.older.sessions.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.newer.bytes + self.older.bytes
    }
}
