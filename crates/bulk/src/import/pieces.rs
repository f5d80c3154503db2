//! Splits a text into the pieces that may each hold a record: lines, JSON values or rows.

use client::{ErrorKind, Outcome};
use cmdline::failure::Failure;
use serde::de::IgnoredAny;
use textfile::NotText;

use super::csv::{Field, Rows};
use super::document::Document;
use super::source::{HEAD_BYTES, Text};
use crate::records::{LINE_BYTES_MAX, malformed, reason};

/// The reason why there is no next record.
#[derive(Debug)]
pub(super) struct Stop {
    /// The line that must be fixed, if there is one.
    pub(super) line: Option<u64>,
    pub(super) failure: Failure,
}

impl Stop {
    pub(super) fn at(line: u64, failure: Failure) -> Stop {
        Stop { line: Some(line), failure: failure.at(format!("line {line}")) }
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop { line: None, failure }
    }
}

/// A text, and the position in it.
pub(super) struct Pieces {
    pub(super) text: Text,
    pub(super) document: Document,
    /// The byte that ends a line.
    pub(super) line_end: u8,
    /// Number of lines before the position.
    lines: u64,
    /// Number of bytes before the position.
    offset: u64,
    /// The line in which the last piece begins, from 1.
    line: u64,
    /// Whether the text ended where the last piece could have continued.
    may_be_cut: bool,
}

impl Pieces {
    pub(super) fn new(text: Text) -> Pieces {
        Pieces {
            text,
            document: Document::default(),
            line_end: b'\n',
            lines: 0,
            offset: 0,
            line: 0,
            may_be_cut: false,
        }
    }

    /// Returns the numbers of lines and of bytes that were consumed.
    pub(super) fn position(&self) -> (u64, u64) {
        (self.lines, self.offset)
    }

    /// Returns the line in which the last piece begins.
    pub(super) fn line(&self) -> u64 {
        self.line
    }

    /// Whether the last piece ends with the text, without a line break or a closing quote.
    pub(super) fn may_be_cut(&self) -> bool {
        self.may_be_cut
    }

    /// Whether only white space follows.
    pub(super) async fn is_at_end(&mut self) -> Result<bool, Stop> {
        let rest = self.text.head(HEAD_BYTES).await.map_err(|why| unreadable(&why, self.line))?;
        Ok(rest.trim_ascii().is_empty())
    }

    /// Returns the last of the skipped lines.
    pub(super) async fn skip_lines(&mut self, lines: u64) -> Result<Option<Vec<u8>>, Stop> {
        let mut last = None;
        for _ in 0..lines {
            last = self.next_line().await?;
            if last.is_none() {
                return Err(Failure::usage(format!("has fewer than the {lines} lines of --skip")).into());
            }
        }
        self.may_be_cut = false;
        Ok(last)
    }

    /// Whether the text continues with these bytes.
    pub(super) async fn continues_with(&mut self, bytes: &[u8]) -> Result<bool, Stop> {
        let unreadable = |why| unreadable(&why, self.lines + 1);
        let ready = self.text.fill().await.map_err(unreadable)?;
        // A pipe may be slow, so more is read only if it matters.
        if ready.len() < bytes.len() && bytes.starts_with(ready) {
            return Ok(self.text.head(bytes.len()).await.map_err(unreadable)? == bytes);
        }
        Ok(ready.starts_with(bytes))
    }

    /// Skips these bytes within a line, if the text continues with them. Returns whether it does.
    pub(super) async fn skip(&mut self, bytes: &[u8]) -> Result<bool, Stop> {
        let is_there = self.continues_with(bytes).await?;
        if is_there {
            self.consume(bytes.len(), 0);
        }
        Ok(is_there)
    }

    /// Returns the next line without its line feed, or `None` at the end.
    pub(super) async fn next_line(&mut self) -> Result<Option<Vec<u8>>, Stop> {
        self.line = self.lines + 1;
        let mut line = Vec::new();
        loop {
            let buffer = self.text.fill().await.map_err(|why| unreadable(&why, self.line))?;
            if buffer.is_empty() {
                self.may_be_cut = !line.is_empty() && !line.ends_with(b"\r");
                return Ok((!line.is_empty()).then_some(line));
            }
            let newline = buffer.iter().position(|byte| *byte == self.line_end);
            let taken = newline.unwrap_or(buffer.len());
            line.extend_from_slice(&buffer[..taken]);
            self.check_length(&line)?;
            self.consume(taken, 0);
            if newline.is_some() {
                self.consume(1, 1);
                return Ok(Some(line));
            }
        }
    }

    /// Returns the next JSON value, or `None` at the end.
    pub(super) async fn next_value(&mut self) -> Result<Option<Vec<u8>>, Stop> {
        self.line = self.lines + 1;
        let mut value = Vec::new();
        loop {
            let buffer = self.text.fill().await.map_err(|why| unreadable(&why, self.line))?;
            if buffer.is_empty() {
                if value.is_empty() && !self.document.is_open() {
                    return Ok(None);
                }
                self.check_beginning(&value)?;
                let why = "the JSON document ends too early; is the file cut off?";
                return Err(Stop::at(self.lines + 1, malformed(why)));
            }
            let taken = self.document.push(buffer, &mut value);
            if let Some(lines) = taken.lines_before {
                self.line = self.lines + lines + 1;
            }
            self.consume(taken.bytes, taken.lines);
            self.check_length(&value).or_else(|stop| self.check_beginning(&value).and(Err(stop)))?;
            if taken.is_whole {
                return Ok(Some(value));
            }
        }
    }

    /// Fails if the last piece begins like an object or an array, but isn't JSON.
    pub(super) fn check_syntax(&self, piece: &[u8]) -> Result<(), Stop> {
        syntax_error(piece).map_or(Ok(()), |error| Err(self.invalid_json(&error)))
    }

    /// Checks a value without an end. A missing quote or bracket makes it swallow the rest of the text.
    fn check_beginning(&self, value: &[u8]) -> Result<(), Stop> {
        let error = syntax_error(value).filter(|error| !error.is_eof());
        error.map_or(Ok(()), |error| Err(self.invalid_json(&error)))
    }

    fn invalid_json(&self, error: &serde_json::Error) -> Stop {
        // The column is 0 if the wrong byte is the line feed of the previous line.
        let lines_before = error.line().saturating_sub(1 + usize::from(error.column() == 0));
        let line = (self.line + lines_before as u64).min(self.lines + 1);
        Stop::at(line, malformed(format!("invalid JSON: {}", reason(error))))
    }

    /// Returns the next row, or `None` at the end.
    pub(super) async fn next_row(&mut self, rows: &mut Rows) -> Result<Option<Vec<Field>>, Stop> {
        self.line = self.lines + 1;
        let line = self.line;
        let wrong = |why| Stop::at(line, malformed(why));
        loop {
            let mut buffer = self.text.fill().await.map_err(|why| unreadable(&why, line))?;
            if buffer.is_empty() {
                self.may_be_cut = rows.is_in_unquoted_field();
                return rows.finish().map_err(wrong);
            }
            let bytes = buffer.len();
            let lines = rows.lines();
            let row = rows.push(&mut buffer).map_err(wrong)?;
            let taken = bytes - buffer.len();
            self.consume(taken, rows.lines() - lines);
            if row.is_some() {
                return Ok(row);
            }
        }
    }

    fn consume(&mut self, bytes: usize, lines: u64) {
        self.text.consume(bytes);
        self.offset += bytes as u64;
        self.lines += lines;
    }

    fn check_length(&self, piece: &[u8]) -> Result<(), Stop> {
        if piece.len() as u64 <= LINE_BYTES_MAX {
            return Ok(());
        }
        Err(Stop::at(self.line, too_large(format!("the record has more than {LINE_BYTES_MAX} bytes"))))
    }
}

pub(super) fn too_large(message: String) -> Failure {
    Failure::from(client::Error::new(ErrorKind::TooLarge, Outcome::NotExecuted, message))
}

fn syntax_error(piece: &[u8]) -> Option<serde_json::Error> {
    let is_nested = matches!(piece.trim_ascii_start(), [b'{' | b'[', ..]);
    serde_json::from_slice::<IgnoredAny>(piece).err().filter(|_| is_nested)
}

fn unreadable(why: &NotText, line: u64) -> Stop {
    Failure::usage(&why.reason).at(format!("line {line}")).into()
}
