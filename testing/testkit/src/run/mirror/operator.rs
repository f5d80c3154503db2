//! Starts processes of `kvmirror`, and kills them at random moments.

use std::sync::Arc;
use std::time::Duration;

use client::ClientOptions;
use kvmirror::{Environment, Error, Event, Mirror};
use kvstore::mirror::Side;
use parking_lot::Mutex;
use paxos::invariants::Violation;
use scripted::prng::Prng;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::{Site, wall_ms};
use crate::observer::RunObserver;
use crate::plan::Step;

/// Timeout of a command while there are no faults.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Pause after a command has found the secondary full.
const FULL_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(super) struct Operator {
    options: [ClientOptions; 2],
    pub(super) observer: Arc<RunObserver>,
    rng: Arc<Mutex<Prng>>,
    began: Instant,
    round_done: Arc<Notify>,
    /// Whether a round may be too large for the secondary, until the primary has trimmed its changelogs.
    may_be_full: bool,
}

impl Operator {
    pub(super) fn new(sites: &[Site; 2]) -> Operator {
        let clusters = sites.each_ref().map(Site::cluster);
        Operator {
            options: clusters.map(|it| ClientOptions {
                endpoints: it.endpoints,
                access: it.access,
                timeout: ClientOptions::default().timeout + it.grace,
                ..ClientOptions::default()
            }),
            observer: sites[0].observer.clone(),
            rng: Arc::new(Mutex::new(Prng::new(!sites[0].plan.seed))),
            began: Instant::now(),
            round_done: Arc::default(),
            may_be_full: sites[0].plan.resources.state_limit().is_some()
                && sites[0].plan.has_step(|step| matches!(step, Step::Watch(_))),
        }
    }

    /// An operator who can't reach this cluster.
    pub(super) fn without(&self, side: Side) -> Operator {
        let mut operator = self.clone();
        operator.options[side as usize].endpoints = vec!["10.0.2.1:7001".to_owned()];
        operator
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.rng.lock().below(bound)
    }

    /// A random time up to one of these, in ms.
    pub(super) fn time(&self, bounds_ms: &[u64]) -> Duration {
        let bound = *self.rng.lock().pick(bounds_ms);
        Duration::from_millis(1 + self.below(bound))
    }

    fn process(&self) -> Mirror {
        Mirror::new(Arc::new(self.clone()), self.below(u64::MAX))
    }

    /// Makes the first copy.
    pub(super) async fn pair(&self) -> Result<(), String> {
        let mut process = self.process();
        tokio::select! {
            biased;
            () = self.round_done.notified() => {}
            ended = timeout(TIMEOUT, process.run(TIMEOUT)) => return Err(format!("the first copy fails: {ended:?}")),
        }
        process.release().await;
        Ok(())
    }

    /// Keeps one `run` and two switchovers going. Returns only after an error that no fault explains.
    pub(super) async fn switch_and_kill(&self) -> String {
        let switch = async |pauses_ms| loop {
            sleep(self.time(pauses_ms)).await;
            let to = Side::BOTH[self.below(2) as usize];
            let pause = self.time(&[300, 3_000, 3_000]);
            match self.attempt(async |process| process.switch_over(to, pause).await).await {
                Ok(pause) => {
                    self.observer.count(|figures| figures.switchovers += u64::from(pause.flatten().is_some()))
                }
                Err(error) => return error,
            }
        };
        tokio::select! {
            biased;
            error = self.keep_running() => error,
            error = switch(&[50, 500]) => error,
            error = switch(&[5_000]) => error,
        }
    }

    pub(super) async fn keep_running(&self) -> String {
        loop {
            let interval = self.time(&[100, 1_000]);
            if let Err(error) = self.attempt(async |process| process.run(interval).await).await {
                return error;
            }
        }
    }

    pub(super) async fn settle(&self) -> Result<Side, String> {
        self.must("a recovery", async |process| process.settle().await).await
    }

    pub(super) async fn switch_over(&self, to: Side) -> Result<(), String> {
        self.observer.count(|figures| figures.switchovers += 1);
        self.must("a switchover", async |process| {
            process.switch_over(to, Duration::from_secs(30)).await.map(|_| ())
        })
        .await
    }

    pub(super) async fn verify(&self) -> Result<(), String> {
        let verified = self.must("a verification", async |process| process.verify().await).await?;
        if verified.differences == 0 { Ok(()) } else { Err(format!("the secondary differs: {verified:?}")) }
    }

    /// Repeats a command until it is neither killed nor stopped by a fault.
    pub(super) async fn repeat<T>(
        &self,
        mut command: impl AsyncFnMut(&mut Mirror) -> Result<T, Error>,
    ) -> Result<T, String> {
        let end = Instant::now() + 2 * TIMEOUT;
        while Instant::now() < end {
            if let Some(result) = self.attempt(&mut command).await? {
                return Ok(result);
            }
        }
        Err("a command fails again and again".to_owned())
    }

    /// Runs a command in a process that may be killed. Returns `None` after a kill or a fault.
    async fn attempt<T>(
        &self,
        command: impl AsyncFnOnce(&mut Mirror) -> Result<T, Error>,
    ) -> Result<Option<T>, String> {
        let mut process = self.process();
        match timeout(self.time(&[400, 2_000, 30_000, 30_000, 30_000]), command(&mut process)).await {
            Ok(Ok(result)) => Ok(Some(result)),
            Ok(Err(error @ (Error::Refused(_) | Error::Unexpected | Error::Mismatch(_)))) => {
                Err(format!("kvmirror fails: {error}"))
            }
            Ok(Err(_)) => Ok(None),
            Err(_) => {
                self.observer.trace_line(|| "---- kvmirror is killed".to_owned());
                self.observer.count(|figures| figures.mirror_kills += 1);
                // Otherwise most of a run would pass in waiting for heartbeats.
                if self.below(3) > 0 {
                    process.release().await;
                }
                Ok(None)
            }
        }
    }

    /// Runs a command after the last fault. A move or a change of members may still make one attempt fail.
    async fn must<T>(
        &self,
        what: &str,
        command: impl AsyncFn(&mut Mirror) -> Result<T, Error>,
    ) -> Result<T, String> {
        let with_room = async || loop {
            match command(&mut self.process()).await {
                Err(Error::Call(_, error)) if self.may_be_full && error.is_state_full() => {
                    sleep(FULL_PAUSE).await
                }
                result => return result,
            }
        };
        let twice = async {
            match with_room().await {
                Err(error) if error.is_temporary() => with_room().await,
                result => result,
            }
        };
        let result = timeout(TIMEOUT, twice).await.map_err(|_| format!("{what} doesn't end"))?;
        result.map_err(|error| format!("{what} fails without a fault: {error}"))
    }
}

impl Environment for Operator {
    /// Simulated nodes have neither TLS nor users.
    fn allows_less_protection(&self) -> bool {
        true
    }

    fn options(&self, side: Side) -> ClientOptions {
        ClientOptions { seed: Some(self.below(u64::MAX)), ..self.options[side as usize].clone() }
    }

    fn now_ms(&self) -> u64 {
        wall_ms(self.began)
    }

    fn notify(&self, event: Event<'_>) {
        self.observer.trace_line(|| format!("kvmirror: {event:?}"));
        match event {
            Event::Round { .. } => {
                self.observer.count(|figures| figures.rounds += 1);
                self.round_done.notify_one();
            }
            Event::Retrying(error @ (Error::Mismatch(_) | Error::Unexpected)) => {
                self.observer.violated(Violation { property: "P15", detail: error.to_string() });
            }
            _ => {}
        }
    }
}
