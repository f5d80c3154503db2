//! Turns the jobs of one user into transactions.
//!
//! Simple jobs become a `direct` transaction, which can't conflict. All others run in a `round`: it reads, computes, and
//! commits if nothing has changed. Rounds on the same keys would make each other fail, so their jobs wait in the `queue`
//! and then share one round. The queues of different gateways take a `turn`.

mod direct;
mod job;
mod orphans;
mod queue;
mod round;
mod turn;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::abort::Abort;
use crate::commands::Command;
use crate::demand::RETRY_PAUSE;
use crate::layout;
use crate::scripts::Scripts;
use crate::user::User;
use crate::view::Shortcuts;
use direct::Plan;
pub(crate) use job::{Job, Unit, Verdict, Watched};
pub(crate) use orphans::Adoption;
use orphans::Orphans;
use queue::{Batch, Queue};
use round::Round;
use turn::{Claim, Turn};

/// Maximum pause after a conflict.
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// Maximum time for which a write waits for the sweeper, however long its client would.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(30);
/// Further time for a write that waits for the evictor. With `--reply-timeout`, it stays below the 5 s of most clients.
const EVICTION_WAIT: Duration = Duration::from_secs(3);
/// Number of conflicts after which a small round claims the turn. A large one claims it after the first.
const CONFLICTS_BEFORE_CLAIM: u64 = 3;
/// Number of rounds that a batch may lose with one claim. After that, a writer that ignores claims is the likely winner.
const CONFLICTS_PER_CLAIM_MAX: u64 = 16;
/// Time between two claims of such a batch. The other gateways need it to notice the end of the first, and to write.
const CLAIM_PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of lost large rounds whose time a job gets back. Each other gateway may win once more before it sees the
/// claim.
const REFUNDED_ROUNDS_MAX: u64 = 4;
/// Number of failed rounds with assumptions after which a batch fetches each key. It may follow a chain of keys.
const EXPLORATIONS_MAX: u32 = 4;

type Waiter = (Arc<Job>, oneshot::Sender<Verdict>);

pub(crate) struct Engine {
    pub(crate) user: Arc<User>,
    pub(crate) scripts: Scripts,
    pub(crate) orphans: Orphans,
    queue: Mutex<Queue<Waiter>>,
    turn: Arc<Turn>,
}

impl Engine {
    pub(crate) fn new(user: User) -> Engine {
        let turn = Arc::new(Turn::new(user.client.clone(), layout::turn_key(&user.root)));
        Engine {
            turn,
            user: Arc::new(user),
            scripts: Scripts::default(),
            orphans: Orphans::default(),
            queue: Mutex::new(Queue::new()),
        }
    }

    /// If the store is full, it tries again when the evictor or the sweeper has made room.
    pub(crate) async fn run(self: Arc<Engine>, job: Arc<Job>) -> Verdict {
        let gateway = &self.user.gateway;
        let mut deadline = None;
        let mut eviction_deadline = None;
        loop {
            let verdict = self.clone().run_once(job.clone()).await;
            if !matches!(&verdict, Verdict::Failed(abort) if abort.is_store_full()) {
                if !gateway.evictable.is_empty() && matches!(verdict, Verdict::Done(..)) {
                    gateway.stats.lock().written.add(job.written());
                }
                return verdict;
            }
            job.undo_commit();
            if eviction_deadline.is_none_or(|end| Instant::now() < end)
                && let Some((limit, need)) = job.take_need()
                && self.user.ask_evictors(&limit, &need)
            {
                if eviction_deadline.is_none() {
                    eviction_deadline = Some(Instant::now() + EVICTION_WAIT + gateway.reply_timeout / 4);
                    job.add_delay(EVICTION_WAIT);
                }
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            // A pop does without its receipt at once.
            if job.attempt.receipt.is_some() {
                return verdict;
            }
            let patience = (gateway.reply_timeout / 2).min(ROOM_WAIT_MAX);
            if !self.user.demand.make_room(*deadline.get_or_insert_with(|| Instant::now() + patience)).await {
                return verdict;
            }
        }
    }

    pub(crate) async fn run_once(self: Arc<Engine>, job: Arc<Job>) -> Verdict {
        let keys = job.key_hashes(&self.user.root);
        // Even a simple write joins an existing queue, or a hot `INCR` would starve a script.
        let may_skip_queue = if job.may_write() {
            !self.queue.lock().is_busy(&keys) && !self.turn.delays(&keys)
        } else {
            // As in Redis, a read after a push comes after the pops that the push has woken.
            self.user.waiters.is_empty() || !self.queue.lock().is_busy(&keys)
        };
        if may_skip_queue && let Some(verdict) = self.run_at_once(&job).await {
            return verdict;
        }
        let (sender, verdict) = oneshot::channel();
        let bytes = job.commands().map(Command::bytes).sum();
        let ready = self.queue.lock().push(Batch::new((job.clone(), sender), keys, bytes, job.runs_alone));
        self.start(ready);
        verdict.await.unwrap_or_else(|_| Verdict::Failed(Abort::Unknown("the gateway failed".to_owned())))
    }

    /// Returns `None` if the job needs a round in the queue.
    async fn run_at_once(&self, job: &Job) -> Option<Verdict> {
        let plan = Plan::of(&self.user, job);
        // A query is cheaper than a transaction that only reads.
        if !job.may_write()
            && !plan.as_ref().is_some_and(Plan::is_one_operation)
            && let Some(mut verdicts) = Box::pin(self.read_only_round(job)).await
        {
            return verdicts.pop();
        }
        plan?.run(&self.user, job).await
    }

    async fn read_only_round(&self, job: &Job) -> Option<Vec<Verdict>> {
        let mut round = Round::read(self, &[job], Vec::new(), Shortcuts::Off).await;
        round.allow_assumptions(&[job]);
        round.finish(&[job]).await
    }

    fn start(self: &Arc<Engine>, batches: impl IntoIterator<Item = Batch<Waiter>>) {
        for batch in batches {
            let held = HeldKeys { engine: self.clone(), keys: batch.keys.clone() };
            tokio::spawn(held.run(batch));
        }
    }

    async fn run_rounds(&self, mut batch: Batch<Waiter>) {
        let mut guesses = Vec::new();
        let mut claim: Option<(Claim, u64)> = None;
        let mut next_claim_at = Instant::now();
        let mut explorations = 0;
        for conflicts in 0.. {
            if self.turn.delays(&batch.keys) {
                self.turn.wait().await;
            }
            for (_, sender) in batch.jobs.extract_if(.., |(job, _)| job.is_abandoned()) {
                let _gone = sender.send(Verdict::Failed(Abort::timeout()));
            }
            if batch.jobs.is_empty() {
                return;
            }
            let began = Instant::now();
            let shortcuts = choose_shortcuts(&jobs_of(&batch), conflicts);
            let mut round = Round::read(self, &jobs_of(&batch), guesses, shortcuts).await;
            // The jobs that arrived during the read share the commit. A `WATCH` could be newer than that read.
            if !round.has_failed() && self.queue.lock().absorb(&mut batch, |(job, _)| job.watched.is_none()) {
                round.view.mark_outdated();
            }
            if explorations < EXPLORATIONS_MAX {
                round.allow_assumptions(&jobs_of(&batch));
            }
            let verdicts = round.finish(&jobs_of(&batch)).await;
            if let Some(verdicts) = verdicts {
                for ((_, sender), verdict) in batch.jobs.into_iter().zip(verdicts) {
                    let _gone = sender.send(verdict);
                }
                return;
            }
            guesses = round.view.used_keys();
            explorations += u32::from(round.view.has_assumed());
            let is_large = !round.view.extra_time.get().is_zero();
            let has_guessed = round.view.has_assumed() || round.view.relies_on_predictions();
            if has_guessed || (is_large && conflicts < REFUNDED_ROUNDS_MAX) {
                for job in jobs_of(&batch) {
                    job.add_delay(began.elapsed());
                }
            }
            // New jobs can keep a batch alive forever, and its claim would block the other gateways for as long.
            if claim.take_if(|(_, since)| conflicts >= *since + CONFLICTS_PER_CLAIM_MAX).is_some() {
                next_claim_at = Instant::now() + CLAIM_PAUSE;
            }
            let needs_turn = is_large || conflicts + 1 >= CONFLICTS_BEFORE_CLAIM;
            if claim.is_none() && needs_turn && Instant::now() >= next_claim_at {
                claim = Some((self.turn.claim(&batch.keys, began.elapsed()), conflicts));
            }
            // The pause doesn't grow, because the loser would then starve while the winner goes on at full speed. For
            // the same reason, half of the retries have none.
            if claim.is_none() && rand::random() {
                tokio::time::sleep(began.elapsed().min(PAUSE_MAX).mul_f64(rand::random())).await;
            }
        }
    }
}

/// A `WATCH` would take a wrong value for a change. After a conflict, another shortcut would probably fail, too. A
/// frugal round has no room in its transaction for predicted values.
fn choose_shortcuts(jobs: &[&Job], conflicts: u64) -> Shortcuts {
    if !jobs.iter().any(|job| job.may_write()) {
        Shortcuts::Off
    } else if conflicts > 0 || jobs.iter().any(|job| job.watched.is_some() || job.progress.lock().is_frugal) {
        Shortcuts::Learning
    } else {
        Shortcuts::On
    }
}

fn jobs_of(batch: &Batch<Waiter>) -> Vec<&Job> {
    batch.jobs.iter().map(|(job, _)| &**job).collect()
}

/// The keys of a running batch. Dropping it starts the next batches, even after a panic.
struct HeldKeys {
    engine: Arc<Engine>,
    keys: Vec<u64>,
}

impl HeldKeys {
    async fn run(self, batch: Batch<Waiter>) {
        self.engine.run_rounds(batch).await;
    }
}

impl Drop for HeldKeys {
    fn drop(&mut self) {
        let ready = self.engine.queue.lock().release(&self.keys);
        self.engine.start(ready);
    }
}
