//! Hands the outcome of a commit to the client that sends its commands again.
//!
//! A client whose timeout passes closes its connection, opens a new one, and repeats its commands. If their commit is still
//! in flight, it is an *orphan*: a pop would go to nobody, and a script would run twice. So the new connection *adopts* it.
//!
//! The protocol has no request ids, so the adopter may be another client with equal commands. That is harmless as long
//! as the commit takes effect after the adopter's request: the first client has no reply, so its commands need not run.
//! Only a commit that the gateway hasn't seen end can therefore be adopted.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::job::{Job, Verdict};

/// The orphans of one user, the oldest first. Each belongs to an open connection, which bounds their number.
#[derive(Default)]
pub(crate) struct Orphans(Mutex<Vec<Orphan>>);

struct Orphan {
    job: Arc<Job>,
    adopter: Option<oneshot::Sender<Verdict>>,
}

impl Orphans {
    pub(crate) fn offer(&self, job: &Arc<Job>) -> Offer<'_> {
        self.0.lock().push(Orphan { job: job.clone(), adopter: None });
        Offer { orphans: self, job: job.clone() }
    }

    /// Returns the future verdict of an orphan that this job repeats. Dropping it frees the orphan for the next adopter.
    pub(crate) fn adopt(&self, job: &Job) -> Option<oneshot::Receiver<Verdict>> {
        let is_free = |orphan: &Orphan| orphan.adopter.as_ref().is_none_or(oneshot::Sender::is_closed);
        let mut orphans = self.0.lock();
        let orphan = orphans.iter_mut().find(|orphan| is_free(orphan) && job.repeats(&orphan.job))?;
        let (sender, verdict) = oneshot::channel();
        orphan.adopter = Some(sender);
        Some(verdict)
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
