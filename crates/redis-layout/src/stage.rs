//! Writes pages ahead of their head, when they don't fit into one transaction.
//!
//! The pages get numbers that no head refers to, so readers don't see them. A *stage marker* tells sweepers to keep them.
//! It has the key of a page, with the highest bit set in the number. For example, a command adds 10 MB to a list:
//!
//! 1. It creates the marker as [`State::Open`].
//! 2. It writes the pages in batches. Each batch compares and rewrites the marker.
//! 3. One small transaction compares the marker and writes the head. The marker becomes [`State::Trash`], with the numbers
//!    of the replaced pages. A sweeper deletes these, and then the marker.
//!
//! If the writer dies, a sweeper sees that the marker no longer changes, and makes it [`State::Abandoned`]. From then on no
//! batch and no commit of this stage can succeed, so the sweeper may delete its pages. Clocks decide only when that happens.

use std::ops::Range;

use client::{Client, Error, Transaction};

use crate::keys::{Id, page_key};

/// The lowest number of a marker. All pages have lower ones.
pub const FIRST_MARKER: u64 = 1 << 63;
/// Maximum number of pages in a stage for an existing id.
const SEGMENT_PAGES: u64 = 1 << 20;
/// Minimum number of segments between the pages of a collection and those of a stage. Other commands go on numbering new
/// pages while an abandoned stage waits for a sweeper, and must never get there.
const GAP_SEGMENTS: u64 = 1 << 10;
/// Limits of a batch. It delays the other clients of its group only briefly.
const BATCH_PAGES_MAX: usize = 512;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The first bytes of the values of markers.
const OPEN: u8 = 1;
const ABANDONED: u8 = 2;
const TRASH: u8 = 3;

/// The value of a marker.
#[derive(Debug, PartialEq, Eq)]
pub enum State {
    /// A writer may still commit the stage.
    Open,
    /// The pages of the stage are garbage.
    Abandoned,
    /// The stage has committed, and the pages with these numbers are garbage.
    Trash(Vec<u64>),
}

impl State {
    /// `None` for the states of later releases.
    pub fn parse(value: &[u8]) -> Option<State> {
        match value.split_first()? {
            (&OPEN, _) => Some(State::Open),
            (&ABANDONED, _) => Some(State::Abandoned),
            (&TRASH, numbers) => {
                Some(State::Trash(numbers.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect()))
            }
            _ => None,
        }
    }
}

/// Chooses the first page number of a stage for an existing id. `next_page` is above all pages of the collection.
pub fn segment_after(next_page: u64) -> u64 {
    (next_page / SEGMENT_PAGES + rand::random_range(GAP_SEGMENTS..2 * GAP_SEGMENTS)) * SEGMENT_PAGES
}

/// The numbers of the pages that belong to the marker with this number. A stage for a new id has them all.
pub fn pages_of(marker: u64) -> Range<u64> {
    match marker - FIRST_MARKER {
        0 => 0..FIRST_MARKER,
        first => first..first + SEGMENT_PAGES,
    }
}

/// Abandons a stage, unless its marker has changed since it had this version. Returns whether it did.
pub async fn abandon(client: &Client, marker: &[u8], version: u64) -> Result<bool, Error> {
    Ok(client.transact(Transaction::new().when_version(marker, version).put(marker, [ABANDONED])).await?.held)
}

/// Adds a marker to a transaction that frees more pages than it can delete. `garbage` has the numbers of the others.
/// `first_page` comes from [`segment_after`], and only names the marker.
pub fn put_trash(
    transaction: Transaction,
    head: &[u8],
    id: Id,
    first_page: u64,
    garbage: &[u64],
) -> Transaction {
    let marker = page_key(head, id, FIRST_MARKER + first_page);
    transaction.when_absent(&marker).put(&marker, encode_trash(garbage))
}

fn encode_trash(garbage: &[u64]) -> Vec<u8> {
    [TRASH].into_iter().chain(garbage.iter().flat_map(|number| number.to_be_bytes())).collect()
}

/// Splits pages into the batches for [`Stage::write`].
pub fn batches<V: AsRef<[u8]>>(mut pages: &[(Vec<u8>, V)]) -> impl Iterator<Item = &[(Vec<u8>, V)]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = pages.iter().take(BATCH_PAGES_MAX).take_while(|(key, value)| {
            bytes += key.len() + value.as_ref().len();
            bytes <= BATCH_BYTES_MAX
        });
        // A large page goes alone.
        pages.split_off(..fitting.count().max(1))
    })
}

/// One attempt to write pages ahead of their head.
#[derive(Debug)]
pub struct Stage {
    marker: Vec<u8>,
    /// The marker's value while it is open. Random bytes tell it from a later stage with the same key.
    open: Vec<u8>,
}

impl Stage {
    /// Describes a stage. `first_page` comes from [`segment_after`], or is 0 for a new id.
    pub fn new(head: &[u8], id: Id, first_page: u64) -> Stage {
        let open = [&[OPEN][..], &rand::random::<[u8; 8]>()].concat();
        Stage { marker: page_key(head, id, FIRST_MARKER + first_page), open }
    }

    /// Creates the marker if `guard` holds. For an existing id, that must compare the version of the head, or another
    /// stage could have committed the same page numbers.
    pub async fn open(&self, client: &Client, guard: Transaction) -> Result<bool, Error> {
        Ok(client.transact(guard.when_absent(&self.marker).put(&self.marker, &self.open)).await?.held)
    }

    /// Writes a batch of pages. Returns false if the stage was abandoned.
    pub async fn write<V: AsRef<[u8]>>(
        &self,
        client: &Client,
        batch: &[(Vec<u8>, V)],
    ) -> Result<bool, Error> {
        let touch = Transaction::new().when_value(&self.marker, &self.open).put(&self.marker, &self.open);
        let puts = batch.iter().fold(touch, |puts, (key, value)| puts.put(key, value));
        Ok(client.transact(puts).await?.held)
    }

    /// Adds the end of the stage to the transaction that writes the head. `garbage` has the numbers of the pages with the
    /// same id that this head doesn't need.
    pub fn commit(&self, transaction: Transaction, garbage: &[u64]) -> Transaction {
        let transaction = transaction.when_value(&self.marker, &self.open);
        if garbage.is_empty() {
            return transaction.delete(&self.marker);
        }
        transaction.put(&self.marker, encode_trash(garbage))
    }

    /// Gives the stage up, unless it has committed. Sweepers then needn't wait.
    pub async fn abandon(&self, client: &Client) -> Result<(), Error> {
        let end = Transaction::new().when_value(&self.marker, &self.open).put(&self.marker, [ABANDONED]);
        client.transact(end).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_page_gets_a_batch_of_its_own() {
        let pages = [10, BATCH_BYTES_MAX, 10, 10].map(|bytes| (vec![1], vec![0; bytes]));
        assert_eq!(Vec::from_iter(batches(&pages).map(<[_]>::len)), [1, 1, 2]);
    }

    #[test]
    fn a_segment_lies_far_above_the_pages_and_has_its_own_marker() {
        let first = segment_after(5);
        assert!(first >= SEGMENT_PAGES * GAP_SEGMENTS);
        assert_eq!(pages_of(FIRST_MARKER + first), first..first + SEGMENT_PAGES);
    }
}
