//! The value under a collection's own key, as far as a tool needs to understand it.

use bytes::{Buf, Bytes};

use crate::encoding::take_number;
use crate::keys::{Format, Id, MARKER};
use crate::page::{Link, take_links};

/// The types whose heads have further fields.
const SORTED_SET: u8 = 4;
const STREAM: u8 = 5;
/// The type of a stream with counters, and with a second tree for its consumer groups.
pub const STREAM_WITH_GROUPS: u8 = 6;
/// The version of those counters and of that tree.
pub const GROUPS_VERSION: u8 = 1;
/// The position of the format and the id, after the marker and the type.
const ID_START: usize = MARKER.len() + 1;
const ID_END: usize = ID_START + 1 + size_of::<u64>();

/// The head of a collection that has pages.
#[derive(Clone, Debug)]
pub struct Head {
    /// The id in the keys of its pages.
    pub id: Id,
    /// The children of its root nodes.
    pub links: Vec<Link>,
    value: Bytes,
}

impl Head {
    /// Returns `None` for a string, a collection without pages, and a value that this release can't read.
    pub fn parse(value: &[u8]) -> Option<Head> {
        let kind =
            *value.strip_prefix(MARKER)?.first().filter(|kind| (1..=STREAM_WITH_GROUPS).contains(kind))?;
        let value = Bytes::copy_from_slice(value);
        let mut rest = value.slice(ID_START..);
        let format = Format::of(rest.try_get_u8().ok()?)?;
        let id = Id { number: rest.try_get_u64().ok()?, format };
        let _elements = take_number(&mut rest)?;
        let _next_page = take_number(&mut rest)?;
        if matches!(kind, STREAM | STREAM_WITH_GROUPS) {
            let _last_id = rest.try_get_u128().ok()?;
        }
        if kind == STREAM_WITH_GROUPS {
            rest.try_get_u8().ok().filter(|version| *version == GROUPS_VERSION)?;
            let _entries_added = rest.try_get_u64().ok()?;
            let _max_deleted_id = rest.try_get_u128().ok()?;
        }
        let mut links = take_links(&mut rest)?;
        if matches!(kind, SORTED_SET | STREAM_WITH_GROUPS) {
            links.extend(take_links(&mut rest)?);
        }
        (rest.is_empty() && !links.is_empty()).then_some(Head { id, links, value })
    }

    /// The value of the same head with another id.
    pub fn with_id(&self, id: Id) -> Vec<u8> {
        [&self.value[..ID_START], &[id.format as u8], &id.number.to_be_bytes(), &self.value[ID_END..]]
            .concat()
    }
}
