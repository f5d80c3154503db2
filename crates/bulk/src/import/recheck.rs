//! Looks for the records that an earlier run wrote in another timeline.
//!
//! A failover or a restore may have lost any of them, and clients may have changed the others since. A missing key is written
//! again. If a key has another value, only the user knows whether that is newer than the record, or what the record replaced.

use std::collections::{BTreeSet, HashMap, HashSet};

use client::Client;
use cmdline::failure::{Exit, Failure};
use cmdline::output::plural;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use redis_layout::date;
use xxhash_rust::xxh3::xxh3_128;

use super::options::Changed;
use super::outbox::Entry;
use crate::throttled::patiently;

/// Maximum number of reads in flight.
const READS_MAX: usize = 64;

/// The value of a key in the cluster, compared with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Nothing,
    Same,
    Other,
}

/// The findings so far. Keys are represented by their hashes.
pub(super) struct Recheck {
    changed: Option<Changed>,
    /// The keys that were missing or had the value of a record. Their later records are written.
    imported: HashSet<u128>,
    /// The keys whose values differ from all of their records so far, each with its first line.
    differing: HashMap<u128, u64>,
}

impl Recheck {
    pub(super) fn new(changed: Option<Changed>) -> Recheck {
        Recheck { changed, imported: HashSet::new(), differing: HashMap::new() }
    }

    /// Returns the numbers of the unsure records that must not be written.
    pub(super) async fn left_out(
        &mut self,
        unsure: &[Entry],
        client: &Client,
    ) -> Result<BTreeSet<u64>, Failure> {
        if self.changed == Some(Changed::Overwrite) {
            return Ok(BTreeSet::new());
        }
        let found: Vec<Found> = stream::iter(unsure)
            .map(|entry| look_up(entry, client))
            .buffered(READS_MAX)
            .try_collect()
            .await?;
        Ok(self.decide(unsure, &found))
    }

    /// Fails if the user must decide about some keys. Before the last unsure record, a later one may explain their values.
    pub(super) fn finish(&self) -> Result<(), Failure> {
        if self.changed.is_some() {
            return Ok(());
        }
        let Some(line) = self.differing.values().min() else { return Ok(()) };
        let all = plural(self.differing.len() as u64, "such key");
        let text =
            format!("line {line}: the key has another value, which may be newer than the record ({all})");
        Err(Failure::new(Exit::Precondition, "CHANGED", text)
            .hint("--changed keep leaves such values as they are, --changed overwrite replaces them"))
    }

    /// Number of keys that have kept another value.
    pub(super) fn kept(&self) -> u64 {
        if self.changed == Some(Changed::Keep) { self.differing.len() as u64 } else { 0 }
    }

    fn decide(&mut self, unsure: &[Entry], found: &[Found]) -> BTreeSet<u64> {
        let mut left_out = BTreeSet::new();
        for (entry, found) in unsure.iter().zip(found) {
            // Writing a date sets the time to live of its key, so it goes with that key.
            if let Some(owner) = date::owner(&entry.record.key) {
                if self.differing.contains_key(&xxh3_128(owner)) {
                    left_out.insert(entry.end.records - 1);
                }
                continue;
            }
            let key = xxh3_128(&entry.record.key);
            if self.imported.contains(&key) {
                continue;
            }
            if *found == Found::Other {
                self.differing.entry(key).or_insert(entry.line);
            } else {
                self.differing.remove(&key);
                self.imported.insert(key);
            }
            if *found != Found::Nothing {
                left_out.insert(entry.end.records - 1);
            }
        }
        left_out
    }
}

async fn look_up(entry: &Entry, client: &Client) -> Result<Found, Failure> {
    let read = patiently(async || Ok(client.get(&entry.record.key).await?)).await;
    Ok(match read.map_err(|failure| failure.at(format!("cannot check line {}", entry.line)))? {
        None => Found::Nothing,
        Some(found) if found.value == entry.record.value => Found::Same,
        Some(_) => Found::Other,
    })
}

#[cfg(test)]
mod tests {
    use super::Found::{Nothing, Other, Same};
    use super::*;
    use crate::import::progress::FilePosition;
    use crate::records::Record;

    /// Returns the records that are left out, and the number of kept keys.
    fn decide(changed: Option<Changed>, keys: &str, found: &[Found]) -> Result<(Vec<u64>, u64), Failure> {
        let entry = |(key, line)| Entry {
            record: Record::new(vec![key], ""),
            line,
            end: FilePosition { records: line, ..FilePosition::default() },
        };
        let mut recheck = Recheck::new(changed);
        // Each record is a block of its own.
        let blocks = keys.bytes().zip(1..).map(entry).zip(found);
        let left_out = blocks.flat_map(|(entry, found)| recheck.decide(&[entry], &[*found])).collect();
        recheck.finish()?;
        Ok((left_out, recheck.kept()))
    }

    #[test]
    fn lost_records_are_written_and_another_value_needs_a_decision() {
        assert_eq!(decide(None, "ab", &[Same, Nothing]).unwrap(), (vec![0], 0));
        let found = [Same, Nothing, Other];
        assert!(decide(None, "abc", &found).unwrap_err().message().starts_with("line 3: the key has"));
        assert_eq!(decide(Some(Changed::Keep), "abc", &found).unwrap(), (vec![0, 2], 1));
    }

    #[test]
    fn the_last_record_of_a_key_wins_whichever_one_has_survived() {
        assert_eq!(decide(None, "aaa", &[Other, Same, Other]).unwrap(), (vec![0, 1], 0));
        assert_eq!(decide(None, "aaa", &[Same, Other, Same]).unwrap(), (vec![0], 0));
        assert_eq!(decide(None, "aa", &[Nothing, Nothing]).unwrap(), (vec![], 0));
    }
}
