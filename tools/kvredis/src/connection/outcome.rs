//! Waits for the outcome of a commit in flight, also after its client has left, and finds the client that gets it.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::link::Link;
use crate::abort::Abort;
use crate::commands::stake::Stake;
use crate::engine::{Adoption, Engine, Job, Verdict};
use crate::user::User;

/// Time between two checks whether another cluster has taken over.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Waits for `running`, the run of an abandoned job. Returns `None` if it hasn't ended by the deadline, or never will.
pub(super) async fn wait(
    engine: &Engine,
    job: &Arc<Job>,
    link: &mut Link,
    running: impl Future<Output = Verdict>,
    deadline: Option<Instant>,
) -> Option<Verdict> {
    let mut verdict = pin!(async {
        tokio::select! {
            biased;
            verdict = running => Some(verdict),
            () = until(deadline) => None,
            () = until_retired(&engine.user) => None,
        }
    });
    if let Some(verdict) = link.while_present(&mut verdict).await {
        return verdict;
    }
    // A receipt returns the element to its list.
    if !link.has_left || job.attempt.receipt.is_some() {
        return link.send_during(verdict).await;
    }
    // The client may have closed only its sending side, so it gets the verdict unless another connection does.
    let offer = engine.orphans.offer(job);
    let verdict = offer.hand_over(link.send_during(verdict).await?);
    Some(verdict.unwrap_or_else(|| unknown("another connection has repeated it, and gets the reply")))
}

/// Waits for the orphan that a job repeats. Returns `None` if the job must run itself.
pub(super) async fn adopt(adoption: Adoption, link: &mut Link) -> Option<Verdict> {
    let Adoption::Granted(stake, verdict) = adoption else {
        return Some(unknown("it may repeat a write of a closed connection, which is still in flight"));
    };
    match link.while_present(verdict).await {
        // Such a job has only waited so that the orphan can't overtake the client's later writes.
        Some(Ok(Verdict::Done(..))) if stake == Stake::Nothing => None,
        Some(Ok(verdict @ (Verdict::Done(..) | Verdict::Failed(Abort::Unknown(_))))) => Some(verdict),
        Some(Ok(Verdict::Split | Verdict::Failed(_))) => None,
        Some(Err(_)) | None => Some(unconfirmed()),
    }
}

pub(super) fn unconfirmed() -> Verdict {
    unknown("the cluster hasn't confirmed it yet")
}

fn unknown(reason: &str) -> Verdict {
    Verdict::Failed(Abort::Unknown(reason.to_owned()))
}

pub(super) async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}

async fn until_retired(user: &Arc<User>) {
    while !user.is_retired() {
        sleep(CHECK_INTERVAL).await;
        user.diagnose();
    }
}
