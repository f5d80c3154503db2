//! Streams JSON with `serde_json`, and hands each item to [`Items`]. An item is a value at the top, in an array at the top,
//! or in the list of an etcd dump or of the output of `kvctl`. Only one item is in memory, however large the document is.

use std::cell::RefCell;
use std::fmt;

use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::header::HEAD_LINES;
use super::items::{Around, Items, KVCTL_LISTS};
use super::options::{Format, ReadOptions};
use super::outbox::Outbox;
use super::stop::{Stop, malformed, reason};
use super::text::{Cursor, Piece, Text};
use crate::records::Record;

struct Document<'a> {
    text: &'a RefCell<Text>,
    items: Items<'a>,
    /// Number of the lines that the stream's parser hasn't seen.
    unseen_lines: u64,
}

/// Reads a value at the top.
struct Top<'a, 'b>(&'a mut Document<'b>);

/// Reads the items of a list in an object, and keeps the text of the object before them.
struct List<'a, 'b> {
    document: &'a mut Document<'b>,
    around: Around,
    before: &'a mut Vec<u8>,
}

pub(super) fn parse(mut text: Text, options: &ReadOptions, outbox: &Outbox) -> Result<(), Stop> {
    if !begins(text.head(1)?)
        && let Some(hint) = skip_hint(&mut text)?
    {
        return Err(Stop::at(text.line_at(0), malformed("JSON allows no comment or title").hint(hint)));
    }
    let text = RefCell::new(text);
    let mut document = Document { text: &text, items: Items::new(options, outbox), unseen_lines: 0 };
    while document.skip_space()? {
        if !document.read_exported()? {
            document.unseen_lines = text.borrow().line_at(0) - 1;
            let mut from = serde_json::Deserializer::from_reader(Cursor(&text));
            from.deserialize_any(Top(&mut document)).map_err(|error| document.explain(&error))?;
        }
    }
    document.items.finish()
}

/// Whether a text begins like JSON with records. The key `{user1}.name` doesn't.
pub(super) fn begins(text: &[u8]) -> bool {
    let Some((first, rest)) = text.trim_ascii_start().split_first() else { return false };
    matches!(
        (first, rest.trim_ascii_start().first()),
        (b'{', None | Some(b'"' | b'}')) | (b'[', None | Some(b'{' | b'[' | b'"' | b']'))
    )
}

/// Returns the hint for JSON below comments or titles. A line with a bracket or a quote may be a damaged record.
pub(super) fn skip_hint(text: &mut Text) -> Result<Option<String>, Stop> {
    let head = text.head(5 * HEAD_LINES)?;
    let Some(first) = head.iter().position(|byte| b"{}[\"".contains(byte)) else { return Ok(None) };
    let start = head[..first].iter().rposition(|byte| *byte == b'\n').map(|end| end + 1);
    let start = start.filter(|start| begins(&head[*start..]));
    Ok(start.map(|start| format!("--skip {} skips the lines above the JSON", text.line_at(start) - 1)))
}

impl Document<'_> {
    /// Skips what separates values, also those of joined files. Returns false at the end.
    fn skip_space(&mut self) -> Result<bool, Stop> {
        let text = &mut *self.text.borrow_mut();
        loop {
            text.take_marks()?;
            let ready = text.peek(1)?;
            match ready.len() - ready.trim_ascii_start().len() {
                0 => return Ok(!ready.is_empty()),
                spaces => text.take(spaces)?,
            };
        }
    }

    /// A shortcut for a record as `export` writes it, if all of it is ready. Parsing a slice is several times faster than
    /// parsing a stream, and [`Items`] would find the same record.
    fn read_exported(&mut self) -> Result<bool, Stop> {
        let text = &mut *self.text.borrow_mut();
        if self.items.format() != Format::Jsonl || !text.ready().starts_with(b"{") {
            return Ok(false);
        }
        let mut records = serde_json::Deserializer::from_slice(text.ready()).into_iter::<Record>();
        let Some(Ok(record)) = records.next() else { return Ok(false) };
        let length = records.byte_offset();
        self.items.outbox.push(record, text.take(length)?.place).map(|()| true)
    }

    /// Passes on the text that `serde_json` has read since the last call. It stops at a closing bracket, and at most one
    /// byte after a number.
    fn take<E: de::Error>(
        &mut self,
        to: impl FnOnce(&mut Items, Piece) -> Result<(), Stop>,
    ) -> Result<(), E> {
        let text = &mut *self.text.borrow_mut();
        let result = text.take(text.read_bytes()).and_then(|piece| to(&mut self.items, piece));
        result.map_err(|stop| {
            text.stop = Some(stop);
            E::custom("stopped")
        })
    }

    fn read_list<'de, A: SeqAccess<'de>>(&mut self, mut list: A, around: Around) -> Result<(), A::Error> {
        let mut follows_object = false;
        while follows_object && self.pass_ready_object() || list.next_element::<IgnoredAny>()?.is_some() {
            self.take(|items, Piece { bytes, place }| {
                follows_object = bytes.ends_with(b"}");
                let bytes = bytes.trim_ascii_start();
                items.read(bytes.strip_prefix(b",").unwrap_or(bytes), around, place)
            })?;
        }
        Ok(())
    }

    /// The same shortcut in a list: passes a comma and an object, if all of it is ready. The stream's parser must stand
    /// after an object, where it hasn't looked ahead. It then sees a shorter list.
    fn pass_ready_object(&mut self) -> bool {
        let text = &mut *self.text.borrow_mut();
        debug_assert_eq!(text.read_bytes(), 0);
        let rest = text.ready().strip_prefix(b",").filter(|rest| rest.trim_ascii_start().starts_with(b"{"));
        let mut values = serde_json::Deserializer::from_slice(rest.unwrap_or_default()).into_iter();
        let Some(Ok(IgnoredAny)) = values.next() else { return false };
        let length = 1 + values.byte_offset();
        self.unseen_lines += text.line_at(length) - text.line_at(0);
        text.pass(length);
        true
    }

    fn explain(&self, error: &serde_json::Error) -> Stop {
        let text = &mut *self.text.borrow_mut();
        text.stop.take().unwrap_or_else(|| {
            if error.is_eof() {
                let why = "the JSON document ends too early; is the file cut off?";
                let end = text.ready()[..text.read_bytes()].trim_ascii_end().len();
                return Stop::at(text.line_at(end), malformed(why));
            }
            // The column is 0 if the wrong byte is the line feed of the previous line.
            let line = self.unseen_lines
                + error.line().saturating_sub(usize::from(error.column() == 0)).max(1) as u64;
            Stop::at(line, malformed(format!("invalid JSON: {}", reason(error))))
        })
    }
}

impl<'de> Visitor<'de> for Top<'_, '_> {
    type Value = ();

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("an object or an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<(), A::Error> {
        self.0.take(|_, _| Ok(()))?;
        self.0.read_list(list, Around::Array)?;
        self.0.take(|_, _| Ok(()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut before = Vec::new();
        let mut is_of_kvctl = false;
        let mut may_have_list = self.0.items.format() != Format::Pairs;
        while let Some(name) = map.next_key::<String>()? {
            is_of_kvctl |= name == "v";
            may_have_list &= !name.eq_ignore_ascii_case("key");
            let around = match &name[..] {
                "kvs" if may_have_list => Around::Etcd,
                name if may_have_list && is_of_kvctl && KVCTL_LISTS.contains(&name) => Around::Kvctl,
                _ => {
                    map.next_value::<IgnoredAny>()?;
                    continue;
                }
            };
            map.next_value_seed(List { document: self.0, around, before: &mut before })?;
        }
        // The object is an item itself, without the items of its list.
        self.0.take(|items, piece| items.read(&[&before, piece.bytes].concat(), Around::Nothing, piece.place))
    }
}

impl<'de> DeserializeSeed<'de> for List<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for List<'_, '_> {
    type Value = ();

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("an array of records")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<(), A::Error> {
        self.document.take(|_, piece| {
            self.before.extend_from_slice(piece.bytes);
            Ok(())
        })?;
        self.document.read_list(list, self.around)
    }
}
