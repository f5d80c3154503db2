//! Scans the keys that may be evicted, and ranks them: first by their deadlines, and then the permanent ones by age.
//!
//! The store has no times of writes, and versions order only the keys of one shard. So a key's age is the number of earlier
//! surveys that have seen its version. Among equals, the oldest keys of all shards go first, because keys spread evenly.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::time::Duration;

use client::{Entry, Error, KeyState};
use redis_layout::date;
use redis_layout::head::Head;
use redis_layout::keys::{Id, PageKey};
use tokio::time::Instant;

use super::scope::Scope;
use crate::user::User;
use crate::volume::Volume;
use crate::{glob, layout};

/// Maximum memory of the keys in a survey. It holds enough short keys for several of the largest steps.
const MEMORY_MAX: usize = 32 << 20;
/// Number of keys in a page of the scan, which is the most that a node returns.
const PAGE_KEYS: u32 = 1000;
/// Number of earlier surveys that date keys. A cache is replaced after about four.
const HISTORY_MAX: usize = 16;
/// Age at which a ranking is replaced before a step. Newer keys may expire sooner than its own.
const OUTDATED_AFTER: Duration = Duration::from_secs(10);
/// Maximum error of a deadline that was read twice. Times to live pause during elections.
const DEADLINE_ERROR: Duration = Duration::from_secs(2);

pub(super) struct Victim {
    pub(super) key: Vec<u8>,
    pub(super) version: u64,
    /// The id of a collection's pages.
    pub(super) pages: Option<Id>,
    /// Its size with those pages and its date record.
    pub(super) volume: Volume,
    shard: u16,
    rank: Rank,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Expires(Instant),
    /// The first survey that has seen its version, and its place among the keys of its shard, as a fraction of 2³².
    Permanent {
        survey: usize,
        place: u64,
    },
}

impl Victim {
    /// Whether the key was neither written nor given more time.
    pub(super) fn is_unchanged(&self, state: &KeyState) -> bool {
        state.version == self.version
            && match self.rank {
                Rank::Expires(at) => state.ttl.is_some_and(|ttl| Instant::now() + ttl < at + DEADLINE_ERROR),
                Rank::Permanent { .. } => true,
            }
    }

    pub(super) fn expires(&self) -> bool {
        matches!(self.rank, Rank::Expires(_))
    }

    fn memory(&self) -> usize {
        size_of::<Victim>() + self.key.len()
    }
}

/// The result of a survey.
#[derive(Default)]
pub(super) struct Ranking {
    /// At most half of the keys, in the order of their eviction.
    pub(super) victims: VecDeque<Victim>,
    /// All keys that the survey has seen.
    pub(super) seen: Volume,
    initial_len: usize,
    made_at: Option<Instant>,
}

impl Ranking {
    pub(super) fn is_half_used(&self) -> bool {
        self.victims.len() <= self.initial_len / 2
    }

    pub(super) fn is_outdated(&self) -> bool {
        self.made_at.is_some_and(|at| at.elapsed() > OUTDATED_AFTER)
    }
}

/// The permanent keys that a survey has seen in a shard.
#[derive(Clone, Copy, Default)]
struct Shard {
    keys: u64,
    last_version: u64,
}

#[derive(Default)]
pub(super) struct Survey {
    pub(super) scope: Scope,
    /// The prefixes that remain to be scanned, the present one last, and the position in that one.
    prefixes: Vec<Vec<u8>>,
    after: Option<Vec<u8>>,
    victims: Vec<Victim>,
    memory: usize,
    seen: Volume,
    /// The keys and pages that the present scan and the last complete one have seen, less those evicted since.
    scanned: Volume,
    scanned_before: Volume,
    shards: BTreeMap<u16, Shard>,
    /// The shards of earlier surveys, the oldest first.
    history: VecDeque<BTreeMap<u16, Shard>>,
}

impl Survey {
    pub(super) fn is_running(&self) -> bool {
        !self.prefixes.is_empty()
    }

    /// Forgets all keys, but not the earlier surveys that date them.
    pub(super) fn restart_with(&mut self, scope: Scope) {
        *self = Survey { scope, history: mem::take(&mut self.history), ..Survey::default() };
    }

    /// Does nothing if it is running.
    pub(super) fn begin(&mut self) {
        if !self.is_running() {
            self.prefixes.extend(self.scope.prefixes.iter().rev().cloned());
        }
    }

    /// The data that eviction is known to be able to free.
    pub(super) fn evictable(&self) -> Volume {
        let mut most = self.scanned;
        most.add(self.scanned_before.minus(self.scanned));
        most
    }

    pub(super) fn on_evicted(&mut self, volume: Volume) {
        self.scanned = self.scanned.minus(volume);
        self.scanned_before = self.scanned_before.minus(volume);
    }

    pub(super) async fn read_page(&mut self, user: &User) -> Result<(), Error> {
        let Some(prefix) = self.prefixes.last() else { return Ok(()) };
        let mut scan = user.client.scan(prefix).page_size(PAGE_KEYS).paged().with_ttls();
        if let Some(key) = &self.after {
            scan = scan.after(key);
        }
        let pairs = scan.next_page().await?.unwrap_or_default();
        self.after = pairs.last().filter(|_| !scan.is_finished()).map(|pair| pair.key.clone());
        if self.after.is_none() {
            self.prefixes.pop();
        }
        let routing = user.client.routing().await;
        let now = Instant::now();
        for pair in pairs {
            let bytes = pair.key.len() + pair.value.len();
            if let Some(owner) = date::owner(&pair.key) {
                self.add_part(owner, bytes, Victim::expires);
            } else if let Some(page) = PageKey::of_collection(&pair.key) {
                self.add_part(page.head, bytes, |victim| victim.pages == Some(page.id));
            } else if is_evictable(user, &pair.key)
                && let Some(place) = routing.locate(&pair.key)
                && self.scope.groups.as_ref().is_none_or(|groups| groups.contains(&place.group))
            {
                let deadline = scan.take_ttl(&pair.key).map(|ttl| now + ttl);
                self.add(place.shard.0, pair, deadline);
            }
        }
        if !self.is_running() {
            self.scanned_before = mem::take(&mut self.scanned);
        }
        if self.memory > MEMORY_MAX {
            self.keep_first(self.victims.len() / 2);
            self.victims.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        }
        Ok(())
    }

    fn add(&mut self, shard: u16, Entry { key, value, version }: Entry, deadline: Option<Instant>) {
        let rank = deadline.map(Rank::Expires).unwrap_or_else(|| {
            let seen = self.shards.entry(shard).or_default();
            *seen = Shard { keys: seen.keys + 1, last_version: seen.last_version.max(version) };
            let has_seen = |shards: &BTreeMap<u16, Shard>| {
                shards.get(&shard).is_some_and(|it| it.last_version >= version)
            };
            Rank::Permanent {
                survey: self.history.iter().position(has_seen).unwrap_or(HISTORY_MAX),
                place: 0,
            }
        });
        let volume = Volume { keys: 1, bytes: key.len() + value.len() };
        let victim =
            Victim { pages: Head::parse(&value).map(|head| head.id), key, version, volume, shard, rank };
        self.seen.add(volume);
        self.scanned.add(volume);
        self.memory += victim.memory();
        self.victims.push(victim);
    }

    /// Counts a page or a date record. The victims are in the order of their keys, and a part comes after its owner.
    fn add_part(&mut self, owner: &[u8], bytes: usize, is_used: impl Fn(&Victim) -> bool) {
        if let Ok(index) = self.victims.binary_search_by(|victim| victim.key[..].cmp(owner))
            && is_used(&self.victims[index])
        {
            self.victims[index].volume.add(Volume { keys: 1, bytes });
            self.scanned.add(Volume { keys: 1, bytes });
            self.seen.bytes += bytes;
        }
    }

    /// Ranks the keys since the last ranking. A running survey then goes on with the next keys.
    pub(super) fn take_ranking(&mut self) -> Ranking {
        self.keep_first(self.seen.keys.div_ceil(2));
        self.memory = 0;
        if self.history.len() == HISTORY_MAX {
            self.history.pop_front();
        }
        self.history.push_back(mem::take(&mut self.shards));
        Ranking {
            initial_len: self.victims.len(),
            victims: mem::take(&mut self.victims).into(),
            seen: mem::take(&mut self.seen),
            made_at: Some(Instant::now()),
        }
    }

    fn keep_first(&mut self, count: usize) {
        self.victims.sort_unstable_by_key(|victim| victim.version);
        let mut ranked: BTreeMap<u16, u64> = BTreeMap::new();
        for victim in &mut self.victims {
            if let Rank::Permanent { place, .. } = &mut victim.rank {
                let number = ranked.entry(victim.shard).or_default();
                *number += 1;
                *place = (*number << 32) / (self.shards[&victim.shard].keys + 1);
            }
        }
        self.victims.sort_by_key(|victim| victim.rank);
        self.victims.truncate(count);
        self.memory = self.victims.iter().map(Victim::memory).sum();
    }
}

/// Pages and the copies of popped elements have no valid names.
fn is_evictable(user: &User, key: &[u8]) -> bool {
    layout::parse_key(&user.root, key).is_some_and(|(_, name)| {
        layout::check_name(name).is_ok()
            && user.gateway.evictable.iter().any(|pattern| glob::matches(pattern.as_bytes(), name))
    })
}
