//! FAULTS rows 8 and 9: a failed sync stops the log, a full disk makes it wait.

use super::*;
use crate::fs::sim::Loss;

#[test]
fn a_failed_sync_is_fatal_wherever_it_comes() {
    let mut fired = 0;
    let mut more = 0;
    for nth in 1..200 {
        let fs = SimFs::new(6);
        let mut opened = open(&fs);
        fs.fail_sync(nth);
        let mut acknowledged = 0;
        for slot in 0..40 {
            opened.log.append(vote(slot, 700).as_record(), false);
            match opened.log.commit_inline(states) {
                Committed::Durable(_) => acknowledged = slot + 1,
                Committed::Queued(_) => panic!("nobody else writes"),
                Committed::Failed => break,
            }
            // Lets segments be deleted and recycled.
            opened.log.release(GROUP, LIFE, Slot(acknowledged - 1));
        }
        let log = &mut opened.log;
        if !log.has_failed() {
            assert_eq!(acknowledged, 40);
            break;
        }
        fired += 1;
        let durable = log.durable();
        assert_eq!(opened.fatal.lock().len(), 1, "said once: {:?}", opened.fatal.lock());
        assert!(opened.fatal.lock()[0].contains("injected EIO"));
        // The log never retries the sync.
        log.append(vote(99, 1).as_record(), false);
        assert_eq!(log.commit_inline(states), Committed::Failed);
        log.append(vote(99, 1).as_record(), false);
        assert!(log.commit(states) > durable, "it never covers what comes later");
        assert!(!log.work());
        assert!(!log.mark());
        assert_eq!(log.durable(), durable);
        let lost = fs.fork(nth).crash(Loss::Random);
        let found = votes(&open(&lost).records);
        assert!(found.last().map_or(0, |last| last.slot.unwrap().0 + 1) >= acknowledged);
        // Now only the process dies. The next process may act on everything that it reads, so a later power
        // failure must not lose any of it.
        let fs = fs.crash(Loss::Nothing);
        let read = votes(&open(&fs).records);
        more += u64::from(read.last().is_some_and(|last| last.slot.unwrap().0 + 1 > acknowledged));
        assert_eq!(votes(&open(&fs.crash(Loss::All)).records).last(), read.last());
    }
    assert!(fired > 50, "{fired}, {more}");
    assert!(more > 20, "{fired}, {more}");
}

#[test]
fn a_full_disk_is_reported_while_spares_are_left_and_ends_by_itself() {
    let fs = SimFs::new(6);
    let mut log = open(&fs).log;
    put(&mut log, &vote(0, 100));
    fs.set_capacity(Some(fs.used_bytes()));
    let mut slot = 0;
    while !log.disk_full() {
        slot += 1;
        put(&mut log, &vote(slot, 700));
    }
    // The owner now rejects client writes, but continues to write promises.
    for round in 0..5 {
        put(&mut log, &state(&round.to_string()));
    }
    assert!(log.disk_full());
    log.release(GROUP, LIFE, Slot(slot + 1));
    assert!(log.mark());
    put(&mut log, &state("more"));
    assert!(!log.disk_full(), "the segments that went made room for a spare");
}

/// Copy-on-write file systems need free space even to overwrite data.
#[test]
fn a_write_to_a_full_disk_is_retried_until_durable() {
    let retry = std::time::Duration::from_nanos(1);
    let mut refused = 0;
    for seed in 0..10 {
        let fs = SimFs::new(seed);
        let mut log = try_open_in(&dir(), &fs, LogOptions { retry, ..options() }).unwrap().log;
        for slot in 0..60 {
            fs.refuse_writes(if (slot + seed) % 4 == 0 { 1 + slot % 3 } else { 0 });
            log.append(vote(slot, 700 + slot as usize * 100).as_record(), false);
            if let Committed::Queued(frame) = log.commit_inline(states) {
                refused += 1;
                assert!(log.disk_full());
                assert_eq!(log.room(), Room::None);
                let lost = fs.fork(slot).crash(Loss::Random);
                let found = votes(&open(&lost).records).last().and_then(|last| last.slot);
                assert!(found.is_none_or(|last| last.0 + 1 >= slot));
                assert!(found.is_some() || slot == 0);
                while log.durable() < frame {
                    log.work();
                }
            }
            assert!(!log.has_failed());
            assert!(!log.disk_full());
            if slot % 9 == 8 {
                log.release(GROUP, LIFE, Slot(slot - 3));
            }
        }
        drop(log);
        assert_eq!(votes(&open(&fs.crash(Loss::All)).records).last(), Some(&vote(59, 6600)));
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn a_start_on_a_full_disk_deletes_spares() {
    let fs = SimFs::new(6);
    put(&mut open(&fs).log, &vote(0, 100));
    let files = numbers(&fs).len();
    fs.refuse_writes(2);
    assert_eq!(votes(&open(&fs).records).len(), 1);
    assert_eq!(numbers(&fs).len(), files - 2);
    fs.refuse_writes(2);
    let refused = try_open(&fs).map(|_| ()).unwrap_err();
    assert!(matches!(refused, LogError::Io { .. }), "{refused}");
}

#[test]
fn a_full_disk_keeps_reserves_for_cleanup_and_promises() {
    let fs = SimFs::new(6);
    let mut log = try_open_in(&dir(), &fs, LogOptions { spares: 3, ..options() }).unwrap().log;
    put(&mut log, &vote(0, 100));
    assert_eq!(log.room(), Room::Plenty);
    fs.set_capacity(Some(fs.used_bytes()));
    let mut slot = 0;
    while log.room() == Room::Plenty {
        slot += 1;
        put(&mut log, &vote(slot, 700));
    }
    assert_eq!((log.room(), log.disk_full()), (Room::Reserve, true));
    let before = log.segments.newest();
    while log.room() == Room::Reserve {
        slot += 1;
        put(&mut log, &vote(slot, 700));
    }
    assert_eq!(log.segments.newest(), before + 2, "one whole segment, and the first frame of the last");
    assert_eq!(log.room(), Room::None);
    for round in 0..5 {
        put(&mut log, &state(&round.to_string()));
    }
    log.release(GROUP, LIFE, Slot(slot + 1));
    assert!(log.mark());
    put(&mut log, &state("more"));
    assert_eq!(log.room(), Room::Plenty);
}

/// A log on a full disk. Its newest segment is full to the end, with a mark or with a frame larger than a
/// normal segment.
fn full_to_the_end(by_a_mark: bool) -> (SimFs, Log) {
    let fs = SimFs::new(6);
    let mut log = open(&fs).log;
    // The first segment is smaller than the others.
    put(&mut log, &vote(0, 26_000));
    put(&mut log, &vote(1, if by_a_mark { 26_000 } else { 100_000 }));
    assert_eq!(log.segments.newest(), 2);
    assert!(log.mark());
    let (at, bytes) = *frames(&fs.contents(&segment(2))).last().unwrap();
    assert_eq!(at + bytes, fs.contents(&segment(2)).len());
    fs.set_capacity(Some(fs.used_bytes()));
    (fs, log)
}

#[test]
fn a_mark_on_a_full_disk_blocks_nothing() {
    for by_a_mark in [true, false] {
        let (fs, mut log) = full_to_the_end(by_a_mark);
        log.release(GROUP, LIFE, Slot(1));
        assert!(!log.mark(), "there is no room for one more");
        // Promises are written to the spares. Their frames replace the mark.
        put(&mut log, &state("a promise"));
        assert!(
            !fs.paths().contains(&segment(1))
                || first_sector(&fs.contents(&segment(1))) == FirstSector::Blank
        );
        assert!(!log.has_failed());
    }
}

#[test]
fn a_full_disk_without_spares_stalls_and_goes_on_without_loss() {
    let fs = SimFs::new(6);
    let retry = std::time::Duration::from_nanos(1);
    let mut log = try_open_in(&dir(), &fs, LogOptions { retry, ..options() }).unwrap().log;
    put(&mut log, &vote(0, 100));
    fs.set_capacity(Some(fs.used_bytes()));
    let mut slot = 1;
    let queued = loop {
        log.append(vote(slot, 700).as_record(), false);
        slot += 1;
        match log.commit_inline(states) {
            Committed::Durable(_) => {}
            Committed::Queued(frame) => break frame,
            Committed::Failed => panic!("a full disk is no failure"),
        }
    };
    assert!(log.disk_full());
    assert!(!log.has_failed());
    log.append(vote(slot, 80_000).as_record(), false);
    let large = log.commit(states);
    assert!(!log.work());
    assert!(log.durable() < queued);
    // There is space for spares, but not for the large frame.
    fs.set_capacity(Some(fs.used_bytes() + 3 * SEGMENT_BYTES as u64));
    while log.work() {}
    assert!(log.durable() >= queued);
    assert!(log.durable() < large);
    assert!(log.disk_full());
    fs.set_capacity(None);
    while log.work() {}
    assert!(log.durable() >= large);
    assert!(!log.disk_full());
    drop(log);
    let fs = fs.crash(Loss::All);
    assert_eq!(votes(&open(&fs).records).len() as u64, slot + 1);
}

#[test]
fn spares_are_deleted_when_a_frame_needs_space() {
    let fs = SimFs::new(6);
    let retry = std::time::Duration::from_nanos(1);
    let mut log = try_open_in(&dir(), &fs, LogOptions { retry, ..options() }).unwrap().log;
    for slot in 0..60 {
        put(&mut log, &vote(slot, 700));
    }
    log.release(GROUP, LIFE, Slot(60));
    assert!(log.mark());
    let used = fs.used_bytes();
    assert_eq!(used, 6 * SEGMENT_BYTES as u64, "the newest segment and five spares");
    fs.set_capacity(Some(used));
    log.append(vote(60, 80_000).as_record(), false);
    let large = log.commit(states);
    log.work();
    assert!(log.disk_full());
    while log.work() {}
    assert!(log.durable() >= large);
    assert!(fs.used_bytes() <= used);
    fs.set_capacity(None);
    for slot in 61..90 {
        put(&mut log, &vote(slot, 700));
    }
    assert!(!log.disk_full());
    assert_eq!(log.disk_bytes(), fs.used_bytes());
    drop(log);
    assert_eq!(votes(&open(&fs.crash(Loss::All)).records).last(), Some(&vote(89, 700)));
}

#[test]
fn a_log_opens_on_a_full_disk_and_writes_once_space_is_free() {
    let fs = SimFs::new(6);
    put(&mut open(&fs).log, &vote(0, 100));
    fs.put(&segment(2), None);
    fs.put(&segment(3), None);
    fs.set_capacity(Some(fs.used_bytes()));
    let mut opened = open(&fs);
    assert_eq!(votes(&opened.records).len(), 1);
    opened.log.append(vote(1, 100).as_record(), false);
    assert!(matches!(opened.log.commit_inline(states), Committed::Queued(_)));
    assert!(opened.log.disk_full());
    fs.set_capacity(None);
    assert!(opened.log.work());
    assert!(!opened.log.disk_full());
}
