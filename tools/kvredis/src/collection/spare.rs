//! The spare bytes of a stream with consumer groups, which let its consumers work in a full store.
//!
//! A delivery must record a pending entry, but a full tenant accepts no write that grows. So the head has some unused
//! bytes. A delivery in a frugal round gives up as many of them as it adds, and an acknowledgement takes them back.
//!
//! They are in the first entry of the second root node, where all releases ignore them: after the value of a group, or as
//! the bound of a first child. The tree in memory doesn't have them.

use bytes::{Buf, Bytes};
use redis_layout::encoding::{put_bytes, take_bytes, take_number};

use super::groups;
use super::node::Node;

/// Maximum number of spare bytes. Each write of the stream repeats them, and a pending entry needs about a hundred.
const SPARE_BYTES_MAX: usize = 768;
/// Number of spare bytes that `XREADGROUP` leaves, so that a new consumer can claim the entries of a dead one.
pub(crate) const CLAIM_BYTES: usize = 256;
/// Maximum number of bytes that the spare bytes add to the length before them.
const LENGTH_GROWTH_MAX: usize = 2;

#[derive(Clone, Copy, Default)]
pub(super) struct Spare {
    /// Number of spare bytes in the stored head.
    bytes: usize,
    /// Size of the stored head and of the freed pages.
    pub(super) replaced_bytes: usize,
    /// The number of spare bytes that must remain. `None` unless a consumer may use some.
    floor: Option<usize>,
    /// The estimated use by the deliveries of this round.
    promised_bytes: usize,
}

impl Spare {
    /// Removes the spare bytes from the second root node of a head of this size.
    pub(super) fn take(root: &mut Node, head_bytes: usize) -> Spare {
        let unused = match root {
            Node::Leaf(items) => items.first_mut().map(groups::take_unused),
            Node::Branch(children) => children.first_mut().map(|first| std::mem::take(&mut first.bound)),
        };
        Spare {
            bytes: unused.map_or(0, |unused| unused.len()),
            replaced_bytes: head_bytes,
            ..Spare::default()
        }
    }

    /// Lets the round use the bytes above `floor`.
    pub(super) fn unlock(&mut self, floor: usize) {
        self.floor = Some(self.floor.map_or(floor, |earlier| earlier.min(floor)));
    }

    /// Returns how many of the `wanted` records of this size a command may add: at least one, and otherwise as many as
    /// half of the usable bytes hold. The other half is for other consumers.
    pub(super) fn grant(&mut self, wanted: usize, record_bytes: usize) -> usize {
        let usable = self.bytes.saturating_sub(self.floor.unwrap_or(self.bytes) + self.promised_bytes);
        let count = wanted.min((usable / 2 / record_bytes).max(1));
        self.promised_bytes += count * record_bytes;
        count
    }

    /// Encodes a second root node with the right number of spare bytes. `root` has none. `freed` is the amount by which
    /// the stream shrinks apart from this node and from `replaced_bytes`; it is usually negative.
    ///
    /// A write that shrinks the stream never grows because of them. One that grows refills them, unless it is frugal.
    pub(super) fn pad(&self, root: Bytes, freed: isize, is_frugal: bool) -> Vec<u8> {
        let Some(slot) = Slot::find(root.clone()) else { return root.into() };
        let room = freed.saturating_add_unsigned(self.replaced_bytes);
        let fits = |bytes: &usize| slot.size_with(*bytes) as isize <= room;
        let most =
            room.saturating_sub_unsigned(slot.size_with(0)).clamp(0, SPARE_BYTES_MAX as isize) as usize;
        let fitting = (most.saturating_sub(LENGTH_GROWTH_MAX)..=most).rev().find(fits);
        let present = self.bytes.min(SPARE_BYTES_MAX);
        let bytes = if is_frugal {
            fitting.unwrap_or(0).clamp(self.floor.unwrap_or(present).min(present), present)
        } else {
            fitting.filter(|bytes| *bytes >= present).unwrap_or(SPARE_BYTES_MAX)
        };
        slot.fill(bytes)
    }
}

/// An encoded node, cut around the field that has the spare bytes.
struct Slot {
    before: Bytes,
    /// The used part of the field.
    used: Bytes,
    after: Bytes,
}

impl Slot {
    /// Returns `None` for an empty node.
    fn find(root: Bytes) -> Option<Slot> {
        let mut after = root.clone();
        let is_leaf = after.try_get_u8().ok()? == 0;
        take_number(&mut after).filter(|entries| *entries > 0)?;
        if is_leaf {
            let _group = take_bytes(&mut after)?;
        }
        let before = root.slice(..root.len() - after.len());
        let field = take_bytes(&mut after)?;
        Some(Slot { before, used: if is_leaf { field } else { Bytes::new() }, after })
    }

    fn size_with(&self, spare_bytes: usize) -> usize {
        self.before.len() + self.field(spare_bytes).len() + self.after.len()
    }

    fn fill(&self, spare_bytes: usize) -> Vec<u8> {
        [&self.before[..], &self.field(spare_bytes), &self.after].concat()
    }

    fn field(&self, spare_bytes: usize) -> Vec<u8> {
        let mut field = Vec::new();
        put_bytes(&mut field, &[&self.used[..], &vec![0; spare_bytes]].concat());
        field
    }
}
