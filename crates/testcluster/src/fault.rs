//! The handle of a fault. The fault heals when the handle is dropped.

use std::fmt;
use std::sync::Arc;

use crate::driver::DesiredState;
use crate::error::{Error, Replay};
use crate::link::Links;
use crate::recorder::Recorder;

/// A fault in force. It heals shortly after this is dropped. [`Fault::heal`] waits until it is healed.
///
/// ```no_run
/// # async fn example(cluster: testcluster::TestCluster) -> Result<(), testcluster::Error> {
/// let cut = cluster.partition(&[1], &[2, 3]).await?;
/// cluster.wait().leaders().await?; // among 2 and 3
/// cut.heal().await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "the fault heals when this is dropped: give it a name, such as _cut"]
pub struct Fault {
    number: u64,
    what: String,
    owner: Owner,
    recorder: Recorder,
    is_kept: bool,
}

/// The list that has the fault under its number.
pub(crate) enum Owner {
    Nodes(Arc<DesiredState>, Replay),
    Links(Arc<Links>),
}

impl Fault {
    pub(crate) fn new(number: u64, what: String, owner: Owner, recorder: Recorder) -> Fault {
        recorder.note_event(format!("FAULT {what}"));
        Fault { number, what, owner, recorder, is_kept: false }
    }

    /// Heals the fault. Returns when crashed nodes serve again, paused nodes run, and links work.
    ///
    /// # Errors
    /// [`Error::Node`] if a node doesn't come back.
    pub async fn heal(mut self) -> Result<(), Error> {
        self.is_kept = true;
        self.recorder.note_event(format!("HEALED {}", self.what));
        let version = self.end();
        let Owner::Nodes(desired, replay) = &self.owner else { return Ok(()) };
        desired.reached(version).await.map_err(|why| Error::Node(why, replay.clone()))
    }

    /// Ends the fault. Returns the version that the nodes must reach.
    fn end(&self) -> u64 {
        match &self.owner {
            Owner::Nodes(desired, _) => desired.end(|number, _| number == self.number),
            Owner::Links(links) => {
                links.end(|number| number == self.number);
                0
            }
        }
    }

    /// Drops the handle without healing the fault. It lasts until [`crate::TestCluster::heal`], or until the
    /// cluster ends.
    pub fn keep(mut self) {
        self.is_kept = true;
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl fmt::Debug for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fault({})", self.what)
    }
}

impl Drop for Fault {
    fn drop(&mut self) {
        if !self.is_kept {
            // A test that fails also drops its faults, although they were in force until then.
            self.recorder.note_event(format!("HEALED, as its handle is dropped: {}", self.what));
            self.end();
        }
    }
}
