//! One attempt at a round: reads the keys, runs the commands, and commits if nothing that they saw has changed (P7).
//!
//! A round without writes validates its reads too, or a client could see a state that never existed.

use tokio::time::Instant;

use super::Engine;
use super::job::{Job, Unit, Verdict};
use crate::abort::Abort;
use crate::budget::Reservation;
use crate::commands::{Command, Prefetch};
use crate::extra_time::COMMAND_BYTES;
use crate::limits::REPLY_BYTES_MAX;
use crate::resp::Reply;
use crate::view::{Shortcuts, View};

/// Length from which a `RENAME` or `COPY` doesn't try to hold all pages. They would exceed a usual transaction anyway.
const LAZY_COPY_LEN: usize = if cfg!(test) { 8 } else { 1 << 19 };

pub(super) struct Round<'a> {
    engine: &'a Engine,
    pub(super) view: View,
    failure: Option<Abort>,
    reply_bytes: usize,
    /// The memory for the replies, and for the lists of keys to fetch.
    memory: Reservation,
    key_lists: Reservation,
}

impl<'a> Round<'a> {
    /// `guesses` are the keys and pages that the last attempt needed. Reading them at once makes this one shorter.
    pub(super) async fn read(
        engine: &'a Engine,
        jobs: &[&Job],
        guesses: Vec<Vec<u8>>,
        shortcuts: Shortcuts,
    ) -> Round<'a> {
        let gateway = &engine.user.gateway;
        gateway.stats.lock().rounds += 1;
        let new_view = || {
            let mut view = View::new(&engine.user, &jobs[0].peer, jobs[0].database);
            view.shortcuts = shortcuts;
            view
        };
        let mut round = Round {
            engine,
            view: new_view(),
            failure: None,
            reply_bytes: 0,
            memory: gateway.budget.reserve(),
            key_lists: gateway.budget.reserve(),
        };
        let has_guesses = !guesses.is_empty();
        match round.prefetch(jobs, guesses).await {
            // A guess that has grown too large must not fail the round.
            Err(Abort::Refused(_)) if has_guesses => {
                round.view = new_view();
                round.failure = round.prefetch(jobs, Vec::new()).await.err();
            }
            result => round.failure = result.err(),
        }
        round
    }

    /// Lets the view assume that keys are absent. A `WATCH` would take a wrong assumption for a change.
    pub(super) fn allow_assumptions(&mut self, jobs: &[&Job]) {
        self.view.may_assume = jobs.iter().all(|job| job.watched.is_none());
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns a verdict for each job, or `None` if nothing has happened and the round must begin again.
    pub(super) async fn finish(&mut self, jobs: &[&Job]) -> Option<Vec<Verdict>> {
        let is_merged = jobs.iter().map(|job| job.requests()).sum::<usize>() > 1;
        if !is_merged && jobs[0].copies_key() {
            self.view.lazy_copy_from =
                Some(if jobs[0].progress.lock().has_many_pages { 0 } else { LAZY_COPY_LEN });
        }
        if !is_merged && jobs[0].progress.lock().is_frugal {
            self.view.make_frugal();
        }
        let mut result = self.run(jobs, is_merged).await;
        if !is_merged && matches!(result, Err(Abort::Refused(_))) {
            jobs[0].undo_commit();
            result = Box::pin(self.view.confirm_refusal()).await.and(result);
        }
        match result {
            Err(abort) if self.view.lazy_copy_from == Some(LAZY_COPY_LEN) && abort.exceeds_round() => {
                jobs[0].progress.lock().has_many_pages = true;
                jobs[0].add_delay(self.view.extra_time.get());
                None
            }
            Err(abort) if !is_merged && self.may_succeed_frugally(jobs[0], &abort) => {
                jobs[0].progress.lock().is_frugal = true;
                jobs[0].add_delay(self.view.extra_time.get());
                None
            }
            Ok(verdicts) => Some(verdicts),
            Err(Abort::Conflict) => {
                let stats = &self.engine.user.gateway.stats;
                stats.lock().conflicts += 1;
                stats.lock().mispredictions += u64::from(self.view.relies_on_predictions());
                for job in jobs {
                    job.undo_commit();
                }
                None
            }
            Err(Abort::Refused(_)) if is_merged => Some(vec![Verdict::Split; jobs.len()]),
            Err(abort) => {
                if abort.is_store_full() && !self.engine.user.gateway.evictable.is_empty() {
                    Box::pin(self.record_need(jobs[0])).await;
                }
                Some(vec![Verdict::Failed(abort); jobs.len()])
            }
        }
    }

    /// Tells a refused job how much room it needs. If that can't be measured, nothing is evicted for it.
    async fn record_need(&self, job: &Job) {
        let Some(shortage) = self.view.shortage() else { return };
        if job.progress.lock().growth.is_none() {
            let growth = self.view.measure_growth().await.ok();
            job.progress.lock().growth = growth;
        }
        job.progress.lock().shortage = Some((shortage, self.view.staged()));
    }

    /// A frugal round needs less room, and its trims read fewer pages. A pop first does without its receipt.
    fn may_succeed_frugally(&self, job: &Job, abort: &Abort) -> bool {
        let lacks_room = abort.is_store_full() && job.attempt.receipt.is_none();
        let may_help = lacks_room || (abort.exceeds_round() && job.trims());
        may_help && self.view.has_drained() && !self.view.is_frugal()
    }

    async fn run(&mut self, jobs: &[&Job], is_merged: bool) -> Result<Vec<Verdict>, Abort> {
        self.failure.take().map_or(Ok(()), Err)?;
        let verdicts = self.run_jobs(jobs).await;
        if self.view.has_assumed() && !matches!(verdicts, Err(Abort::Conflict)) {
            Box::pin(self.view.check_assumptions()).await?;
        }
        let verdicts = verdicts?;
        if !self.view.has_changes() && self.view.shortcuts == Shortcuts::On {
            Box::pin(self.view.confirm_reads()).await?;
        }
        let commit = self.view.prepare_commit().await?;
        if self.view.has_changes() && !jobs.iter().all(|job| job.begin_commit()) {
            return Err(Abort::Conflict);
        }
        let retry_time = jobs.iter().map(|job| job.retry_time(&self.engine.user)).max().unwrap_or_default();
        client::resolve_writes(retry_time, commit.send(is_merged)).await?;
        Ok(verdicts)
    }

    async fn run_jobs(&mut self, jobs: &[&Job]) -> Result<Vec<Verdict>, Abort> {
        let gateway = &self.engine.user.gateway;
        for job in jobs {
            job.share_extra_time(&self.view.extra_time);
            job.allow_extra_time(job.commands().count() * COMMAND_BYTES);
        }
        // Later units wait for the next round, so that a pipeline of slow scripts doesn't time out as a whole.
        let cutoff = Instant::now() + gateway.reply_timeout / 8;
        let mut is_late = false;
        let mut verdicts = Vec::new();
        for job in jobs {
            self.view.peer = job.peer.clone();
            self.view.database = job.database;
            self.view.attempt = job.attempt;
            let mut replies = Vec::new();
            while !is_late && let Some(unit) = job.units.get(replies.len()) {
                replies.push(self.run_unit(job, unit).await?);
                is_late = Instant::now() > cutoff;
            }
            verdicts.push(Verdict::Done(replies, self.view.database));
        }
        Ok(verdicts)
    }

    async fn prefetch(&mut self, jobs: &[&Job], mut guessed: Vec<Vec<u8>>) -> Result<(), Abort> {
        // A command may name a key many times, so the limit on keys doesn't bound these lists.
        let names = jobs.iter().flat_map(|job| job.commands()).flat_map(Command::names);
        let key_bytes = self.engine.user.root.len() + size_of::<Vec<u8>>();
        self.key_lists.resize(names.map(|name| key_bytes + name.len()).sum())?;
        let mut needed = Vec::new();
        for job in jobs {
            job.share_extra_time(&self.view.extra_time);
            for command in job.commands().take_while(|command| command.spec.name != "select") {
                let keys = command.names().map(|name| self.engine.user.key(job.database, name));
                match command.prefetch() {
                    Prefetch::Nothing => {}
                    Prefetch::Guess => guessed.extend(keys),
                    Prefetch::Values => needed.extend(keys),
                }
            }
            if let Some(watched) = job.watched_by_exec() {
                guessed.extend(watched.lock().stamps.keys().cloned());
            }
        }
        self.view.fetch(needed, guessed).await
    }

    async fn run_unit(&mut self, job: &Job, unit: &Unit) -> Result<Reply, Abort> {
        match unit {
            Unit::Answered(reply) => Ok(reply.clone()),
            Unit::Single(command) => {
                let reply = self.run_command(job, command).await?;
                if let Some(watched) = &job.watched {
                    let mut watched = watched.lock();
                    watched.is_broken |= self.view.shows_change(&watched.stamps);
                }
                Ok(reply)
            }
            Unit::Exec(commands) => {
                if !self.check_watched(job) {
                    return Ok(Reply::NullArray);
                }
                let mut replies = Vec::new();
                for command in commands.iter() {
                    replies.push(self.run_command(job, command).await?);
                }
                Ok(Reply::Array(replies))
            }
        }
    }

    /// Returns whether the watched keys are unchanged. The commit then compares them.
    fn check_watched(&mut self, job: &Job) -> bool {
        let Some(watched) = &job.watched else { return true };
        let watched = watched.lock();
        if watched.is_broken || self.view.shows_change(&watched.stamps) {
            return false;
        }
        for key in watched.stamps.keys() {
            self.view.observe_stamp(key);
        }
        true
    }

    async fn run_command(&mut self, job: &Job, command: &Command) -> Result<Reply, Abort> {
        tokio::task::consume_budget().await;
        // The other jobs begin again without it.
        if job.is_abandoned() {
            return Err(Abort::Conflict);
        }
        let reply = self.engine.scripts.run(command, &mut self.view, job.kills_before).await?;
        self.view.release_time();
        self.reply_bytes += reply.size();
        if self.reply_bytes > REPLY_BYTES_MAX {
            return Err(Abort::reply_too_large());
        }
        self.memory.resize(self.reply_bytes)?;
        Ok(reply)
    }
}
