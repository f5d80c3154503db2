//! Converts between a stream of bytes and the pages of a snapshot, without holding the whole stream in memory.

use std::io::{self, Cursor, Read, Write};
use std::ops::ControlFlow;

use paxos::rsm::state_machine::Page;

/// Maximum size of a page, in bytes.
pub(super) const PAGE_BYTES: usize = 64 << 10;

/// Turns each write into a page, whose key is its number.
pub(super) struct PageWriter<'a> {
    pub(super) put: &'a mut dyn FnMut(Page) -> ControlFlow<()>,
    pub(super) pages: u64,
    /// Whether `put` wants no more pages.
    pub(super) is_closed: bool,
}

impl Write for PageWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let body = &bytes[..bytes.len().min(PAGE_BYTES)];
        let page = Page { key: self.pages.to_be_bytes().to_vec(), body: body.to_vec() };
        self.pages += 1;
        self.is_closed = self.is_closed || (self.put)(page).is_break();
        if self.is_closed { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(body.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the bodies of pages, one after another.
pub(super) struct PageReader<'a> {
    pub(super) pages: &'a mut dyn Iterator<Item = Page>,
    pub(super) body: Cursor<Vec<u8>>,
    /// Size of the pages taken so far.
    pub(super) bytes: u64,
}

impl Read for PageReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.body.position() == self.body.get_ref().len() as u64 && !buffer.is_empty() {
            self.body = Cursor::new(self.pages.next().map(|page| page.body).unwrap_or_default());
            self.bytes += self.body.get_ref().len() as u64;
        }
        self.body.read(buffer)
    }
}

/// Counts the bytes that it gets.
pub(super) struct ByteCounter(pub(super) u64);

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
