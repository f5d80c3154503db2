//! A few settings and a counter, in memory or in a file.
//!
//! The file begins with the settings, as little-endian numbers of 8 bytes. The counter is the number of bytes after them:
//! the system serializes appends, and the writer's offset is then its number. The file lasts for one run of a cluster.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::ops::Index;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

const SETTINGS: usize = 3;
const SETTING_BYTES: usize = size_of::<u64>();
const HEADER_BYTES: usize = SETTINGS * SETTING_BYTES;

#[derive(Clone, Copy)]
pub(super) enum Setting {
    /// The number of the last write that loses its reply.
    LastDropped,
    DelayMicros,
    Disconnects,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Settings([u64; SETTINGS]);

impl Index<Setting> for Settings {
    type Output = u64;

    fn index(&self, setting: Setting) -> &u64 {
        &self.0[setting as usize]
    }
}

#[derive(Debug)]
pub(super) enum Storage {
    Memory { settings: Mutex<Settings>, counter: AtomicU64 },
    File { header: File, end: Mutex<File> },
}

impl Storage {
    pub(super) fn in_memory() -> Storage {
        Storage::Memory { settings: Mutex::default(), counter: AtomicU64::new(0) }
    }

    pub(super) fn create(path: &Path) -> io::Result<Storage> {
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        file.write_all(&[0; HEADER_BYTES])?;
        Storage::open(path)
    }

    pub(super) fn open(path: &Path) -> io::Result<Storage> {
        let header = File::options().read(true).write(true).open(path)?;
        Ok(Storage::File { header, end: Mutex::new(File::options().append(true).open(path)?) })
    }

    pub(super) fn settings(&self) -> io::Result<Settings> {
        match self {
            Storage::Memory { settings, .. } => Ok(*settings.lock()),
            Storage::File { header, .. } => {
                let mut bytes = [[0; SETTING_BYTES]; SETTINGS];
                header.read_exact_at(bytes.as_flattened_mut(), 0)?;
                Ok(Settings(bytes.map(u64::from_le_bytes)))
            }
        }
    }

    pub(super) fn set(&self, setting: Setting, value: u64) -> io::Result<()> {
        match self {
            Storage::Memory { settings, .. } => {
                settings.lock().0[setting as usize] = value;
                Ok(())
            }
            Storage::File { header, .. } => {
                header.write_all_at(&value.to_le_bytes(), setting as u64 * SETTING_BYTES as u64)
            }
        }
    }

    /// The value of the counter.
    pub(super) fn drawn(&self) -> io::Result<u64> {
        match self {
            Storage::Memory { counter, .. } => Ok(counter.load(Ordering::Relaxed)),
            Storage::File { header, .. } => Ok(header.metadata()?.len().saturating_sub(HEADER_BYTES as u64)),
        }
    }

    /// Increments the counter, and returns its new value.
    pub(super) fn draw(&self) -> io::Result<u64> {
        match self {
            Storage::Memory { counter, .. } => Ok(counter.fetch_add(1, Ordering::Relaxed) + 1),
            Storage::File { end, .. } => {
                let mut end = end.lock();
                end.write_all(&[0])?;
                Ok(end.stream_position()?.saturating_sub(HEADER_BYTES as u64))
            }
        }
    }
}
