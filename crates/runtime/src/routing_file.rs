//! The file `routing`, in which a program keeps its last routing table. The runtime doesn't interpret the table. A node
//! starts without the file, so releases that don't know it can use the same directory.

use std::path::PathBuf;
use std::sync::Arc;

use paxos::codec;
use paxos::ids::Incarnation;

use crate::file_format::{FileFormat, SealError};
use crate::fs::{Fs, FsLock};

const SEAL: FileFormat = FileFormat { name: "routing", magic: *b"synod-rt", version: 1 };

/// Access to the file. No other node can open the data directory while this exists.
pub(crate) struct RoutingFile {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) dir: PathBuf,
    pub(crate) incarnation: Incarnation,
    pub(crate) _lock: Arc<dyn FsLock>,
}

impl RoutingFile {
    /// Returns the table. A file from another data directory may describe another cluster, and counts as missing.
    pub(crate) fn load(self) -> Result<Option<Vec<u8>>, SealError> {
        let saved: Option<(Incarnation, Vec<u8>)> = SEAL.load(&*self.fs, &self.dir)?;
        Ok(saved.filter(|(owner, _)| *owner == self.incarnation).map(|(_, table)| table))
    }

    pub(crate) fn replace(self, table: &[u8]) -> Result<(), SealError> {
        SEAL.replace(&*self.fs, &self.dir, &codec::encode(&(self.incarnation, table)))
    }
}
