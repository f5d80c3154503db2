//! The watcher. It asks what a node asks for its client, and compares each event with the writes that were made.

use kvstore::query::{Change, ChangeKind};
use kvstore::resync::Pages;

use crate::steps::Checked;
use crate::watch::bounds::{KEYS, Scope, Write};
use crate::watch::replica::{Changes, Page, Replica, index};

/// All writes so far, each with its key. The first one has version 1.
pub type Log = [(usize, Write)];

/// The phase of a watcher, which determines its next query.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// It asks where the shard stands.
    Beginning,
    /// It reads the page after a key.
    Reading(Pages, Option<usize>),
    /// It has read all pages, and reads the changes after a version to bring them up to date.
    CatchingUp(Pages, u64),
    /// It knows the keys at a version, and reads the changes after it.
    Following(u64),
}

/// A watcher.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Watcher {
    scope: Scope,
    /// Its phase.
    pub phase: Phase,
    /// For each key, the version of the last write that the client knows of.
    known: [u64; KEYS.len()],
}

impl Watcher {
    /// A watcher that begins with the next change.
    pub(super) fn from_now(scope: Scope) -> Watcher {
        Watcher { scope, phase: Phase::Beginning, known: [0; KEYS.len()] }
    }

    /// A watcher that begins with everything that exists.
    pub(super) fn from_start(scope: Scope) -> Watcher {
        Watcher { phase: Phase::Reading(Pages::default(), None), ..Watcher::from_now(scope) }
    }

    /// The answer that a replica has for this watcher, if it reads changes next.
    pub(super) fn changes_at<'a>(&self, replica: &'a Replica) -> Option<&'a Changes> {
        let after = match self.phase {
            Phase::Beginning => None,
            Phase::CatchingUp(_, seen) | Phase::Following(seen) => Some(seen),
            Phase::Reading(..) => return None,
        };
        replica.changes.get(&(self.scope, after))
    }

    /// Asks a replica once.
    pub(super) fn ask(&mut self, replica: &Replica, log: &Log) -> Checked<()> {
        if let Phase::Reading(pages, after) = self.phase.clone() {
            let page = replica.pages.get(&(self.scope, after));
            return page.map_or(Ok(()), |page| self.on_page(pages, after, page, log));
        }
        match self.changes_at(replica) {
            Some(Changes::Through(through, changes)) => self.on_changes(*through, changes, log)?,
            Some(Changes::Gap) => *self = Watcher::from_start(self.scope),
            None => {}
        }
        Ok(())
    }

    /// Whether the client knows the keys as they were at the version of its cursor, if it has one.
    pub(super) fn is_consistent(&self, log: &Log) -> bool {
        let Phase::Following(seen) = self.phase else { return true };
        self.known == self.last_writes(log, seen)
    }

    fn on_page(&mut self, mut pages: Pages, after: Option<usize>, page: &Page, log: &Log) -> Checked<()> {
        let last = page.pairs.last().map(|(key, _)| *key).or(after);
        let covered = (0..KEYS.len()).filter(|key| Some(*key) > after && (page.end || Some(*key) <= last));
        let writes = self.last_writes(log, page.revision);
        let mut existing = Vec::new();
        for key in covered {
            self.known[key] = writes[key];
            let exists = writes_of(log, key).any(|write| write == (writes[key], Write::Put));
            existing.extend(exists.then_some((key, writes[key])));
        }
        if page.pairs != existing {
            return Err(format!("P11: a page isn't that of its revision, v{}", page.revision).into());
        }
        pages.add(last.map(|key| KEYS[key].into()).unwrap_or_default(), page.revision);
        let seen = pages.changes_after();
        self.phase = if page.end { Phase::CatchingUp(pages, seen) } else { Phase::Reading(pages, last) };
        Ok(())
    }

    fn on_changes(&mut self, through: u64, changes: &[Change], log: &Log) -> Checked<()> {
        let pages = match std::mem::replace(&mut self.phase, Phase::Following(through)) {
            Phase::Beginning => {
                self.known = self.last_writes(log, through);
                Pages::default()
            }
            Phase::Reading(pages, _) | Phase::CatchingUp(pages, _) => pages,
            Phase::Following(_) => Pages::default(),
        };
        if !changes.is_sorted_by_key(|change| change.version) {
            return Err("P11: the changes of an answer aren't in order".into());
        }
        for change in changes.iter().filter(|change| pages.is_newer(change)) {
            self.on_event(change, log)?;
        }
        if through < pages.synced_at() {
            self.phase = Phase::CatchingUp(pages, through);
        }
        Ok(())
    }

    /// An event must be the next write of its key.
    fn on_event(&mut self, change: &Change, log: &Log) -> Checked<()> {
        let key = index(&change.key);
        let version = change.version;
        let write = match &change.kind {
            ChangeKind::Put(value) => (**value == [version as u8]).then_some(Write::Put),
            ChangeKind::Deleted => Some(Write::Delete),
            ChangeKind::Expired => None,
        };
        let known = std::mem::replace(&mut self.known[key], version);
        let next = writes_of(log, key).find(|(next, _)| *next > known);
        if write.is_some_and(|write| next == Some((version, write))) {
            Ok(())
        } else {
            Err(format!("P11: v{version} of {} isn't the next change after v{known}", KEYS[key]).into())
        }
    }

    /// The version of the last write of each watched key, up to a revision.
    fn last_writes(&self, log: &Log, revision: u64) -> [u64; KEYS.len()] {
        std::array::from_fn(|key| {
            let versions = writes_of(log, key).map(|(version, _)| version);
            versions.filter(|version| *version <= revision && self.scope.contains(key)).last().unwrap_or(0)
        })
    }
}

/// The writes of a key, with their versions.
pub(super) fn writes_of(log: &Log, key: usize) -> impl Iterator<Item = (u64, Write)> + '_ {
    (1..).zip(log).filter(move |(_, (of, _))| *of == key).map(|(version, (_, write))| (version, *write))
}
