//! Stages a round: finds what the secondary lacks of a snapshot, and sends it in parts.
//!
//! If the secondary's shard equals an earlier snapshot, the *base*, the primary computes the difference in time
//! proportional to its size. Otherwise the hashes of all records in the shard are compared.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use kvstore::cluster_snapshot::ClusterSnapshotId;
use kvstore::command::ShardId;
use kvstore::handoff::Item;
use kvstore::mirror::{MirrorAnswer, MirrorQuery, Part, RecordKey, Round, ShardReport, pending_write};
use paxos::mutants::{self, Mutant};
use shardmaster::ids::GroupRef;

use crate::cluster_snapshot::{ClusterSnapshot, SnapshotSource};
use crate::comparison::{Comparison, Difference, Holder};
use crate::error::Error;

/// Maximum size of the parts that are sent together, in bytes. One item may be larger.
const PARTS_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the keys in one query, in bytes.
const KEYS_BYTES_MAX: usize = 48 << 10;

/// The cluster that receives a round.
#[expect(async_fn_in_trait, reason = "callers know the implementation")]
pub trait Secondary {
    /// Reads the installed state of a shard.
    async fn query(&self, shard: ShardId, query: MirrorQuery) -> Result<MirrorAnswer, Error>;

    /// Stages the next part of each of these shards.
    async fn stage(&self, parts: Vec<(ShardId, Part)>) -> Result<(), Error>;

    /// Receives the number of further records that were read from the primary.
    fn on_read(&self, _records: usize) {}
}

/// The work of a round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Number of keys in the snapshot.
    pub keys: u64,
    /// Number of records and changes that were sent.
    pub records: u64,
    /// Their size, in bytes.
    pub bytes: u64,
    /// Number of shards that were compared.
    pub comparisons: u64,
}

/// A round that is ready to be staged.
pub struct Transfer<'a, C, S> {
    /// The snapshot of the primary.
    pub snapshot: &'a ClusterSnapshot<'a, C>,
    /// Wall-clock time just before the snapshot, in ms since 1970.
    pub taken_ms: u64,
    /// An earlier snapshot. It is only used for shards whose hashes equal the secondary's.
    pub base: Option<ClusterSnapshotId>,
    /// The secondary.
    pub secondary: &'a S,
    /// Its shards, in ascending order.
    pub copies: &'a [ShardReport],
}

/// The unsent items from one group of the primary.
#[derive(Default)]
struct Outbox {
    /// The next part of each shard.
    parts: BTreeMap<ShardId, Part>,
    bytes: usize,
    totals: Totals,
}

impl<C: SnapshotSource, S: Secondary> Transfer<'_, C, S> {
    /// Stages the round in all shards. The groups of the primary are read at the same time.
    ///
    /// # Errors
    /// Those of the two clusters. The next round then needs a new ballot.
    pub async fn stage(&self) -> Result<Totals, Error> {
        let mut outboxes: BTreeMap<GroupRef, Outbox> = BTreeMap::new();
        for copy in self.copies {
            let part = Part { round: copy.state.rounds + 1, index: 0, items: Vec::new(), end: None };
            outboxes.entry(self.snapshot.group_of(copy.shard)).or_default().parts.insert(copy.shard, part);
        }
        for outbox in outboxes.values_mut() {
            // Frees the memory of an abandoned round before this one needs it.
            self.flush(outbox, |shard, _| self.both(shard).1.staged.is_some()).await?;
        }
        let mut sum = Totals { keys: self.snapshot.manifest.keys(), ..Totals::default() };
        for totals in
            try_join_all(outboxes.into_iter().map(|(group, outbox)| self.stage_group(group, outbox))).await?
        {
            sum.records += totals.records;
            sum.bytes += totals.bytes;
            sum.comparisons += totals.comparisons;
        }
        Ok(sum)
    }

    async fn stage_group(&self, group: GroupRef, mut outbox: Outbox) -> Result<Totals, Error> {
        let shards: Vec<ShardId> = outbox.parts.keys().copied().collect();
        self.send_records(group, &shards, &mut outbox).await?;
        self.send_changes(group, &shards, &mut outbox).await?;
        for (number, (shard, decision)) in (1..).zip(&self.snapshot.pending) {
            if self.snapshot.group_of(*shard) == group && !mutants::is_on(Mutant::PendingWritesNotMirrored) {
                self.send(vec![(*shard, pending_write(*shard, number, decision.clone()))], &mut outbox)
                    .await?;
            }
        }
        for (shard, part) in &mut outbox.parts {
            let (primary, copy) = self.both(*shard);
            part.end = Some(Round {
                cluster_snapshot: self.snapshot.id,
                taken_ms: self.taken_ms,
                era: copy.state.era,
                primary_version: primary.state.version,
                contents: primary.contents,
            });
        }
        self.flush(&mut outbox, |_, _| true).await?;
        Ok(outbox.totals)
    }

    async fn send_records(
        &self,
        group: GroupRef,
        shards: &[ShardId],
        outbox: &mut Outbox,
    ) -> Result<(), Error> {
        let mut differing: Vec<_> = shards.iter().map(|shard| self.both(*shard)).collect();
        differing.retain(|(primary, copy)| primary.contents.hash != copy.contents.hash);
        let base = match self.base {
            Some(base) if !differing.is_empty() => self.snapshot.reports_in(group, base).await?,
            Some(_) | None => Vec::new(),
        };
        let base: BTreeMap<ShardId, u128> =
            base.iter().map(|report| (report.shard, report.contents.hash)).collect();
        let mut based = Vec::new();
        let mut empty = Vec::new();
        for (_, copy) in differing {
            if base.get(&copy.shard) == Some(&copy.contents.hash) {
                based.push(copy.shard);
            } else if copy.keys + copy.sessions == 0 {
                empty.push(copy.shard);
            } else {
                self.send_differences(group, copy.shard, outbox).await?;
            }
        }
        let sent = outbox.totals.records;
        match self.send_delta(group, self.base, based.clone(), outbox).await {
            // A delta needs both snapshots in one replica. New members lack the base, and old ones may lag.
            Err(Error::SnapshotGone) if outbox.totals.records == sent => {
                for shard in based {
                    self.send_differences(group, shard, outbox).await?;
                }
            }
            result => result?,
        }
        self.send_delta(group, None, empty, outbox).await
    }

    async fn send_delta(
        &self,
        group: GroupRef,
        base: Option<ClusterSnapshotId>,
        shards: Vec<ShardId>,
        outbox: &mut Outbox,
    ) -> Result<(), Error> {
        let mut after = None;
        let mut is_done = shards.is_empty();
        while !is_done {
            let (page, is_last) =
                self.read(group, MirrorQuery::Delta { base, shards: shards.clone(), after }).await?;
            after = page.last().and_then(|(shard, item)| Some((*shard, RecordKey::of(item)?)));
            is_done = is_last;
            self.secondary.on_read(page.len());
            self.send(page, outbox).await?;
        }
        Ok(())
    }

    async fn send_differences(
        &self,
        group: GroupRef,
        shard: ShardId,
        outbox: &mut Outbox,
    ) -> Result<(), Error> {
        outbox.totals.comparisons += 1;
        let mut comparison = Comparison::new(shard);
        while let Some(differences) = next_differences(self.snapshot, self.secondary, &mut comparison).await?
        {
            let mut rest = &differences[..];
            while !rest.is_empty() {
                let (page, _) =
                    self.read(group, MirrorQuery::Records { shard, keys: first_keys(rest) }).await?;
                rest = rest.get(page.len()..).filter(|_| !page.is_empty()).ok_or(Error::Unexpected)?;
                self.send(page, outbox).await?;
            }
        }
        Ok(())
    }

    /// Sends the new changes of watched shards, so that watches can continue in the secondary (P11).
    async fn send_changes(
        &self,
        group: GroupRef,
        shards: &[ShardId],
        outbox: &mut Outbox,
    ) -> Result<(), Error> {
        let missing = |shard: &ShardId| {
            let (primary, copy) = self.both(*shard);
            let (floor, _) = primary.contents.changelog?;
            let after = copy.contents.changelog.map_or(floor, |_| copy.contents.revision);
            (after < primary.contents.revision).then_some((*shard, after))
        };
        let mut rest: Vec<(ShardId, u64)> = shards.iter().filter_map(missing).collect();
        while !rest.is_empty() {
            let (page, is_last) = self.read(group, MirrorQuery::Changes(rest.clone())).await?;
            match page.last() {
                Some((last, Item::Change(change))) if !is_last => {
                    rest.retain(|(shard, _)| shard > last);
                    rest.insert(0, (*last, change.version));
                }
                _ => rest.clear(),
            }
            self.send(page, outbox).await?;
        }
        Ok(())
    }

    async fn read(&self, group: GroupRef, query: MirrorQuery) -> Result<(Vec<(ShardId, Item)>, bool), Error> {
        match self.snapshot.query(group, query).await? {
            MirrorAnswer::Records(page, is_last) => Ok((page, is_last)),
            _ => Err(Error::Unexpected),
        }
    }

    async fn send(&self, items: Vec<(ShardId, Item)>, outbox: &mut Outbox) -> Result<(), Error> {
        for (shard, item) in items {
            let bytes = item.bytes();
            if outbox.bytes + bytes > PARTS_BYTES_MAX {
                self.flush(outbox, |_, part| !part.items.is_empty()).await?;
            }
            outbox.bytes += bytes;
            outbox.totals.bytes += bytes as u64;
            outbox.totals.records += 1;
            outbox.parts.get_mut(&shard).ok_or(Error::Unexpected)?.items.push(item);
        }
        Ok(())
    }

    async fn flush(&self, outbox: &mut Outbox, is_due: impl Fn(ShardId, &Part) -> bool) -> Result<(), Error> {
        let mut due = Vec::new();
        for (shard, part) in outbox.parts.iter_mut().filter(|(shard, part)| is_due(**shard, part)) {
            due.push((*shard, Part { items: std::mem::take(&mut part.items), ..*part }));
            part.index += 1;
        }
        outbox.bytes = 0;
        self.secondary.stage(due).await
    }

    /// A shard in the snapshot and in the secondary.
    fn both(&self, shard: ShardId) -> (&ShardReport, &ShardReport) {
        (&self.snapshot.reports[usize::from(shard.0)], &self.copies[usize::from(shard.0)])
    }
}

/// Reads the next page of a comparison. Returns `None` when the comparison is complete.
pub(crate) async fn next_differences(
    snapshot: &ClusterSnapshot<'_, impl SnapshotSource>,
    secondary: &impl Secondary,
    comparison: &mut Comparison,
) -> Result<Option<Vec<(RecordKey, Difference)>>, Error> {
    let Some((holder, query)) = comparison.request() else { return Ok(None) };
    let answer = match holder {
        Holder::Primary => snapshot.query(snapshot.group_of(comparison.shard), query).await?,
        Holder::Secondary => secondary.query(comparison.shard, query).await?,
    };
    let MirrorAnswer::Hashes(page, is_last) = answer else { return Err(Error::Unexpected) };
    if holder == Holder::Primary {
        secondary.on_read(page.len());
    }
    Ok(Some(comparison.add(holder, page, is_last)))
}

/// The first keys, as many as fit into a query.
fn first_keys(differences: &[(RecordKey, Difference)]) -> Vec<RecordKey> {
    let mut bytes = 0;
    let fits = |key: &&RecordKey| {
        bytes += if let RecordKey::Pair(key) = key { key.len() + 4 } else { 20 };
        bytes <= KEYS_BYTES_MAX
    };
    differences.iter().map(|(key, _)| key).take_while(fits).cloned().collect()
}
