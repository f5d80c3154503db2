//! The interface between a mirror and the program that runs it.

use std::time::Duration;

use client::ClientOptions;
use kvstore::mirror::{Action, Side};

use crate::error::Error;
use crate::round::Totals;

/// The surroundings of a mirror: the real ones, or those of a simulation.
pub trait Environment: Send + Sync {
    /// The options for a new connection to a cluster.
    fn options(&self, side: Side) -> ClientOptions;

    /// Whether the operator lets the secondary protect the data less than the primary does.
    fn allows_less_protection(&self) -> bool {
        false
    }

    /// The wall-clock time, in ms since 1970.
    fn now_ms(&self) -> u64;

    /// Receives a report of progress.
    fn notify(&self, event: Event<'_>);
}

/// A report of progress.
#[derive(Debug)]
pub enum Event<'a> {
    /// The shards of a cluster are about to change their role. Contains the action for the first of them.
    Changing(Side, &'a Action),
    /// A pass over about this many keys begins.
    Reading(u64),
    /// The pass has read further records.
    Read(u64),
    /// A round was installed.
    Round {
        /// The primary.
        from: Side,
        /// The work of the round.
        totals: Totals,
        /// Time from the snapshot to the installation.
        took: Duration,
    },
    /// The secondary has all writes before this wall-clock time, in ms since 1970.
    Synced(u64),
    /// An attempt has failed, and another one follows.
    Retrying(&'a Error),
}
