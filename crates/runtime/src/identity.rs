//! The identity of a data directory: node, incarnation, boot number, and the cluster that it belongs to, once
//! Genesis is known.
//!
//! The directory is locked before anything in it is read, because two processes with the same directory would
//! vote as one node. The incarnation is a random number that is generated with the directory, so a wiped node
//! has a new one. The boot number is incremented and synced at each start, so peers can detect an older copy
//! of the directory. Node ids aren't reused.
//!
//! The file also keeps older releases away from data that they can't read. Every release reads it first, and refuses a
//! version that it doesn't know. So it has version 1 until the directory is *marked*, and then version 2 with the formats
//! that a release must support.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bincode::{Decode, Encode};
use paxos::codec;
use paxos::ids::{Incarnation, NodeId};
use paxos::rsm::formats::Formats;

use crate::file_format::{FileFormat, SealError};
use crate::fs::{Fs, FsLock};

const SEAL: FileFormat = FileFormat { name: "identity", magic: *b"synod-id", version: 1 };
const MARKED: FileFormat = FileFormat { version: 2, ..SEAL };
/// The file with the newest mark, written in advance. A disk may be full when new formats begin.
const PREPARED: FileFormat = FileFormat { name: "identity.marked-13", ..MARKED };
const _: () =
    assert!(Formats::NEWEST.0 == 13, "the previous release must not take the prepared file for its own");
/// The newest formats that a directory without a mark may contain.
const UNMARKED: Formats = Formats::BUNDLES;
const LOCK: &str = "lock";
/// An empty file in the directory of a node that first started with TLS on all ports by default.
pub const TLS_MARKER: &str = "tls-by-default";
/// The other entries of a data directory, apart from checkpoints. A file that is being written ends in `.tmp`.
const OTHER_ENTRIES: [&str; 11] = [
    "log",
    "CURRENT",
    "snapshot",
    "upgrade",
    "peers",
    "joined",
    "routing",
    "diverged",
    "disputed",
    "identity.marked",
    "identity.marked-12",
];

/// Reasons why a data directory can't be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// Another process, or this one, uses the directory.
    #[error("data directory {0} is in use")]
    Locked(PathBuf),
    /// The directory belongs to another node.
    #[error("data directory belongs to node {found}, not to node {expected}")]
    ForeignNode {
        /// The node that it belongs to.
        found: NodeId,
        /// The node that tried to open it.
        expected: NodeId,
    },
    /// The directory belongs to another cluster.
    #[error("data directory belongs to cluster {found:032x}, not to {expected:032x}")]
    ForeignCluster {
        /// The cluster that it belongs to.
        found: u128,
        /// The cluster that was expected.
        expected: u128,
    },
    /// The directory has a log or a checkpoint, but its identity file is missing.
    #[error("data directory {0} has data but no identity: this node must not vote")]
    Missing(PathBuf),
    /// The directory has data that only a newer release can read.
    #[error(
        "data directory {dir} has data of {found}, and this release reads only {known}: start the newer release again. \
         Nothing was changed",
        known = Formats::NEWEST
    )]
    NewerRelease {
        /// The directory.
        dir: PathBuf,
        /// The formats that it is marked with.
        found: Formats,
    },
    /// The identity file is corrupt, or can't be read or written.
    #[error("identity: {0}")]
    File(#[from] SealError),
    /// The directory can't be created, locked or listed.
    #[error("data directory {dir}: {error}")]
    Directory {
        /// The directory.
        dir: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
}

/// A data directory. It is locked until this value and all clones of its lock are dropped.
pub struct Identity {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    record: Record,
    formats: Formats,
    lock: Arc<dyn FsLock>,
}

/// The contents of the identity file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Record {
    pub(crate) cluster: Option<u128>,
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    boot: u64,
}

/// Locks a data directory.
pub(crate) fn lock(fs: &dyn Fs, dir: &Path) -> Result<Box<dyn FsLock>, IdentityError> {
    fs.lock(&dir.join(LOCK)).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => IdentityError::Locked(dir.to_owned()),
        _ => IdentityError::Directory { dir: dir.to_owned(), error },
    })
}

/// Reads the identity file. Returns `None` if the directory has no data.
pub(crate) fn read(fs: &dyn Fs, dir: &Path) -> Result<Option<Record>, IdentityError> {
    Ok(read_with_formats(fs, dir)?.map(|(record, _)| record))
}

fn read_with_formats(fs: &dyn Fs, dir: &Path) -> Result<Option<(Record, Formats)>, IdentityError> {
    let found = match SEAL.load(fs, dir) {
        Err(SealError::Version { .. }) => {
            MARKED.load(fs, dir)?.map(|(record, formats)| (record, Formats(formats)))
        }
        unmarked => unmarked?.map(|record| (record, UNMARKED)),
    };
    if let Some((_, found)) = found.filter(|(_, formats)| *formats > Formats::NEWEST) {
        return Err(IdentityError::NewerRelease { dir: dir.to_owned(), found });
    }
    let has_data =
        || has_data(fs, dir).map_err(|error| IdentityError::Directory { dir: dir.to_owned(), error });
    if found.is_none() && has_data()? {
        return Err(IdentityError::Missing(dir.to_owned()));
    }
    Ok(found)
}

impl Identity {
    /// Locks the directory, creates it if it is missing, and counts this start. `fresh` is the incarnation
    /// for a new directory.
    ///
    /// # Errors
    /// [`IdentityError`]. Failed starts aren't counted.
    pub fn open_on(
        fs: Arc<dyn Fs>,
        dir: &Path,
        node: NodeId,
        fresh: Incarnation,
    ) -> Result<Identity, IdentityError> {
        fs.create_dir(dir).map_err(|error| IdentityError::Directory { dir: dir.to_owned(), error })?;
        let lock = lock(fs.as_ref(), dir)?;
        let found = read_with_formats(fs.as_ref(), dir)?;
        let new = Record { cluster: None, node, incarnation: fresh, boot: 0 };
        let (mut record, formats) = found.unwrap_or((new, UNMARKED));
        if record.node != node {
            return Err(IdentityError::ForeignNode { found: record.node, expected: node });
        }
        // Older releases left the permissions to the umask.
        fs.make_private(dir, is_own)
            .map_err(|error| IdentityError::Directory { dir: dir.to_owned(), error })?;
        // No directory was started that often, so the number is corrupt.
        record.boot = record.boot.checked_add(1).ok_or_else(|| SealError::Corrupt(dir.join(SEAL.name)))?;
        let mut identity = Identity { fs, dir: dir.to_owned(), record, formats, lock: lock.into() };
        identity.replace(record, formats)?;
        Ok(identity)
    }

    /// Sets the cluster that the directory belongs to. It can't be changed later. Durable on return.
    ///
    /// # Errors
    /// [`IdentityError::ForeignCluster`] if the directory belongs to another cluster, or
    /// [`IdentityError::File`].
    pub fn set_cluster(&mut self, cluster: u128) -> Result<(), IdentityError> {
        match self.record.cluster {
            None => self.replace(Record { cluster: Some(cluster), ..self.record }, self.formats),
            Some(found) if found == cluster => Ok(()),
            Some(found) => Err(IdentityError::ForeignCluster { found, expected: cluster }),
        }
    }

    /// The newest formats that the directory may contain.
    pub(crate) fn formats(&self) -> Formats {
        self.formats
    }

    /// Lets the directory contain these formats. Releases that can't read them refuse it from now on. Durable on return.
    pub(crate) fn mark(&mut self, formats: Formats) -> Result<(), IdentityError> {
        if formats <= self.formats {
            return Ok(());
        }
        let rename = || self.fs.rename(&self.dir.join(PREPARED.name), &self.dir.join(MARKED.name));
        if formats != Formats::NEWEST || rename().is_err() {
            return self.replace(self.record, formats);
        }
        self.fs
            .sync_dir(&self.dir)
            .map_err(|error| IdentityError::Directory { dir: self.dir.clone(), error })?;
        self.formats = formats;
        Ok(())
    }

    /// The cluster, or `None` if its Genesis isn't known yet.
    pub fn cluster(&self) -> Option<u128> {
        self.record.cluster
    }

    /// The node that the directory belongs to.
    pub fn node(&self) -> NodeId {
        self.record.node
    }

    /// The incarnation, which was generated when the directory was created.
    pub fn incarnation(&self) -> Incarnation {
        self.record.incarnation
    }

    /// Returns a clone of the lock, for background work that writes to the directory and may outlive the
    /// node. Nobody else can open the directory before this work has ended.
    pub(crate) fn lock(&self) -> Arc<dyn FsLock> {
        self.lock.clone()
    }

    /// Number of starts of the directory, including this time.
    pub fn boot(&self) -> u64 {
        self.record.boot
    }

    fn replace(&mut self, record: Record, formats: Formats) -> Result<(), IdentityError> {
        if formats < Formats::NEWEST {
            PREPARED.replace(self.fs.as_ref(), &self.dir, &codec::encode(&(record, Formats::NEWEST.0)))?;
        }
        if formats == UNMARKED {
            SEAL.replace(self.fs.as_ref(), &self.dir, &codec::encode(&record))?;
        } else {
            MARKED.replace(self.fs.as_ref(), &self.dir, &codec::encode(&(record, formats.0)))?;
        }
        self.record = record;
        self.formats = formats;
        Ok(())
    }
}

/// Whether a node creates entries with this name in its directory.
fn is_own(name: &str) -> bool {
    let name = name.strip_suffix(".tmp").unwrap_or(name);
    [LOCK, TLS_MARKER, SEAL.name, PREPARED.name].contains(&name)
        || OTHER_ENTRIES.contains(&name)
        || name.starts_with(crate::checkpoint::PREFIX)
}

/// Whether the directory has a log or a checkpoint. Only a node that was started leaves these.
fn has_data(fs: &dyn Fs, dir: &Path) -> io::Result<bool> {
    let log_has_files = match fs.list(&dir.join("log")) {
        Ok(names) => !names.is_empty(),
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        Err(error) => return Err(error),
    };
    Ok(log_has_files || fs.list(dir)?.iter().any(|name| name == crate::checkpoint::CURRENT))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::RealFs;
    use crate::fs::sim::{Loss, SimFs};

    const NODE: NodeId = NodeId(3);

    fn open(dir: &Path, node: NodeId) -> Result<Identity, IdentityError> {
        Identity::open_on(Arc::new(RealFs), dir, node, Incarnation(rand::random()))
    }

    fn refusal(dir: &Path, node: NodeId) -> IdentityError {
        open(dir, node).err().unwrap()
    }

    #[test]
    fn a_directory_keeps_its_identity_and_counts_its_starts() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/data");
        let mut first = open(&path, NODE).unwrap();
        assert_eq!((first.cluster(), first.boot(), first.node()), (None, 1, NODE));
        first.set_cluster(7).unwrap();
        let incarnation = first.incarnation();
        drop(first);
        let mut second = open(&path, NODE).unwrap();
        assert_eq!((second.cluster(), second.incarnation(), second.boot()), (Some(7), incarnation, 2));
        assert!(second.set_cluster(7).is_ok());
        assert!(matches!(
            second.set_cluster(8),
            Err(IdentityError::ForeignCluster { found: 7, expected: 8 })
        ));
    }

    #[test]
    fn a_new_directory_is_another_incarnation() {
        let one = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let one = open(one.path(), NODE).unwrap();
        let other = open(other.path(), NODE).unwrap();
        assert_ne!(one.incarnation(), other.incarnation());
    }

    #[test]
    fn a_directory_in_use_and_one_of_another_node_are_refused_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let held = open(dir.path(), NODE).unwrap();
        assert!(matches!(refusal(dir.path(), NODE), IdentityError::Locked(_)));
        drop(held);
        let foreign = refusal(dir.path(), NodeId(4));
        assert!(matches!(foreign, IdentityError::ForeignNode { found: NODE, expected: NodeId(4) }));
        assert_eq!(open(dir.path(), NODE).unwrap().boot(), 2, "refused starts don't count");
    }

    #[test]
    fn a_directory_stays_locked_until_the_last_work_in_it_has_ended() {
        let dir = tempfile::tempdir().unwrap();
        let node = open(dir.path(), NODE).unwrap();
        let work = node.lock();
        drop(node);
        assert!(matches!(refusal(dir.path(), NODE), IdentityError::Locked(_)));
        drop(work);
        assert_eq!(open(dir.path(), NODE).unwrap().boot(), 2);
    }

    #[test]
    fn a_corrupt_identity_is_refused_by_name() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path(), NODE).unwrap());
        let file = dir.path().join(SEAL.name);
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[12] ^= 4;
        std::fs::write(&file, &bytes).unwrap();
        assert!(matches!(refusal(dir.path(), NODE), IdentityError::File(SealError::Corrupt(_))));
    }

    #[test]
    fn data_without_an_identity_is_not_a_first_start() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("log")).unwrap();
        drop(open(dir.path(), NODE).unwrap());
        std::fs::remove_file(dir.path().join(SEAL.name)).unwrap();
        std::fs::write(dir.path().join("log/1"), b"frames").unwrap();
        assert!(matches!(refusal(dir.path(), NODE), IdentityError::Missing(_)));
    }

    #[test]
    fn a_full_disk_takes_the_newest_mark() {
        let fs = SimFs::new(1);
        let dir = Path::new("/data");
        let open = |fs: &SimFs| Identity::open_on(Arc::new(fs.clone()), dir, NODE, Incarnation(1)).unwrap();
        let mut identity = open(&fs);
        identity.set_cluster(7).unwrap();
        fs.set_capacity(Some(0));
        identity.mark(Formats::NEWEST).unwrap();
        fs.set_capacity(None);
        drop(identity);
        let reopened = open(&fs);
        assert_eq!((reopened.formats(), reopened.cluster(), reopened.boot()), (Formats::NEWEST, Some(7), 2));
    }

    #[test]
    fn only_releases_that_read_the_mark_open_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let read_unmarked = || SEAL.load::<Record>(&RealFs, dir.path());
        open(dir.path(), NODE).unwrap().mark(UNMARKED).unwrap();
        assert!(read_unmarked().is_ok());

        open(dir.path(), NODE).unwrap().mark(Formats::NEWEST).unwrap();
        let mut reopened = open(dir.path(), NODE).unwrap();
        assert_eq!(reopened.formats(), Formats::NEWEST);
        assert!(matches!(read_unmarked(), Err(SealError::Version { found: 2, .. })));

        reopened.mark(Formats(Formats::NEWEST.0 + 1)).unwrap();
        drop(reopened);
        let before = std::fs::read(dir.path().join(SEAL.name)).unwrap();
        assert!(matches!(refusal(dir.path(), NODE), IdentityError::NewerRelease { .. }));
        assert_eq!(std::fs::read(dir.path().join(SEAL.name)).unwrap(), before);
    }

    #[test]
    fn a_reported_start_is_never_forgotten() {
        let dir = Path::new("/data");
        for nth in 1..8 {
            let fs = SimFs::new(nth);
            let open = |fs: &SimFs| Identity::open_on(Arc::new(fs.clone()), dir, NODE, Incarnation(nth));
            drop(open(&fs).unwrap());
            fs.power_off_at(nth);
            let reported = open(&fs).map_or(1, |identity| identity.boot());
            let fs = fs.crash(Loss::Random);
            let next = open(&fs).unwrap();
            assert!(next.boot() > reported, "boot {} after {reported}", next.boot());
            assert_eq!(next.incarnation(), Incarnation(nth));
        }
    }
}
