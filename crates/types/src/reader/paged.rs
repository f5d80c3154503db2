//! Reads a page with [`Query::Scan`], which needs no moment. Leaders of the previous release know only this query, so it
//! keeps data readable during an upgrade.

use std::collections::BTreeMap;

use crate::ids::ShardId;
use crate::query::{Answer, Entry, PageEnd, PageOptions, Pair, Query, RangeAnswer, ShardCursor};
use crate::range::{KeyRange, Order};

/// The query for a page, if it is of a prefix from some key on.
pub(super) fn query_of(shards: &[ShardId], range: &KeyRange, options: PageOptions) -> Option<Query> {
    let PageOptions { limit, order, keys_only, with_ttls } = options;
    let prefix = range.prefix().to_vec();
    if order == Order::Descending || (keys_only && with_ttls) || range.end != KeyRange::of_prefix(&prefix).end
    {
        return None;
    }
    let after = if range.start == prefix { None } else { Some(range.start.strip_suffix(&[0])?) };
    let cursor = |shard: &ShardId| ShardCursor { shard: *shard, after: after.map(<[u8]>::to_vec) };
    let shards = shards.iter().map(cursor).collect();
    let limit = u32::try_from(limit.max(1)).unwrap_or(u32::MAX);
    Some(if with_ttls {
        Query::ScanTtls { shards, prefix, limit }
    } else {
        Query::Scan { shards, prefix, limit, keys_only }
    })
}

/// Converts the answer to such a query.
pub(super) fn answer_of(answer: Answer) -> Option<RangeAnswer> {
    let (pages, ttls) = match answer {
        Answer::Page(pages) => (pages, BTreeMap::new()),
        Answer::PageWithTtls { pages, ttls } => (pages, BTreeMap::from_iter(ttls)),
        _ => return None,
    };
    let end = if pages.iter().all(|page| page.end) { PageEnd::Range } else { PageEnd::Full };
    let entry = |Pair { key, value, version }| Entry { ttl_ms: ttls.get(&key).copied(), key, value, version };
    let mut entries: Vec<Entry> = pages.into_iter().flat_map(|page| page.pairs).map(entry).collect();
    entries.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    Some(RangeAnswer { entries, end, ..RangeAnswer::default() })
}
