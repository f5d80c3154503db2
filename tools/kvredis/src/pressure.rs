//! The signals between the writes that find no room and the evictors of a root. Each limit has its own evictor.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use client::GroupId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::volume::Volume;

/// Maximum number of different requests that wait for an evictor. A write whose request is dropped repeats it.
const NEEDS_MAX: usize = 64;

/// A limit that eviction can make room under. A full disk is none, because deletes free it only much later.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Limit {
    /// `limits.state` of a node.
    Memory,
    /// The tenant with this name.
    Tenant(String),
}

/// The limit that has refused a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shortage {
    pub(crate) limit: Limit,
    /// Whether it counts keys instead of bytes.
    pub(crate) counts_keys: bool,
}

impl Shortage {
    /// Returns `None` for any other error.
    ///
    /// Only the message names the tenant and its limit: `tenant "shop" has reached its limit of 5 keys`. A name has no
    /// quotes. A message of another form causes no eviction.
    pub(crate) fn of(error: &client::Error) -> Option<Shortage> {
        if error.is_state_full() {
            return Some(Shortage { limit: Limit::Memory, counts_keys: false });
        }
        let (_, rest) = error.message.split_once("tenant \"").filter(|_| error.is_quota_exceeded())?;
        let (name, reason) = rest.split_once('"')?;
        Some(Shortage { limit: Limit::Tenant(name.to_owned()), counts_keys: reason.contains(" key") })
    }

    /// The part of a volume that the limit counts.
    pub(crate) fn counted(&self, volume: Volume) -> Volume {
        if self.counts_keys { Volume { bytes: 0, ..volume } } else { Volume { keys: 0, ..volume } }
    }
}

/// A request for room.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Need {
    /// Number of bytes that a step should make room for.
    pub(crate) bytes: usize,
    /// The room without which eviction is in vain, in the unit of the limit.
    pub(crate) least: Volume,
    /// The part of `least` that the write had staged when it was refused.
    pub(crate) staged: Volume,
    /// The groups that would get the data.
    pub(crate) groups: BTreeSet<GroupId>,
}

/// The pressures of a root.
#[derive(Default)]
pub(crate) struct Pressures {
    by_limit: Mutex<BTreeMap<Limit, Arc<Pressure>>>,
    /// Those that have no evictor yet.
    unserved: Mutex<Vec<(Limit, Arc<Pressure>)>>,
    added: Notify,
}

impl Pressures {
    /// Asks for room. Returns whether the evictor may find it.
    pub(crate) fn ask(&self, limit: &Limit, need: &Need) -> bool {
        let mut by_limit = self.by_limit.lock();
        let pressure = by_limit.entry(limit.clone()).or_insert_with(|| {
            let pressure = Arc::<Pressure>::default();
            self.unserved.lock().push((limit.clone(), pressure.clone()));
            self.added.notify_one();
            pressure
        });
        pressure.ask(need)
    }

    /// Waits for limits that need an evictor.
    pub(crate) async fn take_unserved(&self) -> Vec<(Limit, Arc<Pressure>)> {
        self.added.notified().await;
        mem::take(&mut self.unserved.lock())
    }

    /// Records that the evictor of a limit has ended. The next request starts another.
    pub(crate) fn remove(&self, limit: &Limit) {
        self.by_limit.lock().remove(limit);
    }
}

/// The requests for room under one limit.
#[derive(Default)]
pub(crate) struct Pressure {
    wake: Notify,
    needs: Mutex<Vec<Need>>,
    /// The requests that the evictor has found hopeless, each with the end of that answer.
    hopeless: Mutex<Vec<(Need, Instant)>>,
    /// Set while the evictor rests, because it has found nothing to evict.
    is_exhausted: Mutex<bool>,
}

impl Pressure {
    fn ask(&self, need: &Need) -> bool {
        let is_like = |refused: &Need| refused.least == need.least && refused.groups == need.groups;
        if self.hopeless.lock().iter().any(|(refused, until)| is_like(refused) && Instant::now() < *until) {
            return false;
        }
        let mut needs = self.needs.lock();
        if needs.len() < NEEDS_MAX && !needs.contains(need) {
            needs.push(need.clone());
        }
        self.wake.notify_one();
        !*self.is_exhausted.lock()
    }

    /// Returns the requests since the last call. A waiting write repeats its request.
    pub(crate) fn take_needs(&self) -> Vec<Need> {
        mem::take(&mut self.needs.lock())
    }

    /// Lets the writes with this request fail, until this time.
    pub(crate) fn refuse(&self, need: Need, until: Instant) {
        let mut hopeless = self.hopeless.lock();
        hopeless.retain(|(_, until)| Instant::now() < *until);
        if hopeless.len() == NEEDS_MAX {
            hopeless.remove(0);
        }
        hopeless.push((need, until));
    }

    pub(crate) fn set_exhausted(&self, is_exhausted: bool) {
        *self.is_exhausted.lock() = is_exhausted;
    }

    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use client::{Error, ErrorKind, Outcome};

    use super::*;

    fn shortage(message: &str) -> Option<(Limit, bool)> {
        let error =
            Error { kind: ErrorKind::TooLarge, outcome: Outcome::NotExecuted, message: message.to_owned() };
        Shortage::of(&error).map(|shortage| (shortage.limit, shortage.counts_keys))
    }

    #[test]
    fn a_refusal_names_its_limit() {
        let shop = || Limit::Tenant("limits.state".to_owned());
        assert_eq!(shortage("tenant \"limits.state\" has reached its limit of 1 key"), Some((shop(), true)));
        assert_eq!(
            shortage("tenant \"limits.state\" has reached its limit of 9 bytes"),
            Some((shop(), false))
        );
        assert_eq!(shortage("no memory (limits.state)"), Some((Limit::Memory, false)));
        assert_eq!(shortage("somebody has reached its limit"), None);
    }
}
