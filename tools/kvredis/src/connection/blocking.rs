//! Runs a blocking command: it tries, waits for a write, and tries again.
//!
//! Its client expects to wait, so `--reply-timeout` doesn't apply. An early `UNKNOWN` could lose the element of a pop.

use std::io::ErrorKind;
use std::pin::pin;
use std::sync::Arc;

use tokio::time::{Instant, sleep, timeout_at};

use super::link::Link;
use super::outcome::{self, until};
use super::pipeline::{Pipeline, RETRY_PAUSE};
use crate::abort::Abort;
use crate::commands::Command;
use crate::commands::waiting::Wait;
use crate::engine::{Adoption, Engine, Job, Unit, Verdict};
use crate::gateway::Gateway;
use crate::receipts::Receipt;
use crate::resp::Reply;
use crate::view::Attempt;

pub(super) enum Interruption {
    Abort(Abort),
    /// The client has left or the gateway stops.
    Closed,
}

impl From<Abort> for Interruption {
    fn from(abort: Abort) -> Interruption {
        Interruption::Abort(abort)
    }
}

pub(super) struct Blocked<'a> {
    pub(super) engine: &'a Arc<Engine>,
    pub(super) link: &'a mut Link,
    pub(super) pipeline: &'a mut Pipeline,
    /// The time at which the command arrived.
    pub(super) began: Instant,
}

impl Blocked<'_> {
    pub(super) async fn run(
        mut self,
        mut command: Command,
        wait: Wait,
    ) -> Result<(Reply, Option<Receipt>), Interruption> {
        let user = &self.engine.user;
        let deadline = wait.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        // A timeout is a true answer only after an attempt has found nothing, so the first one may take longer.
        let patience = user.timeout.max(user.gateway.patience);
        let first_deadline = deadline.map(|deadline| deadline.max(Instant::now() + patience));
        self.pipeline.admit_patiently(user, self.link).await?;
        let database = self.link.peer.state.lock().database;
        let keys = wait.names.iter().map(|name| user.key(database, name)).collect();
        let waiter = user.waiters.join(keys, wait.kind, wait.group);
        if let Some(preparation) = &wait.preparation {
            match self.attempt(preparation, Attempt::default(), first_deadline).await? {
                Reply::Array(args) => command.args = args.into_iter().filter_map(Reply::into_bulk).collect(),
                error => return Ok((error, None)),
            }
        }
        let mut receipt = (wait.hands_over && user.gateway.redelivers).then(rand::random::<u64>);
        let mut counted = None;
        loop {
            let has_waited = counted.is_some();
            match self
                .attempt(
                    &command,
                    Attempt { has_waited, receipt },
                    if has_waited { deadline } else { first_deadline },
                )
                .await
            {
                Ok(Reply::Null | Reply::NullArray) => {}
                Ok(reply) => {
                    let receipt =
                        receipt.and_then(|number| Receipt::of_reply(user, database, &reply, number));
                    return Ok((reply, receipt));
                }
                // The deadline is near.
                Err(Interruption::Abort(Abort::TryAgain(_))) if has_waited && !user.is_retired() => {}
                // Workers must be able to empty a full tenant.
                Err(Interruption::Abort(Abort::Refused(_))) if receipt.take().is_some() => continue,
                Err(interruption) => return Err(interruption),
            }
            counted.get_or_insert_with(|| Counted::new(&user.gateway));
            tokio::select! {
                biased;
                _ = self.link.until_closed() => return Err(Interruption::Closed),
                () = until(deadline) => return Ok((Reply::NullArray, None)),
                woken = waiter.wait() => woken?,
            }
        }
    }

    /// Outlasts an outage of the cluster until the deadline.
    async fn attempt(
        &mut self,
        command: &Command,
        attempt: Attempt,
        deadline: Option<Instant>,
    ) -> Result<Reply, Interruption> {
        let user = &self.engine.user;
        let mut runs_alone = false;
        loop {
            let job =
                self.pipeline.job(vec![Unit::Single(command.clone())], self.engine, self.link, runs_alone);
            match self.run_job(Arc::new(Job { attempt, ..job }), deadline).await? {
                Verdict::Done(mut replies, _) => {
                    if let Some(reply) = replies.pop() {
                        return Ok(reply);
                    }
                }
                Verdict::Split => runs_alone = true,
                Verdict::Failed(Abort::TryAgain(_))
                    if deadline.is_none_or(|deadline| Instant::now() + 2 * RETRY_PAUSE < deadline)
                        && !user.is_retired() =>
                {
                    user.diagnose();
                    sleep(RETRY_PAUSE).await;
                }
                Verdict::Failed(abort) => return Err(abort.into()),
            }
        }
    }

    /// Watches the socket meanwhile, or a worker that has left would take a job.
    async fn run_job(&mut self, job: Arc<Job>, deadline: Option<Instant>) -> Result<Verdict, Interruption> {
        // Workers send equal commands all the time, and an error would stop them. So a denied one runs.
        if !job.attempt.has_waited
            && let Some(adoption @ Adoption::Granted(..)) = self.pipeline.find_orphan(self.engine, &job)
            && let Some(verdict) = Box::pin(outcome::adopt(adoption, self.link)).await
        {
            return Ok(verdict);
        }
        let mut running = pin!(self.engine.clone().run(job.clone()));
        let at_once = self.began + self.engine.user.gateway.reply_timeout;
        let otherwise = tokio::select! {
            biased;
            closed = self.link.until_closed() => {
                match closed.map_err(|error| error.kind()) {
                    // The client may have closed only its sending side. As in Redis, it gets what is there at once.
                    Err(ErrorKind::UnexpectedEof) if !job.attempt.has_waited && Instant::now() < at_once => {
                        match timeout_at(at_once, &mut running).await {
                            Ok(Verdict::Failed(Abort::TryAgain(_))) => return Err(Interruption::Closed),
                            Ok(verdict) => return Ok(verdict),
                            Err(_) => {}
                        }
                    }
                    Ok(()) | Err(ErrorKind::UnexpectedEof) => {}
                    Err(ErrorKind::ConnectionReset) if job.attempt.receipt.is_none() => {}
                    // Nobody would get the element, so its receipt must stay.
                    Err(_) => {
                        job.abandon();
                        return Err(Interruption::Closed);
                    }
                }
                Err(Interruption::Closed)
            }
            verdict = &mut running => return Ok(verdict),
            () = until(deadline) => Ok(Verdict::Failed(Abort::timeout())),
        };
        if !job.abandon() {
            return otherwise;
        }
        Ok(outcome::wait(self.engine, &job, self.link, running, None)
            .await
            .unwrap_or_else(outcome::unconfirmed))
    }
}

/// Counts a connection as blocked.
struct Counted<'a>(&'a Gateway);

impl Counted<'_> {
    fn new(gateway: &Gateway) -> Counted<'_> {
        gateway.stats.lock().blocked += 1;
        Counted(gateway)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.stats.lock().blocked -= 1;
    }
}
