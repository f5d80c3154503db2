//! A command in the log: `format: u8 | kind: u8 | version: u32 | session: u128 | sequence: u64 | sent at: u64 | JSON`,
//! with little-endian integers.

use bytes::{Buf as _, BufMut as _, Bytes};
use paxos::ids::{ClientId, Sequence};
use paxos::rsm::state_machine::RequestId;
use wire::service::{Call, Kind};

/// The number of this format.
const FORMAT: u8 = 1;
/// Size of the fields before the JSON, in bytes.
const HEADER_BYTES: usize = 38;

/// A command in the log.
pub(crate) struct Entry<'a> {
    pub(crate) kind: Kind,
    /// The version of the service that must be active. Nodes that can't read the command can still refuse it.
    pub(crate) version: u32,
    pub(crate) id: RequestId,
    pub(crate) sent_at_ms: u64,
    pub(crate) json: &'a [u8],
}

impl<'a> Entry<'a> {
    pub(crate) fn of(call: &'a Call, version: u32) -> Entry<'a> {
        let client = ClientId(u128::from(call.session_high) << 64 | u128::from(call.session_low));
        let id = RequestId { client, sequence: Sequence(call.sequence) };
        Entry { kind: call.kind(), version, id, sent_at_ms: call.sent_at_ms, json: &call.json }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + self.json.len());
        bytes.put_slice(&[FORMAT, self.kind as u8]);
        bytes.put_u32_le(self.version);
        bytes.put_u128_le(self.id.client.0);
        bytes.put_u64_le(self.id.sequence.0);
        bytes.put_u64_le(self.sent_at_ms);
        bytes.put_slice(self.json);
        bytes.into()
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Entry<'a>> {
        let (mut header, json) = bytes.split_at_checked(HEADER_BYTES)?;
        if header.get_u8() != FORMAT {
            return None;
        }
        Some(Entry {
            kind: Kind::try_from(i32::from(header.get_u8())).ok()?,
            version: header.get_u32_le(),
            id: RequestId { client: ClientId(header.get_u128_le()), sequence: Sequence(header.get_u64_le()) },
            sent_at_ms: header.get_u64_le(),
            json,
        })
    }
}
