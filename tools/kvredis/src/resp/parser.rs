//! Reads commands from a stream of bytes. It allocates as bytes arrive, and never by an announced length.
//!
//! The crate `redis-protocol` lacks inline commands, and recurses without a limit. Commands are flat, so this needn't.

use std::mem;

use bytes::{Buf, Bytes, BytesMut};

use super::{inline, parse_integer};
use crate::limits::{
    ARGUMENTS_MAX, GUEST_ARGUMENTS_MAX, GUEST_BYTES_MAX, LINE_BYTES_MAX, REQUEST_BYTES_MAX, STRING_BYTES_MAX,
};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ParseError {
    /// The command is too large for a client that hasn't logged in. The parser can go on after a login.
    NeedsLogin,
    /// The stream can't be read any further.
    Invalid(String),
}

/// The part of a command that has arrived.
#[derive(Default)]
pub(crate) struct Parser {
    args: Vec<Bytes>,
    /// Total size of `args`.
    bytes: usize,
    args_missing: usize,
    /// The length of the next argument, once its header has arrived.
    length: Option<usize>,
    partial: Vec<u8>,
}

impl Parser {
    /// Consumes input until a command is complete. A command has at least one argument: its name.
    pub(crate) fn next(
        &mut self,
        input: &mut BytesMut,
        is_guest: bool,
    ) -> Result<Option<Vec<Bytes>>, ParseError> {
        while self.args_missing > 0 || self.args.is_empty() {
            if let Some(length) = self.length {
                if !self.read_argument(input, length)? {
                    return Ok(None);
                }
                continue;
            }
            let Some(end) = find_line_end(input, is_guest)? else { return Ok(None) };
            self.read_line(input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]), is_guest)?;
            input.advance(end + 1);
        }
        self.bytes = 0;
        Ok(Some(mem::take(&mut self.args)))
    }

    pub(crate) fn is_between_commands(&self) -> bool {
        self.args_missing == 0
    }

    pub(crate) fn memory(&self) -> usize {
        self.bytes + self.partial.len() + self.args.capacity() * size_of::<Bytes>()
    }

    fn read_line(&mut self, line: &[u8], is_guest: bool) -> Result<(), ParseError> {
        match line {
            [b'*', count @ ..] if self.args_missing == 0 => {
                let count = parse_integer(count).ok_or_else(|| invalid("invalid multibulk length"))?;
                let count = usize::try_from(count).unwrap_or(0);
                if count > ARGUMENTS_MAX {
                    return Err(invalid("invalid multibulk length: a command has at most 1048576 arguments"));
                }
                require_login(is_guest && count > GUEST_ARGUMENTS_MAX)?;
                self.args_missing = count;
            }
            _ if self.args_missing == 0 => {
                let args = inline::split(line).ok_or_else(|| invalid("unbalanced quotes in request"))?;
                require_login(is_guest && args.len() > GUEST_ARGUMENTS_MAX)?;
                self.args = args;
            }
            [b'$', length @ ..] => {
                let length = parse_integer(length).and_then(|length| usize::try_from(length).ok());
                let length = length.ok_or_else(|| invalid("invalid bulk length"))?;
                if length > STRING_BYTES_MAX {
                    return Err(invalid("invalid bulk length: an argument has at most 8 MiB"));
                }
                if length > REQUEST_BYTES_MAX - self.bytes {
                    return Err(invalid("invalid bulk length: a command has at most 64 MiB"));
                }
                require_login(is_guest && self.bytes + length > GUEST_BYTES_MAX)?;
                self.length = Some(length);
            }
            _ => {
                return Err(invalid(&format!(
                    "expected '$', got '{}'",
                    line[..line.len().min(1)].escape_ascii()
                )));
            }
        }
        Ok(())
    }

    /// Returns whether the argument is complete.
    fn read_argument(&mut self, input: &mut BytesMut, length: usize) -> Result<bool, ParseError> {
        let taken = input.len().min(length - self.partial.len());
        if self.partial.len() + taken > self.partial.capacity() {
            self.partial.reserve_exact(taken.max(self.partial.len()).min(length - self.partial.len()));
        }
        self.partial.extend_from_slice(&input[..taken]);
        input.advance(taken);
        if input.len() < 2 {
            return Ok(false);
        }
        if !input.starts_with(b"\r\n") {
            return Err(invalid("an argument doesn't end with CRLF after its announced length"));
        }
        input.advance(2);
        self.args.push(mem::take(&mut self.partial).into());
        self.bytes += length;
        self.args_missing -= 1;
        self.length = None;
        Ok(true)
    }
}

fn find_line_end(input: &[u8], is_guest: bool) -> Result<Option<usize>, ParseError> {
    let end = memchr::memchr(b'\n', input);
    let length = end.unwrap_or(input.len());
    require_login(is_guest && length > GUEST_BYTES_MAX)?;
    if length > LINE_BYTES_MAX { Err(invalid("too big inline request")) } else { Ok(end) }
}

fn require_login(is_required: bool) -> Result<(), ParseError> {
    if is_required { Err(ParseError::NeedsLogin) } else { Ok(()) }
}

fn invalid(reason: &str) -> ParseError {
    ParseError::Invalid(reason.to_owned())
}
