//! The format of backup files:
//!
//! ```text
//! "SYNODBAK" | version: u32 | frame with the header | one frame for each part
//! frame:  length: u32 | checksum: u64 | body
//! ```
//!
//! Numbers are little-endian. The checksum is XXH3 of the body, with the checksum of the previous frame as its seed,
//! so frames can't be dropped, swapped or taken from another backup. The file ends with the last part of the last shard.

use std::io::{self, Read, Write};

use base::codec;
use types::backup::{Header, Part, Position};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const MAGIC: &[u8] = b"SYNODBAK";
const VERSION: u32 = 1;
/// Size of what precedes the first frame, and also of what precedes the body of a frame, in bytes.
const HEAD_BYTES: usize = 12;
/// Maximum size of a frame's body, in bytes.
const BODY_BYTES_MAX: usize = 32 << 20;

/// The reason why a backup file can't be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupFileError {
    /// Reading failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is of another kind.
    #[error("isn't a Synod backup")]
    NotABackup,
    /// The file has an unknown version.
    #[error("has format version {0}, and this release reads version {VERSION}")]
    Version(u32),
    /// The file ends in the frame at this offset, or before it.
    #[error("is cut off or damaged after byte {0}")]
    Incomplete(u64),
    /// The frame at this offset is damaged, or doesn't belong there.
    #[error("is damaged after byte {0}")]
    Damaged(u64),
}

/// The state after the last complete frame.
#[derive(Clone, Debug)]
struct Progress {
    bytes: u64,
    checksum: u64,
    position: Position,
}

impl Progress {
    fn start() -> Progress {
        Progress { bytes: HEAD_BYTES as u64, checksum: 0, position: Position::default() }
    }

    fn pass(&mut self, body: &[u8], checksum: u64) {
        self.bytes += (HEAD_BYTES + body.len()) as u64;
        self.checksum = checksum;
    }
}

/// Writes a backup file. [`crate::Backup`] has an example.
#[derive(Debug)]
pub struct BackupWriter<W> {
    to: W,
    progress: Progress,
}

impl<W: Write> BackupWriter<W> {
    /// Begins a file.
    ///
    /// # Errors
    /// Those of `to`.
    pub fn new(mut to: W, header: &Header) -> io::Result<BackupWriter<W>> {
        to.write_all(&[MAGIC, &VERSION.to_le_bytes()].concat())?;
        let mut writer = BackupWriter { to, progress: Progress::start() };
        writer.write_frame(&codec::encode(header))?;
        Ok(writer)
    }

    /// Continues a file after the last part that `read` has returned. `to` must append to its first
    /// [`BackupReader::bytes`].
    pub fn resume<R>(to: W, read: &BackupReader<R>) -> BackupWriter<W> {
        BackupWriter { to, progress: read.progress.clone() }
    }

    /// Appends the next part.
    ///
    /// # Errors
    /// Those of `to`.
    pub fn write(&mut self, part: &Part) -> io::Result<()> {
        self.write_frame(&codec::encode(part))?;
        self.progress.position.advance(part);
        Ok(())
    }

    /// The position after the last part.
    pub fn position(&self) -> &Position {
        &self.progress.position
    }

    /// Size of the file so far.
    pub fn bytes(&self) -> u64 {
        self.progress.bytes
    }

    /// The destination. The caller may take out what was written so far, but must add nothing.
    pub fn get_mut(&mut self) -> &mut W {
        &mut self.to
    }

    /// Returns the destination, without flushing it.
    pub fn into_inner(self) -> W {
        self.to
    }

    fn write_frame(&mut self, body: &[u8]) -> io::Result<()> {
        if body.len() > BODY_BYTES_MAX {
            return Err(io::Error::other("a part of the backup is larger than 32 MiB"));
        }
        let checksum = xxh3_64_with_seed(body, self.progress.checksum);
        self.to.write_all(&[&(body.len() as u32).to_le_bytes()[..], &checksum.to_le_bytes()].concat())?;
        self.to.write_all(body)?;
        self.progress.pass(body, checksum);
        Ok(())
    }
}

/// Reads a backup file and checks it. The file is intact if [`BackupReader::next_part`] returns `None` without an error
/// before.
#[derive(Debug)]
pub struct BackupReader<R> {
    from: R,
    header: Header,
    progress: Progress,
}

impl<R: Read> BackupReader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// [`BackupFileError`].
    pub fn new(mut from: R) -> Result<BackupReader<R>, BackupFileError> {
        let head = read_up_to(&mut from, HEAD_BYTES)?;
        let version = head.strip_prefix(MAGIC).and_then(|version| version.try_into().ok());
        match version.map(u32::from_le_bytes).ok_or(BackupFileError::NotABackup)? {
            VERSION => {}
            other => return Err(BackupFileError::Version(other)),
        }
        let mut progress = Progress::start();
        let (body, checksum) = read_frame(&mut from, &progress)?;
        let header = codec::decode(&body).ok().filter(|header: &Header| header.shards() > 0);
        let header = header.ok_or(BackupFileError::Damaged(progress.bytes))?;
        progress.pass(&body, checksum);
        Ok(BackupReader { from, header, progress })
    }

    /// The header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the next part, or `None` after the last one.
    ///
    /// # Errors
    /// [`BackupFileError`].
    pub fn next_part(&mut self) -> Result<Option<Part>, BackupFileError> {
        let BackupReader { from, header, progress } = self;
        let damaged = BackupFileError::Damaged(progress.bytes);
        if progress.position.is_end(header) {
            return if read_up_to(from, 1)?.is_empty() { Ok(None) } else { Err(damaged) };
        }
        let (body, checksum) = read_frame(from, progress)?;
        let part = decode_part(&body).filter(|part| progress.position.accepts(header, part));
        let part = part.ok_or(damaged)?;
        progress.pass(&body, checksum);
        progress.position.advance(&part);
        Ok(Some(part))
    }

    /// The position after the last returned part.
    pub fn position(&self) -> &Position {
        &self.progress.position
    }

    /// Size of the file through the last returned part.
    pub fn bytes(&self) -> u64 {
        self.progress.bytes
    }
}

/// Old backups may contain late outcomes, but no group loads them.
fn decode_part(body: &[u8]) -> Option<Part> {
    let mut part: Part = codec::decode(body).ok()?;
    for (_, row) in &mut part.sessions {
        row.drop_late_outcomes();
    }
    Some(part)
}

/// Returns the body of the next frame, and its checksum.
fn read_frame(from: &mut impl Read, progress: &Progress) -> Result<(Vec<u8>, u64), BackupFileError> {
    let head: [u8; HEAD_BYTES] =
        read_up_to(from, HEAD_BYTES)?.try_into().map_err(|_| BackupFileError::Incomplete(progress.bytes))?;
    let [a, b, c, d, checksum @ ..] = head;
    let length = u32::from_le_bytes([a, b, c, d]) as usize;
    let checksum = u64::from_le_bytes(checksum);
    if length > BODY_BYTES_MAX {
        return Err(BackupFileError::Damaged(progress.bytes));
    }
    let body = read_up_to(from, length)?;
    if body.len() < length {
        return Err(BackupFileError::Incomplete(progress.bytes));
    }
    if xxh3_64_with_seed(&body, progress.checksum) != checksum {
        return Err(BackupFileError::Damaged(progress.bytes));
    }
    Ok((body, checksum))
}

/// Takes memory only for bytes that are there, whatever length a damaged frame claims.
fn read_up_to(from: &mut impl Read, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(length as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use base::ids::{ClientId, LogTime, Sequence};
    use types::command::Reply;
    use types::session::{Outcome, SessionRow};
    use types::txn::TxnError;

    use super::*;

    #[test]
    fn the_late_outcomes_in_an_old_backup_are_dropped() {
        let part = |outcomes| {
            let row = SessionRow { ack_through: Sequence(1), newest_sent_at: LogTime(0), outcomes };
            Part { sessions: vec![(ClientId(9), row)], ..Part::default() }
        };
        let reply = Reply::TxnFailed { op: 0, error: TxnError::TooLarge };
        let late = Outcome { sequence: Sequence(1), sent_at: LogTime(0), request_hash: 0, reply };
        assert_eq!(decode_part(&codec::encode(&part(vec![late]))), Some(part(Vec::new())));
    }
}
