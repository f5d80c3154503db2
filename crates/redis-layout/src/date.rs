//! The stored date at which a Redis key expires. The store's own time to live pauses during an outage and in a backup.
//!
//! A *date record* is a further key in the shard of its key. One transaction gives both the same time to live, and so the
//! same deadline. The record counts only while the deadlines are equal, so any writer that changes the key's time to live
//! cancels it, even without knowing it.

use kvstore::key::shard_of;

use crate::keys::{Id, MARKER, PageKey, find_marker, page_key};

/// Begins the suffix of a record that can't have the key of a page.
const NUMBERED: u8 = b'd';
/// The stored numbers count from this date, which is 30,000 years away. A comparison takes an absent record for 0, so a
/// key without a record is never late.
const ORIGIN_MS: i64 = 1_000_000_000_000_000;

/// The key of the record. It begins with `key`, so it has the same role and tenant.
///
/// Gateways of release 0.6.0 take it for the page of a deleted collection, and hide it.
pub fn record_key(key: &[u8], shards: u16) -> Vec<u8> {
    // Unbalanced or empty braces spoil the tag of a page's key. Such a key has no tag, so a suffix changes its hash.
    let numbered = (0_u64..).map(|number| [key, MARKER, &[NUMBERED], number.to_string().as_bytes()].concat());
    let shard = shard_of(key, shards);
    let mut candidates = std::iter::once(page_key(key, Id::LAST, 0)).chain(numbered);
    candidates.find(|record| shard_of(record, shards) == shard).expect("hashes reach every shard")
}

/// The key whose date a record has. `None` if `record` is any other key.
pub fn owner(record: &[u8]) -> Option<&[u8]> {
    let (key, rest) = record.split_at(find_marker(record)?);
    let is_record = rest.get(MARKER.len()) == Some(&NUMBERED)
        || PageKey::parse(record).is_some_and(|page| page.id == Id::LAST);
    is_record.then_some(key)
}

/// The number that a record stores for a date in ms since 1970.
pub fn to_number(date_ms: i64) -> i64 {
    date_ms - ORIGIN_MS
}

/// The value of a record. It is decimal, so that a transaction can compare it.
pub fn encode(date_ms: i64) -> Vec<u8> {
    to_number(date_ms).to_string().into_bytes()
}

/// The date in ms since 1970. `None` for the formats of later releases.
pub fn decode(value: &[u8]) -> Option<i64> {
    str::from_utf8(value).ok()?.parse::<i64>().ok()?.checked_add(ORIGIN_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_never_changes() {
        assert_eq!(
            record_key(b"k", 256),
            b"k\xffsynod\0\xfe{k}\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0\0\0\0\0"
        );
        assert!(record_key(b"k{", 256).starts_with(b"k{\xffsynod\0\xfed"));
        assert_eq!(encode(1_800_000_000_000), b"-998200000000000");
        assert_eq!(decode(b"-998200000000000"), Some(1_800_000_000_000));
    }

    #[test]
    fn a_record_is_in_the_shard_of_its_key_whatever_braces_that_has() {
        for key in ["k", "{tag}k", "{}k", "k{", "k}", "}k{", "{}{tag}"].map(str::as_bytes) {
            for shards in [1, 7, 256, 4096] {
                let record = record_key(key, shards);
                assert_eq!(shard_of(&record, shards), shard_of(key, shards));
                assert_eq!(owner(&record), Some(key));
            }
            assert_eq!(owner(key), None);
            assert_eq!(owner(&page_key(key, Id::RECEIPT, 0)), None);
        }
    }
}
