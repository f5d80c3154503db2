//! Reads of the state, and their answers. Reads never go through the log and have no session.

mod ranges;

use base::codec;
use bincode::{Decode, Encode};

use crate::cluster_snapshot::{ClusterSnapshotAnswer, ClusterSnapshotId, ClusterSnapshotQuery};
use crate::handoff::{HandoffCommand, Position, Pulled};
use crate::ids::{Epoch, GroupRef, Owner, ShardId};
use crate::key::{has_prefix, shard_of, shard_of_prefix};
use crate::mirror::{MirrorAnswer, MirrorQuery};
use crate::quota::{Accounts, Counters, GroupUsage, PendingWrite, Rounds};
use crate::txn::{TxnDuty, TxnStatus};
pub use crate::watch::{Change, ChangeKind, KeyFilter, WatchFilter};

pub use self::ranges::{
    ChangeQuery, Entry, PageEnd, PageOptions, PinAnswer, RangeAnswer, RangeQuery, Source, Subject,
};

/// Maximum number of pairs in one page of a scan.
pub const SCAN_PAIRS_MAX: u32 = 1000;
/// Maximum size of the keys and values in one page of a scan, in bytes. A page may always hold one pair.
pub const SCAN_BYTES_MAX: usize = 1 << 20;
/// Maximum number of pairs in a short page. Copying them takes about as long as handing the scan to another thread.
pub const SHORT_SCAN_PAIRS_MAX: u32 = 100;
/// Maximum size of the keys and values in a short page, in bytes: that of the largest value that a get copies at once.
pub const SHORT_SCAN_BYTES_MAX: usize = LARGE_BYTES;
/// Maximum number of shards of a short scan, each of which costs a search.
pub const SHORT_SCAN_SHARDS_MAX: usize = 256;
/// Maximum size of a short scan's prefix and of each cursor, in bytes. A search compares them with many keys.
pub const SHORT_SCAN_BOUND_BYTES_MAX: usize = 1024;
/// Maximum number of locked keys in the shards of a short scan. It may have to visit all of them.
pub const SHORT_SCAN_LOCKED_KEYS_MAX: usize = 1024;
/// Values larger than this, in bytes, aren't copied until there is room for them in the client's reply
/// stream.
pub const LARGE_BYTES: usize = 64 << 10;
/// Maximum number of transactions in one answer.
pub const TXNS_MAX: usize = 1000;
/// Maximum size of the changes in one answer, in bytes. An answer may always hold one change.
pub const CHANGES_BYTES_MAX: usize = 1 << 20;

/// A read.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Query {
    /// Reads one key.
    Get {
        /// The shard of the key.
        shard: ShardId,
        /// The key.
        key: Vec<u8>,
    },
    /// Reads the next pairs of several shards, in key order, each shard from its own cursor.
    Scan {
        /// The shards, each with the position to continue from.
        shards: Vec<ShardCursor>,
        /// Only keys with this prefix are returned.
        prefix: Vec<u8>,
        /// Maximum number of pairs over all shards, up to [`SCAN_PAIRS_MAX`].
        limit: u32,
        /// Whether to leave out the values.
        keys_only: bool,
    },
    /// Requests the next chunk of a moving copy, for its destination. The source's leader answers after it
    /// has applied everything that is chosen, so nobody can still read here what the destination is about to
    /// change.
    Pull {
        /// The shard.
        shard: ShardId,
        /// Epoch of the move.
        epoch: Epoch,
        /// The position up to which the destination has staged the copy.
        at: Position,
    },
    /// The chunks that this group must pull from other groups.
    Duties,
    /// The copies that this group holds.
    Copies,
    /// The messages about transactions that this group must send to other groups.
    TxnDuties,
    /// The transactions in progress in this group.
    Txns,
    /// Reads when a key expires.
    Ttl {
        /// The shard of the key.
        shard: ShardId,
        /// The key.
        key: Vec<u8>,
    },
    /// Like `Scan`, and also reads when the returned keys expire.
    ScanTtls {
        /// The shards, each with the position to continue from.
        shards: Vec<ShardCursor>,
        /// Only keys with this prefix are returned.
        prefix: Vec<u8>,
        /// Maximum number of pairs over all shards, up to [`SCAN_PAIRS_MAX`].
        limit: u32,
    },
    /// Reads the changes of watched shards.
    Changes {
        /// The shards, each with the version after which to begin. `None` begins now.
        shards: Vec<(ShardId, Option<u64>)>,
        /// Only changes of these keys are returned.
        keys: WatchedKeys,
        /// Whether the previous values are needed.
        previous: bool,
        /// If set, the answer has no values, and only the keys that pass this filter.
        keys_only: Option<KeyFilter>,
    },
    /// Reads the next pairs of a shard, and the revision to which they belong.
    State {
        /// The shard.
        shard: ShardId,
        /// Only these keys are returned.
        keys: WatchedKeys,
        /// The last key seen. The page begins after it.
        after: Option<Vec<u8>>,
    },
    /// Number of times that the group was closed for a cluster snapshot.
    ClusterSnapshotCount,
    /// Reads the group's part of a cluster snapshot.
    InClusterSnapshot(ClusterSnapshotId, Box<ClusterSnapshotQuery>),
    /// A sample of the group's expiring keys and its cluster snapshots, for display.
    Activity,
    /// A read of a mirror in the present state.
    Mirror(Box<MirrorQuery>),
    /// The growth that the group may still cause for each tenant.
    QuotaCounters,
    /// The stored data by tenant and by shard, and the growth that these writes would add.
    Usage(Vec<PendingWrite>),
    /// The tenants and their accounts.
    Accounts,
    /// Like `QuotaCounters`, with the rounds of a mirror.
    QuotaCountersAndRounds,
    /// Reads several keys of one group at one moment. Each comes with its shard.
    Keys(Vec<(ShardId, Vec<u8>)>),
    /// Like `Keys`, and also reads the revisions of their shards.
    KeysAndRevisions(Vec<(ShardId, Vec<u8>)>, Values),
    /// Reads or counts the keys of a range.
    Range(Box<RangeQuery>),
    /// Asks whether something has changed since it was read.
    Changed(Box<ChangeQuery>),
    /// Like `Changes`, for all watchers on a node. The changes have no previous values.
    SharedChanges {
        /// The shards, each with the version after which to begin. `None` begins now.
        shards: Vec<(ShardId, Option<u64>)>,
        /// Only changes of these keys are returned.
        filter: WatchFilter,
    },
    /// Like `State`, for as many of these shards as fit into one page.
    States {
        /// The shards.
        shards: Vec<ShardId>,
        /// Only these keys are returned.
        keys: WatchedKeys,
        /// The last key seen in the first shard.
        after: Option<Vec<u8>>,
    },
}

/// Whether an answer contains the values of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Values {
    /// It contains them.
    Included,
    /// All values are empty.
    Omitted,
    /// It contains those of this many keys at the beginning of the query.
    First(u32),
}

impl Query {
    /// Whether this is a scan whose page may well be short. A scan that continues with a high limit has filled a page
    /// before. The result affects only the cost of a scan, and never its answer.
    pub fn may_be_short_scan(&self) -> bool {
        if let Query::Range(query) = self {
            let RangeQuery { source, range, page } = &**query;
            let continues = range.start.last() == Some(&0);
            return source.shards().len() <= SHORT_SCAN_SHARDS_MAX
                && range.start.len().max(range.end.as_ref().map_or(0, Vec::len))
                    <= SHORT_SCAN_BOUND_BYTES_MAX
                && page.is_some_and(|page| page.limit <= u64::from(SHORT_SCAN_PAIRS_MAX) || !continues);
        }
        let (Query::Scan { shards, prefix, limit, .. } | Query::ScanTtls { shards, prefix, limit }) = self
        else {
            return false;
        };
        let continues = shards.first().is_some_and(|cursor| cursor.after.is_some());
        let mut bounds = shards.iter().filter_map(|cursor| cursor.after.as_ref()).chain([prefix]);
        shards.len() <= SHORT_SCAN_SHARDS_MAX
            && bounds.all(|bound| bound.len() <= SHORT_SCAN_BOUND_BYTES_MAX)
            && (*limit <= SHORT_SCAN_PAIRS_MAX || !continues)
    }

    /// The number of cursors in an encoded scan, without decoding them. `None` for any other query.
    pub fn peek_cursor_count(encoded: &[u8]) -> Option<u64> {
        /// The positions of `Scan` and `ScanTtls` in the enum. Both begin with their cursors.
        const SCANS: [u32; 2] = [1, 8];
        let (variant, cursors): (u32, u64) = codec::decode_prefix(encoded).ok()?;
        SCANS.contains(&variant).then_some(cursors)
    }

    /// The number of keys in an encoded [`Query::Keys`], or of the keys or shards in a [`Query::Changed`], without decoding
    /// them. `None` for any other query.
    pub fn peek_key_count(encoded: &[u8]) -> Option<u64> {
        /// The positions of `Keys`, `KeysAndRevisions` and `Changed` in the enum.
        const KEYS: [u32; 3] = [19, 20, 22];
        let (variant, keys): (u32, u64) = codec::decode_prefix(encoded).ok()?;
        KEYS.contains(&variant).then_some(keys)
    }
}

/// The keys that a client watches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum WatchedKeys {
    /// One key.
    Key(Vec<u8>),
    /// All keys with this prefix.
    Prefix(Vec<u8>),
}

/// Text or bytes stand for a prefix.
impl<P: AsRef<[u8]>> From<P> for WatchedKeys {
    fn from(prefix: P) -> WatchedKeys {
        WatchedKeys::Prefix(prefix.as_ref().to_vec())
    }
}

impl WatchedKeys {
    /// Whether this key is watched.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            WatchedKeys::Key(watched) => key == watched,
            WatchedKeys::Prefix(prefix) => has_prefix(key, prefix),
        }
    }

    /// The shards that the keys may be in.
    pub fn shards(&self, shards: u16) -> Vec<ShardId> {
        let one = match self {
            WatchedKeys::Key(key) => Some(shard_of(key, shards)),
            WatchedKeys::Prefix(prefix) => shard_of_prefix(prefix, shards),
        };
        one.map_or_else(|| (0..shards).map(ShardId).collect(), |shard| vec![shard])
    }

    /// The key, or the prefix.
    pub fn bytes(&self) -> &[u8] {
        match self {
            WatchedKeys::Key(bytes) | WatchedKeys::Prefix(bytes) => bytes,
        }
    }
}

/// Position of a scan in a shard.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ShardCursor {
    /// The shard.
    pub shard: ShardId,
    /// The last key seen. The scan continues after it.
    pub after: Option<Vec<u8>>,
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Pair {
    /// The key.
    pub key: Vec<u8>,
    /// The value. Empty if only keys were requested.
    pub value: Vec<u8>,
    /// Version of the value.
    pub version: u64,
}

/// The answer to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Answer {
    /// To `Get`: value and version, or `None` if the key is absent.
    Value(Option<(Vec<u8>, u64)>),
    /// To `Scan`: a page for each requested shard, in the order of the request. If there are more pairs than
    /// the limit, those with the highest keys are left out, so a client that merges the pages by key can
    /// always continue.
    Page(Vec<ShardPage>),
    /// A shard isn't served by this group.
    WrongGroup {
        /// The shard.
        shard: ShardId,
        /// The owner that the shard went to, if this group ever served it.
        owner: Option<Owner>,
    },
    /// A shard is being moved to this group, or a mirror has stopped it. Retry soon.
    Awaiting {
        /// The shard.
        shard: ShardId,
    },
    /// To `Pull`.
    Pulled(Pulled),
    /// To `Duties`, in ascending order of shards.
    Duties(Vec<Duty>),
    /// To `Copies`, in ascending order of shards.
    Copies(Vec<CopyStatus>),
    /// To `TxnDuties`.
    TxnDuties(Vec<TxnDuty>),
    /// To `Txns`, in ascending order of shards. At most [`TXNS_MAX`].
    Txns(Vec<TxnStatus>),
    /// The query is invalid or exceeds a limit.
    Invalid,
    /// To `Ttl`.
    Ttl(Ttl),
    /// To `ScanTtls`.
    PageWithTtls {
        /// The pages, as for `Scan`.
        pages: Vec<ShardPage>,
        /// The keys that expire, each with the time that was left at the last batch of the group, in ms.
        ttls: Vec<(Vec<u8>, u64)>,
    },
    /// To `Changes` and `SharedChanges`, in the order of the request. Shards for which there was no room are left out.
    Changes(Vec<(ShardId, ShardChanges)>),
    /// To `State`.
    State {
        /// The revision of the shard: all changes through this version are in the pairs.
        revision: u64,
        /// The pairs, in key order.
        pairs: Vec<Pair>,
        /// Whether no watched key follows these pairs.
        end: bool,
    },
    /// To `ClusterSnapshotCount`.
    ClusterSnapshotCount(u64),
    /// To `InClusterSnapshot`.
    InClusterSnapshot(ClusterSnapshotAnswer),
    /// To `Activity`.
    Activity {
        /// A few keys that expire, beginning with the next one.
        expiring: Vec<ExpiringKey>,
        /// The cluster snapshots that the group keeps.
        cluster_snapshots: Vec<ClusterSnapshotId>,
    },
    /// To `Mirror`.
    Mirror(MirrorAnswer),
    /// To `QuotaCounters`.
    QuotaCounters(Box<Counters>),
    /// To `Usage`.
    Usage(Box<GroupUsage>),
    /// To `Accounts`.
    Accounts(Box<Accounts>),
    /// To `QuotaCountersAndRounds`.
    QuotaCountersAndRounds(Box<Counters>, Rounds),
    /// To `Keys` and `KeysAndRevisions`.
    Keys(KeysAnswer),
    /// To `Range` for the present state.
    Range(RangeAnswer),
    /// To `Range` for a pin.
    Pin(PinAnswer),
    /// To `Changed`: whether it may have changed.
    Changed(bool),
    /// To `States`: the pages of its first shards, at least one. Only the last page may be incomplete.
    States(Vec<StatePage>),
}

/// The next pairs of a shard, as in [`Answer::State`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StatePage {
    /// The revision of the shard: all changes through this version are in the pairs.
    pub revision: u64,
    /// The pairs, in key order.
    pub pairs: Vec<Pair>,
    /// Whether no watched key follows these pairs.
    pub end: bool,
}

/// The result of reading several keys.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum KeysAnswer {
    /// The keys were read.
    Found {
        /// In the order of the query, with `None` for absent keys.
        states: Vec<Option<KeyState>>,
        /// False if the states may show only a part of a transaction. That can happen to stale reads and to large
        /// answers, which are copied after the wait for locks.
        is_atomic: bool,
    },
    /// While the query waited for one lock, another key was locked. Ask for fewer keys; one key never gets this answer.
    Contended,
    /// The values are larger in total than a transaction may read.
    TooLarge,
    /// Takes the place of `Found` in the answer to `KeysAndRevisions`.
    WithRevisions {
        /// As in `Found`.
        states: Vec<Option<KeyState>>,
        /// As in `Found`.
        is_atomic: bool,
        /// The revision of each key's shard.
        revisions: Vec<u64>,
    },
}

impl KeysAnswer {
    /// The states of the keys. Empty if they weren't read.
    pub fn states(&self) -> &[Option<KeyState>] {
        match self {
            KeysAnswer::Found { states, .. } | KeysAnswer::WithRevisions { states, .. } => states,
            KeysAnswer::Contended | KeysAnswer::TooLarge => &[],
        }
    }

    /// Total size of the values, in bytes.
    pub fn value_bytes(&self) -> usize {
        self.states().iter().flatten().map(|state| state.value.len()).sum()
    }
}

/// The state of a key that exists.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct KeyState {
    /// The value.
    pub value: Vec<u8>,
    /// Version of the value.
    pub version: u64,
    /// When the key expires, in ms of shard time.
    pub deadline: Option<u64>,
    /// Time that is left, in ms.
    pub ttl_ms: Option<u64>,
}

/// A key that expires.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct ExpiringKey {
    /// Time that was left at the last batch of the group.
    pub ttl_ms: u64,
    /// The key.
    pub key: Vec<u8>,
    /// Version of the value.
    pub version: u64,
    /// The value if it is short, such as the name of a lock's holder. Otherwise empty.
    pub value: Vec<u8>,
}

/// The result of reading the changes of a watched shard.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ShardChanges {
    /// All changes of the requested keys after the requested version.
    Changes {
        /// The last version that the changes cover.
        through: u64,
        /// The changes, in order.
        changes: Vec<Change>,
        /// Whether there was no room for the rest.
        more: bool,
    },
    /// Some changes after the requested version are no longer kept, or lack previous values.
    Gap,
    /// The shard isn't watched, or its changes are recorded without previous values. See
    /// [`GroupCommand::Watch`](crate::entry::GroupCommand::Watch).
    Unwatched,
    /// This replica hasn't reached the requested version yet.
    Behind,
    /// The shard isn't served by this group. Contains the owner that it went to, if this group ever served it.
    Elsewhere(Option<Owner>),
}

impl Answer {
    /// Size of the keys and values in the page of a scan, in bytes. 0 for any other answer.
    pub fn page_bytes(&self) -> usize {
        match self {
            Answer::Page(pages) | Answer::PageWithTtls { pages, .. } => {
                pages.iter().flat_map(|page| &page.pairs).map(|pair| pair.key.len() + pair.value.len()).sum()
            }
            Answer::Range(answer) | Answer::Pin(PinAnswer::Found { answer, .. }) => answer.bytes(),
            _ => 0,
        }
    }

    /// Subtracts the time since the last batch from the times to live of single keys. A quiet group writes only one batch
    /// per second, so they would stand still in between.
    pub fn age(&mut self, idle_ms: u64) {
        let age = |ttl_ms: &mut u64| *ttl_ms = ttl_ms.saturating_sub(idle_ms);
        match self {
            Answer::Ttl(Ttl::In(ttl_ms)) => age(ttl_ms),
            Answer::Keys(KeysAnswer::Found { states, .. } | KeysAnswer::WithRevisions { states, .. }) => {
                states.iter_mut().flatten().filter_map(|state| state.ttl_ms.as_mut()).for_each(age);
            }
            _ => {}
        }
    }
}

/// The time that is left until a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Ttl {
    /// The key is absent.
    Absent,
    /// The key doesn't expire.
    Never,
    /// The time in ms.
    In(u64),
}

/// The pairs that a scan found in one shard. The page of a shard is atomic, but a scan over several shards
/// isn't a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ShardPage {
    /// The shard.
    pub shard: ShardId,
    /// The pairs, in key order.
    pub pairs: Vec<Pair>,
    /// Whether no key with the prefix follows these pairs.
    pub end: bool,
}

/// A chunk that this group must pull next, for a copy that it is staging.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Duty {
    /// The shard.
    pub shard: ShardId,
    /// Epoch of the move.
    pub epoch: Epoch,
    /// The source group.
    pub from: GroupRef,
    /// The position up to which the copy is staged.
    pub at: Position,
    /// Whether to send `Start` first, because nothing is staged yet.
    pub start: bool,
    /// If set, send `Freeze` first, with this number of the last staged change. Either little is left, or
    /// further passes don't reduce it.
    pub freeze: Option<u64>,
}

impl Duty {
    /// Messages that this group sends to the source before the pull, in this order. For the same duty they
    /// needn't be sent again, unless they may have been lost.
    pub fn messages(&self, own: GroupRef) -> Vec<HandoffCommand> {
        let shard = self.shard;
        let epoch = self.epoch;
        let start = self.start.then_some(HandoffCommand::Start { shard, epoch, to: own });
        let freeze = self.freeze.map(|staged| HandoffCommand::Freeze { shard, epoch, staged });
        start.into_iter().chain(freeze).collect()
    }

    /// The query to send to the source.
    pub fn pull(&self) -> Query {
        Query::Pull { shard: self.shard, epoch: self.epoch, at: self.at.clone() }
    }

    /// The command that the leader proposes to its own group after this answer. `None` if the answer contains
    /// nothing new, or belongs to another query.
    pub fn take(&self, answer: Answer) -> Option<HandoffCommand> {
        let Answer::Pulled(Pulled::Chunk(chunk)) = answer else { return None };
        let asked = (chunk.shard, chunk.epoch) == (self.shard, self.epoch) && chunk.from == self.at;
        let is_new = chunk.to != chunk.from || chunk.is_last();
        (asked && is_new).then_some(HandoffCommand::Chunk(chunk))
    }
}

/// The phase of a copy, as shown to users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum CopyPhase {
    /// The copy serves requests.
    Serving,
    /// The copy serves requests while another group copies it.
    Moving,
    /// The copy no longer serves, and waits for the other group to take over.
    Frozen,
    /// The copy is being moved to this group.
    Staging,
}

impl CopyPhase {
    /// The name of the phase.
    pub fn word(self) -> &'static str {
        match self {
            CopyPhase::Serving => "serving",
            CopyPhase::Moving => "moving",
            CopyPhase::Frozen => "frozen",
            CopyPhase::Staging => "staging",
        }
    }
}

/// A copy of a shard that a group holds.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct CopyStatus {
    /// The shard.
    pub shard: ShardId,
    /// Epoch from which the copy serves, or will serve.
    pub epoch: Epoch,
    /// The phase of the copy.
    pub phase: CopyPhase,
    /// Epoch of the move that the copy takes part in, and the other group.
    pub other: Option<(Epoch, GroupRef)>,
    /// Number of keys.
    pub keys: u64,
    /// Number of session rows.
    pub sessions: u64,
    /// Approximate memory of the copy, in bytes.
    pub bytes: u64,
    /// Number of writes so far. 0 while the copy is being staged.
    pub revision: u64,
    /// For a staging copy, the last change of the dirty index that is staged. For a copy that leaves, the
    /// number of changes so far.
    pub changes: u64,
    /// For a staging copy, the approximate number of items left to pull. For a copy that leaves, the number
    /// of changed items.
    pub left: u64,
    /// For a staging copy, how often it differed from its seal. At `MISMATCHES_MAX`, staging stops.
    pub mismatches: u64,
}

/// Takes the items that fit into a page, at least one. Each comes with its size. Also returns whether these are all.
pub fn page<T>(items: impl Iterator<Item = (usize, T)>, count_max: usize) -> (Vec<T>, bool) {
    let mut page = Vec::new();
    let mut total = 0;
    for (bytes, item) in items {
        total += bytes;
        if page.len() >= count_max || (total > SCAN_BYTES_MAX && !page.is_empty()) {
            return (page, false);
        }
        page.push(item);
    }
    (page, true)
}
