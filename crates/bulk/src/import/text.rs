//! A window on the input, in UTF-8. It keeps the bytes of the current record, bounds their number, and counts lines.
//!
//! A byte order mark or `--windows-1252` selects a decoder. Without both, the bytes pass unchanged, because a TSV export
//! holds any bytes; the parsers validate them. `encoding_rs_io` does the same, but replaces broken UTF-16 in silence.

use std::cell::RefCell;
use std::io::{self, Read};

use cmdline::failure::Failure;
use encoding_rs::{Decoder, DecoderResult, Encoding, WINDOWS_1252};
use kvstore::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::stop::{Stop, malformed, too_large};

/// The byte order mark in UTF-8. Joined files repeat it.
pub(super) const MARK: &[u8] = "\u{feff}".as_bytes();
/// Maximum number of bytes that are examined to find the format and the header.
pub(super) const HEAD_BYTES: usize = 1 << 20;
/// Maximum size of the text of a record. JSON may need six bytes (`\u0000`) for one.
const PIECE_BYTES_MAX: usize = 6 * (KEY_BYTES_MAX + VALUE_BYTES_MAX) + 64;
/// Maximum number of bytes in one read. Their records go to the writer together.
const CHUNK_BYTES: usize = 64 << 10;

/// The input from the current record on.
pub(super) struct Text {
    from: Box<dyn Read>,
    chunk: Vec<u8>,
    decoder: Option<Decoder>,
    supply: Supply,
    buffer: Vec<u8>,
    /// The index of the first byte that isn't taken.
    start: usize,
    /// The index of the first byte that no [`Cursor`] has read.
    cursor: usize,
    /// Numbers of the lines and bytes that are taken.
    lines: u64,
    offset: u64,
    /// The byte that ends a line.
    pub(super) line_end: u8,
    /// The encoding of the byte order mark with which the input begins.
    pub(super) mark: Option<&'static Encoding>,
    /// The reason why a parser's library had to stop. Its own errors can't carry it.
    pub(super) stop: Option<Stop>,
}

enum Supply {
    Open,
    Ended,
    /// The decoder has met invalid bytes after the end of the buffer.
    Broken(&'static Encoding),
}

/// The text of a line, a row or a JSON value.
pub(super) struct Piece<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) place: Place,
}

/// The position of a piece.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// The line in which it begins, from 1.
    pub(super) line: u64,
    /// Numbers of the lines and bytes up to its end.
    pub(super) lines: u64,
    pub(super) offset: u64,
}

impl Text {
    pub(super) fn new(mut from: impl Read + 'static, is_windows_1252: bool) -> Result<Text, Stop> {
        let mut first = Vec::new();
        from.by_ref().take(MARK.len() as u64).read_to_end(&mut first).map_err(unreadable)?;
        let (mark, length) = Encoding::for_bom(&first).unzip();
        first.drain(..length.unwrap_or(0));
        let encoding = mark.or(is_windows_1252.then_some(WINDOWS_1252));
        Ok(Text {
            from: Box::new(io::Cursor::new(first).chain(from)),
            chunk: vec![0; CHUNK_BYTES],
            decoder: encoding.map(Encoding::new_decoder_without_bom_handling),
            supply: Supply::Open,
            buffer: Vec::new(),
            start: 0,
            cursor: 0,
            lines: 0,
            offset: 0,
            line_end: b'\n',
            mark,
            stop: None,
        })
    }

    /// The bytes that are read, but not taken.
    pub(super) fn ready(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    /// The line of the byte with this index in [`Text::ready`].
    pub(super) fn line_at(&self, index: usize) -> u64 {
        self.lines + 1 + memchr::memchr_iter(self.line_end, &self.ready()[..index]).count() as u64
    }

    /// Number of the ready bytes that a [`Cursor`] has read.
    pub(super) fn read_bytes(&self) -> usize {
        self.cursor - self.start
    }

    /// Makes a [`Cursor`] skip ready bytes.
    pub(super) fn pass(&mut self, bytes: usize) {
        self.cursor += bytes;
    }

    /// Returns at least `bytes` ready bytes, or fewer at the end.
    pub(super) fn peek(&mut self, bytes: usize) -> Result<&[u8], Stop> {
        while self.ready().len() < bytes && self.read_more()? {}
        Ok(self.ready())
    }

    /// Returns the text up to the end of `lines` lines that aren't blank, or [`HEAD_BYTES`] of it.
    pub(super) fn head(&mut self, lines: usize) -> Result<&[u8], Stop> {
        while self.ready().len() < HEAD_BYTES
            && end_of_lines(self.ready(), lines).is_none()
            && self.read_more()?
        {}
        let head = &self.ready()[..self.ready().len().min(HEAD_BYTES)];
        Ok(&head[..end_of_lines(head, lines).unwrap_or(head.len())])
    }

    /// Takes the next line with its line end. Returns `None` at the end.
    pub(super) fn take_line(&mut self) -> Result<Option<Piece<'_>>, Stop> {
        let mut searched = 0;
        let length = loop {
            if let Some(end) = memchr::memchr(self.line_end, &self.ready()[searched..]) {
                break searched + end + 1;
            }
            searched = self.ready().len();
            if !self.read_more()? {
                break searched;
            }
        };
        if length == 0 { Ok(None) } else { self.take(length).map(Some) }
    }

    /// Takes ready bytes. The line of the piece is the first one that has more than separators.
    pub(super) fn take(&mut self, length: usize) -> Result<Piece<'_>, Stop> {
        let bytes = &self.buffer[self.start..][..length];
        let is_separator = |byte: &u8| byte.is_ascii_whitespace() || *byte == b',';
        let line = match bytes.iter().position(|byte| !is_separator(byte)) {
            None | Some(0) => self.lines + 1,
            Some(first) => self.line_at(first),
        };
        if self.decoder.as_ref().is_some_and(|it| it.encoding() == WINDOWS_1252) && was_utf8(bytes) {
            let failure = malformed("is UTF-8, which the decoder of Windows-1252 would garble");
            return Err(Stop::at(line, failure.hint("save the whole file in one encoding")));
        }
        self.lines = self.line_at(length) - 1;
        self.offset += length as u64;
        self.start += length;
        self.cursor = self.cursor.max(self.start);
        Ok(Piece { bytes, place: Place { line, lines: self.lines, offset: self.offset } })
    }

    /// Takes the byte order marks that come next.
    pub(super) fn take_marks(&mut self) -> Result<(), Stop> {
        while self.peek(1)?.first() == MARK.first() && self.peek(MARK.len())?.starts_with(MARK) {
            self.take(MARK.len())?;
        }
        Ok(())
    }

    /// Adds to the ready bytes. Returns false at the end.
    fn read_more(&mut self) -> Result<bool, Stop> {
        self.buffer.drain(..self.start);
        self.cursor -= std::mem::take(&mut self.start);
        let before = self.buffer.len();
        if before > PIECE_BYTES_MAX {
            let why = format!("the record has more than {PIECE_BYTES_MAX} bytes; is a quote never closed?");
            let first = before - self.buffer.trim_ascii_start().len();
            return Err(Stop::at(self.line_at(first), too_large(why)));
        }
        while self.buffer.len() == before {
            match self.supply {
                Supply::Open => self.read_chunk()?,
                Supply::Ended => return Ok(false),
                Supply::Broken(encoding) => {
                    let why = format!("isn't {}, although the file begins with its mark", encoding.name());
                    return Err(Stop::at(self.line_at(before), malformed(why)));
                }
            }
        }
        Ok(true)
    }

    fn read_chunk(&mut self) -> Result<(), Stop> {
        let chunk = match self.from.read(&mut self.chunk) {
            Ok(length) => &self.chunk[..length],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            Err(error) => return Err(unreadable(error)),
        };
        if chunk.is_empty() {
            self.supply = Supply::Ended;
        }
        let Some(decoder) = &mut self.decoder else {
            self.buffer.extend_from_slice(chunk);
            return Ok(());
        };
        let before = self.buffer.len();
        let room = decoder.max_utf8_buffer_length_without_replacement(chunk.len()).expect("a chunk is small");
        self.buffer.resize(before + room, 0);
        let (result, _, written) =
            decoder.decode_to_utf8_without_replacement(chunk, &mut self.buffer[before..], chunk.is_empty());
        self.buffer.truncate(before + written);
        if result != DecoderResult::InputEmpty {
            self.supply = Supply::Broken(decoder.encoding());
        }
        Ok(())
    }
}

/// Lets a library read a text. The bytes stay ready until the parser takes them.
pub(super) struct Cursor<'a>(pub(super) &'a RefCell<Text>);

impl Read for Cursor<'_> {
    #[inline]
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let text = &mut *self.0.borrow_mut();
        if text.cursor == text.buffer.len()
            && let Err(stop) = text.read_more()
        {
            text.stop.get_or_insert(stop);
            return Err(io::ErrorKind::InvalidData.into());
        }
        let length = (&text.buffer[text.cursor..]).read(to)?;
        text.cursor += length;
        Ok(length)
    }
}

/// The index after this number of lines that aren't blank, if the text has as many.
pub(super) fn end_of_lines(text: &[u8], lines: usize) -> Option<usize> {
    let mut start = 0;
    let mut ends = memchr::memchr_iter(b'\n', text).filter(|end| {
        let line = &text[std::mem::replace(&mut start, *end)..*end];
        !line.trim_ascii().is_empty()
    });
    ends.nth(lines - 1).map(|end| end + 1)
}

/// Whether text that was decoded as Windows-1252 has other characters than ASCII, and all of them were valid UTF-8.
fn was_utf8(decoded: &[u8]) -> bool {
    !decoded.is_ascii() && str::from_utf8(&WINDOWS_1252.encode(&String::from_utf8_lossy(decoded)).0).is_ok()
}

fn unreadable(error: io::Error) -> Stop {
    Failure::usage(error.to_string()).into()
}
