//! Repairs the `:authority` of gRPC clients that were given a list of addresses
//! (`ipv4:10.0.0.1:7101,10.0.0.2:7101`).
//!
//! The gRPC library of Python, C++, Ruby and others sends the whole list as the `:authority` of each call.
//! That isn't a valid authority, so the HTTP/2 library of this node would end such calls with PROTOCOL_ERROR.
//! No part of the node reads the authority, so the separators of the list are replaced by dots. This keeps
//! the length of the text, and with it the header tables on both sides. With TLS, the bytes aren't visible
//! here. But then the client has to name the certificate that it expects anyway
//! (`grpc.ssl_target_name_override`), and sends that name as the authority.

/// The first bytes of every HTTP/2 connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
/// Types of the frames that contain headers.
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
/// Flags of HEADERS: other fields precede the headers.
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const NAME: &[u8] = b":authority";
/// Its index in the static table of HPACK (RFC 7541, appendix A).
const NAME_INDEX: usize = 1;

/// Parses the bytes of a client, and repairs the authority in them. The bytes may arrive in pieces of any
/// size.
#[derive(Debug)]
pub(crate) struct AuthorityFilter {
    at: At,
    field: Field,
    /// Remaining bytes of the current frame's payload.
    payload: usize,
    /// Whether an authority was a list of addresses. Then later ones are lists, too.
    has_list: bool,
}

#[derive(Debug)]
enum At {
    Preface(usize),
    Head(usize, [u8; FRAME_HEAD_BYTES]),
    /// The fields that precede the headers.
    Prefix(usize),
    Headers,
    Other,
    /// The rest of the connection needs no repair.
    Done,
}

/// The position in a block of headers, which is encoded by HPACK (RFC 7541, section 6).
#[derive(Clone, Copy, Debug)]
enum Field {
    Begin,
    /// The next bytes of an index or size.
    Number {
        then_value: bool,
        value: usize,
        shift: u32,
    },
    NameLength,
    Name {
        left: usize,
        matched: usize,
        length: usize,
    },
    ValueLength {
        is_authority: bool,
    },
    /// The next bytes of a text's length.
    Long {
        is_name: bool,
        is_authority: bool,
        is_plain: bool,
        length: usize,
        shift: u32,
    },
    Value {
        left: usize,
        is_authority: bool,
    },
}

impl AuthorityFilter {
    pub(crate) fn new() -> AuthorityFilter {
        AuthorityFilter { at: At::Preface(0), field: Field::Begin, payload: 0, has_list: false }
    }

    /// Whether the rest of the connection needs no repair.
    pub(crate) fn is_done(&self) -> bool {
        matches!(self.at, At::Done)
    }

    /// Repairs the next bytes in place.
    pub(crate) fn pass(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let taken = match self.at {
                At::Done => return,
                At::Preface(matched) if bytes[0] == PREFACE[matched] => {
                    let is_over = matched + 1 == PREFACE.len();
                    self.at = if is_over { head() } else { At::Preface(matched + 1) };
                    1
                }
                At::Preface(_) => {
                    self.at = At::Done;
                    return;
                }
                At::Head(filled, ref mut frame) => {
                    frame[filled] = bytes[0];
                    let frame = *frame;
                    self.at = At::Head(filled + 1, frame);
                    if filled + 1 == FRAME_HEAD_BYTES {
                        self.begin_frame(frame);
                    }
                    1
                }
                At::Prefix(left) => {
                    self.at = if left == 1 { At::Headers } else { At::Prefix(left - 1) };
                    self.payload -= 1;
                    1
                }
                At::Headers => {
                    self.header_byte(&mut bytes[0]);
                    self.payload -= 1;
                    1
                }
                At::Other => {
                    let skipped = self.payload.min(bytes.len());
                    self.payload -= skipped;
                    skipped
                }
            };
            if self.payload == 0 && matches!(self.at, At::Prefix(_) | At::Headers | At::Other) {
                self.at = head();
            }
            bytes = &mut bytes[taken..];
        }
    }

    fn begin_frame(&mut self, frame: [u8; FRAME_HEAD_BYTES]) {
        self.payload = usize::from(frame[0]) << 16 | usize::from(frame[1]) << 8 | usize::from(frame[2]);
        let kind = frame[3];
        let flags = frame[4];
        let prefix = usize::from(flags & PADDED != 0) + if flags & PRIORITY == 0 { 0 } else { 5 };
        self.at = match kind {
            _ if self.payload == 0 => head(),
            HEADERS if prefix > 0 => At::Prefix(prefix),
            HEADERS | CONTINUATION => At::Headers,
            _ => At::Other,
        };
        if kind == HEADERS {
            self.field = Field::Begin;
        }
    }

    fn header_byte(&mut self, byte: &mut u8) {
        let number = |mask: u8, then_value| match *byte & mask {
            full if full == mask => Field::Number { then_value, value: usize::from(mask), shift: 0 },
            index if then_value => after_index(usize::from(index)),
            _ => Field::Begin,
        };
        self.field = match self.field {
            Field::Begin => match *byte {
                // A field from a table.
                0x80.. => number(0x7f, false),
                // A field to be added to the table.
                0x40.. => number(0x3f, true),
                // The size of the table.
                0x20.. => number(0x1f, false),
                _ => number(0x0f, true),
            },
            Field::Number { then_value, value, shift } => {
                let value = add(value, *byte, shift);
                match *byte & 0x80 {
                    0 if then_value => after_index(value),
                    0 => Field::Begin,
                    _ => Field::Number { then_value, value, shift: shift + 7 },
                }
            }
            Field::NameLength => length(*byte, true, false),
            Field::ValueLength { is_authority } => length(*byte, false, is_authority),
            Field::Long { is_name, is_authority, is_plain, length, shift } => {
                let length = add(length, *byte, shift);
                if *byte & 0x80 == 0 {
                    text(is_name, is_authority, is_plain, length)
                } else {
                    Field::Long { is_name, is_authority, is_plain, length, shift: shift + 7 }
                }
            }
            Field::Name { left, matched, length } => {
                let matched = matched + usize::from(NAME.get(matched) == Some(byte));
                match left - 1 {
                    0 => Field::ValueLength { is_authority: matched == NAME.len() && length == matched },
                    left => Field::Name { left, matched, length },
                }
            }
            Field::Value { left, is_authority } => {
                if is_authority {
                    self.has_list |= *byte == b',';
                    if matches!(byte, b',' | b':' | b'[' | b']' | b'%') {
                        *byte = b'.';
                    }
                }
                match left - 1 {
                    0 => {
                        if is_authority && !self.has_list {
                            // The client has a single address, and always sends this authority.
                            self.at = At::Done;
                        }
                        Field::Begin
                    }
                    left => Field::Value { left, is_authority },
                }
            }
        };
    }
}

fn head() -> At {
    At::Head(0, [0; FRAME_HEAD_BYTES])
}

/// Adds seven more bits to a number. Valid numbers are too short to overflow.
fn add(number: usize, byte: u8, shift: u32) -> usize {
    number.saturating_add(usize::from(byte & 0x7f).checked_shl(shift).unwrap_or(usize::MAX))
}

fn after_index(index: usize) -> Field {
    match index {
        0 => Field::NameLength,
        index => Field::ValueLength { is_authority: index == NAME_INDEX },
    }
}

/// Decodes the first byte of a text: its length, and whether it is compressed.
fn length(byte: u8, is_name: bool, is_authority: bool) -> Field {
    let is_plain = byte & 0x80 == 0;
    match usize::from(byte & 0x7f) {
        0x7f => Field::Long { is_name, is_authority, is_plain, length: 0x7f, shift: 0 },
        length => text(is_name, is_authority, is_plain, length),
    }
}

fn text(is_name: bool, is_authority: bool, is_plain: bool, length: usize) -> Field {
    match (is_name, length) {
        (true, 0) => Field::ValueLength { is_authority: false },
        // A compressed name is shorter than the plain one, so it never matches.
        (true, length) => Field::Name { left: length, matched: 0, length },
        (false, 0) => Field::Begin,
        (false, length) => Field::Value { left: length, is_authority: is_authority && is_plain },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    fn text(text: &str) -> Vec<u8> {
        match text.len() {
            short @ ..127 => [&[short as u8], text.as_bytes()].concat(),
            long => [&[127, (long - 127) as u8], text.as_bytes()].concat(),
        }
    }

    /// Returns the repaired bytes of a connection, and whether the filter is done. The result is the same for
    /// pieces of any size.
    fn passed(bytes: &[u8]) -> (Vec<u8>, bool) {
        let mut results = [1, 2, 7, 4096].map(|size| {
            let mut filter = AuthorityFilter::new();
            let mut bytes = bytes.to_vec();
            for piece in bytes.chunks_mut(size) {
                filter.pass(piece);
            }
            (bytes, filter.is_done())
        });
        assert!(results.iter().all(|result| *result == results[0]));
        std::mem::take(&mut results[0])
    }

    #[test]
    fn a_list_of_addresses_becomes_an_authority() {
        let list = "127.0.0.1:7101,[fe80::1%25eth0]:7102";
        let mended = "127.0.0.1.7101..fe80..1.25eth0..7102";
        let long = ["10.0.0.1:7101"; 12].join(",");
        let connection = |list: &str, long: &str| {
            // `:method POST` of the static table, the name in the table or written out, then a field with
            // commas of its own.
            let indexed = [&[0x83, 0x41][..], &text(list), &[0x40], &text("a"), &text("1,2:3")].concat();
            let written = [&[0x3f, 0x21, 0x40][..], &text(":authority"), &text(long)].concat();
            let first =
                frame(HEADERS, 0x4 | PADDED | PRIORITY, &[&[0, 0, 0, 0, 0, 7][..], &indexed].concat());
            let data = frame(0, 0, b"a:1,b:2");
            [PREFACE, &frame(4, 0, &[]), &first, &data, &frame(HEADERS, 0x4, &written)].concat()
        };
        let mended_long = long.replace([',', ':'], ".");
        assert_eq!(passed(&connection(list, &long)), (connection(mended, &mended_long), false));
    }

    #[test]
    fn other_connections_go_past() {
        let headers = [&[0x83, 0x41][..], &text("localhost")].concat();
        let connection = [PREFACE, &frame(HEADERS, 0x4, &headers), &frame(0, 0, b"a,b")].concat();
        assert_eq!(passed(&connection), (connection.clone(), true));
        assert_eq!(
            passed(b"GET / HTTP/1.1\r\nHost: a,b\r\n"),
            (b"GET / HTTP/1.1\r\nHost: a,b\r\n".to_vec(), true)
        );
    }

    #[test]
    fn nonsense_does_no_harm() {
        for byte in 0..=255 {
            let connection = [PREFACE, &frame(HEADERS, 0xff, &[byte; 40]), &[byte; 40]].concat();
            assert_eq!(passed(&connection).0.len(), connection.len());
        }
    }
}
