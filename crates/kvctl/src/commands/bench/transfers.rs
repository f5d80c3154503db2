//! Generates the transactions of `bench --workload txn`. Each one transfers 1 from one key to each of the
//! others, so the sum of all keys stays 0, even if transactions fail.

use std::collections::BTreeMap;

use client::{Routing, Transaction};
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::seq::index::sample;

/// Maximum number of hash tags for single-shard transactions. All keys with the same tag are in one shard.
const TAGS_MAX: usize = 1024;

/// Generates transactions and chooses their keys.
pub(super) struct Transfers {
    /// The prefix of all keys.
    prefix: String,
    keys: usize,
    at_once: usize,
    place: TransferScope,
}

enum TransferScope {
    /// Any keys.
    Anywhere,
    /// Keys that share one tag. Holds the number of tags.
    Local(usize),
    /// Keys of each group in turn. Holds the key numbers of each group.
    Across(Vec<Vec<usize>>),
}

impl Transfers {
    pub(super) fn anywhere(prefix: &str, keys: usize, at_once: usize) -> Transfers {
        Transfers { prefix: prefix.to_owned(), keys, at_once, place: TransferScope::Anywhere }
    }

    /// Creates transfers whose keys are all in one shard.
    pub(super) fn local(prefix: &str, keys: usize, at_once: usize) -> Transfers {
        // Use as many tags as possible while each still has enough keys.
        let tags = (keys / at_once).clamp(1, TAGS_MAX);
        Transfers { prefix: prefix.to_owned(), keys, at_once, place: TransferScope::Local(tags) }
    }

    /// Creates transfers whose keys are in different groups, as far as there are enough groups.
    pub(super) fn across(prefix: &str, routing: &Routing, keys: usize, at_once: usize) -> Transfers {
        let mut groups: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
        for number in 0..keys {
            let place = routing.locate(key(prefix, number).as_bytes());
            groups.entry(place.map_or(0, |place| place.group.0)).or_default().push(number);
        }
        let place = TransferScope::Across(groups.into_values().collect());
        Transfers { prefix: prefix.to_owned(), keys, at_once, place }
    }

    /// Returns the next random transaction.
    pub(super) fn draw(&self, random: &mut SmallRng) -> Transaction {
        let keys = self.pick(random);
        let given = i64::try_from(keys.len()).unwrap_or(i64::MAX) - 1;
        let begun = keys.first().map(|from| Transaction::new().incr(from, -given)).unwrap_or_default();
        keys.iter().skip(1).fold(begun, |txn, to| txn.incr(to, 1))
    }

    /// Returns distinct keys in no particular order.
    fn pick(&self, random: &mut SmallRng) -> Vec<String> {
        match &self.place {
            TransferScope::Anywhere => {
                let picked = sample(random, self.keys, self.at_once).into_iter();
                picked.map(|number| key(&self.prefix, number)).collect()
            }
            TransferScope::Local(tags) => {
                let tag = random.random_range(0..*tags);
                let picked = sample(random, self.keys / tags, self.at_once);
                picked.into_iter().map(|number| format!("{}{{{tag:04}}}{number:012}", self.prefix)).collect()
            }
            TransferScope::Across(groups) => self.pick_across(groups, random),
        }
    }

    fn pick_across(&self, groups: &[Vec<usize>], random: &mut SmallRng) -> Vec<String> {
        let first = random.random_range(0..groups.len());
        // First decide how many keys each group contributes, then which ones.
        let mut counts = vec![0; groups.len()];
        let mut left = self.at_once;
        for index in (0..groups.len()).cycle().skip(first) {
            if left == 0 {
                break;
            }
            if counts[index] < groups[index].len() {
                counts[index] += 1;
                left -= 1;
            }
        }
        let mut picked = Vec::with_capacity(self.at_once);
        for (group, count) in groups.iter().zip(counts) {
            picked.extend(
                sample(random, group.len(), count).into_iter().map(|at| key(&self.prefix, group[at])),
            );
        }
        // Money flows in both directions.
        picked.shuffle(random);
        picked
    }
}

fn key(prefix: &str, number: usize) -> String {
    format!("{prefix}{number:012}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use client::{Txn, TxnOp};
    use kvstore::key::shard_of;
    use paxos::ids::GroupId;
    use rand::SeedableRng as _;

    use super::*;

    fn drawn(transfers: &Transfers) -> Txn {
        let txn = transfers.draw(&mut SmallRng::seed_from_u64(1)).into_txn();
        assert_eq!(txn.accesses().len(), transfers.at_once);
        let moved = txn.then.iter().map(|op| match op {
            TxnOp::Incr { by, .. } => *by,
            other => panic!("{other:?}"),
        });
        assert_eq!(moved.sum::<i64>(), 0);
        txn
    }

    fn shards(txn: &Txn) -> BTreeSet<u16> {
        txn.accesses().keys().map(|key| shard_of(key, 4096).0).collect()
    }

    #[test]
    fn a_transfer_names_different_keys_and_keeps_the_sum() {
        for (keys, at_once) in [(2, 2), (5000, 3), (1, 1)] {
            assert_eq!(shards(&drawn(&Transfers::anywhere("txn/", keys, at_once))).len(), at_once);
            assert_eq!(shards(&drawn(&Transfers::local("txn/", keys, at_once))).len(), 1);
        }
    }

    #[test]
    fn keys_of_different_groups_as_far_as_there_are() {
        let groups = |sizes: &[usize]| {
            let mut next = 0..;
            let groups: Vec<Vec<usize>> =
                sizes.iter().map(|size| next.by_ref().take(*size).collect()).collect();
            groups
        };
        for (sizes, at_once) in [(&[50, 50][..], 2), (&[1, 9], 5), (&[3, 3, 3], 3), (&[2], 2)] {
            let groups = groups(sizes);
            let transfers = Transfers {
                prefix: String::new(),
                keys: 0,
                at_once,
                place: TransferScope::Across(groups.clone()),
            };
            let txn = drawn(&transfers);
            let named = |number: &usize| txn.accesses().contains_key(key("", *number).as_bytes());
            let counts: Vec<usize> =
                groups.iter().map(|group| group.iter().filter(|n| named(n)).count()).collect();
            let fair = at_once / groups.len();
            assert!(counts.iter().zip(sizes).all(|(count, size)| *count >= fair.min(*size)), "{counts:?}");
        }
    }

    #[test]
    fn a_transfer_spans_the_groups_of_the_routing_table_and_either_coordinates() {
        let owners = vec![GroupId(1), GroupId(2), GroupId(2), GroupId(1)];
        let routing = Routing { shards: 4, owners, ..Routing::default() };
        let mut random = SmallRng::seed_from_u64(1);
        let transfers = Transfers::across("txn/", &routing, 100, 2);
        let group = |key: &String| routing.locate(key.as_bytes()).unwrap().group.0;
        let orders: BTreeSet<Vec<u32>> =
            (0..100).map(|_| transfers.pick(&mut random).iter().map(group).collect()).collect();
        assert_eq!(orders, [vec![1, 2], vec![2, 1]].into());
    }
}
