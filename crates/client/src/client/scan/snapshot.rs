//! The pages of a scan that needs a snapshot. A node makes and reads the snapshot, through `Kv.Scan`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Request;
use types::limits::KEY_BYTES_MAX;
use types::query::{Entry, PageOptions};
use types::range::{KeyRange, Order};
use types::reader::Page;
use wire::relay::CLUSTER_KEY;
use wire::v1;
use wire::v1::kv_client::KvClient;

use crate::access::Authorized;
use crate::call::Shared;
use crate::error::{Cause, Error};
use crate::options::Consistency;

/// Interval between two renewals. A node keeps a snapshot for a minute after each.
const RENEW_EVERY: Duration = Duration::from_secs(15);
/// Timeout of the call that releases a snapshot. If the call fails, the snapshot expires after a minute.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// A snapshot that the cluster keeps for a scan. It is renewed for as long as this value exists.
pub(super) struct ScanSnapshot {
    pub(super) token: Bytes,
    _renewing: JoinSet<()>,
}

impl ScanSnapshot {
    /// `range` may be any part of the scan's range.
    pub(super) fn new(shared: Arc<Shared>, token: Bytes, range: &KeyRange) -> ScanSnapshot {
        // A count of no keys renews the snapshot like a page.
        let empty = range.clone().before(&range.start);
        let request =
            v1::ScanRequest { snapshot: token.clone(), ..request_of(&empty, None, Consistency::Lease) };
        let mut renewing = JoinSet::new();
        renewing.spawn(async move {
            loop {
                sleep(RENEW_EVERY).await;
                // The next page reports the error.
                let _renewed = send(&shared, &request).await;
            }
        });
        ScanSnapshot { token, _renewing: renewing }
    }
}

/// The answer of a node.
pub(super) struct Answered {
    pub(super) page: Page,
    /// The token of the snapshot, if more pages follow.
    pub(super) token: Bytes,
    pub(super) has_later_ttls: bool,
}

/// Reads a page or a count. Without a token, it begins a snapshot.
pub(super) async fn read(
    shared: &Shared,
    token: Option<&Bytes>,
    range: &KeyRange,
    options: Option<PageOptions>,
    consistency: Consistency,
) -> Result<Answered, Error> {
    let request = v1::ScanRequest {
        snapshot: token.cloned().unwrap_or_default(),
        ..request_of(range, options, consistency)
    };
    let response = send(shared, &request).await?;
    if response.isolation() != v1::Isolation::WholeScan {
        return Err(old_release());
    }
    let entry = |v1::Pair { key, value, version, ttl_ms, .. }| Entry {
        key: key.into(),
        value: value.into(),
        version,
        ttl_ms,
    };
    let mut page = Page::default();
    page.entries = response.pairs.into_iter().map(entry).collect();
    page.count = response.count;
    if let Some((last, options)) = page.entries.last().zip(options).filter(|_| !response.done) {
        page.rest = Some(range.split_at(&last.key, options.order).1);
    }
    Ok(Answered { page, token: response.snapshot, has_later_ttls: response.has_later_ttls })
}

/// Releases a snapshot, if a node answers soon.
pub(super) async fn release(shared: &Shared, snapshot: Bytes) {
    let request = &v1::ReleaseScanRequest { snapshot };
    let release = |node| async move { kv(node).release_scan(in_cluster(shared, request.clone())).await };
    let _best_effort = timeout(RELEASE_TIMEOUT, shared.scan_node.call(shared, 0, release)).await;
}

/// The error of a scan that a node of the previous release can't answer.
pub(super) fn old_release() -> Error {
    Cause::OldRelease.error(
        "a node runs a release that has no ranges, counts or scans of one moment: upgrade it, or scan a prefix paged",
    )
}

fn request_of(range: &KeyRange, options: Option<PageOptions>, consistency: Consistency) -> v1::ScanRequest {
    let consistency = if consistency == Consistency::Lease {
        v1::Consistency::Lease
    } else {
        v1::Consistency::Linearizable
    };
    v1::ScanRequest {
        prefix: Bytes::copy_from_slice(&range.prefix()[..range.prefix().len().min(KEY_BYTES_MAX)]),
        start: range.start.clone().into(),
        end: range.end.clone().map(Bytes::from),
        limit: options.and_then(|options| options.limit.try_into().ok()).unwrap_or(0),
        reverse: options.is_some_and(|options| options.order == Order::Descending),
        keys_only: options.is_some_and(|options| options.keys_only),
        with_ttls: options.is_some_and(|options| options.with_ttls),
        count: options.is_none(),
        consistency: consistency.into(),
        isolation: v1::Isolation::WholeScan.into(),
        needs_snapshot: true,
        ..v1::ScanRequest::default()
    }
}

async fn send(shared: &Shared, request: &v1::ScanRequest) -> Result<v1::ScanResponse, Error> {
    let scan = |node| async move { kv(node).scan(in_cluster(shared, request.clone())).await };
    let response = shared.scan_node.call(shared, 0, scan).await;
    shared.with(|engine| engine.cluster.pair.check_timeline())?;
    response
}

fn kv(node: Authorized) -> KvClient<Authorized> {
    KvClient::new(node).max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
}

/// Names the client's cluster or mirror, so that no other one answers.
fn in_cluster<T>(shared: &Shared, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let cluster = shared.with(|engine| engine.cluster.pair.id.or(engine.cluster.id));
    if let Some(Ok(cluster)) = cluster.map(|id| format!("{id:032x}").parse()) {
        request.metadata_mut().insert(CLUSTER_KEY, cluster);
    }
    request
}
