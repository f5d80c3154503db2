//! Finds the key to which a page or a date record of the Redis gateway belongs, among records in key order.
//!
//! The key of such a *part* begins with the key of its *owner*. So only the keys with which the last one begins can still
//! get parts, and the memory doesn't grow with the number of keys.

use redis_layout::date;
use redis_layout::keys::{PageKey, find_marker};

use crate::records::Record;

/// The role of a record in the gateway's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role<'a> {
    /// It is no part of another key.
    Owner,
    /// A page whose owner came before it.
    Page,
    /// A date record whose owner came before it.
    Date {
        /// The key of the owner.
        owner: &'a [u8],
        /// The owner's time to live. The date counts only if its record expires at the same moment.
        ttl_ms: Option<u64>,
    },
    /// A part whose owner didn't come before it.
    Orphan {
        /// The key of the owner.
        owner: &'a [u8],
    },
}

/// The keys that may still get parts.
#[derive(Debug, Default)]
pub struct Owners {
    last: Vec<u8>,
    /// The length and the time to live of each key with which `last` begins, the shortest first.
    prefixes: Vec<(usize, Option<u64>)>,
}

impl Owners {
    /// Takes the next record, and returns its role.
    pub fn add<'a>(&mut self, record: &'a Record) -> Role<'a> {
        let key = &record.key[..];
        if find_marker(key).is_some() {
            if let Some(owner) = date::owner(key) {
                return self
                    .find(owner)
                    .map_or(Role::Orphan { owner }, |ttl_ms| Role::Date { owner, ttl_ms });
            }
            if let Some(PageKey { head: owner, .. }) = PageKey::of_collection(key) {
                return self.find(owner).map_or(Role::Orphan { owner }, |_| Role::Page);
            }
        }
        while let Some((length, _)) = self.prefixes.last()
            && !(*length < key.len() && key.starts_with(&self.last[..*length]))
        {
            self.prefixes.pop();
        }
        self.prefixes.push((key.len(), record.ttl_ms));
        key.clone_into(&mut self.last);
        Role::Owner
    }

    /// Returns the time to live of an owner, or `None` if it is unknown.
    fn find(&self, owner: &[u8]) -> Option<Option<u64>> {
        let (_, ttl_ms) = self.prefixes.iter().find(|(length, _)| self.last[..*length] == *owner)?;
        Some(*ttl_ms)
    }
}

#[cfg(test)]
mod tests {
    use redis_layout::keys::{Format, Id, page_key};

    use super::*;

    #[test]
    fn a_part_finds_its_owner_across_the_keys_between_them() {
        let mut owners = Owners::default();
        for (key, ttl_ms) in [("a", None), ("k", Some(5)), ("k1", None), ("k10", Some(7))] {
            assert_eq!(owners.add(&Record { ttl_ms, ..Record::new(key, "") }), Role::Owner);
        }
        let page = |head| Record::new(page_key(head, Id::random(Format::Plain), 0), "");
        assert_eq!(owners.add(&page(b"k1")), Role::Page);
        assert_eq!(owners.add(&page(b"k2")), Role::Orphan { owner: b"k2" });
        let date = Record::new(date::record_key(b"k", 4), "");
        assert_eq!(owners.add(&date), Role::Date { owner: b"k", ttl_ms: Some(5) });
    }
}
