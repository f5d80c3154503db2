//! The commands of a mirror. Each waits for its turn among the processes, and begins a new session after a failure.
//!
//! Ballots alone make several processes safe. Priorities and heartbeats only keep them from interrupting each other.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use client::ClusterSnapshotId;
use kvstore::limits::Limits;
use kvstore::mirror::{Role, Side};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::cluster::{Cluster, Survey, unavailable};
use crate::error::{Error, Refusal};
use crate::event::{Environment, Event};
use crate::lost::LostKeys;
use crate::plan::{Goal, Step, View};
use crate::session::{HEARTBEAT_INTERVAL, Session, Verified};
use crate::settings::{self, SettingDifference, Settings};

/// Time without a heartbeat after which another process takes over.
const TAKEOVER: Duration = HEARTBEAT_INTERVAL.saturating_mul(5);
/// Maximum pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(400);
/// Timeout for a cluster that a command doesn't need.
const OPTIONAL_TIMEOUT: Duration = Duration::from_millis(1500);
/// Maximum number of failed attempts of a command that has begun.
const FAILURES_MAX: u32 = 3;

/// A process displaces one with a lower priority at once. A ballot consists of a counter (32 bits), the priority (4
/// bits) and a random number.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Priority {
    Run = 1,
    Verify = 2,
    Command = 3,
    Failover = 4,
}

/// A mirror process.
pub struct Mirror {
    env: Arc<dyn Environment>,
    rng: StdRng,
    connections: [Connection; 2],
    /// The last session.
    session: Option<Arc<Session>>,
    /// The last ballot and heartbeat of another process, and when they were first seen.
    other: Option<((u64, u64), Instant)>,
    bad_base: Option<ClusterSnapshotId>,
}

#[derive(Default)]
struct Connection {
    cluster: Option<Arc<Cluster>>,
    /// Whether the last survey succeeded. Otherwise the next one tries the endpoints and the credentials again.
    works: bool,
}

/// The result of a failover.
#[derive(Debug)]
pub struct Failover {
    /// Whether the cluster was the primary already.
    pub was_primary: bool,
    /// The wall-clock time after which writes may be lost, in ms since 1970, if it is known.
    pub synced_ms: Option<u64>,
    /// The reason why the other cluster can't be deposed. It may then go on accepting writes.
    pub obstacle: Option<Error>,
    /// Whether an earlier failover has left a cluster behind, which must rejoin before a switchover. Only a preview
    /// sets it.
    pub needs_rejoin: bool,
}

impl Mirror {
    /// Creates a process. It connects when it is first used.
    pub fn new(env: Arc<dyn Environment>, seed: u64) -> Mirror {
        let (connections, session, other, bad_base) = Default::default();
        Mirror { env, rng: StdRng::seed_from_u64(seed), connections, session, other, bad_base }
    }

    /// Whether this process has claimed shards.
    pub fn has_begun(&self) -> bool {
        self.session.is_some()
    }

    /// Pairs the clusters if necessary, and begins a round at each interval.
    ///
    /// # Errors
    /// A refusal, or any lasting error of the first attempt.
    pub async fn run(&mut self, interval: Duration) -> Result<Infallible, Error> {
        loop {
            let work = async |session: &Session| {
                session.reach(Goal::Start).await?;
                loop {
                    let next = Instant::now() + interval;
                    session.round().await?;
                    sleep_until(next).await;
                }
            };
            let Err(error): Result<Infallible, Error> = match self.begin(Goal::Start, Priority::Run).await {
                Ok(session) => session.claim_for(work(&session)).await,
                Err(error) => Err(error),
            };
            match error {
                Error::Refused(Refusal::Deposed(_)) => {}
                // The operator may be securing one cluster after the other.
                Error::Refused(Refusal::Unprotected(..)) if self.has_begun() => {}
                Error::Refused(_) => return Err(error),
                _ if !error.is_temporary() && !self.has_begun() && self.other.is_none() => return Err(error),
                _ => {}
            }
            self.pause_after(&error).await;
            // Each attempt at a snapshot makes all groups wait for the slowest one.
            if !error.is_temporary()
                || matches!(&error, Error::Call(_, cause) if cause.kind == client::ErrorKind::Busy)
            {
                sleep(TAKEOVER).await;
            }
        }
    }

    /// Makes `to` the primary, without loss. Returns the length of the pause, unless an earlier attempt began it.
    ///
    /// # Errors
    /// After any error, the command can be repeated. The same holds for the other commands.
    pub async fn switch_over(&mut self, to: Side, pause_max: Duration) -> Result<Option<Duration>, Error> {
        self.command(Goal::Switchover(to, 0), Priority::Command, async |session| {
            session.switch_over(to, pause_max).await
        })
        .await
    }

    /// Returns what a failover would do now.
    ///
    /// # Errors
    /// Those of the failover.
    pub async fn preview_failover(&mut self, to: Side) -> Result<Failover, Error> {
        let goal = Goal::Failover(to);
        let (view, mut errors) = self.survey_view(goal).await?;
        errors[to as usize].take().map_or(Ok(()), Err)?;
        let was_primary = view.next_step(goal, 0)? == Step::Done(to) && view.depose(to).is_none();
        let needs_rejoin = Side::BOTH.into_iter().any(|side| view.must_rejoin(side));
        Ok(Failover {
            was_primary,
            synced_ms: view.synced_ms(to),
            obstacle: obstacle(&view, errors),
            needs_rejoin,
        })
    }

    /// Makes `to` the primary with the data that it has, and deposes as much of the other cluster as answers.
    ///
    /// # Errors
    /// As for [`Mirror::switch_over`].
    pub async fn fail_over(&mut self, to: Side) -> Result<Failover, Error> {
        for _ in 0..FAILURES_MAX {
            if let Some(failover) = self.try_failover(to).await? {
                return Ok(failover);
            }
        }
        Err(Error::Outdated)
    }

    /// Returns `None` if the other cluster has answered late, with a newer timeline. That deposes `to`, so the next
    /// attempt begins a still newer one.
    async fn try_failover(&mut self, to: Side) -> Result<Option<Failover>, Error> {
        let goal = Goal::Failover(to);
        let work = async |session: &Session| {
            let before = session.view.lock().clone();
            session.reach(goal).await?;
            Ok((before.of(to).iter().all(|shard| !shard.state.role.is_passive()), before.synced_ms(to)))
        };
        let (was_primary, synced_ms) = self.command(goal, Priority::Failover, work).await?;
        let obstacle = match self.survey_view(goal).await {
            Ok((view, _)) if view.must_rejoin(to) => return self.depose(&view).await.map(|()| None),
            Ok((view, errors)) => self.depose(&view).await.err().or(obstacle(&view, errors)),
            Err(error) => Some(error),
        };
        Ok(Some(Failover { was_primary, synced_ms, obstacle, needs_rejoin: false }))
    }

    /// Saves the lost writes of a deposed cluster, and makes it the secondary. Returns that cluster.
    ///
    /// # Errors
    /// As for [`Mirror::switch_over`].
    pub async fn rejoin(&mut self, list: &mut impl LostKeys) -> Result<Side, Error> {
        self.command(Goal::Rejoin, Priority::Command, async |session| session.rejoin(list).await).await
    }

    /// Compares all records of the two clusters.
    ///
    /// # Errors
    /// As for [`Mirror::switch_over`].
    pub async fn verify(&mut self) -> Result<Verified, Error> {
        self.command(Goal::Settle, Priority::Verify, async |session| session.verify().await).await
    }

    /// Unpairs the primary, and returns it.
    ///
    /// # Errors
    /// As for [`Mirror::switch_over`].
    pub async fn remove(&mut self) -> Result<Side, Error> {
        self.command(Goal::Remove, Priority::Command, async |session| session.reach(Goal::Remove).await).await
    }

    /// Ends the pause of an interrupted switchover, or completes it if it is too late for that. Returns the primary.
    ///
    /// # Errors
    /// As for [`Mirror::switch_over`].
    pub async fn settle(&mut self) -> Result<Side, Error> {
        self.command(Goal::Settle, Priority::Command, async |session| session.reach(Goal::Settle).await).await
    }

    /// Lets another process take over at once. Without this, it waits for the heartbeats to stop.
    pub async fn release(&self) {
        if let Some(session) = &self.session {
            let _late = timeout(HEARTBEAT_INTERVAL, session.release(next_ballot(session.ballot))).await;
        }
    }

    /// Reads the shards of both clusters, and changes nothing.
    pub async fn survey(&mut self, goal: Goal) -> [Survey; 2] {
        let [source, target] = &mut self.connections;
        tokio::join!(
            source.survey(&*self.env, Side::Source, goal),
            target.survey(&*self.env, Side::Target, goal)
        )
        .into()
    }

    /// Compares the tenants and users of the clusters, after a command or a survey has connected to both.
    ///
    /// # Errors
    /// If a cluster doesn't answer.
    pub async fn compare_settings(&self) -> Result<Vec<SettingDifference>, Error> {
        let read = async |side: Side| {
            let cluster = self.connections[side as usize].cluster.as_ref();
            let client = &cluster.ok_or_else(|| unavailable(side, "no node answers"))?.client;
            Settings::read(client, &self.env.options(side)).await.map_err(|error| Error::Call(side, error))
        };
        Ok(settings::compare(&tokio::try_join!(read(Side::Source), read(Side::Target))?.into()))
    }

    async fn command<T>(
        &mut self,
        goal: Goal,
        priority: Priority,
        mut work: impl AsyncFnMut(&Session) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut failures = 0;
        loop {
            let result = match self.begin(goal, priority).await {
                Ok(session) => session.claim_for(work(&session)).await,
                Err(error) => Err(error),
            };
            match result {
                Err(error @ Error::Displaced) => self.pause_after(&error).await,
                Err(error) if error.is_temporary() && self.has_begun() && failures < FAILURES_MAX => {
                    failures += 1;
                    self.pause_after(&error).await;
                }
                result => {
                    self.release().await;
                    return result;
                }
            }
        }
    }

    /// Checks that the goal can be reached and that it is this process's turn. The session hasn't claimed anything yet.
    async fn begin(&mut self, goal: Goal, priority: Priority) -> Result<Arc<Session>, Error> {
        let (mut view, mut errors) = self.survey_view(goal).await?;
        let deposed = self.depose(&view).await;
        let mut clusters = self.connections.each_ref().map(|connection| connection.cluster.clone());
        for side in Side::BOTH {
            let is_needed = match goal {
                Goal::Failover(to) => to == side,
                Goal::Remove => {
                    view.primary().is_none_or(|primary| primary == side)
                        || view.all().all(|it| it.version == 0)
                }
                _ => true,
            };
            let error = errors[side as usize].take();
            if !is_needed && (error.is_some() || goal != Goal::Remove) {
                clusters[side as usize] = None;
                view.shards[side as usize].clear();
            } else if let Some(error) = error {
                return Err(error);
            }
        }
        match deposed {
            Err(Error::Call(side, error)) if clusters[side as usize].is_some() => {
                return Err(Error::Call(side, error));
            }
            _ if let Err(refusal @ Error::Refused(_)) = view.next_step(goal, 0) => return Err(refusal),
            _ if priority == Priority::Verify && !view.has_copy() => return Err(Refusal::NoCopy.into()),
            _ => {}
        }
        let sender = sender(&view, goal);
        let session = Arc::new(Session {
            env: self.env.clone(),
            clusters,
            ballot: self.take_turn(&view, priority)?,
            view: Mutex::new(view),
            log_time: AtomicU64::new(0),
            snapshots: Mutex::default(),
            bad_base: self.bad_base,
            protected: Mutex::default(),
        });
        if let Some(sender) = sender {
            session.check_protection(sender).await?;
        }
        self.session = Some(session.clone());
        Ok(session)
    }

    /// Returns a new ballot, unless another process should go on.
    fn take_turn(&mut self, view: &View, priority: Priority) -> Result<u64, Error> {
        let highest = view.all().map(|state| state.ballot).max().unwrap_or(0);
        let own = self.session.as_ref().map_or(0, |session| session.ballot);
        let is_held = view.all().any(|state| state.ballot == highest && state.role != Role::Unpaired);
        if is_held && highest > own && (highest >> 28) & 0xf >= priority as u64 {
            let seen = (highest, view.all().fold(0, |sum: u64, state| sum.wrapping_add(state.heartbeat)));
            self.other.take_if(|(last, _)| *last != seen);
            if self.other.get_or_insert((seen, Instant::now())).1.elapsed() < TAKEOVER {
                return Err(Error::Displaced);
            }
        }
        Ok(next_ballot(highest.max(own)) | (priority as u64) << 28 | self.rng.random_range(0..1 << 28))
    }

    /// Surveys the clusters, and checks that they belong together. Also returns the reasons why shards are missing.
    async fn survey_view(&mut self, goal: Goal) -> Result<(View, [Option<Error>; 2]), Error> {
        let [source, target] = self.survey(goal).await;
        let view =
            View { ids: [source.id, target.id], shards: [source.shards, target.shards], is_saved: false };
        if let Some(synced_ms) = Side::BOTH.into_iter().find_map(|side| view.synced_ms(side)) {
            self.env.notify(Event::Synced(synced_ms));
        }
        if goal == Goal::Start && matches!(view.check_pair(goal), Err(Refusal::Removed(_))) {
            // The old primary may have returned after the removal.
            self.depose(&view).await?;
        }
        view.check_pair(goal)?;
        if goal == Goal::Start && source.limits.zip(target.limits).is_some_and(|(a, b)| !agree(&a, b)) {
            return Err(Refusal::Limits.into());
        }
        Ok((view, [source.error, target.error]))
    }

    /// Stops the shards of an older timeline, even if other shards of their cluster don't answer.
    async fn depose(&self, view: &View) -> Result<(), Error> {
        for (side, connection) in Side::BOTH.into_iter().zip(&self.connections) {
            if let (Some(Step::Send(_, actions)), Some(cluster)) = (view.depose(side), &connection.cluster) {
                self.env.notify(Event::Changing(side, &actions[0].1));
                cluster.send((view.peer_of(side), 0), &AtomicU64::new(0), actions).await?;
            }
        }
        Ok(())
    }

    async fn pause_after(&mut self, error: &Error) {
        if let (Error::Mismatch(_), Some(session)) = (error, &self.session) {
            self.bad_base = session.snapshots.lock().iter().find_map(|[base, _]| *base).or(self.bad_base);
        }
        self.env.notify(Event::Retrying(error));
        sleep(self.rng.random_range(RETRY_PAUSE / 4..RETRY_PAUSE)).await;
    }
}

impl Connection {
    async fn survey(&mut self, env: &dyn Environment, side: Side, goal: Goal) -> Survey {
        let options = env.options(side);
        // The calls have timeouts of their own, with better messages.
        let time_limit =
            if goal == Goal::Failover(side.other()) { OPTIONAL_TIMEOUT } else { 4 * options.timeout };
        let deadline = Instant::now() + time_limit;
        let mut error = None;
        if !self.works {
            match timeout_at(deadline, Cluster::connect(side, options)).await {
                Ok(Ok(cluster)) => self.cluster = Some(Arc::new(cluster)),
                Ok(Err(failure)) => error = Some(failure),
                Err(_) => error = Some(unavailable(side, "no node answers")),
            }
        }
        // The old connection may know nodes that have replaced the endpoints.
        let Some(cluster) = &self.cluster else { return Survey { error, ..Survey::default() } };
        let survey = cluster.survey(deadline).await;
        self.works = survey.error.is_none();
        survey
    }
}

/// The cluster whose data a command is about to copy. A failover copies nothing, so it works in any emergency, and so
/// does the end of an interrupted switchover, which has no primary.
fn sender(view: &View, goal: Goal) -> Option<Side> {
    match goal {
        Goal::Start if view.all().any(|state| state.role == Role::Unpaired) => Some(Side::Source),
        Goal::Start | Goal::Rejoin => view.primary(),
        Goal::Switchover(to, _) => view.primary().filter(|primary| *primary != to),
        Goal::Failover(_) | Goal::Settle | Goal::Remove => None,
    }
}

/// The reason why a survey doesn't show all shards of both clusters of the pair.
fn obstacle(view: &View, errors: [Option<Error>; 2]) -> Option<Error> {
    view.check_pair(Goal::Settle).err().map(Error::from).or(errors.into_iter().flatten().next())
}

/// The lowest ballot with a higher counter.
fn next_ballot(ballot: u64) -> u64 {
    (ballot | u64::from(u32::MAX)).saturating_add(1)
}

/// Whether two clusters treat all requests alike. They may move shards differently.
fn agree(one: &Limits, other: Limits) -> bool {
    let Limits { handoff_chunk_bytes, handoff_freeze_lag, handoff_rounds, .. } = *one;
    *one == Limits { handoff_chunk_bytes, handoff_freeze_lag, handoff_rounds, ..other }
}
