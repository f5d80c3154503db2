//! Reads text of any length as UTF-8, in pieces.

use std::io::{self, BufRead, Read};

use crate::NotText;
use crate::encoding::{Encoding, recognise};

/// Maximum number of bytes that are examined to detect the format.
const HEAD_BYTES_MAX: usize = 4096;
/// Maximum number of bytes of UTF-16 that are decoded at once.
const CHUNK_BYTES: usize = 64 << 10;

/// Reads from `R`, removes a byte order mark, and converts UTF-16 to UTF-8.
///
/// UTF-8 isn't validated, since records may contain any bytes.
#[derive(Debug)]
pub struct TextReader<R> {
    source: R,
    encoding: Encoding,
    is_marked: bool,
    /// Decoded bytes, unread from `at` on. The bytes of the source follow them.
    ready: Vec<u8>,
    at: usize,
    /// UTF-16 that isn't decoded yet. After the first piece, this is less than a character.
    rest: Vec<u8>,
}

impl<R: BufRead> TextReader<R> {
    /// Reads up to the first line to detect the format.
    ///
    /// # Errors
    /// If the source can't be read or isn't text, see [`NotText`].
    pub fn new(mut source: R) -> Result<TextReader<R>, NotText> {
        let mut head = Vec::new();
        while head.len() < HEAD_BYTES_MAX && !head.contains(&b'\n') {
            let buffer = source.fill_buf()?;
            if buffer.is_empty() {
                break;
            }
            let taken = buffer.len().min(HEAD_BYTES_MAX);
            head.extend_from_slice(&buffer[..taken]);
            source.consume(taken);
        }
        let (encoding, mark) = recognise(&head)?;
        head.drain(..mark);
        let (ready, rest) = match encoding {
            Encoding::Utf8 => (head, Vec::new()),
            Encoding::Utf16Le | Encoding::Utf16Be => (Vec::new(), head),
        };
        Ok(TextReader { source, encoding, is_marked: mark > 0, ready, at: 0, rest })
    }

    /// The detected encoding.
    pub fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// Whether the source begins with a byte order mark.
    pub fn is_marked(&self) -> bool {
        self.is_marked
    }

    /// Decodes the next piece of UTF-16 into `ready`. Adds nothing at the end of the source.
    fn decode(&mut self) -> io::Result<()> {
        self.at = 0;
        loop {
            self.decode_rest()?;
            if !self.ready.is_empty() {
                return Ok(());
            }
            let buffer = self.source.fill_buf()?;
            let taken = buffer.len().min(CHUNK_BYTES);
            if taken == 0 {
                return self.end();
            }
            self.rest.extend_from_slice(&buffer[..taken]);
            self.source.consume(taken);
        }
    }

    fn decode_rest(&mut self) -> io::Result<()> {
        let unit = |bytes: &[u8; 2]| match self.encoding {
            Encoding::Utf16Be => u16::from_be_bytes(*bytes),
            Encoding::Utf16Le | Encoding::Utf8 => u16::from_le_bytes(*bytes),
        };
        let mut units: Vec<u16> = self.rest.as_chunks::<2>().0.iter().map(unit).collect();
        // The second half of a surrogate pair may be in the next piece.
        units.pop_if(|last| matches!(last, 0xd800..0xdc00));
        let text = String::from_utf16(&units).map_err(|_| broken("holds broken UTF-16"))?;
        self.ready = text.into_bytes();
        self.rest.drain(..units.len() * 2);
        Ok(())
    }

    fn end(&self) -> io::Result<()> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(broken("ends in the middle of a character; is it cut off?"))
        }
    }
}

fn broken(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, NotText::new(reason, None))
}

impl<R: BufRead> BufRead for TextReader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.at == self.ready.len() {
            if self.encoding == Encoding::Utf8 {
                return self.source.fill_buf();
            }
            self.decode()?;
        }
        Ok(&self.ready[self.at..])
    }

    fn consume(&mut self, bytes: usize) {
        if self.at < self.ready.len() {
            self.at += bytes;
        } else {
            self.source.consume(bytes);
        }
    }
}

impl<R: BufRead> Read for TextReader<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(to)?;
        self.consume(read);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::*;

    /// The result doesn't depend on the size of the pieces that a pipe delivers.
    #[test]
    fn pieces_of_any_size_give_the_same_text() {
        let text = "ä\tb\n🦀🦀\tc\n".repeat(50);
        let marked = format!("\u{feff}{text}");
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [text.as_bytes(), marked.as_bytes(), &utf16] {
            for size in [1, 2, 3, 7, 5000] {
                let mut reader = TextReader::new(BufReader::with_capacity(size, saved)).unwrap();
                let mut read = String::new();
                reader.read_to_string(&mut read).unwrap();
                assert_eq!(read, text, "pieces of {size} bytes");
            }
        }
    }

    #[test]
    fn utf16_that_is_cut_off_is_an_error() {
        let mut reader = TextReader::new(&b"\xff\xfea\x00b"[..]).unwrap();
        let error = reader.read_to_string(&mut String::new()).unwrap_err();
        assert_eq!(error.to_string(), "ends in the middle of a character; is it cut off?");
        let mut reader = TextReader::new(&b"\xff\xfe\x00\xdca\x00"[..]).unwrap();
        assert!(reader.read_to_string(&mut String::new()).is_err(), "half a pair");
    }
}
