//! The signals between the writes that find no room and the evictors of a root. Each limit has its own evictor.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use client::{Cause, GroupId, StorageLimit};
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
    /// The unit of the limit, or `None` if the node's refusal names no unit.
    pub(crate) unit: Option<StorageLimit>,
}

impl Shortage {
    /// Returns `None` for any other error.
    pub(crate) fn of(error: &client::Error) -> Option<Shortage> {
        match error.cause.as_ref()? {
            Cause::StateFull => Some(Shortage { limit: Limit::Memory, unit: Some(StorageLimit::Bytes) }),
            Cause::QuotaExceeded { tenant, limit } => {
                Some(Shortage { limit: Limit::Tenant(tenant.clone()), unit: *limit })
            }
            _ => None,
        }
    }

    /// The part of a volume that the limit counts. If that is unknown, the write needs room under both limits.
    pub(crate) fn counted(&self, volume: Volume) -> Volume {
        match self.unit {
            Some(StorageLimit::Keys) => Volume { bytes: 0, ..volume },
            Some(StorageLimit::Bytes) => Volume { keys: 0, ..volume },
            _ => volume,
        }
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

    /// Returns the limit, and the keys and bytes that it counts of 2 keys with 30 bytes.
    fn shortage(cause: Option<Cause>) -> Option<(Limit, [usize; 2])> {
        let mut error = Error::new(ErrorKind::TooLarge, Outcome::NotExecuted, "full");
        error.cause = cause;
        let shortage = Shortage::of(&error)?;
        let Volume { keys, bytes } = shortage.counted(Volume { keys: 2, bytes: 30 });
        Some((shortage.limit, [keys, bytes]))
    }

    #[test]
    fn a_refusal_names_its_limit() {
        let shop = || Limit::Tenant("shop".to_owned());
        let full = |limit| shortage(Some(Cause::QuotaExceeded { tenant: "shop".to_owned(), limit }));
        assert_eq!(full(Some(StorageLimit::Keys)), Some((shop(), [2, 0])));
        assert_eq!(full(Some(StorageLimit::Bytes)), Some((shop(), [0, 30])));
        assert_eq!(full(None), Some((shop(), [2, 30])));
        assert_eq!(shortage(Some(Cause::StateFull)), Some((Limit::Memory, [0, 30])));
        assert_eq!(shortage(None), None);
    }
}
