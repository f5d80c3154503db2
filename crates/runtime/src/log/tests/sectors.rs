//! If the power fails while a disk changes a part of a physical sector, the whole sector may be ruined. So
//! the log writes physical sectors as a whole, and no two frames share one. The first release doesn't know
//! this layout, but must be able to read it.

use super::*;
use crate::fs::PHYSICAL_SECTOR_BYTES;
use crate::fs::sim::Loss;
use crate::log::writer::empty_buffer;
use crate::record::Replayed;

/// Runs a log with small and large frames, marks and recycled segments.
fn live(fs: &SimFs, slots: std::ops::Range<u64>) {
    let mut log = open(fs).log;
    for slot in slots {
        let bytes = if slot % 17 == 16 { 50_000 } else { slot as usize * 7919 % 9000 };
        put(&mut log, &vote(slot, bytes));
        if slot % 11 == 10 {
            log.release(GROUP, LIFE, Slot(slot - 5));
            log.mark();
        }
    }
}

#[test]
fn no_write_changes_a_physical_sector_in_part() {
    let fs = SimFs::new(8);
    let mut recycled = 0;
    for life in 0..5 {
        live(&fs, life * 50..life * 50 + 50);
        for number in numbers(&fs) {
            let bytes = fs.contents(&segment(number));
            let FirstSector::Segment(header) = first_sector(&bytes) else { continue };
            let ends: Vec<_> = frames(&bytes).into_iter().map(|(at, length)| at + length).collect();
            assert!(!ends.is_empty());
            assert!(ends.iter().all(|end| end.is_multiple_of(PHYSICAL_SECTOR_BYTES)));
            recycled += u64::from(header.recycled_from != 0);
        }
    }
    assert!(recycled >= 5, "{recycled}");
    assert_eq!(fs.writes_in_part(), 0);
}

/// A segment as written by the first release: each frame starts directly after the last sector of the
/// previous one.
fn dense_segment(payloads: &[&[u8]]) -> Vec<u8> {
    let predecessor = Predecessor { number: 0, end: 0, last_frame: 0, salt: 0 };
    let salt = 77;
    let header =
        SegmentHeader { number: 1, salt, owner: OWNER, predecessor, first_live: 1, recycled_from: 0 };
    let mut bytes = header.encode().to_vec();
    for (number, payload) in (1..).zip(payloads) {
        let mut buffer = empty_buffer();
        buffer.extend_from_slice(payload);
        seal_frame(&mut buffer, Kind::Data, number, 1);
        let at = bytes.len() as u64;
        put_sectors(&mut bytes, salt, at, SectorKind::First, &buffer);
    }
    bytes.resize(SEGMENT_BYTES, 0);
    bytes
}

#[test]
fn a_log_of_the_first_release_goes_on_without_touching_its_sectors_in_part() {
    let payload = |slot: u64| {
        let mut payload = Vec::new();
        let record = vote(slot, 300);
        put_record(&mut payload, GROUP, LIFE, record.slot, |buffer| buffer.extend_from_slice(&record.bytes));
        payload
    };
    let payloads: Vec<_> = (0..5).map(payload).collect();
    let fs = SimFs::new(8);
    fs.put(&segment(1), Some(dense_segment(&payloads.iter().map(Vec::as_slice).collect::<Vec<_>>())));
    assert_eq!(frames(&fs.contents(&segment(1))).last(), Some(&(SECTOR_BYTES * 5, SECTOR_BYTES)));
    let Opened { mut log, records, .. } = open(&fs);
    assert_eq!(votes(&records), (0..5).map(|slot| vote(slot, 300)).collect::<Vec<_>>());
    put(&mut log, &vote(5, 300));
    drop(log);
    assert_eq!(votes(&open(&fs.fork(0).crash(Loss::All)).records).len(), 6);
    // The old segment is recycled, too.
    live(&fs, 6..60);
    assert!(!numbers(&fs).contains(&1));
    assert_eq!(fs.writes_in_part(), 0);
}

#[test]
fn frame_filler_is_aligned_and_ignored_by_replay() {
    let mut filled = 0;
    for start in [SEGMENT_HEADER_BYTES as u64, 4096, 8192] {
        for payload in (0..9000).step_by(13) {
            let mut buffer = empty_buffer();
            // This payload isn't a valid record, but only the filler after it is read.
            buffer.resize(HEADER_BYTES + payload, 0);
            fill_frame(&mut buffer, start);
            let end = start + on_disk(buffer.len()) as u64;
            assert_eq!(end, frame_end(start, HEADER_BYTES + payload));
            assert!(end.is_multiple_of(PHYSICAL_SECTOR_BYTES as u64));
            let filler = &buffer[HEADER_BYTES + payload..];
            let mut replayed = Replayed::default();
            for record in Records::new(filler) {
                let record = record.unwrap();
                assert!(record.is_filler());
                assert!(record.slot.is_none());
                replayed.replay((record.group, record.generation), record.bytes).unwrap();
                filled += 1;
            }
            assert!(replayed.groups.is_empty());
            assert!(replayed.genesis.is_none());
            assert_eq!(replayed.instances, Default::default());
        }
    }
    assert!(filled > 1000, "{filled}");
}
