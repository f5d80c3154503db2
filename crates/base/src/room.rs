//! The room for more data, as a leader writes it into a batch.
//!
//! Memory and disks differ between nodes, so `apply` can't look at them. And only `apply` knows how much a request really
//! adds. So the leader measures the room, and every replica checks the requests of the batch against the same numbers.

/// Size of an encoded [`Room`], in bytes.
pub const ROOM_BYTES: usize = 33;

/// The room on the fullest voter of a group, when the leader proposed a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Room {
    /// Maximum growth by one request, in bytes.
    pub bytes: u64,
    /// The last part of `bytes`, which only small changes may use, so that clients can drain a full store.
    pub reserve_bytes: u64,
    /// Maximum growth by all requests of the batch, in bytes. The first one that grows may exceed it, unless it is 0.
    /// The rest of the room is for other batches, for other groups, and for commits that aren't installed yet.
    pub share_bytes: u64,
    /// A hash of the voters. Groups with the same voters have the same room.
    pub voters: u64,
    /// Whether the disk has less room than the memory.
    pub is_disk: bool,
}

/// The reason why a request has no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, bincode::Encode, bincode::Decode)]
#[non_exhaustive]
pub enum Shortage {
    /// The request doesn't fit into the memory.
    Memory,
    /// The request doesn't fit onto the disk.
    Disk,
    /// Earlier requests have used the share of the batch. A retry may fit.
    Share,
}

impl Room {
    /// The room without the reserve, in bytes.
    pub fn free_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.reserve_bytes)
    }

    /// The shortage of a request that exceeds this room.
    pub fn shortage(&self) -> Shortage {
        if self.is_disk { Shortage::Disk } else { Shortage::Memory }
    }

    /// Encodes a room: a tag (0 for none, 1 for memory, 2 for disk), and the four numbers in little-endian order.
    pub fn encode(room: Option<Room>) -> Vec<u8> {
        let tag = room.map_or(0, |room| 1 + u8::from(room.is_disk));
        let Room { bytes, reserve_bytes, share_bytes, voters, .. } = room.unwrap_or_default();
        let numbers = [bytes, reserve_bytes, share_bytes, voters].map(u64::to_le_bytes);
        [&[tag], numbers.as_flattened()].concat()
    }

    /// Decodes the result of [`Room::encode`]. Any other bytes stand for no room.
    pub fn decode(bytes: &[u8]) -> Option<Room> {
        let (&tag @ (1 | 2), numbers) = bytes.split_first()? else { return None };
        let (&[bytes, reserve_bytes, share_bytes, voters], []) = numbers.as_chunks() else { return None };
        Some(Room {
            bytes: u64::from_le_bytes(bytes),
            reserve_bytes: u64::from_le_bytes(reserve_bytes),
            share_bytes: u64::from_le_bytes(share_bytes),
            voters: u64::from_le_bytes(voters),
            is_disk: tag == 2,
        })
    }
}
