//! The input of an import: a file, a pipe or stdin. It is read as text, a few buffers ahead of the parser.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cmdline::durable::{self, FileLock};
use cmdline::failure::Failure;
use cmdline::files::shown;
use textfile::{NotText, TextReader};
use tokio::sync::mpsc;

use super::progress::Mark;

/// Maximum number of bytes that are examined to recognize a text.
pub(super) const HEAD_BYTES: usize = 1 << 20;
const BUFFER_BYTES: usize = 256 << 10;
/// Maximum number of buffers that wait to be parsed.
const READ_AHEAD: usize = 2;

/// The input of an import.
pub(super) enum Input {
    Stdin,
    /// A pipe or a device, which can be read only once.
    Stream(Arc<File>),
    /// A regular file. It stays locked as long as this value exists, because two imports of one file would
    /// share its progress file.
    File {
        file: Arc<File>,
        mark: Mark,
        path: PathBuf,
    },
}

impl Input {
    pub(super) fn open(path: &Path) -> Result<Input, Failure> {
        if path.as_os_str() == "-" {
            return Ok(Input::Stdin);
        }
        let wrong = |error: io::Error| Failure::usage(error.to_string()).at(shown(path));
        let file = File::open(path).map_err(wrong)?;
        let facts = file.metadata().map_err(wrong)?;
        if facts.is_dir() {
            return Err(Failure::usage("is a directory").at(shown(path)));
        }
        // These paths may lead to a regular file, but to a different one each time.
        let is_alias = ["/dev/stdin", "/dev/fd", "/proc"].iter().any(|alias| path.starts_with(alias));
        if !facts.is_file() || is_alias {
            return Ok(Input::Stream(Arc::new(file)));
        }
        if durable::try_lock(&file).is_ok_and(|lock| lock == FileLock::Busy) {
            return Err(Failure::usage("another import of this file is running").at(shown(path)));
        }
        let mark = Mark {
            bytes: facts.len(),
            modified: (facts.mtime(), facts.mtime_nsec()),
            changed: (facts.ctime(), facts.ctime_nsec()),
        };
        Ok(Input::File { file: Arc::new(file), mark, path: path.to_owned() })
    }

    /// Returns the attributes that show whether the file was changed, or `None` if the input can be read only
    /// once.
    pub(super) fn mark(&self) -> Option<Mark> {
        match self {
            Input::Stdin | Input::Stream(_) => None,
            Input::File { mark, .. } => Some(*mark),
        }
    }

    /// Returns the path, or `None` if the input can be read only once.
    pub(super) fn path(&self) -> Option<&Path> {
        match self {
            Input::Stdin | Input::Stream(_) => None,
            Input::File { path, .. } => Some(path),
        }
    }

    /// Returns the text from the beginning. If the input can be read only once, returns the rest of it.
    pub(super) fn text(&self) -> Text {
        match self {
            Input::Stdin => Text::read(io::stdin()),
            Input::Stream(file) => Text::read(Shared(file.clone())),
            Input::File { file, .. } => Text::read(FromStart { file: file.clone(), offset: 0 }),
        }
    }
}

/// Reads from the current position of the file.
struct Shared(Arc<File>);

impl Read for Shared {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        (&*self.0).read(to)
    }
}

/// Reads a file from its beginning, independently of other readers.
struct FromStart {
    file: Arc<File>,
    offset: u64,
}

impl Read for FromStart {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(to, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

/// A text that is read in a background thread, because reading from a pipe may block.
pub(super) struct Text {
    buffers: mpsc::Receiver<io::Result<Vec<u8>>>,
    buffer: Vec<u8>,
    /// Offset of the first byte in `buffer` that isn't consumed.
    at: usize,
    is_marked: Arc<AtomicBool>,
    /// Whether a line feed is added after each carriage return.
    adds_line_feeds: bool,
}

impl Text {
    pub(super) fn read(from: impl Read + Send + 'static) -> Text {
        let (send, buffers) = mpsc::channel(READ_AHEAD);
        let is_marked = Arc::new(AtomicBool::new(false));
        let marked = is_marked.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = read_all(from, &send, &marked) {
                // The receiver is gone if the import failed.
                let _ = send.blocking_send(Err(error));
            }
        });
        Text { buffers, buffer: Vec::new(), at: 0, is_marked, adds_line_feeds: false }
    }

    /// Returns the next bytes, or none at the end.
    pub(super) async fn fill(&mut self) -> Result<&[u8], NotText> {
        if self.at == self.buffer.len() {
            self.at = 0;
            self.buffer.clear();
            if let Some(buffer) = self.receive().await {
                self.buffer = buffer?;
            }
        }
        Ok(&self.buffer[self.at..])
    }

    /// Converts the line ends of the classic Mac OS to those of Windows, from here on.
    pub(super) fn add_line_feeds(&mut self) {
        self.adds_line_feeds = true;
        self.buffer = with_line_feeds(self.read_ahead());
        self.at = 0;
    }

    /// Marks bytes as consumed.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.at += bytes;
    }

    /// Returns the bytes that were read but not consumed.
    pub(super) fn read_ahead(&self) -> &[u8] {
        &self.buffer[self.at..]
    }

    /// Whether the text had a byte order mark. It is known once any bytes were read.
    pub(super) fn is_marked(&self) -> bool {
        self.is_marked.load(Ordering::Acquire)
    }

    /// Returns the next `most` bytes, or fewer at the end, without consuming them.
    pub(super) async fn head(&mut self, most: usize) -> Result<&[u8], NotText> {
        while self.read_ahead().len() < most
            && let Some(more) = self.receive().await
        {
            self.buffer.extend(more?);
        }
        let head = self.read_ahead();
        Ok(&head[..head.len().min(most)])
    }

    /// Returns the text up to the end of the first line that isn't blank, without consuming it. The text is
    /// cut off at `most` bytes or a little more.
    pub(super) async fn first_line(&mut self, most: usize) -> Result<&[u8], NotText> {
        self.buffer.drain(..std::mem::take(&mut self.at));
        let end = loop {
            let begun = self.buffer.iter().position(|byte| !byte.is_ascii_whitespace());
            let line =
                begun.map(|begun| (begun, self.buffer[begun..].iter().position(|byte| *byte == b'\n')));
            match line {
                Some((begun, Some(length))) => break begun + length,
                _ if self.buffer.len() >= most => break self.buffer.len(),
                _ => {}
            }
            match self.receive().await {
                Some(more) => self.buffer.extend(more?),
                None => break self.buffer.len(),
            }
        };
        Ok(&self.buffer[..end])
    }

    async fn receive(&mut self) -> Option<io::Result<Vec<u8>>> {
        let buffer = self.buffers.recv().await?;
        Some(if self.adds_line_feeds { buffer.map(|bytes| with_line_feeds(&bytes)) } else { buffer })
    }
}

fn with_line_feeds(text: &[u8]) -> Vec<u8> {
    text.split(|byte| *byte == b'\r').collect::<Vec<_>>().join(&b"\r\n"[..])
}

fn read_all(
    from: impl Read,
    send: &mpsc::Sender<io::Result<Vec<u8>>>,
    is_marked: &AtomicBool,
) -> io::Result<()> {
    let not_text = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let mut text = TextReader::new(BufReader::with_capacity(BUFFER_BYTES, from)).map_err(not_text)?;
    is_marked.store(text.is_marked(), Ordering::Release);
    loop {
        let buffer = text.fill_buf()?.to_vec();
        let length = buffer.len();
        if length == 0 || send.blocking_send(Ok(buffer)).is_err() {
            return Ok(());
        }
        text.consume(length);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn a_file_in_shared_memory_can_be_resumed_but_not_through_its_descriptor() {
        let file = tempfile::NamedTempFile::new_in("/dev/shm").unwrap();
        assert_eq!(Input::open(file.path()).unwrap().path(), Some(file.path()));
        for folder in ["/dev/fd", "/proc/self/fd"] {
            let alias = Path::new(folder).join(file.as_raw_fd().to_string());
            assert_eq!(Input::open(&alias).unwrap().path(), None, "{folder}");
        }
    }
}
