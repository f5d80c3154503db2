//! Charges a write what it really adds, against the [`Room`] in its batch. A write that adds nothing always passes (P20).
//!
//! Suppose that a batch has room for 100 bytes. A put that replaces 200 kB by 4 bytes passes. So does a transaction that
//! deletes one large value and creates a small one. A `copy` of 1 kB is refused, although its request is tiny.
//!
//! The coordinator of a transaction checks its growth in all groups, because a participant can't refuse a commit. Each
//! vote says how much room its group has. A delete makes room only in groups that run on the same nodes. Until a
//! commit is installed, the leaders on the coordinator's nodes leave its values out of their shares.
//!
//! Sizes come from the lengths of keys and values alone, so that all releases refuse the same writes (P5).

use paxos::mutants::{self, Mutant};
use paxos::rsm::room::{Room, Shortage};

use crate::command::{Op, Request, number};
use crate::session::Head;
use crate::store::Store;
use crate::txn::{TxnReply, TxnResult};
use crate::usage::Usage;

/// Maximum length of a decimal i64.
const NUMBER_BYTES_MAX: usize = 20;
/// Maximum growth by a write that may use the reserve, and size of the values in a stored reply that aren't charged, in
/// bytes. A consumer's record of its progress fits. `apply` uses it, so it is the same in all releases.
const SMALL_BYTES: u64 = 1024;

/// The data that a request replaces and writes, for each set of voters.
#[derive(Default)]
pub(crate) struct Growth(Vec<Change>);

struct Change {
    room: Room,
    before: Usage,
    after: Usage,
}

impl Change {
    fn bytes(&self) -> u64 {
        self.after.memory_bytes().saturating_sub(self.before.memory_bytes())
    }

    /// `new_keys` is the number by which the request raises the number of keys in the whole cluster.
    fn is_small(&self, new_keys: u64) -> bool {
        self.bytes() <= SMALL_BYTES && new_keys == 0
    }

    fn fits(&self, new_keys: u64) -> bool {
        self.bytes() <= if self.is_small(new_keys) { self.room.bytes } else { self.room.free_bytes() }
    }

    /// Whether it is a small change in a full store. It needs no share, because any commit may exceed the room there.
    fn uses_reserve(&self, new_keys: u64) -> bool {
        self.is_small(new_keys) && self.room.free_bytes() <= self.room.reserve_bytes
    }
}

impl Growth {
    /// Adds the change of a key in a group with this room. The lengths are those of its values.
    pub(crate) fn add_write(&mut self, room: Room, key: &[u8], before: Option<usize>, after: Option<usize>) {
        let before = before.filter(|_| !mutants::is_on(Mutant::OverwriteGrows));
        self.add(room, Usage::of(key, before), Usage::of(key, after));
    }

    /// Adds the values in a reply, which the session table stores until the client acknowledges it.
    pub(crate) fn add_reply(&mut self, room: Room, reply: &TxnReply) {
        let values = reply.results.iter().map(|result| match result {
            TxnResult::Value(Some((value, _))) => value.len() as u64,
            _ => 0,
        });
        let bytes = values.sum::<u64>().saturating_sub(SMALL_BYTES);
        self.add(room, Usage::default(), Usage { keys: 0, bytes });
    }

    fn add(&mut self, room: Room, before: Usage, after: Usage) {
        let Some(change) = self.0.iter_mut().find(|change| change.room.voters == room.voters) else {
            return self.0.push(Change { room, before, after });
        };
        // The leaders have measured the same nodes at different times.
        if room.bytes < change.room.bytes {
            change.room = room;
        }
        change.before += before;
        change.after += after;
    }

    /// The shortage, if the request doesn't fit even into a batch of its own.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        let new_keys = self.new_keys();
        self.0.iter().find(|change| !change.fits(new_keys)).map(|change| change.room.shortage())
    }

    fn new_keys(&self) -> u64 {
        let before: Usage = self.0.iter().map(|change| change.before).sum();
        let after: Usage = self.0.iter().map(|change| change.after).sum();
        (after - before).keys
    }

    /// Takes the growth from the shares of the present batch.
    pub(crate) fn charge(&self, store: &mut Store) -> Result<(), Shortage> {
        self.charge_after(store, 0)
    }

    /// Like [`Growth::charge`], while other groups have this many bytes of earlier commits to install. No room contains
    /// these yet. So a coordinator that is faster than its participants must wait for them.
    pub(crate) fn charge_after(&self, store: &mut Store, decided_bytes: u64) -> Result<(), Shortage> {
        if let Some(shortage) = self.shortage() {
            return Err(shortage);
        }
        let growing = || self.0.iter().filter(|change| change.bytes() > 0);
        let has_share = |change: &Change| {
            let waits_for_commits =
                store.last_batch.has_empty_share(&change.room) && !change.uses_reserve(self.new_keys());
            !waits_for_commits
                && decided_bytes <= change.room.share_bytes
                && store.last_batch.has_share(&change.room, change.bytes())
        };
        if !growing().all(has_share) {
            return Err(Shortage::Share);
        }
        for change in growing() {
            store.last_batch.spend(&change.room, change.bytes());
        }
        Ok(())
    }
}

/// Charges a request on one key, if its batch has a room.
#[inline]
pub(crate) fn charge_request(
    store: &mut Store,
    request: &Request<&[u8]>,
    head: &Head,
) -> Result<(), Shortage> {
    let Some(room) = store.last_batch.room() else { return Ok(()) };
    let bytes_max = growth_max(&request.op);
    // Most writes fit whatever they replace, and that saves a lookup.
    if bytes_max <= room.free_bytes() && store.last_batch.spent(&room) + bytes_max <= room.share_bytes {
        store.last_batch.spend(&room, bytes_max);
        return Ok(());
    }
    of_request(store, request, head, room).charge(store)
}

/// The growth by a request on one key. A retry adds nothing, and must get its stored reply (P9).
pub(crate) fn of_request(store: &Store, request: &Request<&[u8]>, head: &Head, room: Room) -> Growth {
    let mut growth = Growth::default();
    let context = store.context(&store.limits);
    if let (Some(key), Ok(shard)) = (request.op.key(), store.shard(request.shard))
        && shard.sessions().check(head, true, &context).is_none()
    {
        let present = shard.data().pairs.get(key).map(|value| value.as_bytes());
        let written = written_length(&request.op, present, store.limits.value_bytes_max);
        growth.add_write(room, key, present.map(<[u8]>::len), written);
    }
    growth
}

/// Maximum growth by an operation on one key, in bytes.
fn growth_max(op: &Op<&[u8]>) -> u64 {
    match *op {
        Op::Put { key, value }
        | Op::PutFor { key, value, .. }
        | Op::Append { key, value }
        | Op::Cas { key, value, .. }
        | Op::Claim { key, value, .. } => Usage::of(key, Some(value.len())).memory_bytes(),
        Op::Incr { key, .. } => Usage::of(key, Some(NUMBER_BYTES_MAX)).memory_bytes(),
        Op::Delete { .. } | Op::Expire { .. } | Op::Ack | Op::Txn(_) | Op::TxnSince(..) => 0,
    }
}

/// The length of the value that an operation on one key writes, if it writes one.
pub(crate) fn written_length(op: &Op<&[u8]>, present: Option<&[u8]>, value_bytes_max: u64) -> Option<usize> {
    let length = match *op {
        Op::Put { value, .. } | Op::PutFor { value, .. } => Some(value.len()),
        Op::Append { value, .. } => Some(present.map_or(0, <[u8]>::len) + value.len()),
        Op::Cas { expected, value, .. } => (present == expected).then_some(value.len()),
        Op::Claim { value, .. } => present.is_none().then_some(value.len()),
        Op::Incr { by, .. } => Some(present.map_or(Some(0), number)?.checked_add(by)?.to_string().len()),
        Op::Delete { .. } | Op::Expire { .. } | Op::Ack | Op::Txn(_) | Op::TxnSince(..) => None,
    };
    length.filter(|length| *length as u64 <= value_bytes_max)
}
