//! Replies, and their encoding in both protocols.

use bytes::{BufMut, Bytes, BytesMut};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Protocol {
    #[default]
    Resp2 = 2,
    Resp3 = 3,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    Status(Bytes),
    /// The text begins with a code, such as `ERR`.
    Error(Bytes),
    Integer(i64),
    Bulk(Bytes),
    /// Text for people, which `redis-cli` prints without quotes.
    Verbatim(Bytes),
    Null,
    NullArray,
    Boolean(bool),
    Double(f64),
    BigNumber(Bytes),
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    /// Keys and values in turn.
    Map(Vec<Reply>),
    /// The same, but RESP2 has an array for each pair.
    NestedMap(Vec<Reply>),
    /// Members and values in turn. RESP3 has an array for each pair.
    Pairs(Vec<Reply>),
    /// A message of pub/sub.
    Push(Vec<Reply>),
}

impl Reply {
    pub(crate) fn ok() -> Reply {
        Reply::status("OK")
    }

    pub(crate) fn status(text: &'static str) -> Reply {
        Reply::Status(text.into())
    }

    pub(crate) fn error(text: impl Into<Bytes>) -> Reply {
        Reply::Error(text.into())
    }

    pub(crate) fn bulk(bytes: impl Into<Bytes>) -> Reply {
        Reply::Bulk(bytes.into())
    }

    pub(crate) fn optional(bytes: Option<Bytes>) -> Reply {
        bytes.map_or(Reply::Null, Reply::Bulk)
    }

    pub(crate) fn count(count: impl Into<usize>) -> Reply {
        Reply::Integer(i64::try_from(count.into()).unwrap_or(i64::MAX))
    }

    pub(crate) fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
        Reply::Map(fields.into_iter().flat_map(|(name, value)| [Reply::bulk(name), value]).collect())
    }

    /// Makes an array of each pair.
    pub(crate) fn nest(items: Vec<Reply>) -> Vec<Reply> {
        let mut items = items.into_iter();
        std::iter::from_fn(|| Some(Reply::Array(vec![items.next()?, items.next()?]))).collect()
    }

    /// The bytes of a string, or of a float as RESP2 sends it.
    pub(crate) fn into_bulk(self) -> Option<Bytes> {
        match self {
            Reply::Bulk(bytes) => Some(bytes),
            Reply::Double(number) => Some(format_double(number).into()),
            _ => None,
        }
    }

    /// The size in memory. The encoding is no larger.
    pub(crate) fn size(&self) -> usize {
        let contents = match self {
            Reply::Status(bytes) | Reply::Error(bytes) | Reply::Bulk(bytes) => bytes.len(),
            Reply::Verbatim(bytes) | Reply::BigNumber(bytes) => bytes.len(),
            Reply::Array(items)
            | Reply::Set(items)
            | Reply::Map(items)
            | Reply::NestedMap(items)
            | Reply::Pairs(items)
            | Reply::Push(items) => items.iter().map(Reply::size).sum(),
            Reply::Integer(_) | Reply::Null | Reply::NullArray | Reply::Boolean(_) | Reply::Double(_) => 0,
        };
        size_of::<Reply>() + contents
    }

    pub(crate) fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        let is_resp3 = protocol == Protocol::Resp3;
        match self {
            Reply::Status(text) => write_line(b'+', text, out),
            Reply::Error(text) => write_line(b'-', text, out),
            Reply::Integer(number) => write_number(b':', *number, out),
            Reply::Verbatim(text) if is_resp3 => write_bulk(b'=', &[b"txt:", &text[..]].concat(), out),
            Reply::BigNumber(digits) if is_resp3 => write_line(b'(', digits, out),
            Reply::Bulk(bytes) | Reply::Verbatim(bytes) | Reply::BigNumber(bytes) => {
                write_bulk(b'$', bytes, out)
            }
            Reply::Null | Reply::NullArray if is_resp3 => write_line(b'_', b"", out),
            Reply::Null => write_number(b'$', -1, out),
            Reply::NullArray => write_number(b'*', -1, out),
            Reply::Boolean(value) if is_resp3 => write_line(b'#', if *value { b"t" } else { b"f" }, out),
            Reply::Boolean(value) => write_number(b':', u8::from(*value), out),
            Reply::Double(number) if is_resp3 => write_line(b',', format_double(*number).as_bytes(), out),
            Reply::Double(number) => write_bulk(b'$', format_double(*number).as_bytes(), out),
            Reply::Set(items) if is_resp3 => write_items(b'~', items.len(), items, protocol, out),
            Reply::Push(items) if is_resp3 => write_items(b'>', items.len(), items, protocol, out),
            Reply::Map(items) | Reply::NestedMap(items) if is_resp3 => {
                write_items(b'%', items.len() / 2, items, protocol, out)
            }
            Reply::Pairs(items) if !is_resp3 => write_items(b'*', items.len(), items, protocol, out),
            Reply::Pairs(items) | Reply::NestedMap(items) => {
                write_number(b'*', items.len() / 2, out);
                for pair in items.chunks(2) {
                    write_items(b'*', 2, pair, protocol, out);
                }
            }
            Reply::Array(items) | Reply::Set(items) | Reply::Map(items) | Reply::Push(items) => {
                write_items(b'*', items.len(), items, protocol, out)
            }
        }
    }
}

/// Integers get all their digits, because programs parse scores such as times in microseconds as integers.
fn format_double(number: f64) -> String {
    match number.abs() {
        0.0 | 1e-6..1e19 if number.fract() == 0.0 => format!("{number:.0}"),
        1e-6..1e19 => number.to_string(),
        1e19.. => format!("{number:e}").replace('e', "e+"),
        _ => format!("{number:e}").to_lowercase(),
    }
}

fn write_items(kind: u8, count: usize, items: &[Reply], protocol: Protocol, out: &mut BytesMut) {
    write_number(kind, count, out);
    for item in items {
        item.encode(protocol, out);
    }
}

/// Line breaks become spaces, or a user's text could pass for the next reply.
fn write_line(kind: u8, text: &[u8], out: &mut BytesMut) {
    out.put_u8(kind);
    out.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
    out.put_slice(b"\r\n");
}

fn write_number(kind: u8, number: impl itoa::Integer, out: &mut BytesMut) {
    write_line(kind, itoa::Buffer::new().format(number).as_bytes(), out);
}

fn write_bulk(kind: u8, bytes: &[u8], out: &mut BytesMut) {
    write_number(kind, bytes.len(), out);
    out.put_slice(bytes);
    out.put_slice(b"\r\n");
}
