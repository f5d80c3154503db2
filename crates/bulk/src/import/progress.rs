//! The progress file of an import, by default next to its input.
//!
//! It is valid for one timeline and for the records before its position. If the input contains other records, all of them
//! must be imported. In another timeline, the records that were written are *unsure*, and `recheck` looks for them. The file
//! is replaced atomically and durably, and has a checksum: a damaged file must not cause records to be skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use cmdline::failure::Failure;
use cmdline::{durable, files};
use paxos::ids::{ClientId, Sequence};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::options::Format;

/// Version of the file format. Version 1 didn't contain the cluster, version 2 had no checksum, and version 3
/// gave each record a sequence. Version 4 had no timeline and no unsure records, and version 5 no hashes of TTLs.
const VERSION: u32 = 6;
/// Maximum number of records that versions 2 and 3 may have written after their position.
pub(super) const OLD_AHEAD_MAX: usize = 100_000;
/// Maximum size of the file, in bytes.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// A position between two records of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FilePosition {
    /// Number of records before the position.
    pub(super) records: u64,
    /// Number of lines before the position.
    pub(super) lines: u64,
    /// Number of bytes before the position.
    pub(super) offset: u64,
    /// Hash of the keys and values before the position. It differs if the text contains other records.
    pub(super) hash: u64,
    /// Hash of their times to live, or 0 if they have none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) ttls: u64,
}

/// Attributes of a file that show whether it was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Mark {
    pub(super) bytes: u64,
    /// Time of the last change to the contents, in seconds and nanoseconds.
    pub(super) modified: (i64, i64),
    /// Time of the last change to the contents or the attributes. It shows if somebody set `modified`.
    pub(super) changed: (i64, i64),
}

/// A history of writes in which no acknowledged one is lost. A switchover continues it, and a failover or a restore begins
/// another one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeline {
    /// The id of the cluster that answers.
    pub(super) cluster: u128,
    /// The id that both clusters of a mirror share, or else that of the cluster.
    pub(super) origin: u128,
    /// Grows with each failover.
    pub(super) number: u64,
}

/// The timeline, the input and the format of an import.
#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    pub(super) timeline: Timeline,
    pub(super) mark: Option<Mark>,
    pub(super) format: Format,
    /// The flags that change the numbers of the records.
    pub(super) selection: (u64, bool, bool),
}

/// The records that are done, and the current session.
#[derive(Debug)]
pub(super) struct Progress {
    path: Option<PathBuf>,
    is_written: bool,
    job: Job,
    /// All records before this position are done.
    pub(super) place: FilePosition,
    /// Whether `place` has the hash of the times to live. Files before version 6 lack it.
    knows_ttls: bool,
    /// Number of records at the beginning that may have been written in another timeline.
    pub(super) unsure: u64,
    /// Numbers of later records that need no write: an earlier release has written them, or `recheck` has left them out.
    pub(super) also_done: BTreeSet<u64>,
    /// The block that begins at `place`, if some of it may have been sent.
    pub(super) block: Option<OpenBlock>,
    /// The session and the sequence of the block's first batch, while only the shards know which batches they have.
    pub(super) session: Option<(ClientId, Sequence)>,
}

/// A block that was begun.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OpenBlock {
    pub(super) records: usize,
    pub(super) batch_keys: usize,
    pub(super) hash: u64,
    /// The hash of the times to live up to its end, from version 6 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ttls: Option<u64>,
    pub(super) repeats_keys: bool,
    /// The hashes of the batches that are done, by index.
    pub(super) done: BTreeMap<usize, u64>,
}

/// The contents of the file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    v: u32,
    /// The origin of the timeline in hexadecimal. Earlier releases wrote the id of the cluster that answered.
    cluster: String,
    #[serde(default, skip_serializing_if = "is_zero")]
    timeline: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    unsure: u64,
    input: Option<Mark>,
    format: Format,
    done: FilePosition,
    also_done: BTreeSet<u64>,
    session: Option<WrittenSession>,
    #[serde(default)]
    selection: Option<(u64, bool, bool)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    block: Option<OpenBlock>,
    /// The hash of the file with a checksum of 0.
    #[serde(default)]
    checksum: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Written {
    /// Number of records at the beginning of which any may have been written.
    fn reach(&self) -> u64 {
        let ahead = match (&self.block, &self.session) {
            (Some(block), _) => block.records,
            (None, Some(_)) => OLD_AHEAD_MAX,
            (None, None) => 0,
        };
        let listed = self.also_done.last().map_or(0, |last| last.saturating_add(1));
        self.done.records.saturating_add(ahead as u64).max(listed).max(self.unsure)
    }

    fn text(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("the fields are numbers and strings")
    }

    fn with_checksum(self) -> Written {
        let unsealed = Written { checksum: 0, ..self };
        Written { checksum: xxh3_64(&unsealed.text()), ..unsealed }
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenSession {
    /// The id of the client in hexadecimal.
    client: String,
    sequence: u64,
}

impl Progress {
    /// Starts without progress. Without a path, nothing is saved.
    fn new(path: Option<PathBuf>, job: Job) -> Progress {
        let place = FilePosition::default();
        let also_done = BTreeSet::new();
        Progress {
            path,
            is_written: false,
            job,
            place,
            knows_ttls: true,
            unsure: 0,
            also_done,
            block: None,
            session: None,
        }
    }

    /// Reads the file at `path`. If its position isn't valid for this job, starts over and returns the reason.
    pub(super) fn open(path: Option<PathBuf>, job: Job) -> Result<(Progress, Option<&'static str>), Failure> {
        // `--progress /dev/null` saves nothing.
        let is_device =
            |path: &Path| fs::metadata(path).is_ok_and(|found| found.file_type().is_char_device());
        let Some(path) = path.filter(|path| !is_device(path)) else {
            return Ok((Progress::new(None, job), None));
        };
        let failed = |error| Failure::local(files::shown(&path), &error);
        let mut progress = Progress::new(Some(durable::follow_links(&path).map_err(failed)?), job);
        let Some(text) = read(&path).map_err(failed)? else { return Ok((progress, None)) };
        if text.iter().all(|byte| *byte == 0) {
            return Ok((progress, Some("its progress file is empty")));
        }
        let unusable = |why: &str| {
            let hint = format!(
                "to import all records again, also over newer values: rm {}",
                files::shell_word(&path)
            );
            Failure::usage(why).at(files::shown(&path)).hint(hint)
        };
        let found: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
        let damaged = || unusable("the progress file is damaged");
        match (found["v"].as_u64(), found.get("done")) {
            (Some(1), Some(_)) => {
                return Ok((progress, Some("its progress file is from an earlier release")));
            }
            (Some(2..=6), Some(_)) => {}
            (Some(_), Some(_)) => return Err(unusable("the progress file is from a later release")),
            _ if text.get(6..).is_some_and(|rest| rest.starts_with(b",\"cluster\"")) => return Err(damaged()),
            // This may be a file that the user needs.
            _ => {
                let failure = Failure::usage("isn't the progress file of an import").at(files::shown(&path));
                return Err(failure.hint("name another file with --progress"));
            }
        }
        let written: Written = serde_json::from_value(found).map_err(|_| damaged())?;
        let checksum = written.checksum;
        let written = written.with_checksum();
        if checksum != written.checksum && (written.v, checksum) != (2, 0) {
            return Err(damaged());
        }
        let number = |text: &str| u128::from_str_radix(text, 16).map_err(|_| damaged());
        let is_related = [job.timeline.origin, job.timeline.cluster].contains(&number(&written.cluster)?);
        if !is_related || written.timeline != job.timeline.number {
            progress.unsure = written.reach();
            let why = if is_related {
                "its progress file may be from before a failover"
            } else {
                "its progress file belongs to another cluster, or is from before a restore"
            };
            return Ok((progress, Some(why)));
        }
        progress.unsure = written.unsure;
        progress.place = written.done;
        // Before version 6, an import of a table dropped all times to live, so their hash is that of none.
        let is_table = matches!(written.format, Format::Csv | Format::Tsv);
        progress.knows_ttls = written.v >= 6 || is_table;
        // Earlier releases name the records after the position only by their numbers. If the input or the flags have changed,
        // these numbers may belong to other records, so the records are written again. Version 2 has no flags,
        // but the hash of the records before the position shows whether the same lines are skipped.
        let has_same_numbers = match written.selection {
            Some(selection) => selection == job.selection,
            None => written.done.records > 0 && !job.selection.2,
        };
        let is_same_input = job.mark.is_some() && written.input == job.mark && written.format == job.format;
        // A block has a hash of its own.
        if written.block.is_some() || is_same_input && has_same_numbers {
            progress.block = written.block;
            if let Some(block) = progress.block.as_mut().filter(|_| is_table) {
                block.ttls.get_or_insert(0);
            }
            progress.also_done = written.also_done;
            if let Some(session) = written.session {
                progress.session = Some((ClientId(number(&session.client)?), Sequence(session.sequence)));
            }
        }
        Ok((progress, None))
    }

    /// Whether the finished records had other times to live than those before this position.
    pub(super) fn has_other_ttls(&self, reached: FilePosition) -> bool {
        self.knows_ttls && self.place.ttls != reached.ttls
    }

    /// Forgets the progress, so that all records are imported.
    pub(super) fn start_over(&mut self) {
        *self = Progress { unsure: self.unsure, ..Progress::new(self.path.take(), self.job) };
    }

    /// Goes back to the first record if an earlier run stopped among the unsure ones. Its findings are out of date, and
    /// only that run knew which keys it had written. Returns whether it did stop there.
    pub(super) fn restart_recheck(&mut self) -> bool {
        let is_unfinished = self.place.records < self.unsure;
        if is_unfinished {
            self.start_over();
        }
        is_unfinished
    }

    /// Whether no record has been written.
    pub(super) fn is_empty(&self) -> bool {
        let has_batches = self.block.as_ref().is_some_and(|block| !block.done.is_empty());
        let has_records = self.place.records > 0 || self.unsure > 0 || !self.also_done.is_empty();
        !has_records && !has_batches && self.session.is_none()
    }

    /// Whether the progress is currently stored in a file.
    pub(super) fn is_kept(&self) -> bool {
        self.is_written
    }

    /// Writes the file durably.
    pub(super) fn save(&mut self) -> Result<(), Failure> {
        let Some(path) = &self.path else { return Ok(()) };
        self.is_written = true;
        let session = |(client, sequence): (ClientId, Sequence)| WrittenSession {
            client: format!("{:032x}", client.0),
            sequence: sequence.0,
        };
        let Timeline { origin, number: timeline, .. } = self.job.timeline;
        let written = Written {
            v: VERSION,
            cluster: format!("{origin:032x}"),
            timeline,
            unsure: self.unsure,
            input: self.job.mark,
            format: self.job.format,
            done: self.place,
            also_done: self.also_done.clone(),
            session: self.session.map(session),
            selection: Some(self.job.selection),
            block: self.block.clone(),
            checksum: 0,
        };
        durable::replace(path, &written.with_checksum().text()).map_err(|error| {
            Failure::local(files::shown(path), &error).hint("--progress PATH saves the progress elsewhere")
        })
    }

    /// Removes the file, because either all records are done or none.
    pub(super) fn remove(&mut self) {
        if let Some(path) = self.path.as_ref().filter(|_| self.is_written) {
            // If the file remains or comes back after a crash, the next run skips the records that it lists.
            if let Err(error) = fs::remove_file(path).and_then(|()| durable::sync_name(path)) {
                cmdline::output::message(format!("warning: cannot remove {}: {error}", files::shown(path)));
            }
            self.is_written = false;
        }
    }
}

/// Returns the beginning of a regular file, or `None` if there is no file.
fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Ok(found) if !found.is_file() => return Err(io::Error::other("isn't a regular file")),
        _ => {}
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use cmdline::failure::Exit;

    use super::*;

    fn job() -> Job {
        let mark = Mark { bytes: 100, modified: (5, 0), changed: (5, 1) };
        let timeline = Timeline { cluster: 7, origin: 7, number: 0 };
        Job { timeline, mark: Some(mark), format: Format::Jsonl, selection: (0, false, false) }
    }

    #[test]
    fn an_interrupted_recheck_begins_again_with_the_same_records() {
        let after = |records| {
            let mut progress = Progress { unsure: 10, ..Progress::new(None, job()) };
            progress.place.records = records;
            progress.block = Some(OpenBlock { records: 4, ..OpenBlock::default() });
            (progress.restart_recheck(), progress.place.records, progress.unsure, progress.block.is_some())
        };
        assert_eq!(
            [0, 6, 10].map(after),
            [(true, 0, 10, false), (true, 0, 10, false), (false, 10, 10, true)]
        );
    }

    /// Writes a file with records that are done, in flight, and done out of order.
    fn saved(directory: &tempfile::TempDir) -> Option<PathBuf> {
        let path = Some(directory.path().join("a.kvctl-import"));
        let (mut progress, why) = Progress::open(path.clone(), job()).unwrap();
        assert_eq!((progress.place, progress.session, why), (FilePosition::default(), None, None));
        progress.place = FilePosition { records: 3, lines: 4, offset: 50, hash: u64::MAX, ttls: 0 };
        progress.also_done = [5].into();
        progress.session = Some((ClientId(u128::MAX - 1), Sequence(4)));
        progress.save().unwrap();
        path
    }

    #[test]
    fn the_progress_comes_back_for_the_same_job() {
        let directory = tempfile::tempdir().unwrap();
        let path = saved(&directory);
        let (mut again, why) = Progress::open(path.clone(), job()).unwrap();
        assert_eq!(why, None);
        assert_eq!((again.place.records, again.place.hash), (3, u64::MAX));
        assert_eq!(again.also_done, [5].into());
        assert_eq!(again.session, Some((ClientId(u128::MAX - 1), Sequence(4))));
        again.save().unwrap();
        again.remove();
        assert!(!path.unwrap().exists());
    }

    fn open_in(path: Option<PathBuf>, cluster: u128, origin: u128, number: u64) -> Progress {
        Progress::open(path, Job { timeline: Timeline { cluster, origin, number }, ..job() }).unwrap().0
    }

    #[test]
    fn a_switchover_keeps_the_position_and_the_session() {
        let directory = tempfile::tempdir().unwrap();
        // In the second case, a file of version 4 was written at the target of a mirror.
        for (cluster, origin) in [(8, 7), (7, 6)] {
            let progress = open_in(saved(&directory), cluster, origin, 0);
            assert_eq!((progress.place.records, progress.unsure), (3, 0));
            assert!(progress.session.is_some());
            fs::remove_file(progress.path.unwrap()).unwrap();
        }
    }

    #[test]
    fn in_another_timeline_all_that_may_have_been_written_is_unsure() {
        // A failover, a failover and back, and a restore.
        for (cluster, origin, number) in [(8, 7, 1), (7, 7, 2), (8, 8, 0)] {
            let directory = tempfile::tempdir().unwrap();
            let path = saved(&directory);
            let mut progress = open_in(path.clone(), 7, 7, 0);
            progress.block = Some(OpenBlock { records: 10, ..OpenBlock::default() });
            progress.save().unwrap();
            // The second run finds the file of the first.
            for _run in 0..2 {
                let mut progress = open_in(path.clone(), cluster, origin, number);
                assert_eq!((progress.place.records, progress.unsure, progress.session), (0, 13, None));
                assert!(!progress.is_empty());
                progress.save().unwrap();
            }
            assert_eq!(open_in(path, 9, 9, 0).unsure, 13);
        }
    }

    /// The position is verified by the records before it. Records after it can't be verified.
    #[test]
    fn of_a_changed_file_only_the_place_is_taken() {
        let directory = tempfile::tempdir().unwrap();
        let path = saved(&directory);
        let longer = job().mark.map(|mark| Mark { bytes: 101, ..mark });
        for changed in [
            Job { mark: longer, ..job() },
            Job { mark: None, ..job() },
            Job { format: Format::Tsv, ..job() },
            Job { selection: (1, false, false), ..job() },
        ] {
            let (progress, why) = Progress::open(path.clone(), changed).unwrap();
            assert_eq!((progress.place.records, why), (3, None));
            assert_eq!((progress.also_done, progress.session), ([].into(), None));
        }
    }

    #[test]
    fn a_file_of_version_1_starts_over_and_other_files_are_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.kvctl-import");
        let open = |text: &str| {
            std::fs::write(&path, text).unwrap();
            Progress::open(Some(path.clone()), job())
                .map(|(progress, why)| (progress.place.records, why.is_some()))
        };
        let old = r#"{"v":1,"input":{"bytes":9,"modified_ms":5},"format":"tsv",
            "done":{"records":3,"lines":3,"offset":9},"also_done":[],"session":null}"#;
        assert_eq!(open(old).unwrap(), (0, true));
        assert_eq!(open("").unwrap(), (0, true));
        for other in [&old.replace("\"v\":1", "\"v\":9"), "a\t1\n", "{\"key\":\"a\",\"value\":\"b\"}"] {
            assert_eq!(open(other).unwrap_err().exit(), Exit::Usage, "{other}");
        }
    }

    #[test]
    fn no_damage_makes_it_skip_other_records() {
        let directory = tempfile::tempdir().unwrap();
        let path = saved(&directory).unwrap();
        let intact = fs::read(&path).unwrap();
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped[..], &intact[..at]] {
                fs::write(&path, damaged).unwrap();
                let opened = Progress::open(Some(path.clone()), job());
                assert!(opened.is_err() || opened.is_ok_and(|(_, why)| why.is_some()), "byte {at}");
            }
        }
    }

    #[test]
    fn a_file_of_version_2_is_continued() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.kvctl-import");
        let old = r#"{"v":2,"cluster":"07","input":{"bytes":100,"modified":[5,0],"changed":[5,1]},"format":"jsonl",
            "done":{"records":3,"lines":3,"offset":9,"hash":1},"also_done":[5],"session":{"client":"0a","sequence":4}}"#;
        fs::write(&path, old).unwrap();
        let (progress, why) = Progress::open(Some(path), job()).unwrap();
        assert_eq!(
            (progress.place.records, progress.session, why),
            (3, Some((ClientId(10), Sequence(4))), None)
        );
    }

    #[test]
    fn a_file_of_version_5_is_continued_whatever_ttls_its_records_have() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.kvctl-import");
        let old = r#"{"v":5,"cluster":"400000000000002764a4b367c2b6883b","unsure":3,
            "input":{"bytes":145,"modified":[1799170936,730081927],"changed":[1799170936,730081927]},"format":"jsonl",
            "done":{"records":3,"lines":3,"offset":138,"hash":11915504224942130283},"also_done":[],"session":null,
            "selection":[0,false,false],"checksum":5090635963548109157}"#;
        fs::write(&path, old).unwrap();
        let cluster = 0x4000_0000_0000_0027_64a4_b367_c2b6_883b;
        let progress = open_in(Some(path), cluster, cluster, 0);
        assert_eq!((progress.place.records, progress.unsure), (3, 3));
        assert!(!progress.has_other_ttls(FilePosition { ttls: 1, ..progress.place }));
    }

    #[test]
    fn a_table_that_version_5_has_imported_had_no_ttls() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.kvctl-import");
        let old = r#"{"v":5,"cluster":"07","input":null,"format":"csv","also_done":[],"session":null,
            "done":{"records":3,"lines":4,"offset":50,"hash":1},"selection":[0,false,false]}"#;
        let old: Written = serde_json::from_str(old).unwrap();
        fs::write(&path, serde_json::to_vec(&old.with_checksum()).unwrap()).unwrap();
        let progress = open_in(Some(path), 7, 7, 0);
        assert!(!progress.has_other_ttls(progress.place));
        assert!(progress.has_other_ttls(FilePosition { ttls: 1, ..progress.place }));
    }

    #[test]
    fn without_a_path_nothing_is_kept() {
        let (mut progress, _) = Progress::open(None, job()).unwrap();
        progress.save().unwrap();
        progress.remove();
        assert!(!progress.is_kept());
    }
}
