//! The file of an incomplete backup, `FILE.partial`. Only one process writes it, only its owner can read it,
//! and it gets the name `FILE` only when every byte is durable.

use std::fs::{self, File, Metadata};
use std::io::{self, BufReader, Read, Seek as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use client::{BackupFileError, BackupHeader, BackupReader, BackupWriter};
use cmdline::durable::{self, FileLock};
use rustix::fs::OFlags;

use crate::failure::{Exit, Failure};
use crate::files::{shell_word, shown};
use crate::output::{human_bytes, message};

/// The file is synced whenever it has grown by this many bytes. One large sync would stall nodes on the same disk.
const SYNC_BYTES: u64 = 2 << 20;
/// The first bytes of a backup.
const MAGIC: &[u8] = b"SYNODBAK";

/// An open partial file.
pub(super) struct Partial {
    path: PathBuf,
    file: File,
    /// Whether the next run can find the file and continue it.
    is_resumable: bool,
}

impl Partial {
    /// Opens the partial file of `target`, or creates it.
    pub(super) fn open(target: &Path) -> Result<Partial, Failure> {
        let path = target.with_added_extension("partial");
        let (mut partial, lock) = Partial::lock(&path, false)?;
        if lock == FileLock::Unsupported {
            // Another process may be writing the same backup, so each needs a file of its own.
            if partial.bytes() == 0 {
                partial.remove();
            }
            let own = path.with_added_extension(format!("{:08x}", rand::random::<u32>()));
            partial = Partial { is_resumable: false, ..Partial::lock(&own, true)?.0 };
        } else if !partial.is_backup().map_err(|e| Failure::local(shown(&path), &e))? {
            return Err(in_the_way(&path));
        } else if !partial.is_private() {
            // Changing the mode wouldn't stop those who have the file open, or have another link to it.
            if partial.bytes() > 0 {
                message(format!(
                    "others may have access to {}; beginning again with a new file",
                    shown(&path)
                ));
            }
            fs::remove_file(&path).map_err(|e| Failure::local(shown(&path), &e))?;
            drop(partial);
            partial = Partial::lock(&path, true)?.0;
        }
        if partial.file.metadata().is_ok_and(|file| is_shared(&file)) {
            message(format!("warning: this file system lets other users read {}", shown(target)));
        }
        Ok(partial)
    }

    fn lock(path: &Path, must_be_new: bool) -> Result<(Partial, FileLock), Failure> {
        let failed = |error| Failure::local(shown(path), &error);
        if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
            return Err(in_the_way(path));
        }
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).create_new(must_be_new).mode(0o600);
        let file = options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(path).map_err(failed)?;
        let lock = durable::try_lock(&file).map_err(failed)?;
        let partial = Partial { path: path.to_owned(), file, is_resumable: true };
        // The previous holder of the lock may have finished and renamed the file since it was opened.
        if lock == FileLock::Busy || lock == FileLock::Acquired && !partial.has_its_name() {
            let text = format!("another kvctl is writing {}", shown(path));
            return Err(Failure::new(Exit::Precondition, "IN_USE", text));
        }
        Ok((partial, lock))
    }

    /// Returns the header that an earlier run wrote, if it is intact.
    pub(super) fn header(&self) -> Option<BackupHeader> {
        (&self.file).rewind().ok()?;
        Some(BackupReader::new(BufReader::new(&self.file)).ok()?.header().clone())
    }

    /// Empties the file and writes the header.
    pub(super) fn begin(&self, header: &BackupHeader) -> Result<BackupWriter<&File>, Failure> {
        let emptied = self.file.set_len(0).and_then(|()| (&self.file).rewind());
        emptied.and_then(|()| BackupWriter::new(&self.file, header)).map_err(|e| self.abandon(&e))
    }

    /// Continues after the last intact part.
    ///
    /// The intact parts are written again. If a sync of the earlier run failed, they may be in the cache but
    /// not on the disk, and no later sync would write them or report an error.
    pub(super) async fn resume(&self) -> Result<BackupWriter<&File>, Failure> {
        let failed = |error| match error {
            BackupFileError::Io(error) => self.abandon(&error),
            other => self.abandon(&io::Error::other(other)),
        };
        let rewriter = BufReader::with_capacity(1 << 20, Rewriter { file: &self.file, offset: 0 });
        let mut reader = BackupReader::new(rewriter).map_err(failed)?;
        loop {
            match reader.next_part() {
                // Lets the client keep the snapshot.
                Ok(Some(_)) => tokio::task::yield_now().await,
                Err(BackupFileError::Io(error)) => return Err(self.abandon(&error)),
                Ok(None) | Err(_) => break,
            }
        }
        let end = reader.bytes();
        let cut = self.file.set_len(end).and_then(|()| (&self.file).seek(io::SeekFrom::Start(end)));
        cut.map_err(|e| self.abandon(&e))?;
        Ok(BackupWriter::resume(&self.file, &reader))
    }

    /// Syncs the file if that is due, after it has grown from `before` to `after` bytes.
    pub(super) fn on_growth(&self, before: u64, after: u64) -> Result<(), Failure> {
        sync_if_due(&self.file, before, after).map_err(|e| self.abandon(&e))
    }

    /// Makes the file durable.
    pub(super) fn sync(&self) -> Result<(), Failure> {
        durable::sync(&self.file).map_err(|e| self.abandon(&e))
    }

    /// Gives the complete, durable file its final name.
    pub(super) fn rename(&self, target: &Path) -> Result<(), Failure> {
        let failed = |error| Failure::local(shown(target), &error);
        fs::rename(&self.path, target).map_err(|error| failed(error).hint(self.complete_hint()))?;
        let hint =
            "the backup is complete, but may vanish if the machine crashes; repeat it with --overwrite";
        durable::sync_name(target).map_err(|error| failed(error).hint(hint))
    }

    /// Returns the hint for a backup that is complete but can't be renamed.
    pub(super) fn complete_hint(&self) -> String {
        format!("the complete backup is in {}", shown(&self.path))
    }

    /// Removes the file after an I/O error. Its contents can't be trusted, and it may be filling the disk.
    pub(super) fn abandon(&self, error: &io::Error) -> Failure {
        let size = human_bytes(self.bytes());
        self.remove();
        Failure::local(shown(&self.path), error).hint(if self.has_its_name() {
            format!("remove the incomplete file ({size}): rm {}", shell_word(&self.path))
        } else {
            format!("the incomplete file ({size}) was removed; the same command starts over")
        })
    }

    /// Ends an incomplete backup. Returns whether the file stays for the next run.
    pub(super) fn leave(&self) -> bool {
        if !self.is_resumable || self.bytes() == 0 {
            self.remove();
        }
        let stays = self.has_its_name();
        if stays {
            let path = shown(&self.path);
            let size = human_bytes(self.bytes());
            message(format!("{path} ({size}) is kept; repeat the command within a minute to continue it"));
        }
        stays
    }

    fn remove(&self) {
        if self.has_its_name() {
            // The command fails for another reason, which matters more.
            let _removed = fs::remove_file(&self.path);
        }
    }

    /// Whether the file begins like a backup. After a crash, it may be shorter or begin with zeros.
    fn is_backup(&self) -> io::Result<bool> {
        let mut head = Vec::new();
        (&self.file).take(MAGIC.len() as u64).read_to_end(&mut head)?;
        Ok(MAGIC.starts_with(&head) || head == [0; MAGIC.len()] && self.is_private())
    }

    fn is_private(&self) -> bool {
        let user = rustix::process::geteuid().as_raw();
        self.file.metadata().is_ok_and(|file| file.uid() == user && file.nlink() == 1 && !is_shared(&file))
    }

    fn has_its_name(&self) -> bool {
        let identity = |found: io::Result<Metadata>| found.ok().map(|file| (file.dev(), file.ino()));
        let named = identity(fs::symlink_metadata(&self.path));
        named.is_some() && named == identity(self.file.metadata())
    }

    fn bytes(&self) -> u64 {
        self.file.metadata().map_or(0, |file| file.len())
    }
}

/// Reads a file from its beginning, and writes back what it has read.
struct Rewriter<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for Rewriter<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let before = self.offset;
        let read = self.file.read_at(to, self.offset)?;
        self.file.write_all_at(&to[..read], before)?;
        self.offset += read as u64;
        sync_if_due(self.file, before, self.offset)?;
        Ok(read)
    }
}

fn sync_if_due(file: &File, before: u64, after: u64) -> io::Result<()> {
    if before / SYNC_BYTES == after / SYNC_BYTES { Ok(()) } else { durable::sync(file) }
}

fn is_shared(file: &Metadata) -> bool {
    file.mode() & 0o077 != 0
}

fn in_the_way(path: &Path) -> Failure {
    let text = format!("{} is in the way, and isn't an incomplete backup", shown(path));
    Failure::new(Exit::Precondition, "EXISTS", text)
        .hint("choose another name for the backup, or move that file away")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    const BACKUP: &[u8] = include_bytes!("../../../../../tests/golden/backup/version-1.backup");

    /// Returns a directory, the name of a backup in it, and its partial file with these contents.
    fn left_behind(bytes: &[u8], mode: u32) -> (tempfile::TempDir, PathBuf, PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let [target, path] = ["b", "b.partial"].map(|name| directory.path().join(name));
        fs::write(&path, bytes).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        (directory, target, path)
    }

    fn refusal(target: &Path) -> String {
        Partial::open(target).err().unwrap().report()
    }

    #[test]
    fn a_file_that_others_can_reach_is_not_reused() {
        for (mode, is_linked) in [(0o644, false), (0o600, true)] {
            let (directory, target, path) = left_behind(BACKUP, mode);
            let mut opened_earlier = File::open(&path).unwrap();
            if is_linked {
                fs::hard_link(&path, directory.path().join("link")).unwrap();
            }
            let partial = Partial::open(&target).unwrap();
            assert_eq!(partial.bytes(), 0);
            assert!(partial.is_private());
            let mut bytes = Vec::new();
            opened_earlier.read_to_end(&mut bytes).unwrap();
            assert_eq!(bytes, BACKUP);
        }
    }

    #[test]
    fn other_files_and_links_are_left_alone() {
        let (directory, target, path) = left_behind(b"my notes", 0o600);
        assert!(refusal(&target).contains("is in the way"));
        assert_eq!(fs::read(&path).unwrap(), b"my notes");
        fs::remove_file(&path).unwrap();
        symlink("elsewhere", &path).unwrap();
        assert!(refusal(&target).contains("is in the way"));
        assert!(!directory.path().join("elsewhere").exists());
    }

    #[test]
    fn a_crashed_backup_is_restarted_by_one_process() {
        for bytes in [&BACKUP[..0], &BACKUP[..5], &BACKUP[..30], &[0; 100]] {
            let (_directory, target, _) = left_behind(bytes, 0o600);
            let partial = Partial::open(&target).unwrap();
            assert!(partial.header().is_none());
            assert!(refusal(&target).contains("another kvctl is writing"));
        }
    }

    #[tokio::test]
    async fn a_damaged_file_continues_after_its_last_intact_part() {
        let mut damaged = BACKUP.to_vec();
        damaged[BACKUP.len() - 20] ^= 1;
        let (_directory, target, _) = left_behind(&damaged, 0o600);
        let partial = Partial::open(&target).unwrap();
        let mut writer = partial.resume().await.unwrap();
        let mut reader = BackupReader::new(BACKUP).unwrap();
        while let Some(part) = reader.next_part().unwrap() {
            if reader.bytes() > writer.bytes() {
                writer.write(&part).unwrap();
            }
        }
        partial.rename(&target).unwrap();
        assert_eq!(fs::read(&target).unwrap(), BACKUP);
    }
}
