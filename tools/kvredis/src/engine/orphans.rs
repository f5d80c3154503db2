//! Hands the outcome of a commit to the client that sends its commands again.
//!
//! A client whose timeout passes closes its connection, and repeats its commands on another. If their commit is still
//! in flight, it is an *orphan*: a pop would go to nobody, and a script would run twice. So that connection *adopts* it.
//!
//! The protocol has no request ids, so the adopter may be another client with equal commands. That is harmless as long
//! as the commit takes effect after the adopter's request: the first client has no reply, so its commands need not run.
//! Only a commit that the gateway hasn't seen end can therefore be adopted, and only if it began after the adopter's earlier
//! commands had ended.
//!
//! Jobs are cut by arrival, so a resent pipeline may be cut elsewhere. A shorter job waits for its rest. A longer one adopts
//! the orphan for its first commands, and then runs the others.

use std::cmp::Reverse;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::job::{Job, Verdict};
use crate::commands::stake::Stake;

/// The orphans of one user, the oldest first. Each belongs to an open connection, which bounds their number.
#[derive(Default)]
pub(crate) struct Orphans(Mutex<Vec<Orphan>>);

struct Orphan {
    job: Arc<Job>,
    adopter: Option<oneshot::Sender<Verdict>>,
}

impl Orphan {
    fn is_free(&self) -> bool {
        self.adopter.as_ref().is_none_or(oneshot::Sender::is_closed)
    }

    /// Whether its reply could be older than the commands of a connection that was last active at this time. Without a
    /// stake, the adopter doesn't use the reply.
    fn is_too_old(&self, active_at: Option<Instant>) -> bool {
        active_at.is_some_and(|at| self.job.may_precede(at)) && self.job.stake() != Stake::Nothing
    }
}

pub(crate) enum Adoption {
    /// The orphan's stake and its future verdict. Dropping that frees the orphan for the next adopter.
    Granted(Stake, oneshot::Receiver<Verdict>),
    /// The job repeats an orphan, but its connection has run other commands meanwhile.
    Denied,
}

impl Orphans {
    pub(crate) fn offer(&self, job: &Arc<Job>) -> Offer<'_> {
        self.0.lock().push(Orphan { job: job.clone(), adopter: None });
        Offer { orphans: self, job: job.clone() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Whether the job repeats only the first commands of an orphan.
    pub(crate) fn has_longer(&self, job: &Job) -> bool {
        let is_longer = |orphan: &Orphan| orphan.job.units.len() > job.units.len();
        self.0
            .lock()
            .iter()
            .any(|orphan| orphan.is_free() && is_longer(orphan) && orphan.job.begins_with(job))
    }

    /// Looks for the longest orphan that the job repeats. The connection's earlier commands have ended at `active_at`.
    pub(crate) fn adopt(&self, job: &Job, active_at: Option<Instant>) -> Option<Adoption> {
        let mut orphans = self.0.lock();
        let orphan = orphans
            .iter_mut()
            .filter(|orphan| orphan.is_free() && job.begins_with(&orphan.job))
            .min_by_key(|orphan| (Reverse(orphan.job.units.len()), orphan.is_too_old(active_at)))?;
        if orphan.is_too_old(active_at) {
            return Some(Adoption::Denied);
        }
        let (sender, verdict) = oneshot::channel();
        orphan.adopter = Some(sender);
        Some(Adoption::Granted(orphan.job.stake(), verdict))
    }
}

/// Keeps a job among the orphans until it is dropped.
pub(crate) struct Offer<'a> {
    orphans: &'a Orphans,
    job: Arc<Job>,
}

impl Offer<'_> {
    /// Returns the verdict unless an adopter has taken it.
    pub(crate) fn hand_over(self, verdict: Verdict) -> Option<Verdict> {
        match self.withdraw().and_then(|orphan| orphan.adopter) {
            Some(adopter) => adopter.send(verdict).err(),
            None => Some(verdict),
        }
    }

    fn withdraw(&self) -> Option<Orphan> {
        self.orphans.0.lock().extract_if(.., |orphan| Arc::ptr_eq(&orphan.job, &self.job)).next()
    }
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        self.withdraw();
    }
}
