//! Deletes keys that match `--evict` when a write or a shard move finds no room.
//!
//! A `survey` scans the matching keys, and ranks them. Each step then deletes the first few, unless they were written since.
//! Nodes and tenants learn of the new room a little later. So another step follows only when the room has been used, or
//! has had time to appear.

pub(crate) mod moves;
mod survey;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::{Error, ScanOptions, Transaction};
use futures_util::future::join_all;
use redis_layout::keys::{Id, pages_prefix};
use tokio::time::{Instant, sleep};

use crate::abort::Abort;
use crate::demand::Demand;
use crate::gateway::{Gateway, Volume};
use crate::logins::{Background, Logins};
use crate::reader::Reader;
use crate::user::User;
use survey::{Ranking, Survey, Victim};

/// Number of steps that would evict all matching keys. Writes to a tenant pause for each step, so steps can't be tiny.
const STEPS_PER_CACHE: usize = 16;
/// Maximum size of a step, unless one write needs more. It takes a fraction of a second.
const STEP_MAX: Volume = Volume { keys: 16_384, bytes: 64 << 20 };
/// Maximum number of concurrent deletes, so that the waiting writes get their turn in between.
const DELETES_MAX: usize = 512;
/// Time after which the room of a step is visible. A tenant's allowance takes about half of it.
const ROOM_DELAY: Duration = Duration::from_secs(1);
/// Maximum time for which writes wait for a survey. The step then chooses among the keys that were seen so far.
const SURVEY_WAIT: Duration = Duration::from_millis(300);
/// Rest after a failure, or when no key is left. Writes get `OOM` meanwhile.
const REST: Duration = Duration::from_millis(200);
/// Time after which refused credentials are tried again, and a failure is logged again.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);

pub(crate) struct Evictor {
    gateway: Arc<Gateway>,
    logins: Background,
    demand: Arc<Demand>,
    survey: Survey,
    ranking: Ranking,
    last_step: Option<Step>,
    warned_at: Option<Instant>,
}

struct Step {
    ended: Instant,
    /// The writes of the gateway at which half of the step's room is used.
    used_at: Volume,
    /// Number of keys that the gateway had written before it.
    keys_written: usize,
    freed_bytes: usize,
}

impl Evictor {
    pub(crate) fn new(logins: Arc<Logins>, root: String) -> Evictor {
        Evictor {
            gateway: logins.gateway.clone(),
            demand: logins.gateway.demand(&root),
            logins: Background::new(logins, root, REFUSED_PAUSE),
            survey: Survey::default(),
            ranking: Ranking::default(),
            last_step: None,
            warned_at: None,
        }
    }

    pub(crate) async fn run(mut self) {
        let demand = self.demand.clone();
        let pressure = &demand.pressure;
        loop {
            let need = pressure.take_need().filter(|_| !self.awaits_room());
            if need.is_none() && !self.survey.is_running() {
                pressure.woken().await;
                continue;
            }
            let may_help = self.work_with_any_login(need).await;
            if !may_help {
                let is_settled =
                    self.last_step.as_ref().is_none_or(|step| step.ended.elapsed() > 2 * ROOM_DELAY);
                pressure.is_exhausted.store(is_settled, Relaxed);
                sleep(REST).await;
                pressure.is_exhausted.store(false, Relaxed);
            }
            if need.is_some() {
                // These writes were refused before the step had ended.
                pressure.take_need();
            }
        }
    }

    /// Whether a refusal may only mean that the last step isn't visible yet.
    fn awaits_room(&self) -> bool {
        let written = self.gateway.stats.lock().written;
        self.last_step
            .as_ref()
            .is_some_and(|step| step.ended.elapsed() < ROOM_DELAY && !written.reaches(step.used_at))
    }

    /// Makes a step, or else continues the survey. Returns `false` if writes needn't wait for another attempt.
    async fn work_with_any_login(&mut self, need: Option<usize>) -> bool {
        let _connected = self.logins.connect().await;
        let mut refusal = None;
        for engine in self.logins.engines() {
            let worked = match need {
                Some(bytes) => self.step(&engine.user, bytes).await,
                None => self.continue_survey(&engine.user).await.map(|()| true),
            };
            match worked {
                Ok(may_help) => return may_help,
                Err(Abort::Refused(reason)) => refusal = Some(reason),
                Err(_) => {
                    sleep(REST).await;
                    return true;
                }
            }
        }
        self.survey = Survey::default();
        if let Some(reason) = refusal.filter(|_| self.warned_at.is_none_or(|at| at.elapsed() > REFUSED_PAUSE))
        {
            tracing::warn!("cannot evict: {reason}; add a --token-file that may write the root");
            self.warned_at = Some(Instant::now());
        }
        false
    }

    async fn continue_survey(&mut self, user: &User) -> Result<(), Abort> {
        self.survey.read_page(user).await.map_err(|error| user.on_error(error))?;
        if !self.survey.is_running() {
            self.ranking = self.survey.take_ranking();
        }
        Ok(())
    }

    /// Returns `false` if no key matches.
    async fn step(&mut self, user: &User, needed_bytes: usize) -> Result<bool, Abort> {
        if self.ranking.victims.is_empty() || self.ranking.is_outdated() {
            let was_running = self.survey.is_running();
            self.rank(user).await?;
            if self.ranking.victims.is_empty() {
                return Ok(was_running || self.survey.is_running());
            }
        }
        let mut used_at = self.gateway.stats.lock().written;
        // A limit may lie far below the data. So steps double until a write succeeds.
        let too_small = self.last_step.as_ref().filter(|step| step.keys_written == used_at.keys);
        let needed_bytes = needed_bytes.max(too_small.map_or(0, |step| step.freed_bytes.min(STEP_MAX.bytes)));
        let keys_written = used_at.keys;
        let (victims, freed) = self.choose(user, needed_bytes).await?;
        for chunk in victims.chunks(DELETES_MAX) {
            let results = join_all(chunk.iter().map(|victim| evict(user, victim))).await;
            results.into_iter().collect::<Result<(), _>>().map_err(|error| user.on_error(error))?;
        }
        used_at.add(Volume { keys: freed.keys.div_ceil(2), bytes: freed.bytes / 2 });
        self.last_step =
            Some(Step { ended: Instant::now(), used_at, keys_written, freed_bytes: freed.bytes });
        if self.ranking.is_half_used() {
            self.survey.begin(user);
        }
        Ok(true)
    }

    async fn rank(&mut self, user: &User) -> Result<(), Abort> {
        let deadline = Instant::now() + SURVEY_WAIT;
        self.survey.begin(user);
        while self.survey.is_running() && Instant::now() < deadline {
            self.continue_survey(user).await?;
        }
        if self.survey.is_running() && self.ranking.victims.is_empty() {
            self.ranking = self.survey.take_ranking();
        }
        Ok(())
    }

    /// Takes the first keys that are unchanged. Gateways that do this at the same time take mostly the same ones.
    async fn choose(&mut self, user: &User, needed_bytes: usize) -> Result<(Vec<Victim>, Volume), Abort> {
        let seen = self.ranking.seen;
        let goal = Volume {
            keys: STEP_MAX.keys,
            bytes: (seen.bytes / STEPS_PER_CACHE).min(STEP_MAX.bytes).max(2 * needed_bytes),
        };
        let mut chosen = Vec::new();
        let mut freed = Volume::default();
        while !freed.reaches(goal) {
            let keys = Vec::from_iter(self.ranking.victims.iter().take(DELETES_MAX).map(|it| it.key.clone()));
            let mut reader = Reader::new(user, &keys);
            reader.wants_values = false;
            let Some(part) = reader.next().await? else { break };
            for state in part.states {
                let Some(victim) = self.ranking.victims.pop_front_if(|_| !freed.reaches(goal)) else { break };
                if state.is_some_and(|state| victim.is_unchanged(&state)) {
                    freed.add(Volume { keys: 1, bytes: victim.bytes });
                    chosen.push(victim);
                }
            }
        }
        Ok((chosen, freed))
    }
}

async fn evict(user: &User, victim: &Victim) -> Result<(), Error> {
    let delete = Transaction::new().when_version(&victim.key, victim.version).delete(&victim.key);
    if !user.client.transact(delete).await?.held {
        return Ok(());
    }
    user.gateway.stats.lock().evicted_keys += 1;
    match victim.pages {
        Some(id) => delete_pages(user, &victim.key, id).await,
        None => Ok(()),
    }
}

/// The id never returns to the key, so its pages are garbage. The sweeper would need a whole pass to find them.
async fn delete_pages(user: &User, head: &[u8], id: Id) -> Result<(), Error> {
    let options = ScanOptions { keys_only: true, ..ScanOptions::default() };
    let mut scan = user.client.scan(&pages_prefix(head, id), options);
    while let Some(pages) = scan.next_page().await? {
        for deleted in join_all(pages.iter().map(|page| user.client.delete(&page.key))).await {
            deleted?;
        }
    }
    Ok(())
}
