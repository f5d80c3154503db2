//! Keeps the commands of a connection in order, also when the cluster doesn't answer.
//!
//! Only one job is in flight. If it fails, so do the commands that were sent with it, because they may depend on it. If
//! its outcome is unknown, no later command runs until that is settled, because it could overtake the job.
//!
//! A job that hasn't begun its commit is tried again while its client waits, and dropped when the client leaves. So a resend
//! runs only once. For a commit in flight, the job's [`Stake`] decides how long the reply waits.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

use super::link::Link;
use super::outcome;
use crate::abort::Abort;
use crate::commands::Command;
use crate::commands::stake::Stake;
use crate::engine::{Adoption, Engine, Job, Unit, Verdict, Watched};
use crate::limits::{BATCH_BYTES_MAX, JOB_COMMANDS_MAX, REPLY_BYTES_MAX};
use crate::user::User;
use crate::view::Attempt;

/// Pause after an attempt that the cluster didn't answer.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Default)]
enum LastCommit {
    #[default]
    Settled,
    /// The gateway still retries it.
    Pending(JoinHandle<Verdict>),
    /// The gateway has given up, so the connection must end.
    Lost,
}

#[derive(Default)]
pub(super) struct Pipeline {
    units: VecDeque<Unit>,
    /// Number of units that need the cluster.
    commands: usize,
    pub(super) memory: usize,
    pub(super) watched: Option<Arc<Mutex<Watched>>>,
    /// Set from a failure until the client has sent nothing more.
    pub(super) is_failing: bool,
    last_commit: LastCommit,
    /// The end of the last command that may have read or changed data.
    active_at: Option<Instant>,
}

/// The times of one attempt at a job.
#[derive(Clone, Copy)]
struct Times {
    /// The time at which the gateway began the job.
    began: Instant,
    deadline: Instant,
    is_retry: bool,
}

impl Pipeline {
    pub(super) fn push(&mut self, unit: Unit, link: &mut Link) {
        match &unit {
            Unit::Answered(reply) if self.units.is_empty() => return link.send(reply),
            Unit::Answered(reply) => self.memory += reply.size(),
            Unit::Single(_) | Unit::Exec(_) => {
                self.commands += 1;
                self.memory += unit.commands().iter().map(Command::memory).sum::<usize>();
            }
        }
        self.units.push_back(unit);
    }

    pub(super) fn is_full(&self) -> bool {
        self.commands >= JOB_COMMANDS_MAX || self.memory >= BATCH_BYTES_MAX
    }

    pub(super) fn has_lost_commit(&self) -> bool {
        matches!(self.last_commit, LastCommit::Lost)
    }

    /// Runs and answers all units.
    pub(super) async fn flush(&mut self, engine: &Arc<Engine>, link: &mut Link) -> std::io::Result<()> {
        if self.commands > 0 {
            link.hold_back().await?;
        }
        let mut runs_alone = false;
        let mut began = Instant::now();
        while let Some(first) = self.units.front() {
            if let Unit::Answered(reply) = first {
                link.send(reply);
                self.units.pop_front();
                continue;
            }
            let units = self.units.drain(..if runs_alone { 1 } else { self.units.len() }).collect();
            let job = Arc::new(self.job(units, engine, link, runs_alone));
            let verdict = self.run(engine, &job, link, began).await;
            if !matches!(verdict, Verdict::Split | Verdict::Failed(Abort::TryAgain(_))) {
                self.mark_active();
            }
            runs_alone |= matches!(verdict, Verdict::Split);
            let answered = self.answer(&job, verdict, link);
            // The client will send the later commands again, too.
            self.is_failing |= link.has_left;
            link.break_after_drop().await?;
            for unit in job.units[answered..].iter().rev() {
                self.units.push_front(unit.clone());
            }
            if link.is_congested(REPLY_BYTES_MAX) {
                link.drain().await?;
            }
            if answered > 0 {
                began = Instant::now();
            }
        }
        self.units.shrink_to(JOB_COMMANDS_MAX);
        self.commands = 0;
        self.memory = 0;
        Ok(())
    }

    /// Like [`Pipeline::admit`], for as long as the client waits.
    pub(super) async fn admit_patiently(&mut self, user: &Arc<User>, link: &mut Link) -> Result<(), Abort> {
        let began = Instant::now();
        let mut times = Times { began, deadline: began + user.gateway.reply_timeout, is_retry: false };
        loop {
            let admitted = watch(link, times, self.admit(times.deadline)).await;
            if admitted == Some(Ok(())) || !self.may_retry(user, link, began).await {
                return admitted.unwrap_or(Err(Abort::timeout()));
            }
            times = Times { began, deadline: Instant::now() + user.gateway.reply_timeout, is_retry: true };
        }
    }

    /// Fails unless all earlier commands are known to have ended.
    async fn admit(&mut self, deadline: Instant) -> Result<(), Abort> {
        if self.is_failing {
            return Err(Abort::TryAgain("an earlier command of the pipeline has failed".to_owned()));
        }
        if let LastCommit::Pending(task) = &mut self.last_commit {
            match timeout_at(deadline, task).await {
                Ok(Ok(Verdict::Failed(Abort::Unknown(_))) | Err(_)) => self.last_commit = LastCommit::Lost,
                Ok(Ok(_)) => {
                    self.last_commit = LastCommit::Settled;
                    self.mark_active();
                }
                Err(_) => {}
            }
        }
        if matches!(self.last_commit, LastCommit::Settled) {
            return Ok(());
        }
        Err(Abort::TryAgain("the outcome of an earlier command is still unknown".to_owned()))
    }

    pub(super) fn on_abort(&mut self, abort: &Abort) {
        self.is_failing |= !matches!(abort, Abort::Refused(_));
        if matches!((abort, &self.last_commit), (Abort::Unknown(_), LastCommit::Settled)) {
            self.last_commit = LastCommit::Lost;
        }
    }

    pub(super) fn job(&self, units: Vec<Unit>, engine: &Engine, link: &Link, runs_alone: bool) -> Job {
        Job {
            units,
            peer: link.peer.clone(),
            database: link.peer.state.lock().database,
            watched: self.watched.clone(),
            runs_alone,
            kills_before: engine.scripts.kills(),
            attempt: Attempt::default(),
            progress: Mutex::default(),
        }
    }

    /// Pauses after a `TRYAGAIN`. Returns whether the client still waits for another attempt.
    pub(super) async fn may_retry(&self, user: &Arc<User>, link: &mut Link, began: Instant) -> bool {
        let is_final = self.is_failing || self.has_lost_commit() || user.is_retired();
        if is_final || began.elapsed() + 2 * RETRY_PAUSE >= user.gateway.patience {
            return false;
        }
        user.diagnose();
        link.while_present(sleep(RETRY_PAUSE)).await.is_some()
    }

    /// Records the end of a command that may have read or changed data.
    pub(super) fn mark_active(&mut self) {
        self.active_at = Some(Instant::now());
    }

    /// Whether the units may be the first part of a resend.
    pub(super) fn expects_more(&self, engine: &Engine, link: &Link) -> bool {
        self.commands > 0
            && !self.is_failing
            && !engine.orphans.is_empty()
            && engine.orphans.has_longer(&self.job(self.units.clone().into(), engine, link, false))
    }

    /// Returns `None` unless the job repeats an orphan.
    pub(super) fn find_orphan(&self, engine: &Engine, job: &Job) -> Option<Adoption> {
        if self.is_failing {
            return None;
        }
        let is_settled = matches!(self.last_commit, LastCommit::Settled);
        engine.orphans.adopt(job, if is_settled { self.active_at } else { Some(Instant::now()) })
    }

    async fn run(
        &mut self,
        engine: &Arc<Engine>,
        job: &Arc<Job>,
        link: &mut Link,
        began: Instant,
    ) -> Verdict {
        let reply_timeout = link.gateway.reply_timeout;
        if let Some(adoption) = self.find_orphan(engine, job)
            && let Some(verdict) = Box::pin(outcome::adopt(adoption, link)).await
        {
            return verdict;
        }
        let deadline = (Instant::now() + reply_timeout).min(began + link.gateway.patience);
        let mut times = Times { began, deadline, is_retry: false };
        let mut job = job.clone();
        loop {
            let verdict = self.attempt(engine, &job, link, times).await;
            if !matches!(verdict, Verdict::Failed(Abort::TryAgain(_)))
                || !Box::pin(self.may_retry(&engine.user, link, began)).await
            {
                return verdict;
            }
            job = Arc::new(job.again());
            let deadline = (Instant::now() + reply_timeout).min(began + link.gateway.patience);
            times = Times { began, deadline, is_retry: true };
        }
    }

    async fn attempt(
        &mut self,
        engine: &Arc<Engine>,
        job: &Arc<Job>,
        link: &mut Link,
        times: Times,
    ) -> Verdict {
        match watch(link, times, self.admit(times.deadline)).await {
            Some(Ok(())) => {}
            Some(Err(abort)) => return Verdict::Failed(abort),
            None => return Verdict::Failed(Abort::timeout()),
        }
        let mut running = Box::pin(engine.clone().run(job.clone()));
        let mut until = None;
        // The round finds out only while it runs how large it is.
        while until < Some(times.deadline + job.extra_time()) {
            let limited = timeout_at(*until.insert(times.deadline + job.extra_time()), &mut running);
            match watch(link, times, limited).await {
                Some(Ok(verdict)) => return verdict,
                Some(Err(_)) => {}
                None => break,
            }
        }
        if !job.abandon() {
            return Verdict::Failed(Abort::timeout());
        }
        let deadline = match job.stake() {
            Stake::Removal => None,
            // The commit may have begun just now, at the end of an outage.
            Stake::Repetition if times.is_retry => Some(Instant::now() + link.gateway.reply_timeout),
            // The client must get an error before its own timeout, or it could resend to another gateway.
            Stake::Repetition => Some(times.deadline),
            Stake::Reply | Stake::Nothing => Some(times.began + link.gateway.patience),
        };
        if let Some(verdict) = Box::pin(outcome::wait(engine, job, link, &mut running, deadline)).await {
            return verdict;
        }
        self.last_commit = LastCommit::Pending(tokio::spawn(running));
        outcome::unconfirmed()
    }

    /// Returns the number of units that got a reply.
    fn answer(&mut self, job: &Job, verdict: Verdict, link: &mut Link) -> usize {
        match verdict {
            Verdict::Split => 0,
            Verdict::Done(replies, database) => {
                link.peer.state.lock().database = database;
                let send = if job.stake() == Stake::Removal { Link::send_removed } else { Link::send };
                for (unit, reply) in job.units.iter().zip(&replies) {
                    link.count_write(unit.commands(), reply);
                    send(link, reply);
                }
                replies.len()
            }
            Verdict::Failed(abort) => {
                self.on_abort(&abort);
                let error = abort.reply();
                for unit in &job.units {
                    link.send(if let Unit::Answered(reply) = unit { reply } else { &error });
                }
                job.units.len()
            }
        }
    }
}

/// Runs a step of an attempt. Returns `None` if the client no longer waits.
///
/// A client may send its commands and close at once. As in Redis, they still run, so the first attempt ignores that.
async fn watch<F: Future>(link: &mut Link, times: Times, work: F) -> Option<F::Output> {
    if times.is_retry {
        Box::pin(link.while_present(work)).await
    } else {
        Some(link.send_during(pin!(work)).await)
    }
}
