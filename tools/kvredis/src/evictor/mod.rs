//! Deletes keys that match `--evict` when a write or a shard move finds no room.
//!
//! Each limit that refuses a write gets an evictor. It finds the `scope` of the keys that count toward that limit. A
//! `survey` scans those that match, and ranks them. Each step then deletes the first few, unless they were written since. No
//! step is made for a write that wouldn't fit even without all of them.
//!
//! Nodes and tenants learn of the new room a little later. So another step follows only when the room has been used, or
//! has had time to appear.

pub(crate) mod moves;
mod scope;
mod survey;

use std::sync::Arc;
use std::time::Duration;

use client::{Error, Transaction};
use futures_util::future::join_all;
use redis_layout::keys::{Id, pages_prefix};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::abort::Abort;
use crate::demand::RETRY_PAUSE;
use crate::gateway::Gateway;
use crate::logins::{Background, Logins};
use crate::pressure::{Limit, Need, Pressure};
use crate::reader::Reader;
use crate::user::User;
use crate::volume::Volume;
use scope::{Fill, Tenants};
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
/// Time without a request after which an evictor ends, and frees its survey.
const IDLE_MAX: Duration = Duration::from_secs(3600);
/// Number of empty scopes in a row after which writes get `OOM`. A tenant that has just got room accepts all probes.
const EMPTY_SCOPES_MAX: u32 = 3;

/// Runs the evictors of a root, until it is dropped.
pub(crate) async fn run(logins: Arc<Logins>, root: String) {
    let demand = logins.gateway.demand(&root);
    let mut evictors = JoinSet::new();
    loop {
        tokio::select! {
            unserved = demand.pressures.take_unserved() => {
                for (limit, pressure) in unserved {
                    evictors.spawn(Evictor::new(logins.clone(), root.clone(), limit, pressure).run());
                }
            }
            Some(Ok(limit)) = evictors.join_next() => demand.pressures.remove(&limit),
        }
    }
}

struct Evictor {
    gateway: Arc<Gateway>,
    logins: Arc<Logins>,
    background: Background,
    limit: Limit,
    pressure: Arc<Pressure>,
    tenants: Tenants,
    /// Number of the last attempts that have found no key in the limit's scope.
    empty_scopes: u32,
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
    fn new(logins: Arc<Logins>, root: String, limit: Limit, pressure: Arc<Pressure>) -> Evictor {
        Evictor {
            gateway: logins.gateway.clone(),
            background: Background::new(logins.clone(), root, REFUSED_PAUSE),
            logins,
            limit,
            pressure,
            tenants: Tenants::default(),
            empty_scopes: 0,
            survey: Survey::default(),
            ranking: Ranking::default(),
            last_step: None,
            warned_at: None,
        }
    }

    /// Returns its limit when no write has needed it for a long time.
    async fn run(mut self) -> Limit {
        let pressure = self.pressure.clone();
        loop {
            let mut needs = pressure.take_needs();
            if self.awaits_room() {
                needs.clear();
            }
            if needs.is_empty() && !self.survey.is_running() {
                if timeout(IDLE_MAX, pressure.woken()).await.is_err() {
                    return self.limit;
                }
                continue;
            }
            let may_help = self.work_with_any_login(&needs).await;
            if !may_help {
                let is_settled =
                    self.last_step.as_ref().is_none_or(|step| step.ended.elapsed() > 2 * ROOM_DELAY);
                pressure.set_exhausted(is_settled);
                sleep(REST).await;
                pressure.set_exhausted(false);
            }
            if !needs.is_empty() {
                // These writes were refused before the step had ended.
                pressure.take_needs();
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
    async fn work_with_any_login(&mut self, needs: &[Need]) -> bool {
        let _connected = self.background.connect().await;
        let mut refusal = None;
        for engine in self.background.engines() {
            let worked = if needs.is_empty() {
                self.continue_survey(&engine.user).await.map(|()| true)
            } else {
                self.serve(&engine.user, needs).await
            };
            match worked {
                Ok(may_help) => return may_help,
                Err(Abort::Refused(reason)) => refusal = Some(reason.text),
                Err(_) => {
                    sleep(REST).await;
                    return true;
                }
            }
        }
        self.survey = Survey::default();
        self.ranking = Ranking::default();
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

    /// Makes a step if that can help one of the requests. Returns `false` if no key of the scope matches.
    async fn serve(&mut self, user: &User, needs: &[Need]) -> Result<bool, Abort> {
        let (scope, fill) = match &self.limit {
            Limit::Memory => (scope::of_memory(&self.logins, user, needs).await, None),
            Limit::Tenant(name) => self.tenants.find(user, name).await?,
        };
        if scope.prefixes.is_empty() {
            self.empty_scopes = self.empty_scopes.saturating_add(1);
            return Ok(self.empty_scopes < EMPTY_SCOPES_MAX);
        }
        self.empty_scopes = 0;
        let has_room =
            |fill: Fill| fill.is_below() && needs.iter().all(|it| fill.admits(it.least, Volume::default()));
        if fill.is_some_and(has_room) {
            // The groups haven't got the tenant's new room yet.
            sleep(2 * RETRY_PAUSE).await;
            return Ok(true);
        }
        if scope != self.survey.scope {
            self.survey.restart_with(scope);
            self.ranking = Ranking::default();
        }
        let lacks_keys = needs.iter().any(|need| !self.can_satisfy(need, fill));
        if self.ranking.victims.is_empty() || self.ranking.is_outdated() || lacks_keys {
            let was_running = self.survey.is_running();
            self.rank(user).await?;
            if self.ranking.victims.is_empty() {
                return Ok(was_running || self.survey.is_running());
            }
        }
        if let Some(bytes) = self.largest_satisfiable(user, needs, fill).await {
            self.step(user, bytes).await?;
        }
        Ok(true)
    }

    /// Returns the size of the largest request that eviction can satisfy. After a complete survey, it refuses the others.
    async fn largest_satisfiable(
        &self,
        user: &User,
        needs: &[Need],
        mut fill: Option<Fill>,
    ) -> Option<usize> {
        if self.limit == Limit::Memory && needs.iter().any(|need| !self.can_satisfy(need, None)) {
            fill = scope::fill_of_memory(&self.logins, user, needs).await;
        }
        let mut largest = None;
        for need in needs {
            if self.can_satisfy(need, fill) {
                largest = largest.max(Some(need.bytes));
            } else if !self.survey.is_running() {
                self.pressure.refuse(need.clone(), Instant::now() + ROOM_DELAY);
            }
        }
        largest
    }

    /// Whether a write would fit without the keys that the survey knows. Without a fill, the limit counts as just reached.
    fn can_satisfy(&self, need: &Need, fill: Option<Fill>) -> bool {
        let evictable = self.survey.evictable();
        let covers_rest = need.least.minus(need.staged).minus(evictable) == Volume::default();
        match fill {
            // The fill may or may not still contain the staged pages.
            Some(fill) if need.staged != Volume::default() => covers_rest && fill.could_hold(need.least),
            Some(fill) => fill.admits(need.least, evictable),
            None => covers_rest,
        }
    }

    async fn step(&mut self, user: &User, needed_bytes: usize) -> Result<(), Abort> {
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
        for victim in &victims {
            self.survey.on_evicted(victim.volume);
        }
        used_at.add(Volume { keys: freed.keys.div_ceil(2), bytes: freed.bytes / 2 });
        self.last_step =
            Some(Step { ended: Instant::now(), used_at, keys_written, freed_bytes: freed.bytes });
        if self.ranking.is_half_used() {
            self.survey.begin();
        }
        Ok(())
    }

    async fn rank(&mut self, user: &User) -> Result<(), Abort> {
        let deadline = Instant::now() + SURVEY_WAIT;
        self.survey.begin();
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
                    freed.add(Volume { keys: 1, bytes: victim.volume.bytes });
                    chosen.push(victim);
                }
            }
        }
        Ok((chosen, freed))
    }
}

async fn evict(user: &User, victim: &Victim) -> Result<(), Error> {
    let mut delete = Transaction::new().when_version(&victim.key, victim.version).delete(&victim.key);
    if victim.expires() {
        delete = delete.delete(user.dates.record_key(&victim.key));
    }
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
    let mut scan = user.client.scan(pages_prefix(head, id)).keys_only().paged();
    while let Some(pages) = scan.next_page().await? {
        for deleted in join_all(pages.iter().map(|page| user.client.delete(&page.key))).await {
            deleted?;
        }
    }
    Ok(())
}
