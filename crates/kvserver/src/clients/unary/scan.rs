//! `Kv.Scan` and `Kv.ReleaseScan`. A scan takes the first of these ways that works (ADR 85):
//!
//! 1. It reads without locks, if the result fits into one response, and nothing changes meanwhile.
//! 2. It reads from a pin. If changes were the only obstacle, it repeats the first way meanwhile.
//! 3. If the cluster can't make a pin, under a hold or with a full disk, it reads without locks, and each later page fails if
//!    its keys have changed since the first.

use bincode::{Decode, Encode};
use bytes::Bytes;
use daemon::refusal::{Rejected, status_invalid};
use kvstore::query::{Entry, PageOptions, SCAN_BYTES_MAX, SCAN_PAIRS_MAX};
use kvstore::range::{KeyRange, Order};
use kvstore::reader::{Found, Isolation, Page, RangeRead, Revisions};
use kvstore::routing::GROUPS_MAX;
use paxos::codec;
use security::policy::Right;
use tokio::time::sleep;
use tonic::{Response, Status};
use wire::codec::size::{RESPONSE_BYTES, message_bytes, requested_limit};
use wire::v1;

use super::groups::{CallGroups, has_code};
use super::pins::{PinnedPage, PinnedScan, status_gone};
use super::{Head, Unary, mismatched};
use crate::clients::admission::check_key;
use crate::extensions::require;
use crate::node::large::with_room;

/// Maximum size of the tags, lengths and numbers of a pair, or of the other fields of a response, in bytes.
const OVERHEAD: usize = 48;
/// Maximum size of a snapshot's token, in bytes: a revision for each of 4,096 shards.
const TOKEN_BYTES_MAX: usize = 64 << 10;
/// The refusals of a pin that last for long.
const UNABLE: [&str; 3] = ["OLD_RELEASE", "DISK_FULL", "STATE_FULL"];

/// The moment of a scan, as its client passes it from page to page.
#[derive(Encode, Decode)]
enum Token {
    Pinned(PinnedScan),
    Unchanged(Revisions),
}

impl Token {
    /// Only a pin keeps deadlines. They change without a new revision.
    fn has_later_ttls(&self) -> bool {
        matches!(self, Token::Unchanged(_))
    }
}

/// One call.
struct Scan<'a> {
    groups: CallGroups<'a>,
    request: &'a v1::ScanRequest,
    range: KeyRange,
    /// `None` for a count.
    options: Option<PageOptions>,
}

/// The result of a call.
struct Scanned {
    page: Page,
    isolation: v1::Isolation,
    token: Option<Token>,
    has_later_ttls: bool,
}

/// Returns a page or a count.
pub(super) async fn answer(
    unary: &Unary,
    head: &Head,
    request: &v1::ScanRequest,
) -> Result<Response<v1::ScanResponse>, Status> {
    require(&head.extensions, Right::Read(&request.prefix), "scan")?;
    let held = unary.large.room(SCAN_BYTES_MAX, head.connection()).await?;
    let (_place, budget) = unary.enter(head)?;
    let groups = CallGroups::new(unary, head, budget, request.consistency)?;
    let range = range_of(request).map_err(|rejected| unary.rejected(&rejected))?;
    let scan = Scan { groups, request, range, options: options_of(request) };
    let is_stale = request.consistency() == v1::Consistency::Stale;
    let scanned = match v1::Isolation::try_from(request.isolation) {
        Err(_) => return Err(status_invalid("unknown isolation")),
        _ if !request.snapshot.is_empty() => Box::pin(scan.resume(token_of(&request.snapshot)?)).await?,
        Ok(isolation) if is_stale || isolation == v1::Isolation::EachGroup => scan.read_each_group().await?,
        Ok(v1::Isolation::Unspecified) => scan.read_as_well_as_possible().await?,
        Ok(isolation) => scan.read_one_moment(isolation).await?,
    };
    Ok(with_room(response_of(scanned, request.max_response_bytes), Some(held)))
}

/// Releases the pin of a scan, if it has one.
pub(super) fn release(unary: &Unary, head: &Head, request: &v1::ReleaseScanRequest) -> Result<(), Status> {
    require(&head.extensions, Right::SomeKeys, "scan")?;
    let _call = unary.enter(head)?;
    let place =
        unary.release_room.clone().try_acquire_owned().map_err(|_| unary.rejected(&Rejected::Busy))?;
    if let Token::Pinned(pinned) = token_of(&request.snapshot)? {
        pinned.release_in(unary.forwarder.groups(), place);
    }
    Ok(())
}

fn range_of(request: &v1::ScanRequest) -> Result<KeyRange, Rejected> {
    check_key(&request.prefix)?;
    check_key(&request.after)?;
    let mut range = KeyRange::of_prefix(&request.prefix).from(&request.start);
    if let Some(end) = &request.end {
        range = range.before(end);
    }
    if !request.after.is_empty() {
        range = range.split_at(&request.after, order_of(request)).1;
    }
    if range.has_valid_bounds() {
        Ok(range)
    } else {
        Err(Rejected::TooLarge("the key is larger than 16 KiB"))
    }
}

fn order_of(request: &v1::ScanRequest) -> Order {
    if request.reverse { Order::Descending } else { Order::Ascending }
}

fn options_of(request: &v1::ScanRequest) -> Option<PageOptions> {
    let wanted = if request.limit == 0 { u64::MAX } else { request.limit.into() };
    let is_whole = request.isolation() == v1::Isolation::WholeScan;
    (!request.count).then(|| PageOptions {
        limit: if is_whole { wanted } else { wanted.min(SCAN_PAIRS_MAX.into()) },
        order: order_of(request),
        keys_only: request.keys_only,
        with_ttls: request.with_ttls,
    })
}

fn token_of(bytes: &[u8]) -> Result<Token, Status> {
    let token = (bytes.len() <= TOKEN_BYTES_MAX).then(|| codec::decode(bytes).ok()).flatten();
    let is_valid = |token: &Token| match token {
        // A repeated group would multiply the memory of a page.
        Token::Pinned(PinnedScan { groups, .. }) => {
            (1..=usize::from(GROUPS_MAX)).contains(&groups.len())
                && groups.is_sorted_by(|a, b| a.0.group < b.0.group)
        }
        Token::Unchanged(revisions) => !revisions.is_empty(),
    };
    token.filter(is_valid).ok_or_else(|| status_invalid("`snapshot` isn't from the response of a scan"))
}

impl Scan<'_> {
    /// Reads without locks. `None` if that isn't enough.
    async fn read(
        &self,
        range: &KeyRange,
        isolation: Isolation,
    ) -> Result<Option<(Page, Revisions)>, Status> {
        let found = RangeRead::new(range.clone(), self.options, isolation).run(&self.groups).await?;
        Ok(found.and_then(|Found { mut pages, revisions, .. }| Some((self.fitted(pages.pop()?), revisions))))
    }

    async fn read_each_group(&self) -> Result<Scanned, Status> {
        let (page, _) = self.read(&self.range, Isolation::Group).await?.ok_or_else(mismatched)?;
        self.pass_empty_key(Scanned {
            page,
            isolation: v1::Isolation::EachGroup,
            token: None,
            has_later_ttls: false,
        })
        .await
    }

    /// A client that names no isolation may be unable to choose another one, so it never gets an error instead of its data.
    async fn read_as_well_as_possible(&self) -> Result<Scanned, Status> {
        match self.read_one_moment(v1::Isolation::EachPage).await {
            Ok(scanned) => self.pass_empty_key(scanned).await,
            Err(status) if is_unable(&status) => self.read_each_group().await,
            Err(status) => Err(status),
        }
    }

    /// Adds a pair to a page that ends at the empty key, which `after` can't express.
    async fn pass_empty_key(&self, mut scanned: Scanned) -> Result<Scanned, Status> {
        let ends_at_empty_key = scanned.page.entries.last().is_some_and(|last| last.key.is_empty());
        let Some(rest) = scanned.page.rest.clone().filter(|_| ends_at_empty_key) else { return Ok(scanned) };
        let options = self.options.map(|options| PageOptions { limit: 1, ..options });
        let found = RangeRead::new(rest, options, Isolation::Group).run(&self.groups).await?;
        let next = found.and_then(|mut found| found.pages.pop()).ok_or_else(mismatched)?;
        scanned.page.entries.extend(next.entries);
        scanned.page.rest = next.rest;
        Ok(Scanned { isolation: v1::Isolation::EachGroup, ..scanned })
    }

    async fn read_one_moment(&self, isolation: v1::Isolation) -> Result<Scanned, Status> {
        let is_whole = isolation == v1::Isolation::WholeScan;
        let goes_on = |page: &Page| is_whole && page.rest.is_some() && !page.has_reached_limit;
        let needed = if is_whole { Isolation::Whole } else { Isolation::Page };
        let complete = |found: Option<Found>| {
            let page = Some(self.fitted(found?.pages.pop()?)).filter(|page| !goes_on(page))?;
            Some(Scanned { page, isolation, token: None, has_later_ttls: false })
        };
        let mut read = RangeRead::new(self.range.clone(), self.options, needed);
        if !self.request.needs_snapshot
            && let Some(scanned) = complete(read.run(&self.groups).await?)
        {
            return Ok(scanned);
        }
        // The repeated read refreshes its owners, and the pin must still notice a group that has left.
        let groups = self.groups.fork();
        let pinned = tokio::select! {
            biased;
            pinned = Box::pin(PinnedScan::begin(&self.groups, &self.range, self.options)) => pinned,
            Some(scanned) = Box::pin(async { complete(read.repeat(&groups, sleep).await) }) => return Ok(scanned),
        };
        let (page, token) = match pinned {
            Ok((pinned, page)) => (self.fitted(page), Token::Pinned(pinned)),
            Err(status) if is_unable(&status) => {
                let found = Box::pin(self.read(&self.range, Isolation::Since(Revisions::new()))).await?;
                let (page, revisions) = found.ok_or_else(|| status_unable(&status))?;
                (page, Token::Unchanged(revisions))
            }
            Err(status) => return Err(status),
        };
        if let Token::Pinned(pinned) = &token {
            let client = self.groups.unary.forwarder.groups();
            if goes_on(&page) { pinned.renew(client) } else { pinned.release(client) }
        }
        Ok(Scanned {
            has_later_ttls: token.has_later_ttls(),
            token: goes_on(&page).then_some(token),
            page,
            isolation,
        })
    }

    /// Reads a later page at the moment of the first. The last one doesn't release the pin, because its response may be lost.
    async fn resume(&self, token: Token) -> Result<Scanned, Status> {
        let page = match &token {
            Token::Pinned(pinned) => {
                let PinnedPage { page, is_due } =
                    pinned.read(&self.groups, &self.range, self.options).await?;
                if is_due {
                    pinned.renew(self.groups.unary.forwarder.groups());
                }
                self.fitted(page)
            }
            Token::Unchanged(revisions) => {
                let found = self.read(&self.range, Isolation::Since(revisions.clone())).await?;
                let reason = "its keys may have changed, and a hold or a full disk prevents a copy of them";
                found.ok_or_else(|| status_gone(reason))?.0
            }
        };
        Ok(Scanned {
            page,
            isolation: v1::Isolation::WholeScan,
            has_later_ttls: token.has_later_ttls(),
            token: Some(token),
        })
    }

    fn fitted(&self, mut page: Page) -> Page {
        let pairs = fitting(&page.entries, self.request.max_response_bytes);
        if pairs < page.entries.len() {
            page.cut(pairs, order_of(self.request));
        }
        page
    }
}

fn is_unable(status: &Status) -> bool {
    UNABLE.iter().any(|code| has_code(status, code))
}

fn status_unable(refusal: &Status) -> Status {
    let message = format!(
        "the keys keep changing, and the cluster can't lock them for a scan of one moment; a paged scan works: {}",
        refusal.message()
    );
    Status::with_metadata(refusal.code(), message, refusal.metadata().clone())
}

/// Number of pairs that fit into the client's limit. The first one always does.
fn fitting(entries: &[Entry], max_response_bytes: u32) -> usize {
    let limit = requested_limit(max_response_bytes).unwrap_or(RESPONSE_BYTES);
    let mut bytes = OVERHEAD + TOKEN_BYTES_MAX;
    let fits = |entry: &&Entry| {
        bytes += entry.key.len() + entry.value.len() + OVERHEAD;
        bytes <= limit
    };
    entries.iter().take_while(fits).count().max(1)
}

/// Encodes a page. Values are left out only if the client has set a limit, since others wouldn't notice.
fn response_of(
    Scanned { page, isolation, token, has_later_ttls }: Scanned,
    max_response_bytes: u32,
) -> v1::ScanResponse {
    let pair = |Entry { key, value, version, ttl_ms }| v1::Pair {
        key: key.into(),
        value: value.into(),
        version,
        omitted: false,
        ttl_ms,
    };
    let mut response = v1::ScanResponse {
        pairs: page.entries.into_iter().map(pair).collect(),
        done: page.rest.is_none(),
        max_response_bytes,
        isolation: isolation.into(),
        snapshot: token.map(|token| codec::encode(&token).into()).unwrap_or_default(),
        count: page.count,
        has_later_ttls,
    };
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
    use super::*;

    fn sized(mebibytes: &[usize]) -> Vec<Entry> {
        let entry =
            |size: &usize| Entry { key: vec![1], value: vec![7; size << 20], version: 1, ttl_ms: None };
        mebibytes.iter().map(entry).collect()
    }

    #[test]
    fn a_token_may_name_each_group_once() {
        // The variant, the id of the pin, and two groups, each with its generation and number of shards.
        let token = |second| [0, 7, 2, 1, 1, 4, second, 1, 4];
        assert_eq!([1, 2].map(|second| token_of(&token(second)).is_ok()), [false, true]);
    }

    #[test]
    fn the_pages_of_many_groups_end_before_the_limit_of_the_client() {
        assert_eq!(fitting(&sized(&[1; 6]), 0), 3);
        assert_eq!(fitting(&sized(&[1; 6]), 8 << 20), 6);
        assert_eq!(fitting(&sized(&[8, 1]), 0), 1);
        assert_eq!(fitting(&sized(&[1, 8]), 0), 1);
    }

    #[test]
    fn a_large_value_is_left_out_only_for_clients_that_set_a_limit() {
        let first = |max_response_bytes| {
            let mut page = Page::default();
            page.entries = sized(&[8]);
            let scanned =
                Scanned { page, isolation: v1::Isolation::EachPage, token: None, has_later_ttls: false };
            let response = response_of(scanned, max_response_bytes);
            assert_eq!(response.max_response_bytes, max_response_bytes);
            (response.pairs[0].value.len(), response.pairs[0].omitted)
        };
        assert_eq!([0, 4 << 20, 9 << 20].map(first), [(8 << 20, false), (0, true), (8 << 20, false)]);
    }
}
