//! The format of the log on disk: segments, frames, records and sectors. All integers are little-endian.
//!
//! **Segment**: a file of frames. Its first sector is a header that identifies it: magic (8), version (4),
//! zeros (4), number (8), salt (8), owner (8), the predecessor's number (8), end (8), last frame (8) and salt
//! (8), first live segment (8), salt of the previous segment in the same file (8), zeros, CRC of everything
//! but the magic (last 4 bytes of the sector). The salt is random, and the successor repeats it. So a segment
//! of another node or of an old backup breaks the chain even if its number is right. Magic, version and CRC
//! have the same offsets in every version. An old segment that was recycled as a spare has a spare header
//! with its own magic. It contains the spare's new number (8) and the salt of the old segment (8).
//!
//! **Frame**: one group commit. It is written and synced as a whole, and after a crash it is either complete
//! or ignored. Layout: magic (4), kind (1), zeros (3), frame number (8), first live segment (8), payload
//! length (4), payload, zeros up to the end of the last sector.
//!
//! **Record**: a part of a frame's payload. Its contents are opaque bytes of the owner. The log itself needs
//! only the group, generation and slot, to decide which segments can be deleted. Layout: flags (1 byte, bit
//! 0: has a slot), length of the bytes (4), then group, generation and the optional slot as LEB128 numbers,
//! then the bytes.
//!
//! **Sector**: the unit that a disk writes atomically, and therefore the unit with a checksum. It contains
//! 508 bytes of a frame and a 4-byte checksum: CRC-32C over the segment's salt, the sector's offset in the
//! segment, and the 508 bytes. Sector offsets are multiples of 512, so the lowest bit is free. It is set for
//! the first sector of a frame, so no stored value can look like the start of a frame.
//!
//! The file of a segment may have contained an older segment. A sector that wasn't written since the file was
//! reused is either blank or has a valid checksum with the old segment's salt. A damaged sector is neither.
//! So recovery can distinguish torn frames from damaged ones, sector by sector (P6).

use std::path::{Path, PathBuf};

use paxos::ids::{Generation, GroupId, Slot};

use super::Reason;
use crate::fs::{PHYSICAL_SECTOR_BYTES, SECTOR_BYTES};

/// Size of the header, and offset of the first frame.
pub(super) const SEGMENT_HEADER_BYTES: usize = SECTOR_BYTES;

/// Format version that this code writes, and the only one that it reads.
pub(super) const VERSION: u32 = 2;

const SEGMENT_MAGIC: [u8; 8] = *b"SynodLog";

const SPARE_MAGIC: [u8; 8] = *b"SynodSpr";

const CRC_AT: usize = SECTOR_BYTES - 4;

/// The end of the log at the time when a segment was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Predecessor {
    /// Number of the previous segment, 0 if there is none.
    pub(super) number: u64,
    /// The end of its last frame. Later bytes are ignored.
    pub(super) end: u64,
    /// The last frame before this segment.
    pub(super) last_frame: u64,
    /// Salt of the previous segment.
    pub(super) salt: u64,
}

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) number: u64,
    pub(super) salt: u64,
    pub(super) owner: u64,
    pub(super) predecessor: Predecessor,
    pub(super) first_live: u64,
    /// Salt of the previous segment in the same file, 0 if the file was filled with zeros.
    pub(super) recycled_from: u64,
}

/// The header of a spare that was recycled from a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SpareHeader {
    /// Number of the segment that the spare will become.
    pub(super) number: u64,
    /// Salt of the old segment.
    pub(super) recycled_from: u64,
}

/// The possible contents of a first sector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FirstSector {
    /// A spare that was filled with zeros.
    Blank,
    Spare(SpareHeader),
    Segment(SegmentHeader),
}

/// Location and size of a segment. For the newest one, the end is updated with each durable frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentFile {
    pub(super) number: u64,
    pub(super) salt: u64,
    /// The end of its last frame.
    pub(super) end: u64,
    pub(super) length: u64,
}

fn encode_header(magic: [u8; 8], numbers: &[u64]) -> [u8; SEGMENT_HEADER_BYTES] {
    let mut bytes = [0; SEGMENT_HEADER_BYTES];
    bytes[..8].copy_from_slice(&magic);
    bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
    for (place, number) in bytes[16..].chunks_exact_mut(8).zip(numbers) {
        place.copy_from_slice(&number.to_le_bytes());
    }
    let crc = crc32c::crc32c(&bytes[8..CRC_AT]);
    bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

impl SpareHeader {
    pub(super) fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        encode_header(SPARE_MAGIC, &[self.number, self.recycled_from])
    }
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let before = &self.predecessor;
        let numbers = [
            self.number,
            self.salt,
            self.owner,
            before.number,
            before.end,
            before.last_frame,
            before.salt,
            self.first_live,
            self.recycled_from,
        ];
        encode_header(SEGMENT_MAGIC, &numbers)
    }

    pub(super) fn salts(&self) -> Salts {
        Salts { own: self.salt, before: self.recycled_from }
    }
}

impl FirstSector {
    pub(super) fn decode(sector: &[u8; SEGMENT_HEADER_BYTES]) -> Result<FirstSector, Reason> {
        if is_blank(sector) {
            return Ok(FirstSector::Blank);
        }
        let is_segment = sector[..8] == SEGMENT_MAGIC;
        let is_spare = sector[..8] == SPARE_MAGIC;
        let is_whole = crc32c::crc32c(&sector[8..CRC_AT]) == u32_at(sector, CRC_AT);
        let version = u32_at(sector, 8);
        match (is_segment || is_spare, is_whole) {
            (false, false) => return Err(Reason::NotASegment),
            (true, false) | (false, true) => return Err(Reason::SegmentHeader),
            (true, true) if version != VERSION => return Err(Reason::Version(version)),
            (true, true) => {}
        }
        let number = u64_at(sector, 16);
        if is_spare {
            return Ok(FirstSector::Spare(SpareHeader { number, recycled_from: u64_at(sector, 24) }));
        }
        Ok(FirstSector::Segment(SegmentHeader {
            number,
            salt: u64_at(sector, 24),
            owner: u64_at(sector, 32),
            predecessor: Predecessor {
                number: u64_at(sector, 40),
                end: u64_at(sector, 48),
                last_frame: u64_at(sector, 56),
                salt: u64_at(sector, 64),
            },
            first_live: u64_at(sector, 72),
            recycled_from: u64_at(sector, 80),
        }))
    }
}

/// Path of the file of a segment.
pub(super) fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:012}.log"))
}

/// The segment number in a file name, if it is the name of a segment.
pub(super) fn segment_number(name: &str) -> Option<u64> {
    let number = name.strip_suffix(".log")?.parse().ok()?;
    (format!("{number:012}.log") == name).then_some(number)
}

/// Size of the header, in bytes.
pub(super) const HEADER_BYTES: usize = 28;

/// Maximum size of a payload, in bytes. This is far more than the owner's limits allow in one commit.
pub(super) const PAYLOAD_BYTES_MAX: usize = 1 << 30;

const FRAME_MAGIC: [u8; 4] = *b"SynF";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Contains records whose durability the owner waits for, or starts a segment.
    Data,
    /// Follows the last data frame, which shows that this one was durable.
    Mark,
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) kind: Kind,
    pub(super) number: u64,
    /// Segments below this number may be deleted once this frame is durable.
    pub(super) first_live: u64,
    pub(super) payload_bytes: u32,
}

impl Header {
    fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..4].copy_from_slice(&FRAME_MAGIC);
        bytes[4] = match self.kind {
            Kind::Data => 1,
            Kind::Mark => 2,
        };
        bytes[8..16].copy_from_slice(&self.number.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.first_live.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.payload_bytes.to_le_bytes());
        bytes
    }

    /// Decodes the header from the first bytes of a frame, without verifying a checksum.
    pub(super) fn decode(bytes: &[u8]) -> Option<Header> {
        let bytes = bytes.get(..HEADER_BYTES).filter(|bytes| bytes[..4] == FRAME_MAGIC)?;
        let kind = match bytes[4] {
            1 => Kind::Data,
            2 => Kind::Mark,
            _ => return None,
        };
        Some(Header {
            kind,
            number: u64_at(bytes, 8),
            first_live: u64_at(bytes, 16),
            payload_bytes: u32_at(bytes, 24),
        })
    }

    /// The header in the sector at `offset`, if a frame starts there.
    pub(super) fn read(sector: &[u8], salt: u64, offset: u64) -> Option<Header> {
        // Most sectors aren't the start of a frame, and decoding detects that faster than the checksum.
        let header = Header::decode(sector)?;
        read_sector(sector, salt, offset, SectorKind::First).map(|_| header)
    }

    /// Number of bytes that the frame occupies in its segment.
    pub(super) fn frame_bytes(&self) -> usize {
        on_disk(HEADER_BYTES + self.payload_bytes as usize)
    }
}

/// Writes the header into the space reserved at the start of `buffer`.
pub(super) fn seal_frame(buffer: &mut [u8], kind: Kind, number: u64, first_live: u64) {
    let payload_bytes =
        u32::try_from(buffer.len() - HEADER_BYTES).expect("commit() bounds the payload by PAYLOAD_BYTES_MAX");
    let header = Header { kind, number, first_live, payload_bytes };
    buffer[..HEADER_BYTES].copy_from_slice(&header.encode());
    debug_assert_eq!(Header::decode(buffer), Some(header), "a header reads back");
}

/// The end of a frame that starts at `start`. Frames end at a physical sector boundary, so that the next one
/// never overwrites a part of this one.
pub(super) fn frame_end(start: u64, stream_bytes: usize) -> u64 {
    (start + on_disk(stream_bytes) as u64).next_multiple_of(PHYSICAL_SECTOR_BYTES as u64)
}

/// Adds a filler record, so that the frame ends at the offset that [`frame_end`] returns.
pub(super) fn fill_frame(buffer: &mut Vec<u8>, start: u64) {
    let sectors = (frame_end(start, buffer.len()) - start) as usize / SECTOR_BYTES;
    if on_disk(buffer.len()) < sectors * SECTOR_BYTES {
        put_filler(buffer, sectors * STREAM_BYTES);
    }
}

/// Splits a sealed frame, or a part of one, into sectors, starting at `offset`.
pub(super) fn put_sectors(out: &mut Vec<u8>, salt: u64, offset: u64, first: SectorKind, part: &[u8]) {
    let mut place = first;
    for (at, stream) in part.chunks(STREAM_BYTES).enumerate() {
        put_sector(out, salt, offset + on_disk(at * STREAM_BYTES) as u64, place, stream);
        place = SectorKind::Later;
    }
}

/// Size of the flags and the length, in bytes.
const FIXED_BYTES: usize = 5;

/// Flag of a record that has a slot.
const HAS_SLOT: u8 = 1;

/// A record of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The group that the record belongs to.
    pub group: GroupId,
    /// The generation of the group.
    pub generation: Generation,
    /// The slot that the record describes. The record is needed until a checkpoint covers this slot. `None`
    /// for data that the State records at the start of each segment repeat (promises, ends). Such a record
    /// never keeps a segment alive.
    pub slot: Option<Slot>,
    /// The owner's bytes, slightly less than `u32::MAX` of them at most.
    pub bytes: &'a [u8],
}

impl Record<'_> {
    /// Whether the record only fills up its frame.
    pub(super) fn is_filler(&self) -> bool {
        let life = (self.group, self.generation, self.slot);
        life == (GroupId(0), Generation(0), None) && self.bytes.starts_with(&FILLER)
    }
}

/// A [`Record`] that owns its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordBuf {
    /// The group, as in [`Record::group`].
    pub group: GroupId,
    /// The generation, as in [`Record::generation`].
    pub generation: Generation,
    /// The slot, as in [`Record::slot`].
    pub slot: Option<Slot>,
    /// The owner's bytes, as in [`Record::bytes`].
    pub bytes: Vec<u8>,
}

impl RecordBuf {
    /// Borrows the record.
    pub fn as_record(&self) -> Record<'_> {
        Record { group: self.group, generation: self.generation, slot: self.slot, bytes: &self.bytes }
    }
}

/// Appends a record whose contents are written by `encode`.
///
/// # Panics
/// If the length of the contents doesn't fit into 32 bits.
pub(super) fn put_record(
    buffer: &mut Vec<u8>,
    group: GroupId,
    generation: Generation,
    slot: Option<Slot>,
    encode: impl FnOnce(&mut Vec<u8>),
) {
    let start = buffer.len();
    buffer.extend_from_slice(&[if slot.is_some() { HAS_SLOT } else { 0 }, 0, 0, 0, 0]);
    put_number(buffer, u64::from(group.0));
    put_number(buffer, generation.0);
    if let Some(slot) = slot {
        put_number(buffer, slot.0);
    }
    let bytes_start = buffer.len();
    encode(buffer);
    let length = u32::try_from(buffer.len() - bytes_start).expect("limits keep records far below 4 GiB");
    buffer[start + 1..start + FIXED_BYTES].copy_from_slice(&length.to_le_bytes());
}

/// First bytes of a filler, before its length. The owner would decode them as a `LogRecord::Hosted`
/// with that many voters.
const FILLER: [u8; 2] = [3, 251];

/// Minimum size of a filler: flags and length, group and generation, first bytes, and the number of voters.
const FILLER_BYTES_MIN: usize = FIXED_BYTES + 2 + FILLER.len() + 2;

/// Appends a filler record, so that the buffer is `end` bytes long. Version 2 of the format has no padding,
/// and the first programs that read it pass every record to the owner. So a filler belongs to group 0,
/// generation 0, which doesn't exist, and its contents have no meaning to any owner.
///
/// # Panics
/// If the filler would be smaller than a sector or larger than 64 KiB.
fn put_filler(buffer: &mut Vec<u8>, end: usize) {
    let voters =
        end.checked_sub(buffer.len() + FILLER_BYTES_MIN).and_then(|voters| u16::try_from(voters).ok());
    // Numbers below 251 would be encoded in one byte.
    let voters = voters.filter(|voters| *voters > 250).expect("a filler takes one sector or more");
    put_record(buffer, GroupId(0), Generation(0), None, |buffer| {
        buffer.extend_from_slice(&FILLER);
        buffer.extend_from_slice(&voters.to_le_bytes());
        buffer.resize(end, 0);
    });
}

fn put_number(buffer: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        buffer.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    buffer.push(number as u8);
}

/// Iterates over the records of a frame's payload. If the rest isn't a valid record, the last item is `None`.
pub(super) struct Records<'a> {
    rest: &'a [u8],
}

impl<'a> Records<'a> {
    pub(super) fn new(payload: &'a [u8]) -> Records<'a> {
        Records { rest: payload }
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(taken)
    }

    fn number(&mut self) -> Option<u64> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            let bits = u64::from(byte & 0x7f);
            number |= bits.checked_shl(shift).filter(|shifted| shifted >> shift == bits)?;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn record(&mut self) -> Option<Record<'a>> {
        let flags = self.take(1)?[0];
        let length = u32::from_le_bytes(self.take(4)?.try_into().ok()?);
        let group = GroupId(u32::try_from(self.number()?).ok()?);
        let generation = Generation(self.number()?);
        let slot = match flags {
            0 => None,
            HAS_SLOT => Some(Slot(self.number()?)),
            _ => return None,
        };
        let bytes = self.take(usize::try_from(length).ok()?)?;
        Some(Record { group, generation, slot, bytes })
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Option<Record<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let record = self.record();
        if record.is_none() {
            self.rest = &[];
        }
        Some(record)
    }
}

/// Number of bytes of a frame in each sector.
pub(super) const STREAM_BYTES: usize = SECTOR_BYTES - 4;

static BLANK: [u8; SECTOR_BYTES] = [0; SECTOR_BYTES];

/// Position of a sector in its frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SectorKind {
    /// The first sector, which contains the frame's header.
    First,
    /// Any other sector.
    Later,
}

/// The salts of a file: that of the current segment, and that of the previous segment in the same file (0 if
/// there was none).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Salts {
    pub(super) own: u64,
    pub(super) before: u64,
}

pub(super) fn is_blank(bytes: &[u8]) -> bool {
    bytes.chunks(SECTOR_BYTES).all(|chunk| chunk == &BLANK[..chunk.len()])
}

/// Number of bytes on disk for this many bytes of a frame.
pub(super) fn on_disk(stream_bytes: usize) -> usize {
    stream_bytes.div_ceil(STREAM_BYTES) * SECTOR_BYTES
}

/// The checksum of a sector. It is never 0, so no written sector is blank.
fn sector_check(salt: u64, offset: u64, place: SectorKind, stream: &[u8]) -> u32 {
    let at = offset | u64::from(place == SectorKind::First);
    let seed = crc32c::crc32c_append(crc32c::crc32c(&salt.to_le_bytes()), &at.to_le_bytes());
    crc32c::crc32c_append(seed, stream).max(1)
}

/// Appends the sector at `offset` of a segment: at most [`STREAM_BYTES`] of a frame, padded with zeros.
pub(super) fn put_sector(out: &mut Vec<u8>, salt: u64, offset: u64, place: SectorKind, stream: &[u8]) {
    let start = out.len();
    out.extend_from_slice(stream);
    out.resize(start + STREAM_BYTES, 0);
    let check = sector_check(salt, offset, place, &out[start..]);
    out.extend_from_slice(&check.to_le_bytes());
}

/// The contents of a sector, if the checksum is valid for this salt, offset and position.
pub(super) fn read_sector(sector: &[u8], salt: u64, offset: u64, place: SectorKind) -> Option<&[u8]> {
    let (stream, found) = sector.get(..SECTOR_BYTES)?.split_at(STREAM_BYTES);
    (sector_check(salt, offset, place, stream).to_le_bytes() == *found).then_some(stream)
}

/// Whether a sector was written with this salt, in any position.
pub(super) fn is_of(sector: &[u8], salt: u64, offset: u64) -> bool {
    [SectorKind::First, SectorKind::Later]
        .into_iter()
        .any(|place| read_sector(sector, salt, offset, place).is_some())
}

/// Whether a sector wasn't written since its file became this segment. `before` is the salt of the previous
/// segment, or 0.
pub(super) fn is_unwritten(sector: &[u8], before: u64, offset: u64) -> bool {
    is_blank(sector) || (before != 0 && is_of(sector, before, offset))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut number = [0; 4];
    number.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(number)
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sector_is_read_under_its_salt_and_at_its_offset_and_place_only() {
        let mut sector = Vec::new();
        put_sector(&mut sector, 7, 1024, SectorKind::First, b"frame");
        assert_eq!(sector.len(), SECTOR_BYTES);
        assert!(
            read_sector(&sector, 7, 1024, SectorKind::First)
                .is_some_and(|stream| stream.starts_with(b"frame\0"))
        );
        assert_eq!(read_sector(&sector, 8, 1024, SectorKind::First), None);
        assert_eq!(read_sector(&sector, 7, 512, SectorKind::First), None);
        assert_eq!(read_sector(&sector, 7, 1024, SectorKind::Later), None);
        assert!(is_unwritten(&sector, 7, 1024));
        assert!(!is_unwritten(&sector, 0, 1024));
        for at in 0..SECTOR_BYTES {
            let mut damaged = sector.clone();
            damaged[at] ^= 1 << (at % 8);
            assert!(!is_of(&damaged, 7, 1024), "byte {at}");
            assert!(!is_unwritten(&damaged, 7, 1024), "byte {at}");
        }
    }

    #[test]
    fn a_sector_of_zeros_is_not_blank_once_it_is_written() {
        let mut sector = Vec::new();
        put_sector(&mut sector, 7, 512, SectorKind::Later, &[]);
        assert!(!is_blank(&sector));
        assert!(is_of(&sector, 7, 512));
        assert!(is_blank(&[0; 700]));
        assert!(is_unwritten(&[0; SECTOR_BYTES], 7, 512));
        assert!(!is_of(&[0; SECTOR_BYTES], 7, 512));
    }

    #[test]
    fn records_come_back_as_they_were_put() {
        let records = [
            (GroupId(0), Generation(0), None, vec![]),
            (GroupId(u32::MAX), Generation(u64::MAX), Some(Slot(u64::MAX)), vec![7; 1000]),
            (GroupId(128), Generation(1 << 35), Some(Slot(127)), vec![0]),
        ];
        let mut buffer = Vec::new();
        for (group, generation, slot, bytes) in &records {
            put_record(&mut buffer, *group, *generation, *slot, |buffer| buffer.extend_from_slice(bytes));
        }
        let read: Vec<_> = Records::new(&buffer)
            .map(|record| {
                let record = record.unwrap();
                (record.group, record.generation, record.slot, record.bytes.to_vec())
            })
            .collect();
        assert_eq!(read, records);
    }

    #[test]
    fn any_cut_or_change_of_a_record_is_read_without_panic() {
        let mut buffer = Vec::new();
        put_record(&mut buffer, GroupId(300), Generation(1 << 40), Some(Slot(1 << 50)), |b| {
            b.extend([1, 2, 3])
        });
        for end in 1..buffer.len() {
            assert_eq!(Records::new(&buffer[..end]).last(), Some(None), "cut at {end}");
        }
        for at in 0..buffer.len() {
            for bit in 0..8 {
                let mut changed = buffer.clone();
                changed[at] ^= 1 << bit;
                let _ = Records::new(&changed).count();
            }
        }
    }
}
