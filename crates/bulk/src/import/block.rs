//! Divides a block of consecutive records into batches. The division depends only on its arguments, so a run that continues
//! a block gives each batch the same sequence as before.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use client::{Client, KeyExpiry, ShardId, Transaction};
use kvstore::key::shard_of;
use redis_layout::date;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::outbox::Entry;
use super::progress::FilePosition;
use crate::pipeline::{BATCH_BYTES_MAX, Size};
use crate::records::Record;

/// Consecutive records, in batches.
pub(super) struct Block {
    entries: Vec<Entry>,
    shards: u16,
    /// In the order of their first records.
    pub(super) batches: Vec<Batch>,
    pub(super) end: FilePosition,
    /// Hash of all records up to the end, and of their division.
    pub(super) hash: u64,
}

/// Records of one shard with different keys.
pub(super) struct Batch {
    pub(super) shard: ShardId,
    /// Whether an earlier batch of the block has one of the keys.
    pub(super) repeats_key: bool,
    /// Indexes of the records in the block.
    records: Vec<usize>,
    bytes: usize,
}

impl Batch {
    pub(super) fn size(&self) -> Size {
        Size { keys: self.records.len(), bytes: self.bytes }
    }
}

impl Block {
    /// Divides the records whose numbers aren't in `left_out`. Returns `None` without entries.
    pub(super) fn new(
        entries: Vec<Entry>,
        shards: u16,
        keys_max: usize,
        left_out: &BTreeSet<u64>,
    ) -> Option<Block> {
        let end = entries.last()?.end;
        let mut hash = end.hash;
        let mut batches: Vec<Batch> = Vec::new();
        let mut open = vec![None; shards.max(1).into()];
        let mut last_batches: HashMap<&[u8], Option<usize>> = HashMap::with_capacity(entries.len());
        for (at, entry) in
            entries.iter().enumerate().filter(|(_, entry)| !left_out.contains(&(entry.end.records - 1)))
        {
            // The date record of a Redis key changes the deadline of that key.
            let owner = date_owner(&entry.record);
            let key = owner.unwrap_or(&entry.record.key);
            let shard = shard_of(key, shards);
            let open: &mut Option<usize> = &mut open[usize::from(shard.0)];
            let last_batch = last_batches.entry(key).or_default();
            // A transaction that sets a time to live reads the old value, and fails if the values are too large. The next
            // run couldn't tell that from success.
            let goes_alone = entry.record.ttl_ms.is_some();
            let fits = |index: &usize| {
                let Size { keys, bytes } = batches[*index].size();
                !goes_alone
                    && *last_batch < Some(*index)
                    && keys < keys_max
                    && bytes + entry.bytes() <= BATCH_BYTES_MAX
            };
            // A date joins its key, which is alone in its batch because it has the same time to live.
            let of_owner = last_batch.filter(|index| {
                let Batch { records, bytes, .. } = &batches[*index];
                owner.is_some()
                    && entries[records[0]].record.ttl_ms == entry.record.ttl_ms
                    && *bytes <= BATCH_BYTES_MAX
            });
            let index = of_owner.or(open.filter(fits)).unwrap_or(batches.len());
            if index == batches.len() {
                batches.push(Batch { shard, repeats_key: false, records: Vec::new(), bytes: 0 });
            }
            if !goes_alone {
                *open = Some(index);
            }
            let batch = &mut batches[index];
            batch.repeats_key |= last_batch.replace(index).is_some() && of_owner.is_none();
            batch.records.push(at);
            batch.bytes += entry.bytes();
            hash = xxh3_64_with_seed(&(index as u64).to_le_bytes(), hash);
        }
        Some(Block { entries, shards, batches, end, hash })
    }

    /// Number of the records, including those that are left out.
    pub(super) fn records(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn into_entries(self) -> Vec<Entry> {
        self.entries
    }

    /// Whether two records have the same key.
    pub(super) fn repeats_keys(&self) -> bool {
        self.batches.iter().any(|batch| batch.repeats_key)
    }

    /// The hash of the records in a batch.
    pub(super) fn hash_of(&self, index: usize) -> u64 {
        self.batches[index].records.iter().map(|at| &self.entries[*at].record).fold(0, |hash, record| {
            xxh3_64_with_seed(
                &record.value,
                xxh3_64_with_seed(&record.key, hash ^ record.ttl_ms.unwrap_or(0)),
            )
        })
    }

    /// Writes a batch, with one sequence.
    pub(super) async fn write(&self, index: usize, client: &Client) -> Result<(), client::Error> {
        let records = &self.batches[index].records;
        let first = &self.entries[records[0]].record;
        let last = &self.entries[records[records.len() - 1]].record;
        if let Some(owner) = date_owner(last) {
            // One transaction gives both keys the same deadline. The record's key depends on the number of shards.
            let key = date::record_key(owner, self.shards);
            let expiries =
                [owner, &key].map(|key| KeyExpiry::new(key, last.ttl_ms.map(Duration::from_millis)));
            let mut puts = Transaction::new().put(&key, &last.value);
            if first.key == owner {
                puts = puts.put(owner, &first.value);
            }
            return client.transact(puts.with_expiries(expiries)).await.map(drop);
        }
        match first.ttl_ms {
            Some(ttl_ms) => {
                client.put_for(&first.key, &first.value, Duration::from_millis(ttl_ms)).await.map(drop)
            }
            None if records.len() == 1 => client.put(&first.key, &first.value).await.map(drop),
            None => {
                let records = records.iter().map(|at| &self.entries[*at].record);
                let puts =
                    records.fold(Transaction::new(), |puts, record| puts.put(&record.key, &record.value));
                client.transact(puts).await.map(drop)
            }
        }
    }

    /// Names the lines of a batch, for an error.
    pub(super) fn lines(&self, index: usize) -> String {
        let records = &self.batches[index].records;
        let [first, last] = [0, records.len() - 1].map(|at| self.entries[records[at]].line);
        if first == last {
            format!("line {first}")
        } else {
            format!("a batch of {} records between lines {first} and {last}", records.len())
        }
    }
}

/// Returns the Redis key whose date a record has.
fn date_owner(record: &Record) -> Option<&[u8]> {
    record.ttl_ms.and_then(|_| date::owner(&record.key))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn divide(records: &[(u8, usize, bool)], keys_max: usize, left_out: &[u64]) -> Block {
        let entry = |(&(key, bytes, expires), line): (&(u8, usize, bool), u64)| Entry {
            record: Record { ttl_ms: expires.then_some(1), ..Record::new(vec![key], vec![0; bytes]) },
            line,
            end: FilePosition { records: line, ..FilePosition::default() },
        };
        Block::new(
            records.iter().zip(1..).map(entry).collect(),
            2,
            keys_max,
            &left_out.iter().copied().collect(),
        )
        .unwrap()
    }

    #[test]
    fn batches_of_one_have_the_sequences_of_progress_files_without_blocks() {
        let block = divide(&[0, 1, 2, 3, 0].map(|key| (key, 1, false)), 1, &[2]);
        assert_eq!(
            block.batches.into_iter().map(|batch| batch.records).collect::<Vec<_>>(),
            [[0], [1], [3], [4]]
        );
    }

    #[test]
    fn another_division_has_another_hash() {
        let [full, single] = [false, true]
            .map(|expires| divide(&[0, 1, 2, 3, 4, 5, 6, 7].map(|key| (key, 1, expires)), 8, &[]));
        assert_eq!((full.batches.len(), single.batches.len()), (2, 8));
        assert_ne!(full.hash, single.hash);
    }

    proptest! {
        #[test]
        fn each_record_is_in_one_batch_after_those_with_its_key(
            records in prop::collection::vec((0..20_u8, prop_oneof![0..9_usize, 0..40_000_usize], prop::bool::weighted(0.2)), 1..60),
            keys_max in 1..6_usize,
        ) {
            let mut earlier: Vec<usize> = Vec::new();
            for batch in divide(&records, keys_max, &[]).batches {
                let is_single = batch.records.len() == 1;
                prop_assert!(is_single || batch.records.len() <= keys_max && batch.bytes <= BATCH_BYTES_MAX);
                for &at in &batch.records {
                    let (key, _, expires) = records[at];
                    prop_assert!(batch.shard == shard_of(&[key], 2) && (is_single || !expires));
                    for same in (0..at).filter(|other| records[*other].0 == key) {
                        prop_assert!(batch.repeats_key && earlier.contains(&same));
                    }
                }
                earlier.extend(batch.records);
            }
            earlier.sort_unstable();
            prop_assert_eq!(earlier, (0..records.len()).collect::<Vec<_>>());
        }
    }
}
