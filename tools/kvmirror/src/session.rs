//! Executes steps under one ballot. A session ends at its first error, because a command without a reply may still take
//! effect. The ballot of the next session rules that out.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::{ClusterSnapshotId, ShardId};
use futures_util::future::{join_all, try_join_all};
use kvstore::cluster_snapshot::MirrorSnapshot;
use kvstore::limits::CLUSTER_SNAPSHOT_KEEP_MS;
use kvstore::mirror::{Action, MirrorAnswer, MirrorQuery, Part, RecordKey, Role, ShardReport, Side};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::cluster_snapshot::ClusterSnapshot;
use crate::comparison::{Comparison, Difference};
use crate::error::{Error, Refusal};
use crate::event::{Environment, Event};
use crate::lost::{self, LostKeys};
use crate::plan::{Goal, Step, View};
use crate::protection;
use crate::round::{Secondary, Totals, Transfer, next_differences};

/// Interval between two heartbeats.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);
/// Interval between requests to keep the snapshots of a long round.
const KEEP_INTERVAL: Duration = Duration::from_millis(CLUSTER_SNAPSHOT_KEEP_MS / 6);
/// Interval between two comparisons of the clusters' protection, which a reload of their nodes can change.
const PROTECTION_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of steps towards a goal. A switchover takes five.
const STEPS_MAX: usize = 50;
/// Maximum number of rounds before a switchover, of which one must be quick.
const WARM_UPS_MAX: usize = 10;
/// Maximum number of differences that a verification lists.
const EXAMPLES_MAX: usize = 20;

/// The work of a process under one ballot.
pub(crate) struct Session {
    pub(crate) env: Arc<dyn Environment>,
    /// The clusters whose shards are claimed, indexed by [`Side`].
    pub(crate) clusters: [Option<Arc<Cluster>>; 2],
    pub(crate) ballot: u64,
    pub(crate) view: Mutex<View>,
    /// The highest log time of both clusters.
    pub(crate) log_time: AtomicU64,
    /// The base and the newest snapshot of each cluster.
    pub(crate) snapshots: Mutex<[[Option<ClusterSnapshotId>; 2]; 2]>,
    /// A base from which a wrong round was computed.
    pub(crate) bad_base: Option<ClusterSnapshotId>,
    /// The primary whose data the other cluster was last found to protect, and when.
    pub(crate) protected: Mutex<Option<(Side, Instant)>>,
}

/// The result of comparing all records of the two clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Number of keys in the primary.
    pub keys: u64,
    /// Number of records that differ.
    pub differences: u64,
    /// The first of them.
    pub examples: Vec<(ShardId, RecordKey, Difference)>,
}

impl Session {
    /// Claims all shards, and then does the work while it sends heartbeats.
    pub(crate) async fn claim_for<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let claim = |side| {
            let actions =
                self.view.lock().of(side).iter().map(|report| (report.shard, Action::Claim(0))).collect();
            self.apply(side, actions)
        };
        try_join_all(self.sides().map(claim)).await?;
        tokio::select! {
            biased;
            result = work => result,
            Err(error) = try_join_all(self.sides().map(|side| self.send_heartbeats(side))) => Err(error),
            never = self.keep_snapshots() => match never {},
        }
    }

    /// Claims the first shard with a ballot that belongs to no process, so that the next one needn't wait.
    pub(crate) async fn release(&self, ballot: u64) {
        join_all(self.sides().map(|side| self.send(side, ballot, vec![(ShardId(0), Action::Claim(0))])))
            .await;
    }

    /// Takes steps until the goal is reached, and returns the primary.
    pub(crate) async fn reach(&self, goal: Goal) -> Result<Side, Error> {
        for _ in 0..STEPS_MAX {
            if let Some(primary) = self.step(goal).await? {
                return Ok(primary);
            }
        }
        Err(Error::Outdated)
    }

    /// Checks that the other cluster may get the data of `primary`.
    pub(crate) async fn check_protection(&self, primary: Side) -> Result<(), Error> {
        let is_known = self
            .protected
            .lock()
            .is_some_and(|(side, at)| side == primary && at.elapsed() < PROTECTION_INTERVAL);
        if is_known || self.env.allows_less_protection() {
            return Ok(());
        }
        let access = |side| Ok::<_, Error>((&self.cluster(side)?.client, self.env.options(side)));
        protection::check(primary, [access(Side::Source)?, access(Side::Target)?]).await?;
        *self.protected.lock() = Some((primary, Instant::now()));
        Ok(())
    }

    /// Stages and installs a round. Returns its snapshot.
    pub(crate) async fn round(&self) -> Result<ClusterSnapshot<'_, Cluster>, Error> {
        let from = self.reach(Goal::Settle).await?;
        self.check_protection(from).await?;
        let began = Instant::now();
        let (snapshot, totals) = self.stage(from).await?;
        self.reach(Goal::Settle).await?;
        self.snapshots.lock()[from as usize][0] = None;
        let synced_ms = self.view.lock().synced_ms(from.other());
        self.env.notify(Event::Synced(synced_ms.unwrap_or(0)));
        self.env.notify(Event::Round { from, totals, took: began.elapsed() });
        Ok(snapshot)
    }

    /// Makes `to` the primary. Returns the length of the pause, or `None` if this session didn't begin the switchover.
    pub(crate) async fn switch_over(&self, to: Side, pause_max: Duration) -> Result<Option<Duration>, Error> {
        if self.reach(Goal::Settle).await? == to {
            return Ok(None);
        }
        self.warm_up(pause_max / 2).await?;
        let goal = Goal::Switchover(to, pause_max.as_millis() as u64);
        let paused = Instant::now();
        while self.view.lock().primary() == Some(to.other()) {
            // Near the end of the pause, some shards might be demoted while others already serve again.
            if paused.elapsed() > pause_max * 3 / 4 {
                let took = paused.elapsed();
                self.reach(Goal::Settle).await?;
                return Err(Error::TooSlow(took));
            }
            self.step(goal).await?;
        }
        self.reach(goal).await?;
        Ok(Some(paused.elapsed()))
    }

    /// Saves the lost writes of a deposed cluster, and brings it up to date. Returns the secondary.
    pub(crate) async fn rejoin(&self, list: &mut impl LostKeys) -> Result<Side, Error> {
        match self.reach(Goal::Rejoin).await {
            Err(Error::Refused(Refusal::Deposed(old))) => {
                let (deposed, primary) =
                    tokio::try_join!(self.take_snapshot(old, None), self.take_snapshot(old.other(), None))?;
                self.env.notify(Event::Reading(deposed.manifest.keys() + primary.manifest.keys()));
                lost::save(&deposed, &primary, list, |keys| self.env.notify(Event::Read(keys as u64)))
                    .await?;
                self.view.lock().is_saved = true;
            }
            result => drop(result?),
        }
        let primary = self.reach(Goal::Rejoin).await?;
        self.view.lock().is_saved = false;
        self.round().await?;
        Ok(primary.other())
    }

    /// Installs a round, and compares all its records with the secondary, without trusting the hashes of shards.
    pub(crate) async fn verify(&self) -> Result<Verified, Error> {
        let secondary = Receiver(self, self.reach(Goal::Settle).await?.other());
        let snapshot = self.round().await?;
        let mut verified = Verified { keys: snapshot.manifest.keys(), ..Verified::default() };
        self.env.notify(Event::Reading(verified.keys));
        for shard in (0..snapshot.manifest.shards()).map(ShardId) {
            let mut comparison = Comparison::new(shard);
            while let Some(differences) = next_differences(&snapshot, &secondary, &mut comparison).await? {
                verified.differences += differences.len() as u64;
                verified
                    .examples
                    .extend(differences.into_iter().map(|(key, difference)| (shard, key, difference)));
                verified.examples.truncate(EXAMPLES_MAX);
            }
        }
        // The result only counts if no other process has installed a round meanwhile.
        self.claim_for(async { Ok(verified) }).await
    }

    async fn warm_up(&self, quick: Duration) -> Result<(), Error> {
        let mut quickest = Duration::MAX;
        for _ in 0..WARM_UPS_MAX {
            let began = Instant::now();
            self.round().await?;
            quickest = quickest.min(began.elapsed());
            if quickest < quick {
                return Ok(());
            }
        }
        Err(Error::TooSlow(quickest))
    }

    /// Takes one step. Returns the primary if the goal is reached.
    async fn step(&self, goal: Goal) -> Result<Option<Side>, Error> {
        let step = self.view.lock().next_step(goal, self.env.now_ms() / 1000)?;
        match step {
            Step::Send(side, actions) => {
                if let Some((_, action @ (Action::Change(..) | Action::Depose(_)))) = actions.first() {
                    self.env.notify(Event::Changing(side, action));
                }
                self.apply(side, actions).await?;
            }
            Step::Round(from) => {
                self.stage(from).await?;
            }
            Step::SaveLost(side) => return Err(Refusal::Deposed(side).into()),
            Step::Done(primary) => return Ok(Some(primary)),
        }
        Ok(None)
    }

    async fn stage(&self, from: Side) -> Result<(ClusterSnapshot<'_, Cluster>, Totals), Error> {
        let base = self.view.lock().base(from).filter(|base| Some(*base) != self.bad_base);
        let copies = self.view.lock().of(from.other()).to_vec();
        let taken_ms = self.env.now_ms();
        let snapshot = self.take_snapshot(from, base).await?;
        self.env.notify(Event::Reading(snapshot.manifest.keys()));
        let secondary = &Receiver(self, from.other());
        let totals =
            Transfer { snapshot: &snapshot, taken_ms, base, secondary, copies: &copies }.stage().await?;
        Ok((snapshot, totals))
    }

    async fn take_snapshot(
        &self,
        side: Side,
        base: Option<ClusterSnapshotId>,
    ) -> Result<ClusterSnapshot<'_, Cluster>, Error> {
        let snapshot =
            self.cluster(side)?.take_snapshot(MirrorSnapshot { ballot: self.ballot, base }).await?;
        self.check_ballots(&snapshot.reports)?;
        self.snapshots.lock()[side as usize] = [base, Some(snapshot.id)];
        self.log_time.fetch_max(snapshot.manifest.log_time().0, Ordering::Relaxed);
        self.view.lock().update(side, snapshot.reports.iter().copied());
        Ok(snapshot)
    }

    async fn apply(&self, side: Side, actions: Vec<(ShardId, Action)>) -> Result<(), Error> {
        let reports = self.send(side, self.ballot, actions).await?;
        self.view.lock().update(side, reports);
        Ok(())
    }

    async fn send(
        &self,
        side: Side,
        ballot: u64,
        actions: Vec<(ShardId, Action)>,
    ) -> Result<Vec<ShardReport>, Error> {
        let peer = self.view.lock().peer_of(side);
        let reports = self.cluster(side)?.send((peer, ballot), &self.log_time, actions).await?;
        self.check_ballots(&reports)?;
        Ok(reports)
    }

    fn check_ballots(&self, reports: &[ShardReport]) -> Result<(), Error> {
        let is_displaced = reports.iter().any(|report| report.state.ballot > self.ballot);
        if is_displaced { Err(Error::Displaced) } else { Ok(()) }
    }

    /// Returns when another process has claimed the cluster.
    async fn send_heartbeats(&self, side: Side) -> Result<(), Error> {
        for heartbeat in 1.. {
            sleep(HEARTBEAT_INTERVAL).await;
            if let Err(Error::Displaced) =
                self.send(side, self.ballot, vec![(ShardId(0), Action::Claim(heartbeat))]).await
            {
                break;
            }
        }
        Err(Error::Displaced)
    }

    async fn keep_snapshots(&self) -> Infallible {
        loop {
            sleep(KEEP_INTERVAL).await;
            let snapshots = *self.snapshots.lock();
            let mut calls = Vec::new();
            for (side, cluster) in Side::BOTH.into_iter().zip(&self.clusters) {
                // The snapshots of a former primary would only hold memory.
                let is_secondary =
                    self.view.lock().of(side).iter().all(|report| report.state.role == Role::Secondary);
                if let Some(cluster) = cluster.as_ref().filter(|_| !is_secondary) {
                    calls.extend(snapshots[side as usize].into_iter().flatten().map(|id| cluster.keep(id)));
                }
            }
            join_all(calls).await;
        }
    }

    fn cluster(&self, side: Side) -> Result<&Cluster, Error> {
        self.clusters[side as usize].as_deref().ok_or(Error::Outdated)
    }

    fn sides(&self) -> std::vec::IntoIter<Side> {
        Side::BOTH.into_iter().filter(|side| self.cluster(*side).is_ok()).collect::<Vec<_>>().into_iter()
    }
}

/// The side of a session that receives a round.
struct Receiver<'a>(&'a Session, Side);

impl Secondary for Receiver<'_> {
    async fn query(&self, shard: ShardId, query: MirrorQuery) -> Result<MirrorAnswer, Error> {
        self.0.cluster(self.1)?.query(shard, &query).await
    }

    async fn stage(&self, parts: Vec<(ShardId, Part)>) -> Result<(), Error> {
        let Receiver(session, side) = *self;
        let sent: Vec<_> = parts.iter().map(|(shard, part)| (*shard, part.index, part.end)).collect();
        let actions = parts.into_iter().map(|(shard, part)| (shard, Action::Stage(Box::new(part)))).collect();
        session.apply(side, actions).await?;
        let view = session.view.lock();
        for (shard, index, end) in sent {
            let staged = view.of(side)[usize::from(shard.0)].staged;
            let staged = staged.filter(|staged| (staged.ballot, staged.parts) == (session.ballot, index + 1));
            if staged.ok_or(Error::Outdated)?.round != end {
                return Err(Error::Mismatch(shard));
            }
        }
        Ok(())
    }

    fn on_read(&self, records: usize) {
        self.0.env.notify(Event::Read(records as u64));
    }
}
