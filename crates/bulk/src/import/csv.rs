//! Splits a text into rows and fields, as RFC 4180 defines them.
//!
//! CSV libraries accept misplaced quotes and guess what was meant. This parser refuses them, because a guess
//! would be stored as data. It allows other delimiters and line ends, and the unquoted formula `="007"`.

use std::mem::take;

use crate::records::LINE_BYTES_MAX;

/// Maximum number of fields in a row.
const COLUMNS_MAX: usize = 1024;
const STRAY_QUOTE: &str = "a quote inside an unquoted field; put the field in quotes and double this one";

/// A field of a row, without its quotes.
#[derive(Debug, Default)]
pub(super) struct Field {
    pub(super) bytes: Vec<u8>,
    pub(super) is_quoted: bool,
}

impl Field {
    /// Whether the field is empty, or only pads the row with spaces.
    pub(super) fn is_blank(&self) -> bool {
        self.bytes.is_empty() || !self.is_quoted && self.bytes.trim_ascii().is_empty()
    }
}

/// The position of the parser in a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Unquoted,
    Quoted,
    /// After a quote in a quoted field: it closes the field unless a second one follows.
    AfterQuote,
    /// After a carriage return outside of quotes.
    AfterReturn,
}

/// Parses a text that is given in pieces of any size.
pub(super) struct Rows {
    delimiter: u8,
    state: State,
    row: Vec<Field>,
    field: Field,
    row_bytes: u64,
    /// Whether rows end with a carriage return alone. The first row decides.
    ends_with_return: Option<bool>,
    lines: u64,
}

impl Rows {
    pub(super) fn new(delimiter: u8) -> Rows {
        let state = State::Unquoted;
        let row = Vec::new();
        let field = Field::default();
        Rows { delimiter, state, row, field, row_bytes: 0, ends_with_return: None, lines: 0 }
    }

    /// Takes bytes off `piece`, up to the end of a row. Returns the row if it is complete.
    pub(super) fn push(&mut self, piece: &mut &[u8]) -> Result<Option<Vec<Field>>, String> {
        while let Some((&byte, rest)) = piece.split_first() {
            if self.state == State::AfterReturn && !matches!(byte, b'\r' | b'\n') {
                return self.end_line(true).map(Some);
            }
            *piece = rest;
            self.row_bytes += 1;
            if self.row_bytes > LINE_BYTES_MAX {
                return Err("the row is longer than any record; is a quote missing?".to_owned());
            }
            match (self.state, byte) {
                (State::Quoted, b'"') => self.state = State::AfterQuote,
                (State::Quoted, _) | (State::AfterQuote, b'"') => {
                    self.state = State::Quoted;
                    self.lines += u64::from(byte == b'\n');
                    self.field.bytes.push(byte);
                }
                (_, b'\r') => self.state = State::AfterReturn,
                (_, b'\n') => return self.end_line(false).map(Some),
                _ if byte == self.delimiter => self.end_field()?,
                (State::AfterQuote, _) => {
                    return Err("text after a closing quote; a quote inside a field is doubled".to_owned());
                }
                (_, b'"') if self.field.bytes.is_empty() => {
                    self.state = State::Quoted;
                    self.field.is_quoted = true;
                }
                (_, b'"') if self.field.is_blank() => {
                    return Err("a space before a quote; remove the spaces after the delimiters".to_owned());
                }
                (_, b'"') if !self.field.bytes.starts_with(b"=") => return Err(STRAY_QUOTE.to_owned()),
                _ => self.field.bytes.push(byte),
            }
        }
        Ok(None)
    }

    /// Whether the text so far ends in the middle of an unquoted field, which may therefore be cut off.
    pub(super) fn is_in_unquoted_field(&self) -> bool {
        self.row_bytes > 0 && self.state == State::Unquoted
    }

    /// Ends the text. Returns the last row if [`Rows::push`] hasn't returned it.
    pub(super) fn finish(&mut self) -> Result<Option<Vec<Field>>, String> {
        match self.state {
            _ if self.row_bytes == 0 => Ok(None),
            State::Quoted => Err("a quote is opened and never closed; is the file cut off?".to_owned()),
            State::Unquoted | State::AfterQuote | State::AfterReturn => self.end_row().map(Some),
        }
    }

    /// Returns the number of line ends so far.
    pub(super) fn lines(&self) -> u64 {
        self.lines
    }

    fn end_line(&mut self, with_return: bool) -> Result<Vec<Field>, String> {
        if *self.ends_with_return.get_or_insert(with_return) != with_return {
            return Err("a carriage return inside an unquoted field; put the field in quotes".to_owned());
        }
        self.lines += 1;
        self.end_row()
    }

    fn end_row(&mut self) -> Result<Vec<Field>, String> {
        self.end_field()?;
        self.row_bytes = 0;
        Ok(take(&mut self.row))
    }

    fn end_field(&mut self) -> Result<(), String> {
        let field = take(&mut self.field);
        let is_formula = matches!(field.bytes[..], [b'=', b'"', .., b'"']);
        if !field.is_quoted && !is_formula && field.bytes.contains(&b'"') {
            return Err(STRAY_QUOTE.to_owned());
        }
        if self.row.len() == COLUMNS_MAX {
            return Err(format!("more than {COLUMNS_MAX} columns"));
        }
        self.state = State::Unquoted;
        self.row.push(field);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn quoted_fields_come_back_in_pieces_of_any_size(
            table in prop::collection::vec(prop::collection::vec("[a \",\r\n]{0,5}", 1..4), 0..4),
            line_end in "\n|\r\n|\r|\r\r\n",
            size in 1..9_usize,
        ) {
            let quote = |field: &String| format!("\"{}\"", field.replace('"', "\"\""));
            let line = |row: &Vec<String>| row.iter().map(quote).collect::<Vec<_>>().join(",") + &line_end;
            let text: String = table.iter().map(line).collect();
            let mut rows = Rows::new(b',');
            let mut read = Vec::new();
            for mut piece in text.as_bytes().chunks(size) {
                while let Some(row) = rows.push(&mut piece).unwrap() {
                    read.push(row);
                }
            }
            read.extend(rows.finish().unwrap());
            let texts = |row: Vec<Field>| row.into_iter().map(|f| String::from_utf8(f.bytes).unwrap()).collect();
            prop_assert_eq!(read.into_iter().map(texts).collect::<Vec<Vec<String>>>(), table);
        }
    }
}
