//! The keys of pages.

/// The reserved bytes. A head begins with them, and the key of a page has them after the key of its head.
pub const MARKER: &[u8] = b"\xffsynod\x00\xfe";

/// The version of a head and its pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// The first pages committed together with the head.
    Plain = 1,
    /// The first pages were written before the head. Their keys end with a further byte, the number of this format.
    Staged = 2,
}

impl Format {
    /// `None` for the formats of later releases.
    pub fn of(version: u8) -> Option<Format> {
        [Format::Plain, Format::Staged].into_iter().find(|format| *format as u8 == version)
    }

    fn suffix(self) -> &'static [u8] {
        if self == Format::Plain { &[] } else { &[Format::Staged as u8] }
    }
}

/// Tells the pages of a collection from those of earlier ones under the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    /// A random number.
    pub number: u64,
    /// The format of the collection.
    pub format: Format,
}

impl Id {
    /// No collection has this id. The gateway's copies of popped elements are stored like its pages.
    pub const RECEIPT: Id = Id { number: 0, format: Format::Plain };
    /// No collection has this id either. Its keys sort after all pages. A [date record](crate::date) is one of them.
    pub const LAST: Id = Id { number: u64::MAX, format: Format::Plain };

    /// Returns an id that no collection has had.
    pub fn random(format: Format) -> Id {
        Id { number: rand::random_range(Id::RECEIPT.number + 1..Id::LAST.number), format }
    }
}

/// The parts of a page's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageKey<'a> {
    /// The key of the collection.
    pub head: &'a [u8],
    /// The id of the collection.
    pub id: Id,
    /// The number of the page within the collection.
    pub number: u64,
}

impl<'a> PageKey<'a> {
    /// Returns `None` for any other key.
    pub fn parse(key: &'a [u8]) -> Option<PageKey<'a>> {
        let (head, rest) = key.split_at(find_marker(key)?);
        let numbers = rest[MARKER.len()..].strip_prefix(b"{")?.strip_prefix(head)?.strip_prefix(b"}")?;
        let (&[id, number], suffix) = numbers.as_chunks() else { return None };
        let format = [Format::Plain, Format::Staged].into_iter().find(|format| format.suffix() == suffix)?;
        Some(PageKey {
            head,
            id: Id { number: u64::from_be_bytes(id), format },
            number: u64::from_be_bytes(number),
        })
    }

    /// Like [`PageKey::parse`], but `None` for a receipt, which belongs to no collection.
    pub fn of_collection(key: &'a [u8]) -> Option<PageKey<'a>> {
        PageKey::parse(key).filter(|page| page.id != Id::RECEIPT)
    }
}

/// The prefix keeps a page in the role and tenant of its head. The tag keeps it in the same shard, unless the head's key
/// has unbalanced or empty braces.
pub fn page_key(head: &[u8], id: Id, number: u64) -> Vec<u8> {
    [head, MARKER, b"{", head, b"}", &id.number.to_be_bytes(), &number.to_be_bytes(), id.format.suffix()]
        .concat()
}

/// The common beginning of the keys of a collection's pages.
pub fn pages_prefix(head: &[u8], id: Id) -> Vec<u8> {
    let mut key = page_key(head, id, 0);
    key.truncate(key.len() - size_of::<u64>() - id.format.suffix().len());
    key
}

/// The position of [`MARKER`] in a key.
pub fn find_marker(key: &[u8]) -> Option<usize> {
    memchr::memchr_iter(MARKER[0], key).find(|start| key[*start..].starts_with(MARKER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_both_formats_never_change() {
        let plain = b"k\xffsynod\0\xfe{k}\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x07";
        for (format, key) in [(Format::Plain, plain.to_vec()), (Format::Staged, [&plain[..], &[2]].concat())]
        {
            let id = Id { number: 5, format };
            assert_eq!(page_key(b"k", id, 7), key);
            assert_eq!(PageKey::parse(&key), Some(PageKey { head: b"k", id, number: 7 }));
        }
        assert_eq!(PageKey::parse(&[&plain[..], &[3]].concat()), None);
    }
}
