//! Keeps the commands of a connection in order, also when the cluster doesn't answer.
//!
//! Only one job is in flight. If it fails, so do the commands that were sent with it, because they may depend on it. If
//! its outcome is unknown, no later command runs until that is settled, because it could overtake the job.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::link::Link;
use crate::abort::Abort;
use crate::commands::Command;
use crate::engine::{Engine, Job, Unit, Verdict, Watched};
use crate::limits::{BATCH_BYTES_MAX, JOB_COMMANDS_MAX, REPLY_BYTES_MAX};
use crate::view::Attempt;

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
        let mut deadline = Instant::now() + link.gateway.reply_timeout;
        while let Some(first) = self.units.front() {
            if let Unit::Answered(reply) = first {
                link.send(reply);
                self.units.pop_front();
                continue;
            }
            let units = self.units.drain(..if runs_alone { 1 } else { self.units.len() }).collect();
            let job = Arc::new(self.job(units, engine, link, runs_alone));
            let verdict = link.send_during(pin!(self.run(engine, &job, deadline))).await;
            runs_alone |= matches!(verdict, Verdict::Split);
            let answered = self.answer(&job, verdict, link);
            link.break_after_drop().await?;
            for unit in job.units[answered..].iter().rev() {
                self.units.push_front(unit.clone());
            }
            if link.is_congested(REPLY_BYTES_MAX) {
                link.drain().await?;
            }
            if answered > 0 {
                deadline = Instant::now() + link.gateway.reply_timeout;
            }
        }
        self.units.shrink_to(JOB_COMMANDS_MAX);
        self.commands = 0;
        self.memory = 0;
        Ok(())
    }

    /// Fails unless all earlier commands are known to have ended.
    pub(super) async fn admit(&mut self, deadline: Instant) -> Result<(), Abort> {
        if self.is_failing {
            return Err(Abort::TryAgain("an earlier command of the pipeline has failed".to_owned()));
        }
        if let LastCommit::Pending(task) = &mut self.last_commit {
            match timeout_at(deadline, task).await {
                Ok(Ok(Verdict::Failed(Abort::Unknown(_))) | Err(_)) => self.last_commit = LastCommit::Lost,
                Ok(Ok(_)) => self.last_commit = LastCommit::Settled,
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

    async fn run(&mut self, engine: &Arc<Engine>, job: &Arc<Job>, deadline: Instant) -> Verdict {
        if let Err(abort) = self.admit(deadline).await {
            return Verdict::Failed(abort);
        }
        let mut running = Box::pin(engine.clone().run(job.clone()));
        let mut until = None;
        // The round finds out only while it runs how large it is.
        while until < Some(deadline + job.extra_time()) {
            if let Ok(verdict) = timeout_at(*until.insert(deadline + job.extra_time()), &mut running).await {
                return verdict;
            }
        }
        if !job.abandon() {
            return Verdict::Failed(Abort::timeout());
        }
        self.last_commit = LastCommit::Pending(tokio::spawn(running));
        Verdict::Failed(Abort::Unknown("the cluster hasn't confirmed it yet".to_owned()))
    }

    /// Returns the number of units that got a reply.
    fn answer(&mut self, job: &Job, verdict: Verdict, link: &mut Link) -> usize {
        match verdict {
            Verdict::Split => 0,
            Verdict::Done(replies, database) => {
                link.peer.state.lock().database = database;
                for (unit, reply) in job.units.iter().zip(&replies) {
                    link.count_write(unit.commands(), reply);
                    link.send(reply);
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
