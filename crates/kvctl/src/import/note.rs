//! The note stores the progress of an import, in a file next to its input.
//!
//! A note is valid for one cluster and for the records before its position. It says nothing about the data of
//! another cluster. If the file contains other records, all of them must be imported.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use paxos::ids::{ClientId, Sequence};
use serde::{Deserialize, Serialize};

use super::format::Format;
use super::tracker::FilePosition;
use crate::durable;
use crate::failure::Failure;
use crate::files;

/// Version of the file format. Version 1 didn't contain the cluster.
const VERSION: u32 = 2;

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

/// The cluster, the input and the format of an import.
#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    pub(super) cluster: u128,
    pub(super) mark: Option<Mark>,
    pub(super) format: Format,
}

/// The records that are done, and the current session.
#[derive(Debug)]
pub(super) struct Note {
    path: Option<PathBuf>,
    written: Option<Instant>,
    job: Job,
    /// All records before this position are done.
    pub(super) place: FilePosition,
    /// Numbers of later records that earlier sessions have written.
    pub(super) also_done: BTreeSet<u64>,
    /// The current session and the sequence of the record at `place`; `None` between sessions.
    pub(super) session: Option<(ClientId, Sequence)>,
}

/// The contents of the file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    v: u32,
    /// The id of the cluster in hexadecimal.
    cluster: String,
    input: Option<Mark>,
    format: Format,
    done: FilePosition,
    also_done: BTreeSet<u64>,
    session: Option<WrittenSession>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenSession {
    /// The id of the client in hexadecimal.
    client: String,
    sequence: u64,
}

impl Note {
    /// Creates an empty note. Without a path it isn't saved.
    fn new(path: Option<PathBuf>, job: Job) -> Note {
        let (place, also_done) = (FilePosition::default(), BTreeSet::new());
        Note { path, written: None, job, place, also_done, session: None }
    }

    /// Reads the note at `path`. If it belongs to another job, returns a new note and the reason.
    pub(super) fn open(path: Option<PathBuf>, job: Job) -> Result<(Note, Option<&'static str>), Failure> {
        let mut note = Note::new(path, job);
        let Some(path) = &note.path else { return Ok((note, None)) };
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok((note, None)),
            Err(error) => return Err(Failure::local(files::shown(path), &error)),
        };
        // The machine failed before the note was written to its disk.
        if text.bytes().all(|byte| byte == 0) {
            return Ok((note, Some("its note is empty")));
        }
        let wrong = |why: &str| {
            let hint = format!("to import all records again: rm {}", files::shell_word(path));
            Failure::usage(why).at(files::shown(path)).hint(hint)
        };
        let found: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
        match (found["v"].as_u64(), found.get("done")) {
            (Some(1), Some(_)) => {
                return Ok((note, Some("its note is of an earlier version, which didn't name the cluster")));
            }
            (Some(version), Some(_)) if version == u64::from(VERSION) => {}
            (Some(version), Some(_)) => return Err(wrong(&format!("version {version} isn't known here"))),
            // This may be a file that the user needs.
            _ => return Err(wrong("isn't the note of an import")),
        }
        let written: Written = serde_json::from_value(found).map_err(|e| wrong(&e.to_string()))?;
        let number = |text: &str| u128::from_str_radix(text, 16).map_err(|e| wrong(&e.to_string()));
        if number(&written.cluster)? != job.cluster {
            return Ok((note, Some("its note is of another cluster")));
        }
        let session = match written.session {
            Some(session) => Some((ClientId(number(&session.client)?), Sequence(session.sequence))),
            None => None,
        };
        note.place = written.done;
        // Records after the position are known only by their numbers. In a changed file, these numbers may
        // belong to other records, so the records are written again.
        if job.mark.is_some() && written.input == job.mark && written.format == job.format {
            note.also_done = written.also_done;
            note.session = session;
        }
        Ok((note, None))
    }

    /// Resets the note, so that all records are imported.
    pub(super) fn begin_anew(&mut self) {
        *self = Note::new(self.path.take(), self.job);
    }

    /// Whether the note is currently stored in a file.
    pub(super) fn is_kept(&self) -> bool {
        self.path.is_some() && self.written.is_some()
    }

    pub(super) fn is_older_than(&self, age: Duration) -> bool {
        self.written.is_none_or(|written| written.elapsed() >= age)
    }

    pub(super) fn write(&mut self) -> Result<(), Failure> {
        self.written = Some(Instant::now());
        let Some(path) = &self.path else { return Ok(()) };
        let session = |(client, sequence): (ClientId, Sequence)| WrittenSession {
            client: format!("{:032x}", client.0),
            sequence: sequence.0,
        };
        let written = Written {
            v: VERSION,
            cluster: format!("{:032x}", self.job.cluster),
            input: self.job.mark,
            format: self.job.format,
            done: self.place,
            also_done: self.also_done.clone(),
            session: self.session.map(session),
        };
        let text = serde_json::to_string(&written).map_err(|e| Failure::usage(e.to_string()))?;
        durable::replace(path, text.as_bytes())
            .map_err(|e| Failure::local(files::shown(path), &e))
            .map_err(|failure| failure.hint("--progress PATH notes it elsewhere"))
    }

    /// Removes the file, because either all records are done or none.
    pub(super) fn remove(&mut self) {
        if let Some(path) = self.path.as_ref().filter(|_| self.written.is_some()) {
            // If the file remains, the next run finds nothing left to do.
            let _ = std::fs::remove_file(path);
            self.written = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    fn job() -> Job {
        let mark = Mark { bytes: 100, modified: (5, 0), changed: (5, 1) };
        Job { cluster: 7, mark: Some(mark), format: Format::Jsonl }
    }

    /// Writes a note with records that are done, in flight, and done out of order.
    fn noted(directory: &tempfile::TempDir) -> Option<PathBuf> {
        let path = Some(directory.path().join("a.kvctl-import"));
        let (mut note, why) = Note::open(path.clone(), job()).unwrap();
        assert_eq!((note.place, note.session, why), (FilePosition::default(), None, None));
        note.place = FilePosition { records: 3, lines: 4, offset: 50, hash: u64::MAX };
        note.also_done = [5].into();
        note.session = Some((ClientId(u128::MAX - 1), Sequence(4)));
        note.write().unwrap();
        path
    }

    #[test]
    fn a_note_comes_back_for_the_same_job() {
        let directory = tempfile::tempdir().unwrap();
        let path = noted(&directory);
        let (mut again, why) = Note::open(path.clone(), job()).unwrap();
        assert_eq!(why, None);
        assert_eq!((again.place.records, again.place.hash), (3, u64::MAX));
        assert_eq!(again.also_done, [5].into());
        assert_eq!(again.session, Some((ClientId(u128::MAX - 1), Sequence(4))));
        again.write().unwrap();
        again.remove();
        assert!(!path.unwrap().exists());
    }

    #[test]
    fn another_cluster_begins_anew() {
        let directory = tempfile::tempdir().unwrap();
        let (note, why) = Note::open(noted(&directory), Job { cluster: 8, ..job() }).unwrap();
        assert_eq!((note.place, note.session), (FilePosition::default(), None));
        assert!(why.unwrap().contains("another cluster"));
    }

    /// The position is verified by the records before it. Records after it can't be verified.
    #[test]
    fn of_a_changed_file_only_the_place_is_taken() {
        let directory = tempfile::tempdir().unwrap();
        let path = noted(&directory);
        let longer = job().mark.map(|mark| Mark { bytes: 101, ..mark });
        for changed in
            [Job { mark: longer, ..job() }, Job { mark: None, ..job() }, Job { format: Format::Tsv, ..job() }]
        {
            let (note, why) = Note::open(path.clone(), changed).unwrap();
            assert_eq!((note.place.records, why), (3, None));
            assert_eq!((note.also_done, note.session), ([].into(), None));
        }
    }

    #[test]
    fn a_note_of_an_earlier_version_begins_anew_and_other_files_are_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.kvctl-import");
        let open = |text: &str| {
            std::fs::write(&path, text).unwrap();
            Note::open(Some(path.clone()), job()).map(|(note, why)| (note.place.records, why.is_some()))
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
    fn without_a_path_nothing_is_kept() {
        let (mut note, _) = Note::open(None, job()).unwrap();
        note.write().unwrap();
        note.remove();
        assert!(!note.is_kept());
    }
}
