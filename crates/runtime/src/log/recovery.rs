//! Reads a log at start: returns every durable frame in order, or an error (P6).
//!
//! Each sector of a frame is either written, unchanged since before the segment was started, or damaged
//! (`format.rs`). A bad frame at the end of the newest segment is a torn write if none of its sectors is
//! damaged and no later frame was started, because frame n+2 is written only after n+1 is durable. Any other
//! bad frame is corruption. Older segments must be intact up to the end recorded in their successor, because
//! the successor was started after that end was durable.
//!
//! Recovery changes no data, but it rewrites the last frame with the same bytes and syncs it. The frame may
//! exist only in the kernel's page cache, and if a sync failed before the restart, another sync alone
//! wouldn't write it.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use paxos::mutants::{self, Mutant};

use super::format::{
    FirstSector, HEADER_BYTES, Header, Predecessor, Record, Records, SEGMENT_HEADER_BYTES, Salts, SectorKind,
    SegmentFile, SegmentHeader, SpareHeader, VERSION, is_unwritten, read_sector, segment_number,
    segment_path,
};
use super::trim::Segments;
use super::{FrameNo, LogError, Reason, Recovery, SegmentNo, TornTail};
use crate::fs::{Fs, FsFile, SECTOR_BYTES, is_full, write_whole_sectors};

/// Spares are read in pieces of this size.
const SPARE_PIECE_BYTES: usize = 64 << 10;
/// Recovered state, with which the log continues.
pub(super) struct Found {
    pub(super) recovery: Recovery,
    /// Data for the header of the next segment.
    pub(super) predecessor: Predecessor,
    pub(super) first_live: u64,
    pub(super) segments: Segments,
    pub(super) files: Vec<SegmentFile>,
    /// Files below the first live segment that weren't deleted yet. Number and length.
    pub(super) dead: Vec<(u64, u64)>,
    /// Unused files after the newest segment. Number and length.
    pub(super) spares: Vec<(u64, u64)>,
}

/// A segment in use, with its decoded header.
struct Used {
    number: u64,
    length: u64,
    header: SegmentHeader,
}

/// The files of the log's directory. Spares and leaving files are listed by number and length.
#[derive(Default)]
struct DirectoryListing {
    used: Vec<Used>,
    spares: Vec<(u64, u64)>,
    /// Old segments that were being recycled as spares with another number.
    leaving: Vec<(u64, u64)>,
}

/// The end of a segment's frames.
struct End {
    offset: u64,
    frame: u64,
    torn: bool,
    /// Offset of the last frame.
    last: u64,
}

type OnRecord<'a> = &'a mut dyn FnMut(FrameNo, Record<'_>);

/// Reads the log in `dir` and passes its records to `on_record`. If `goes_on` is false, the log is only read,
/// so the last frame isn't written again.
pub(super) fn recover(
    fs: &dyn Fs,
    dir: &Path,
    owner: u64,
    goes_on: bool,
    on_record: OnRecord<'_>,
) -> Result<Found, LogError> {
    // Find the segments. The header of the newest one says which of the older ones are still needed.
    let DirectoryListing { used, mut spares, leaving } = survey(fs, dir)?;
    let first_live = used.last().map_or(1, |used| used.header.first_live);
    let (dead, live): (Vec<_>, Vec<_>) = used.into_iter().partition(|used| used.number < first_live);
    // They must belong to this node, and follow each other without a gap.
    check_chain(&live, owner)?;
    let mut scan = Scan {
        fs,
        dir,
        on_record,
        recovery: Recovery { is_new: live.is_empty(), ..Recovery::default() },
        segments: Segments::default(),
        first_live,
        buffer: Vec::new(),
        frame: Vec::new(),
    };
    let mut predecessor = Predecessor { number: 0, end: 0, last_frame: 0, salt: 0 };
    let mut files = Vec::new();
    // Read the segments from the oldest on. Only the newest has no successor that records its end, so only there may a
    // bad frame be a torn write.
    for (at, used) in live.iter().enumerate() {
        let successor = live.get(at + 1).map(|next| next.header.predecessor);
        let end = scan.segment(&used.header, successor)?;
        let number = used.number;
        let salt = used.header.salt;
        if successor.is_none() && goes_on {
            while let Err(error) = scan.write_again(&used.header, &end) {
                // If the disk is too full even for this, delete a spare, unless it is a segment whose header
                // was lost.
                if let Some((first, _)) = spares.first() {
                    check_spare(fs, dir, *first, end.frame)?;
                }
                let is_full = matches!(&error, LogError::Io { source, .. } if is_full(source));
                let Some((spare, _)) = spares.pop().filter(|_| is_full) else { return Err(error) };
                let path = segment_path(dir, spare);
                let removed = fs.remove(&path).and_then(|()| fs.sync_dir(dir));
                removed.map_err(|source| LogError::Io { path, source })?;
            }
        }
        predecessor = Predecessor { number, end: end.offset, last_frame: end.frame, salt };
        files.push(SegmentFile { number, salt, end: end.offset, length: used.length });
        if end.torn {
            let segment = SegmentNo(number);
            let frame = FrameNo(end.frame + 1);
            scan.recovery.torn_tail = Some(TornTail { segment, offset: end.offset, frame });
        }
    }
    // The next file looks unused. If it has newer frames, it is a segment that has lost its header.
    if let Some((spare, _)) = spares.first() {
        check_spare(fs, dir, *spare, predecessor.last_frame)?;
    }
    let Scan { mut recovery, mut segments, first_live, .. } = scan;
    // The chain has no gaps, but its beginning may be missing. Votes would be lost with it (P6).
    let oldest = files.first().map(|oldest| oldest.number.saturating_sub(1));
    let missing = oldest.into_iter().chain(leaving.last().map(|(number, _)| *number)).max();
    if let Some(missing) = missing.filter(|missing| *missing >= first_live) {
        return Err(corrupt(missing, 0, Reason::Missing));
    }
    // The last frames may allow more segments to be deleted than the newest header does.
    segments.drop_below(first_live);
    let obsolete = files.partition_point(|file| file.number < first_live);
    let obsolete = files.drain(..obsolete).map(|file| (file.number, file.length));
    let dead = leaving.into_iter().chain(dead.iter().map(|used| (used.number, used.length))).chain(obsolete);
    let mut dead: Vec<_> = dead.collect();
    dead.sort_unstable();
    recovery.segments = files.len();
    recovery.last_frame = FrameNo(predecessor.last_frame);
    Ok(Found { recovery, predecessor, first_live, segments, files, dead, spares })
}

fn survey(fs: &dyn Fs, dir: &Path) -> Result<DirectoryListing, LogError> {
    let names = fs.list(dir).map_err(|source| LogError::Io { path: dir.to_owned(), source })?;
    let numbers: BTreeSet<u64> = names.iter().filter_map(|name| segment_number(name)).collect();
    let mut survey = DirectoryListing::default();
    let mut unused: Vec<(u64, u64, FirstSector)> = Vec::new();
    for number in numbers {
        let (length, first) = look_at(fs, dir, number)?;
        let FirstSector::Segment(header) = first else {
            unused.push((number, length, first));
            continue;
        };
        // No file before a segment in use can be unused, except old segments whose recycling was interrupted.
        for (number, length, first) in unused.drain(..) {
            match first {
                FirstSector::Spare(spare) if spare.number != number => survey.leaving.push((number, length)),
                _ => return Err(corrupt(number, 0, Reason::BlankHeader)),
            }
        }
        survey.used.push(Used { number, length, header });
    }
    survey.spares = unused.into_iter().map(|(number, length, _)| (number, length)).collect();
    let newest = survey.used.last().map_or(0, |used| used.number);
    for (expected, (number, _)) in (newest + 1..).zip(&survey.spares) {
        // Spares are created in ascending order and removed in descending order, so a gap is a lost segment.
        if *number != expected {
            return Err(corrupt(expected, 0, Reason::Missing));
        }
    }
    Ok(survey)
}

/// Returns the length and the first sector of a file.
fn look_at(fs: &dyn Fs, dir: &Path, number: u64) -> Result<(u64, FirstSector), LogError> {
    let path = segment_path(dir, number);
    let mut start = [0; 2 * SECTOR_BYTES];
    let read = fs.open(&path).and_then(|file| Ok((file.read_at(&mut start, 0)?, file.length()?)));
    let (read, length) = read.map_err(|source| LogError::Io { path, source })?;
    let mut sector = [0; SECTOR_BYTES];
    if read >= SECTOR_BYTES {
        sector.copy_from_slice(&start[..SECTOR_BYTES]);
    }
    let first = FirstSector::decode(&sector).map_err(|reason| match reason {
        Reason::Version(found) => LogError::Version { segment: number, found, supported: VERSION },
        Reason::NotASegment => LogError::Foreign { segment: number, reason },
        _ => corrupt(number, 0, reason),
    })?;
    let before = match first {
        FirstSector::Segment(_) => return Ok((length, first)),
        FirstSector::Spare(spare) => spare.recycled_from,
        FirstSector::Blank => 0,
    };
    if !is_unwritten(&start[SECTOR_BYTES..], before, SECTOR_BYTES as u64) {
        return Err(corrupt(number, 0, Reason::BlankHeader));
    }
    Ok((length, first))
}

/// Checks the file after the newest segment, of which only the first sectors were read so far. If it contains
/// newer frames, it may be a segment whose header was lost. A damaged spare contains only older frames.
fn check_spare(fs: &dyn Fs, dir: &Path, number: u64, last_frame: u64) -> Result<(), LogError> {
    let path = segment_path(dir, number);
    let is_newer = |sector: &[u8]| Header::decode(sector).is_some_and(|header| header.number > last_frame);
    let found = fs.open(&path).and_then(|file| {
        let recycled_from = spare_header(&*file, number)?.map_or(0, |header| header.recycled_from);
        any_written(&*file, recycled_from, is_newer)
    });
    match found {
        Ok(true) => Err(corrupt(number, 0, Reason::BlankHeader)),
        Ok(false) => Ok(()),
        Err(source) => Err(LogError::Io { path, source }),
    }
}

/// The spare header of the file with this number, or `None` if its first sector isn't one.
pub(super) fn spare_header(file: &dyn FsFile, number: u64) -> io::Result<Option<SpareHeader>> {
    let mut first = [0; SEGMENT_HEADER_BYTES];
    file.read_at(&mut first, 0)?;
    Ok(match FirstSector::decode(&first) {
        Ok(FirstSector::Blank) => Some(SpareHeader { number, recycled_from: 0 }),
        Ok(FirstSector::Spare(header)) => Some(header),
        Ok(FirstSector::Segment(_)) | Err(_) => None,
    })
}

/// Whether the file has a sector, after the first, that was written since it was recycled from the segment
/// with this salt, and for which `is_meant` returns true.
pub(super) fn any_written(
    file: &dyn FsFile,
    recycled_from: u64,
    is_meant: impl Fn(&[u8]) -> bool,
) -> io::Result<bool> {
    let mut piece = vec![0; SPARE_PIECE_BYTES];
    let mut offset = SEGMENT_HEADER_BYTES as u64;
    loop {
        let read = file.read_at(&mut piece, offset)?;
        let mut sectors = (offset..).step_by(SECTOR_BYTES).zip(piece[..read].chunks(SECTOR_BYTES));
        if sectors.any(|(at, sector)| !is_unwritten(sector, recycled_from, at) && is_meant(sector)) {
            return Ok(true);
        }
        if read < piece.len() {
            return Ok(false);
        }
        offset += read as u64;
    }
}

fn check_chain(live: &[Used], owner: u64) -> Result<(), LogError> {
    let foreign = |segment, reason| Err(LogError::Foreign { segment, reason });
    for used in live {
        if used.header.number != used.number {
            return foreign(used.number, Reason::Number);
        }
        if used.header.owner != owner {
            return foreign(used.number, Reason::Owner);
        }
    }
    for pair in live.windows(2) {
        let before = &pair[0].header;
        let header = &pair[1].header;
        if header.number != before.number + 1 {
            return Err(corrupt(before.number + 1, 0, Reason::Missing));
        }
        if (header.predecessor.number, header.predecessor.salt) != (before.number, before.salt) {
            return foreign(header.number, Reason::Predecessor);
        }
    }
    Ok(())
}

fn corrupt(segment: u64, offset: u64, reason: Reason) -> LogError {
    LogError::Corrupt { segment, offset, reason }
}

struct Scan<'a> {
    fs: &'a dyn Fs,
    dir: &'a Path,
    on_record: OnRecord<'a>,
    recovery: Recovery,
    segments: Segments,
    first_live: u64,
    /// The complete sectors of a segment.
    buffer: Vec<u8>,
    /// The contents of a frame, without the checksums of its sectors.
    frame: Vec<u8>,
}

impl Scan<'_> {
    /// Reads the frames of a segment. If it has a successor, reads only up to the end recorded there.
    fn segment(&mut self, header: &SegmentHeader, successor: Option<Predecessor>) -> Result<End, LogError> {
        self.segments.roll(header.number);
        self.load(header.number, successor)?;
        let bytes = std::mem::take(&mut self.buffer);
        let mut end = End {
            offset: SEGMENT_HEADER_BYTES as u64,
            frame: header.predecessor.last_frame,
            torn: false,
            last: 0,
        };
        let last = loop {
            match self.frame(header.salts(), &bytes, &mut end) {
                Ok(true) => {}
                Ok(false) => break Ok(()),
                Err(_) if mutants::is_on(Mutant::CorruptionIsTail) => {
                    end.torn = true;
                    break Ok(());
                }
                Err(reason) => break Err(reason),
            }
        };
        let fits = successor.is_none_or(|named| (named.end, named.last_frame) == (end.offset, end.frame));
        self.buffer = bytes;
        match last {
            Err(reason) => Err(corrupt(header.number, end.offset, reason)),
            // All bytes up to the recorded end were durable, so there must be no torn frame and no other end.
            Ok(()) if !fits => Err(corrupt(header.number, end.offset, Reason::Frame)),
            Ok(()) => Ok(end),
        }
    }

    /// Reads the complete sectors of a segment, up to the recorded end if there is one.
    fn load(&mut self, number: u64, successor: Option<Predecessor>) -> Result<(), LogError> {
        let path = segment_path(self.dir, number);
        let mut read = || -> io::Result<()> {
            let file = self.fs.open(&path)?;
            let length = match successor {
                // A shorter file has lost frames. The scan will detect that.
                Some(named) => named.end.min(file.length()?),
                None => file.length()?,
            };
            let length = usize::try_from(length).map_err(io::Error::other)?;
            self.buffer.clear();
            self.buffer.resize(length - length % SECTOR_BYTES, 0);
            let read = file.read_at(&mut self.buffer, 0)?;
            self.buffer.truncate(read - read % SECTOR_BYTES);
            Ok(())
        };
        read().map_err(|source| LogError::Io { path, source })
    }

    /// Makes the header and the last frame of the newest segment durable. This segment must be the last one
    /// loaded. Earlier frames are durable already, since a frame is started only after the one before it was
    /// synced. After a crash of the process the last frame may not be on disk yet. If a sync had failed,
    /// another sync covers the data only if it is written again. The bytes are the same, so a power failure
    /// during the rewrite does no harm.
    fn write_again(&self, header: &SegmentHeader, end: &End) -> Result<(), LogError> {
        let path = segment_path(self.dir, header.number);
        let write = || -> io::Result<()> {
            let file = self.fs.open(&path)?;
            write_whole_sectors(&*file, &header.encode(), 0)?;
            write_whole_sectors(&*file, &self.buffer[end.last as usize..end.offset as usize], end.last)?;
            file.sync_data()?;
            self.fs.sync_dir(self.dir)
        };
        write().map_err(|source| LogError::Io { path, source })
    }

    /// Reads the frame at `end`. Returns false if there is none.
    fn frame(&mut self, salts: Salts, bytes: &[u8], end: &mut End) -> Result<bool, Reason> {
        let expected = end.frame + 1;
        let rest = bytes.get(end.offset as usize..).unwrap_or_default();
        let Some((first, _)) = rest.split_at_checked(SECTOR_BYTES) else { return Ok(false) };
        let Some(header) = Header::read(first, salts.own, end.offset) else {
            if !is_unwritten(first, salts.before, end.offset) {
                return Err(Reason::FrameHeader);
            }
            // The length of the torn frame is unknown, but isn't needed: the next segment records this end.
            end.torn = is_begun_after(rest, salts.own, end)?;
            return Ok(false);
        };
        if header.number != expected {
            return Err(Reason::FrameNumber { found: header.number, expected });
        }
        let frame = &rest[..header.frame_bytes().min(rest.len())];
        if !self.join(frame, header.frame_bytes(), salts, end.offset)? {
            is_begun_after(rest, salts.own, end)?;
            end.torn = true;
            return Ok(false);
        }
        let payload = self.frame.get(HEADER_BYTES..HEADER_BYTES + header.payload_bytes as usize);
        for record in Records::new(payload.ok_or(Reason::Frame)?) {
            let record = record.ok_or(Reason::Record)?;
            if record.is_filler() {
                continue;
            }
            self.recovery.records += 1;
            self.segments.note((record.group, record.generation), record.slot);
            (self.on_record)(FrameNo(header.number), record);
        }
        self.recovery.frames += 1;
        self.first_live = self.first_live.max(header.first_live);
        end.last = end.offset;
        end.offset += header.frame_bytes() as u64;
        end.frame = header.number;
        Ok(true)
    }

    /// Joins the contents of a frame's sectors. Returns false if some of them weren't written.
    fn join(
        &mut self,
        sectors: &[u8],
        frame_bytes: usize,
        salts: Salts,
        offset: u64,
    ) -> Result<bool, Reason> {
        self.frame.clear();
        let mut is_whole = sectors.len() == frame_bytes;
        let mut place = SectorKind::First;
        for (at, sector) in (offset..).step_by(SECTOR_BYTES).zip(sectors.chunks(SECTOR_BYTES)) {
            match read_sector(sector, salts.own, at, place) {
                Some(stream) => self.frame.extend_from_slice(stream),
                None if is_unwritten(sector, salts.before, at) => is_whole = false,
                None => return Err(Reason::Frame),
            }
            place = SectorKind::Later;
        }
        Ok(is_whole)
    }
}

/// Whether a part of the frame at `end` was written after its first sector. Fails if a later frame was
/// started, because then the frame at `end` had been durable.
fn is_begun_after(rest: &[u8], salt: u64, end: &End) -> Result<bool, Reason> {
    let mut is_begun = false;
    for (at, sector) in (end.offset..).step_by(SECTOR_BYTES).zip(rest.chunks(SECTOR_BYTES)).skip(1) {
        match Header::read(sector, salt, at) {
            Some(header) if header.number > end.frame + 1 => return Err(Reason::Followed(header.number)),
            _ => is_begun = is_begun || read_sector(sector, salt, at, SectorKind::Later).is_some(),
        }
    }
    Ok(is_begun)
}
