//! Makes, reads and releases the [pin](kvstore::pins) of a scan. The node keeps nothing between calls, so a scan can continue
//! at any node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::{Decode, Encode};
use daemon::ports::access::restricted_caller;
use daemon::refusal::{status, status_of_timeout};
use futures_util::future::join_all;
use kvstore::entry::GroupCommand;
use kvstore::limits::{PIN_KEEP_MS, PIN_LAPSE_MS_MAX};
use kvstore::pins::{Pin, PinCommand, PinId};
use kvstore::query::{Answer, PageOptions, PinAnswer, Query, RangeQuery, Source};
use kvstore::range::KeyRange;
use kvstore::reader::{Failure, Groups as _, Page};
use kvstore::txn::Txn;
use rand::RngExt;
use shardmaster::ids::GroupRef;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tonic::{Code, Status};
use wire::v1;

use super::groups::CallGroups;
use super::mismatched;
use crate::clients::cluster_time;
use crate::groups::client::GroupClient;

/// Minimum time for which the first attempt may lock the range, in ms. If its time wasn't enough, the next attempt gets twice
/// that time, or twice the duration of the failed one.
const LAPSE_MS_MIN: u64 = 300;
/// The first attempt gets the time of this many reads of its groups. That covers its own commit, and those that it waits for.
const LAPSE_READS: u64 = 12;
/// Maximum size of a bound of the pinned range, in bytes. Each shard locks it, so longer ones are shortened.
const BOUND_BYTES_MAX: usize = 256;
/// Time after which a page renews its pin, in ms.
const RENEW_AFTER_MS: u64 = 10_000;
/// Number of pairs that a page takes from all groups together. More would rarely fit into a response.
const PAIRS_MAX: u64 = 4096;

/// A pin that all its groups have made.
#[derive(Clone, Debug, Encode, Decode)]
pub(super) struct PinnedScan {
    id: PinId,
    /// The groups in ascending order, each with the number of its shards in the pin.
    pub(super) groups: Vec<(GroupRef, u16)>,
}

/// A page of a pin.
pub(super) struct PinnedPage {
    pub(super) page: Page,
    /// Whether the pin must be renewed if the scan goes on.
    pub(super) is_due: bool,
}

impl PinnedScan {
    /// Pins a range, and reads its first page or its count.
    pub(super) async fn begin(
        groups: &CallGroups<'_>,
        range: &KeyRange,
        options: Option<PageOptions>,
    ) -> Result<(PinnedScan, Page), Status> {
        let context = &groups.unary.context;
        let pinned = range.widened(BOUND_BYTES_MAX);
        let mut lapse_ms = first_lapse_ms(groups, &pinned).await?;
        loop {
            let id = PinId(context.env.rng().random());
            let txn = Txn::pin(pinned.clone(), Pin { id, user: user_of(groups), lapse_ms });
            let began = Instant::now();
            let _has_no_conditions = groups.run_logged(&txn).await.map_err(as_read)?;

            // The groups say how many shards they have of the pin. Some lack if a lock has lapsed, or a shard has moved.
            let owners =
                pinned.shards(context.directory.shards()).filter_map(|shard| context.directory.owner(shard));
            let owners: BTreeSet<GroupRef> = owners.map(|owner| owner.group).collect();
            let mut scan = PinnedScan { id, groups: owners.into_iter().map(|group| (group, 0)).collect() };
            let query = scan.query(groups, range, options);
            let answers =
                groups.ask(scan.groups.iter().map(|(at, _)| (at.group, query.clone())).collect()).await;
            let mut parts = Vec::new();
            let mut refusal = None;
            for ((_, count), answer) in scan.groups.iter_mut().zip(answers) {
                match answer {
                    Ok(Answer::Pin(PinAnswer::Found { answer, shards, .. })) => {
                        *count = shards;
                        parts.push(answer);
                    }
                    Ok(Answer::Pin(PinAnswer::Full)) => refusal = Some(status_full()),
                    Ok(_) => {}
                    Err(status) => refusal = Some(status),
                }
            }
            let shards: usize = scan.groups.iter().map(|(_, count)| usize::from(*count)).sum();
            if shards == pinned.shards(context.directory.shards()).len() {
                scan.groups.retain(|(_, count)| *count > 0);
                return Ok((scan, Page::merge(range, options, parts)));
            }
            scan.release(groups.unary.forwarder.groups());
            refusal.map_or(Ok(()), Err)?;
            groups.pause(Failure::Contended).await?;
            lapse_ms = lapse_ms.max(elapsed_ms(began)).saturating_mul(2).min(PIN_LAPSE_MS_MAX);
        }
    }

    /// Reads a later page.
    pub(super) async fn read(
        &self,
        groups: &CallGroups<'_>,
        range: &KeyRange,
        options: Option<PageOptions>,
    ) -> Result<PinnedPage, Status> {
        let query = self.query(groups, range, options);
        let answers = groups.ask(self.groups.iter().map(|(at, _)| (at.group, query.clone())).collect()).await;
        let mut parts = Vec::new();
        let mut is_due = false;
        for ((at, count), answer) in self.groups.iter().zip(answers) {
            let is_whole = |answer: &Answer| matches!(answer, Answer::Pin(PinAnswer::Found { shards, .. }) if shards == count);
            let is_removed = groups
                .unary
                .context
                .directory
                .table()
                .groups
                .get(&at.group)
                .is_none_or(|it| it.generation != at.generation);
            let answer = match answer {
                Ok(answer) if is_whole(&answer) => answer,
                Err(status) if !is_removed => return Err(status),
                // The leader may have restarted, while other replicas still have the pin.
                Ok(_) | Err(_) => {
                    // The time of a replica that lags says too little.
                    is_due = true;
                    let lacks = |answer: &Answer| matches!(answer, Answer::Pin(_)) && !is_whole(answer);
                    let found =
                        groups.unary.forwarder.groups().read_any_replica(*at, query.clone(), lacks).await;
                    let found =
                        found.map_err(|error| refused(Code::Unavailable, "NO_LEADER", &error.to_string()))?;
                    found.ok_or_else(|| status_gone(&format!("no replica of group {} has it", at.group.0)))?
                }
            };
            match answer {
                Answer::Pin(PinAnswer::Found { answer, kept_ms, .. }) => {
                    is_due |= kept_ms + RENEW_AFTER_MS < PIN_KEEP_MS;
                    parts.push(answer);
                }
                Answer::Awaiting { .. } => {
                    return Err(refused(Code::Unavailable, "BUSY", "a backup pauses the group"));
                }
                Answer::Invalid => {
                    return Err(refused(
                        Code::InvalidArgument,
                        "INVALID",
                        "the range isn't part of the snapshot",
                    ));
                }
                _ => return Err(mismatched()),
            }
        }
        Ok(PinnedPage { page: Page::merge(range, options, parts), is_due })
    }

    fn query(&self, groups: &CallGroups<'_>, range: &KeyRange, options: Option<PageOptions>) -> Query {
        let share = PAIRS_MAX / self.groups.len().max(1) as u64;
        let page = options.map(|options| PageOptions { limit: options.limit.min(share), ..options });
        let source = Source::Pin { id: self.id, user: user_of(groups) };
        Query::Range(Box::new(RangeQuery { source, range: range.clone(), page }))
    }

    /// Keeps the pin for another minute, in the background. If that fails, the next page tries again.
    pub(super) fn renew(&self, client: &Arc<GroupClient>) {
        self.send(client, PinCommand::Keep(self.id), None);
    }

    /// Drops the pin in the background. A group that doesn't get the command drops it by itself later.
    pub(super) fn release(&self, client: &Arc<GroupClient>) {
        self.send(client, PinCommand::Release(self.id), None);
    }

    /// Like [`PinnedScan::release`]. It keeps `place` until the groups have answered, which bounds the commands of invented
    /// tokens.
    pub(super) fn release_in(&self, client: &Arc<GroupClient>, place: OwnedSemaphorePermit) {
        self.send(client, PinCommand::Release(self.id), Some(place));
    }

    fn send(&self, client: &Arc<GroupClient>, command: PinCommand, place: Option<OwnedSemaphorePermit>) {
        let (own, groups) = (client.clone(), self.groups.clone());
        client.context.env.spawn(async move {
            join_all(groups.iter().map(|(at, _)| own.command(*at, GroupCommand::Pin(command)))).await;
            drop(place);
        });
    }
}

/// Measures how far away the groups of a range are. It fails if one is down, so that no lock stops writes in vain.
async fn first_lapse_ms(groups: &CallGroups<'_>, range: &KeyRange) -> Result<u64, Status> {
    let owners = groups.owners();
    let shards = range.shards(groups.unary.context.directory.shards());
    let asked: BTreeMap<_, _> =
        shards.filter_map(|shard| Some(((*owners.get(usize::from(shard.0))?)?, shard))).collect();
    // One group needs no lock.
    if asked.len() < 2 {
        return Ok(LAPSE_MS_MIN);
    }
    // No tenant pays for these reads. They would take the units that the pin needs.
    let probes = asked.into_iter().map(|(group, shard)| (group, cluster_time::probe(shard)));
    let began = Instant::now();
    for answer in groups.ask(probes.collect()).await {
        answer?;
    }
    Ok(elapsed_ms(began).saturating_mul(LAPSE_READS).clamp(LAPSE_MS_MIN, PIN_LAPSE_MS_MAX))
}

fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Identifies a user with limited rights, whose pins have a limit of their own.
fn user_of(groups: &CallGroups<'_>) -> Option<u64> {
    restricted_caller(&groups.head.extensions)
        .map(|caller| xxhash_rust::xxh3::xxh3_64(caller.user.name.as_bytes()))
}

/// A scan has no effect, whatever has become of its transaction.
fn as_read(status: Status) -> Status {
    let is_unsure = matches!(status.code(), Code::Unknown | Code::DeadlineExceeded);
    if is_unsure { status_of_timeout(v1::Outcome::NotExecuted) } else { status }
}

fn refused(code: Code, name: &str, message: &str) -> Status {
    status(code, message, name, v1::Outcome::NotExecuted)
}

fn status_full() -> Status {
    let message =
        "too many long scans are open: a group keeps 1,024, and 256 for one user; finish some, or scan paged";
    refused(Code::ResourceExhausted, "BUSY", message)
}

/// The status of a scan that can't continue at its moment.
pub(super) fn status_gone(reason: &str) -> Status {
    let message = format!("the snapshot of the scan is gone: {reason}; scan again, or scan paged");
    refused(Code::FailedPrecondition, "SNAPSHOT_GONE", &message)
}
