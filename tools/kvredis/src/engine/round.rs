//! One attempt at a round: reads the keys, runs the commands, and commits if nothing that they saw has changed (P7).
//!
//! A round without writes validates its reads too, or a client could see a state that never existed.

use tokio::time::Instant;

use super::Engine;
use super::job::{Job, Unit, Verdict};
use crate::abort::Abort;
use crate::budget::Reservation;
use crate::commands::Command;
use crate::limits::REPLY_BYTES_MAX;
use crate::resp::Reply;
use crate::view::View;

pub(super) struct Round<'a> {
    engine: &'a Engine,
    pub(super) view: View,
    failure: Option<Abort>,
    reply_bytes: usize,
    memory: Reservation,
}

impl<'a> Round<'a> {
    /// `guesses` are the keys and pages that the last attempt needed. Reading them at once makes this one shorter.
    pub(super) async fn read(engine: &'a Engine, jobs: &[&Job], mut guesses: Vec<Vec<u8>>) -> Round<'a> {
        let gateway = &engine.user.gateway;
        gateway.stats.lock().rounds += 1;
        let new_view = || View::new(&engine.user, &jobs[0].peer, jobs[0].database);
        let mut round = Round {
            engine,
            view: new_view(),
            failure: None,
            reply_bytes: 0,
            memory: gateway.budget.reserve(),
        };
        let has_guesses = !guesses.is_empty();
        guesses.extend(round.keys_to_read(jobs));
        match round.view.fetch(guesses).await {
            // A guess that has grown too large must not fail the round.
            Err(Abort::Refused(_)) if has_guesses => {
                round.view = new_view();
                round.failure = round.view.fetch(round.keys_to_read(jobs)).await.err();
            }
            result => round.failure = result.err(),
        }
        round
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns a verdict for each job, or `None` if nothing has happened and the round must begin again.
    pub(super) async fn finish(&mut self, jobs: &[&Job]) -> Option<Vec<Verdict>> {
        let is_merged =
            jobs.iter().flat_map(|job| &job.units).filter(|unit| !matches!(unit, Unit::Answered(_))).count()
                > 1;
        match self.run(jobs).await {
            Ok(verdicts) => Some(verdicts),
            Err(Abort::Conflict) => {
                self.engine.user.gateway.stats.lock().conflicts += 1;
                for job in jobs {
                    job.undo_commit();
                }
                None
            }
            Err(Abort::Refused(_)) if is_merged => Some(vec![Verdict::Split; jobs.len()]),
            Err(abort) => Some(vec![Verdict::Failed(abort); jobs.len()]),
        }
    }

    async fn run(&mut self, jobs: &[&Job]) -> Result<Vec<Verdict>, Abort> {
        self.failure.take().map_or(Ok(()), Err)?;
        let gateway = &self.engine.user.gateway;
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
        if self.view.has_changes() && !jobs.iter().all(|job| job.begin_commit()) {
            return Err(Abort::Conflict);
        }
        self.view.commit().await?;
        Ok(verdicts)
    }

    fn keys_to_read(&self, jobs: &[&Job]) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        for job in jobs {
            let in_this_database = job.commands().take_while(|command| command.spec.name != "select");
            let names =
                in_this_database.filter(|command| !command.only_overwrites()).flat_map(Command::names);
            keys.extend(names.map(|name| self.engine.user.key(job.database, name)));
            if let Some(watched) = &job.watched
                && job.units.iter().any(|unit| matches!(unit, Unit::Exec(_)))
            {
                keys.extend(watched.lock().stamps.keys().cloned());
            }
        }
        keys
    }

    async fn run_unit(&mut self, job: &Job, unit: &Unit) -> Result<Reply, Abort> {
        match unit {
            Unit::Answered(reply) => Ok(reply.clone()),
            Unit::Single(command) => {
                let reply = self.run_command(job, command).await?;
                if let Some(watched) = &job.watched {
                    let mut watched = watched.lock();
                    watched.is_broken |=
                        watched.stamps.iter().any(|(key, stamp)| self.view.has_changed(key, *stamp));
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
        if watched.is_broken || watched.stamps.iter().any(|(key, stamp)| self.view.has_changed(key, *stamp)) {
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
        self.reply_bytes += reply.size();
        if self.reply_bytes > REPLY_BYTES_MAX {
            return Err(Abort::reply_too_large());
        }
        self.memory.resize(self.reply_bytes)?;
        Ok(reply)
    }
}
