//! Merges the answers of several groups into one page, from which a scan can continue.

use crate::query::{Entry, PageEnd, PageOptions, RangeAnswer};
use crate::range::{KeyRange, Order};

/// The first pairs of a range over all groups, or the number of its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Page {
    /// The pairs, in the requested order.
    pub entries: Vec<Entry>,
    /// Number of keys in the range, if they were counted.
    pub count: u64,
    /// The part of the range in which these are all pairs.
    pub covered: KeyRange,
    /// The other part. `None` if it has no keys.
    pub rest: Option<KeyRange>,
    /// Whether the page has as many pairs as were requested.
    pub has_reached_limit: bool,
    pub(super) end: PageEnd,
}

impl Page {
    /// Merges the answers of all groups of a range. Without `options`, they are counts.
    pub fn merge(range: &KeyRange, options: Option<PageOptions>, answers: Vec<RangeAnswer>) -> Page {
        let count = answers.iter().map(|answer| answer.count).fold(0, u64::saturating_add);
        let mut page = Page { count, covered: range.clone(), ..Page::default() };
        let Some(PageOptions { limit, order, .. }) = options else { return page };

        // A group has left out only keys beyond its last one. So all pairs are known up to the first such key.
        let unfinished = answers.iter().filter(|answer| answer.end != PageEnd::Range);
        page.end = unfinished.clone().map(|answer| answer.end).max().unwrap_or_default();
        let lasts = unfinished.filter_map(|answer| answer.entries.last());
        let known_to = lasts.map(|last| &last.key).min_by(|a, b| order.compare(a, b)).cloned();

        page.entries = answers.into_iter().flat_map(|answer| answer.entries).collect();
        page.entries.sort_by(|a, b| order.compare(&a.key, &b.key));
        let known = page.entries.partition_point(|entry| {
            known_to.as_ref().is_none_or(|known_to| order.compare(&entry.key, known_to).is_le())
        });
        let limit = usize::try_from(limit.max(1)).unwrap_or(usize::MAX);
        if known_to.is_some() || known > limit {
            page.cut(known.min(limit), order);
        }
        page.has_reached_limit = page.entries.len() == limit;
        page
    }

    /// Ends the page after this many pairs, at least one.
    pub fn cut(&mut self, pairs: usize, order: Order) {
        self.has_reached_limit &= pairs >= self.entries.len();
        self.entries.truncate(pairs);
        let Some(last) = self.entries.last() else { return };
        let whole = match (self.rest.take(), order) {
            (None, _) => self.covered.clone(),
            (Some(rest), Order::Ascending) => KeyRange { start: self.covered.start.clone(), ..rest },
            (Some(rest), Order::Descending) => KeyRange { end: self.covered.end.clone(), ..rest },
        };
        let (covered, rest) = whole.split_at(&last.key, order);
        self.covered = covered;
        self.rest = Some(rest).filter(|rest| !rest.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(keys: &str, end: PageEnd) -> RangeAnswer {
        let entry = |key| Entry { key: vec![key], value: Vec::new(), version: 1, ttl_ms: None };
        RangeAnswer { entries: keys.bytes().map(entry).collect(), end, ..RangeAnswer::default() }
    }

    fn merged(order: Order, limit: u64, answers: Vec<RangeAnswer>) -> Page {
        let options = PageOptions { limit, order, keys_only: false, with_ttls: false };
        Page::merge(&KeyRange::default(), Some(options), answers)
    }

    fn keys(page: &Page) -> String {
        page.entries.iter().map(|entry| char::from(entry.key[0])).collect()
    }

    #[test]
    fn groups_that_have_ended_are_merged_whole() {
        let page =
            merged(Order::Ascending, 4, vec![answer("bd", PageEnd::Range), answer("ac", PageEnd::Range)]);
        assert_eq!(keys(&page), "abcd");
        assert_eq!(page.covered, KeyRange::default());
        assert_eq!(page.rest, None);
    }

    #[test]
    fn no_key_beyond_an_unfinished_page_is_returned() {
        let page =
            merged(Order::Ascending, 9, vec![answer("ax", PageEnd::Full), answer("bd", PageEnd::Lock)]);
        assert_eq!(keys(&page), "abd");
        assert_eq!(page.rest, Some(KeyRange::default().after(b"d")));
        assert!(!page.has_reached_limit);
    }

    #[test]
    fn a_reverse_page_can_be_cut_twice() {
        let mut page =
            merged(Order::Descending, 3, vec![answer("db", PageEnd::Range), answer("ca", PageEnd::Range)]);
        assert_eq!(keys(&page), "dcb");
        assert!(page.has_reached_limit);
        page.cut(1, Order::Descending);
        assert_eq!(page.covered, KeyRange::default().from(b"d"));
        assert_eq!(page.rest, Some(KeyRange::default().before(b"d")));
        assert!(!page.has_reached_limit);
    }
}
