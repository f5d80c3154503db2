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

    /// The size in memory. The encoding is no larger.
    pub(crate) fn size(&self) -> usize {
        let contents = match self {
            Reply::Status(bytes) | Reply::Error(bytes) | Reply::Bulk(bytes) => bytes.len(),
            Reply::Verbatim(bytes) | Reply::BigNumber(bytes) => bytes.len(),
            Reply::Array(items) | Reply::Set(items) | Reply::Map(items) => {
                items.iter().map(Reply::size).sum()
            }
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
            Reply::Array(items) | Reply::Set(items) | Reply::Map(items) => {
                match self {
                    Reply::Set(_) if is_resp3 => write_number(b'~', items.len(), out),
                    Reply::Map(_) if is_resp3 => write_number(b'%', items.len() / 2, out),
                    _ => write_number(b'*', items.len(), out),
                }
                for item in items {
                    item.encode(protocol, out);
                }
            }
        }
    }
}

fn format_double(number: f64) -> String {
    format!("{number:?}").trim_end_matches(".0").to_lowercase()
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
