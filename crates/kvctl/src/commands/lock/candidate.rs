//! Waits for a claim, and tells the user why.

use std::convert::Infallible;
use std::time::Duration;

use client::{Cause, Claim, ClaimOptions, Client, ErrorKind};
use connections::context::Context;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::failure::{Exit, Failure};
use crate::output::{message, progress_is_seen, quoted};

/// Pause between two attempts to connect.
const CONNECT_RETRY: Duration = Duration::from_millis(500);
/// Minimum timeout for connecting and for reading the holder, so that even the shortest wait can take a free lock.
const STEP_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The wait for a claim.
pub(super) struct Candidate<'a> {
    name: &'a [u8],
    context: &'a Context,
    began: Instant,
    wait: Option<Duration>,
    has_reported_outage: bool,
}

impl<'a> Candidate<'a> {
    /// Without `wait`, it tries once.
    pub(super) fn new(name: &'a [u8], context: &'a Context, wait: Option<Duration>) -> Candidate<'a> {
        Candidate { name, context, began: Instant::now(), wait, has_reported_outage: false }
    }

    pub(super) async fn connect(&mut self) -> Result<Client, Failure> {
        let mut last_failure = None;
        loop {
            let failure = match timeout(self.step_timeout(), self.context.client()).await {
                Ok(Ok(client)) => return Ok(client),
                Ok(Err(failure)) => failure,
                Err(_) => return Err(last_failure.unwrap_or_else(no_answer)),
            };
            if !failure.is_temporary() || self.time_left().is_zero() {
                return Err(failure);
            }
            self.report_outage(&failure);
            last_failure = Some(failure);
            sleep(CONNECT_RETRY.min(self.time_left())).await;
        }
    }

    pub(super) async fn campaign(
        &mut self,
        client: &Client,
        value: &[u8],
        ttl: Duration,
    ) -> Result<Claim, Failure> {
        // Any wait above zero keeps the claim from overtaking the queue.
        let wait = self.time_left().max(self.wait.unwrap_or_default().min(Duration::from_nanos(1)));
        let (sender, reasons) = watch::channel(None);
        let on_wait = |reason: &client::Error| drop(sender.send_replace(Some(reason.clone())));
        let name = self.name;
        let claimed = tokio::select! {
            biased;
            claimed = client.campaign_observed(name, value, ClaimOptions { ttl, wait }, &on_wait) => claimed,
            never = self.report_reasons(client, reasons) => match never {},
        };
        match claimed {
            Ok(claim) => Ok(claim),
            Err(error) if is_permanent(&error) => Err(self.permanent(client).await),
            Err(error) if !is_taken(&error) => Err(error.into()),
            Err(_) if self.wait.is_none() => {
                Err(self.held(client).await.hint("--wait waits until it is free"))
            }
            Err(_) => Err(self.held(client).await),
        }
    }

    /// Prints the first reason for waiting, and a note whenever the key has become permanent.
    async fn report_reasons(
        &mut self,
        client: &Client,
        mut reasons: watch::Receiver<Option<client::Error>>,
    ) -> Infallible {
        let mut last: Option<client::Error> = None;
        while reasons.changed().await.is_ok() {
            let Some(reason) = reasons.borrow_and_update().clone() else { continue };
            if is_permanent(&reason) && !last.as_ref().is_some_and(is_permanent) {
                self.report_permanent(client).await;
            } else if last.is_none() && !self.context.is_json() {
                self.report_first(client, reason.clone()).await;
            }
            last = Some(reason);
        }
        std::future::pending().await
    }

    async fn report_first(&mut self, client: &Client, reason: client::Error) {
        if reason.kind == ErrorKind::TooLarge {
            message(format!("{reason}; waiting for room"));
        } else if !is_taken(&reason) {
            self.report_outage(&reason.into());
        } else if progress_is_seen() {
            message(format!("{}; waiting", self.held(client).await.message()));
        }
    }

    /// With JSON, stderr has only the error. But a wait without a limit would end in none.
    async fn report_permanent(&self, client: &Client) {
        if !self.context.is_json() || self.wait == Some(Duration::MAX) {
            message(format!(
                "{}; waiting until you remove it with `kvctl del`",
                self.permanent(client).await.message()
            ));
        }
    }

    fn report_outage(&mut self, failure: &Failure) {
        if !std::mem::replace(&mut self.has_reported_outage, true) && !self.context.is_json() {
            message(format!("{}; waiting for the cluster", failure.message()));
        }
    }

    fn time_left(&self) -> Duration {
        self.wait.unwrap_or_default().saturating_sub(self.began.elapsed())
    }

    /// A single try has only the timeout of each call.
    fn step_timeout(&self) -> Duration {
        if self.wait.unwrap_or_default().is_zero() {
            Duration::MAX
        } else {
            self.time_left().max(STEP_TIMEOUT_MIN)
        }
    }

    /// Says who has the claim.
    async fn held(&self, client: &Client) -> Failure {
        let name = quoted(self.name);
        let what = match timeout(self.step_timeout(), client.get(self.name)).await {
            Ok(Ok(Some(found))) => format!("{name} is held by {}", quoted(&found.value)),
            Ok(Ok(None) | Err(_)) | Err(_) => format!("{name} was held by another client"),
        };
        Failure::new(Exit::Precondition, "LOCK_HELD", what)
    }

    async fn permanent(&self, client: &Client) -> Failure {
        let what = format!("{}, and the key never expires", self.held(client).await.message());
        Failure::new(Exit::Precondition, "LOCK_HELD", what)
            .hint("use another name, or remove the key with `kvctl del` if nobody needs it")
    }
}

fn is_taken(error: &client::Error) -> bool {
    matches!(error.kind, ErrorKind::Mismatch { .. })
}

fn is_permanent(error: &client::Error) -> bool {
    error.cause == Some(Cause::PermanentKey)
}

fn no_answer() -> Failure {
    Failure::new(Exit::Unavailable, "UNAVAILABLE", "no node answered before the wait ended")
        .hint("`kvctl status` shows which nodes answer")
        .not_executed()
}
