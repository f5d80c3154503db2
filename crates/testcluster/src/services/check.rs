//! Checks a service with random commands: first alone, and then on a simulated cluster with faults.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use history::prng::Prng;
use service::internal::on_large_stack;
use service::{App, Client, Outcome};
use tokio::time::{sleep, timeout};

use super::audited::{AUDIT, Audited, Observed};
use super::cluster::TestService;
use super::determinism::{self, Step};
use super::faults;
use crate::error::{Replay, SEED_VARIABLE};

/// Number of commands for each seed before the cluster starts.
const LOCAL_COMMANDS: usize = 100;
/// Real time after which the first commands are repeated, so that even a clock that counts seconds has changed.
const CLOCK_WAIT: Duration = Duration::from_millis(1100);

type Generator<T> = Box<dyn Fn(&mut Prng) -> T>;

/// Checks that the service `A` is deterministic, survives checkpoints, and doesn't panic. On a cluster with crashes,
/// partitions and changes of members, it also checks that each command is executed once, and that reads are linearizable.
pub struct ServiceCheck<A: App> {
    command: Generator<A::Command>,
    seeds: Range<u64>,
}

/// The work that a successful check has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceReport {
    /// Number of acknowledged commands.
    pub commands: u64,
    /// Number of commands that failed, or that their callers gave up.
    pub unanswered: u64,
    /// Number of injected faults.
    pub faults: u64,
    /// Number of completed changes of the members.
    pub member_changes: u64,
}

/// A failed check. `Debug` prints the message, because a test that returns this error shows that.
#[derive(thiserror::Error)]
#[error("{message}\n{replay}")]
#[non_exhaustive]
pub struct Violation {
    /// The problem, and the command that showed it.
    pub message: String,
    /// The command that repeats the test.
    pub replay: Replay,
}

impl fmt::Debug for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl<A: App> ServiceCheck<A> {
    /// Creates a check with the commands that this function draws.
    pub fn new(command: impl Fn(&mut Prng) -> A::Command + 'static) -> ServiceCheck<A> {
        ServiceCheck { command: Box::new(command), seeds: 0..3 }
    }

    /// Sets the seeds, each of which is one simulation. The default is `0..3`, and `SYNOD_SEED` overrides both.
    #[must_use]
    pub fn seeds(self, seeds: Range<u64>) -> ServiceCheck<A> {
        ServiceCheck { seeds, ..self }
    }

    /// Runs the check. It has its own runtime, so call it from a plain `#[test]`.
    ///
    /// # Errors
    /// The first violation.
    pub fn run(&self) -> Result<ServiceReport, Violation> {
        on_large_stack(|| self.run_seeds())
    }

    fn run_seeds(&self) -> Result<ServiceReport, Violation> {
        let only = std::env::var(SEED_VARIABLE).ok().and_then(|text| text.parse().ok());
        let seeds = self.seeds.clone().take_while(|_| only.is_none()).chain(only);
        let mut report = ServiceReport::default();
        let mut first = None;
        for replay in seeds.map(Replay::here) {
            let violation = |message| Violation { message, replay: replay.clone() };
            let steps = self.draw_steps(replay.rng("local")).map_err(violation)?;
            let effects = determinism::record::<A>(&steps).map_err(violation)?;
            let recorded_at = Instant::now();
            determinism::check_repeat::<A>(&steps, &effects).map_err(violation)?;
            determinism::check_checkpoints::<A>(&steps, &effects).map_err(violation)?;
            self.simulate(&replay, &mut report).map_err(violation)?;
            first.get_or_insert((recorded_at, steps, effects, replay));
        }
        if let Some((recorded_at, steps, effects, replay)) = first {
            std::thread::sleep(CLOCK_WAIT.saturating_sub(recorded_at.elapsed()));
            determinism::check_repeat::<A>(&steps, &effects)
                .map_err(|message| Violation { message, replay })?;
        }
        Ok(report)
    }

    fn draw_command(&self, rng: &mut Prng) -> Result<String, String> {
        determinism::to_json(&(self.command)(rng))
            .map_err(|error| format!("a command can't be written as JSON: {error}"))
    }

    fn draw_steps(&self, mut rng: Prng) -> Result<Vec<Step>, String> {
        let mut steps: Vec<Step> = (2..=A::VERSION).map(Step::Upgrade).collect();
        let mut now = Duration::ZERO;
        for _ in 0..LOCAL_COMMANDS {
            now += Duration::from_millis(rng.below(1000));
            steps.extend([Step::Tick(now), Step::Apply(self.draw_command(&mut rng)?)]);
        }
        Ok(steps)
    }

    fn simulate(&self, replay: &Replay, report: &mut ServiceReport) -> Result<(), String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let load = Load::default();
        let changes = runtime.map_err(|error| error.to_string())?.block_on(self.run_cluster(replay, &load));
        let audit = AUDIT.take();
        let history = load.history.into_inner();
        audit.violation.clone().map_or_else(|| audit.check(&history), Err)?;
        report.member_changes += changes?;
        report.faults += faults::FAULTS;
        report.commands += history.iter().filter(|it| it.result.is_ok()).count() as u64;
        report.unanswered += history.iter().filter(|it| it.result.is_err()).count() as u64;
        Ok(())
    }

    /// Returns the number of changes of the members.
    async fn run_cluster(&self, replay: &Replay, load: &Load) -> Result<u64, String> {
        let mut cluster = TestService::<Audited<A>>::start_seeded(3, replay.clone())
            .await
            .map_err(|error| error.to_string())?;
        let (shared, single) =
            tokio::try_join!(cluster.client(), cluster.client()).map_err(|error| error.to_string())?;
        let status = tokio::select! {
            biased;
            status = faults::inject(&mut cluster, replay.rng("faults")) => status?,
            Err(violation) = self.call_forever(&shared, load, replay.rng("first")) => return Err(violation),
            Err(violation) = self.call_forever(&shared, load, replay.rng("second")) => return Err(violation),
            Err(violation) = self.call_forever(&single, load, replay.rng("third")) => return Err(violation),
        };
        let seen = load.seen.get();
        let steps = async { cluster.client().await?.query(()).await }.await;
        load.on_read(seen, steps.map_err(|error| format!("the repaired cluster doesn't answer: {error}"))?)?;
        Ok(status.changes)
    }

    /// Returns only with a violation.
    async fn call_forever(
        &self,
        client: &Client<Audited<A>>,
        load: &Load,
        mut rng: Prng,
    ) -> Result<(), String> {
        loop {
            sleep(Duration::from_millis(rng.below(200))).await;
            let after = load.seen.get();
            if rng.chance(300) {
                if let Ok(steps) = client.query(()).await {
                    load.on_read(after, steps)?;
                }
                continue;
            }
            let id = load.history.borrow().len();
            let command = self.draw_command(&mut rng)?;
            load.history.borrow_mut().push(Observed {
                command: command.clone(),
                after,
                result: Err(Outcome::Unknown),
            });
            let wait = Duration::from_millis(if rng.chance(50) { rng.below(20) } else { 60_000 });
            if let Ok(result) = timeout(wait, client.execute((id, command))).await {
                load.seen.update(|seen| result.as_ref().map_or(seen, |(step, _)| seen.max(step + 1)));
                load.history.borrow_mut()[id].result = result.map_err(|error| error.outcome);
            }
        }
    }
}

/// The observations of all callers.
#[derive(Default)]
struct Load {
    history: RefCell<Vec<Observed>>,
    /// The highest number of steps in any result so far.
    seen: Cell<usize>,
}

impl Load {
    fn on_read(&self, seen_before: usize, steps: usize) -> Result<(), String> {
        if steps < seen_before {
            return Err(format!(
                "a stale read: a query saw {steps} steps after another call had seen {seen_before}"
            ));
        }
        self.seen.update(|seen| seen.max(steps));
        Ok(())
    }
}
