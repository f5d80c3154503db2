//! Merges the pages of several groups into one page in key order, from which a scan can continue, and fits it into a
//! response.

use bytes::Bytes;
use kvstore::query::{Pair, ShardPage};
use wire::codec::size::{RESPONSE_BYTES, message_bytes, requested_limit};
use wire::v1;

/// Maximum size of the tags, lengths and numbers of a pair, or of the other fields of a response, in bytes.
const OVERHEAD: usize = 32;

/// A page that is being merged.
#[derive(Default)]
pub(crate) struct Merge {
    pairs: Vec<Pair>,
    /// The merged page is complete up to this key; `None` if no group has more pairs.
    complete_to: Option<Vec<u8>>,
    more: bool,
}

impl Merge {
    /// Adds the page of a group. If the group has more pairs, it left out only keys above the returned ones,
    /// so its page is complete up to its highest key.
    pub(crate) fn add(&mut self, shards: Vec<ShardPage>) {
        if shards.iter().any(|shard| !shard.end) {
            self.more = true;
            let highest = shards.iter().filter_map(|shard| shard.pairs.last()).map(|pair| &pair.key).max();
            let highest = highest.cloned().unwrap_or_default();
            let lower = self.complete_to.take().map_or(highest.clone(), |key| key.min(highest));
            self.complete_to = Some(lower);
        }
        self.pairs.extend(shards.into_iter().flat_map(|shard| shard.pairs));
    }

    /// Returns at most `limit` pairs that are certainly the next ones in key order, and whether they are the
    /// last.
    pub(crate) fn page(mut self, limit: u32) -> (Vec<Pair>, bool) {
        self.pairs.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        if let Some(complete_to) = &self.complete_to {
            let certain = self.pairs.partition_point(|pair| pair.key <= *complete_to);
            self.pairs.truncate(certain);
        }
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        self.more |= self.pairs.len() > limit;
        self.pairs.truncate(limit);
        (self.pairs, !self.more)
    }
}

/// Ends a page before it exceeds the client's limit, but keeps its first pair. Returns whether all pairs were kept.
pub(crate) fn fit_page(pairs: &mut Vec<Pair>, max_response_bytes: u32) -> bool {
    let limit = requested_limit(max_response_bytes).unwrap_or(RESPONSE_BYTES);
    let mut bytes = OVERHEAD;
    let fits = |pair: &&Pair| {
        bytes += pair.key.len() + pair.value.len() + OVERHEAD;
        bytes <= limit
    };
    let count = pairs.iter().take_while(fits).count().max(1);
    let all = pairs.len();
    pairs.truncate(count);
    count >= all
}

/// Encodes a page. Values are left out only if the client has set a limit, since others wouldn't notice.
pub(crate) fn scan_response(pairs: Vec<Pair>, done: bool, max_response_bytes: u32) -> v1::ScanResponse {
    let pair = |Pair { key, value, version }| v1::Pair {
        key: key.into(),
        value: value.into(),
        version,
        omitted: false,
    };
    let mut response =
        v1::ScanResponse { pairs: pairs.into_iter().map(pair).collect(), done, max_response_bytes };
    let limit = requested_limit(max_response_bytes).unwrap_or(usize::MAX);
    while message_bytes(&response) > limit
        && let Some(largest) = response.pairs.iter_mut().max_by_key(|pair| pair.value.len())
        && !largest.value.is_empty()
    {
        largest.value = Bytes::new();
        largest.omitted = true;
    }
    response
}

#[cfg(test)]
mod tests {
    use kvstore::command::ShardId;

    use super::*;

    fn shard(keys: &[&str], end: bool) -> ShardPage {
        let pair = |key: &&str| Pair { key: key.as_bytes().to_vec(), value: Vec::new(), version: 1 };
        ShardPage { shard: ShardId(0), pairs: keys.iter().map(pair).collect(), end }
    }

    fn page(groups: Vec<Vec<ShardPage>>, limit: u32) -> (Vec<String>, bool) {
        let mut merge = Merge::default();
        for shards in groups {
            merge.add(shards);
        }
        let (pairs, done) = merge.page(limit);
        (pairs.into_iter().map(|pair| String::from_utf8(pair.key).unwrap()).collect(), done)
    }

    #[test]
    fn groups_that_ended_are_merged_whole() {
        let groups = vec![vec![shard(&["b", "d"], true), shard(&["a"], true)], vec![shard(&["c"], true)]];
        assert_eq!(page(groups, 10), (vec!["a".into(), "b".into(), "c".into(), "d".into()], true));
    }

    #[test]
    fn no_key_above_an_incomplete_page_is_returned() {
        let groups = vec![vec![shard(&["a", "c"], false)], vec![shard(&["b", "d"], true)]];
        assert_eq!(page(groups, 10), (vec!["a".into(), "b".into(), "c".into()], false));
        let both = vec![vec![shard(&["a", "x"], false)], vec![shard(&["b", "d"], false)]];
        assert_eq!(page(both, 10), (vec!["a".into(), "b".into(), "d".into()], false));
    }

    #[test]
    fn the_limit_cuts_and_says_so() {
        let groups = || vec![vec![shard(&["a", "c"], true)], vec![shard(&["b"], true)]];
        assert_eq!(page(groups(), 2), (vec!["a".into(), "b".into()], false));
        assert!(page(groups(), 3).1);
    }

    fn sized(mebibytes: &[usize]) -> Vec<Pair> {
        mebibytes.iter().map(|size| Pair { key: vec![1], value: vec![7; size << 20], version: 1 }).collect()
    }

    #[test]
    fn the_pages_of_many_groups_end_before_the_limit_of_the_client() {
        let kept = |mebibytes: &[usize], max_response_bytes| {
            let mut pairs = sized(mebibytes);
            (fit_page(&mut pairs, max_response_bytes), pairs.len())
        };
        assert_eq!([kept(&[1; 6], 0), kept(&[1; 6], 8 << 20)], [(false, 3), (true, 6)]);
        assert_eq!([kept(&[8, 1], 0), kept(&[1, 8], 0), kept(&[], 0)], [(false, 1), (false, 1), (true, 0)]);
    }

    #[test]
    fn a_large_value_is_left_out_only_for_clients_that_set_a_limit() {
        let first = |max_response_bytes| {
            let response = scan_response(sized(&[8]), true, max_response_bytes);
            assert_eq!(response.max_response_bytes, max_response_bytes);
            (response.pairs[0].value.len(), response.pairs[0].omitted)
        };
        assert_eq!([0, 4 << 20, 9 << 20].map(first), [(8 << 20, false), (0, true), (8 << 20, false)]);
    }

    #[test]
    fn a_shard_without_pairs_doesnt_hide_its_group() {
        let groups = vec![vec![shard(&[], false), shard(&["a"], false)], vec![shard(&["z"], true)]];
        assert_eq!(page(groups, 10), (vec!["a".into()], false));
    }
}
