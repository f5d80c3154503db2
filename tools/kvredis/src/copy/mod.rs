//! `kvredis copy`: copies keys between two servers of Redis' protocol, with ordinary commands.
//!
//! This module chooses the `databases`, scans their `names`, and hands those to a few threads. Each thread has a connection
//! to each `server`. It reads the `content` of its keys on both sides, and `transfer` writes those that are missing or
//! differ. `absence` decides which keys may be deleted. A run keeps no state: the next one finds the finished keys equal,
//! and skips them.

mod absence;
pub(crate) mod args;
mod connection;
mod content;
mod databases;
mod error;
mod facts;
mod interrupt;
mod lifeline;
mod names;
mod reader;
mod report;
mod server;
mod staging;
mod stream;
mod tls;
mod transfer;

use std::sync::mpsc::{self, Receiver};
use std::thread;

use cmdline::failure::Failure;
use cmdline::output::{self, Format};
use cmdline::settings::Flags;
use parking_lot::Mutex;

use crate::glob;
use absence::Guard;
use args::CopyArgs;
use databases::Pair;
use error::{Error, check_interrupt};
use names::Names;
use report::{Report, Verdict};
use server::{Access, Endpoint, Server, command};
use transfer::Transfer;

/// Number of threads. They mostly wait for replies.
const THREADS: usize = 4;
/// Number of keys that a thread takes at once. A gateway commits them in one usual transaction.
const BATCH_KEYS: usize = 256;

type Name = Vec<u8>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Source,
    Target,
}

impl Side {
    /// Its name on the command line.
    fn name(self) -> &'static str {
        match self {
            Side::Source => "FROM",
            Side::Target => "TO",
        }
    }
}

pub(crate) fn run(args: &CopyArgs, flags: &Flags, format: Format) -> Result<(), Failure> {
    let [from, to] = args.endpoints(flags)?;
    check_sides(&from, &to, args)?;
    if from.facts.is_replica && (args.replace || args.prune || args.compare) {
        check_replica(&from, &to, args).map_err(Error::into_failure)?;
    }
    let pairs = databases::choose(&from, &to, args).map_err(Error::into_failure)?;
    let estimate = pairs.iter().filter_map(|pair| from.facts.keys.get(&pair.from.number())).sum();
    let report = Report::new(format, estimate);
    let runs = Vec::from_iter(pairs.into_iter().map(|Pair { from, to, target_access }| Run {
        args,
        from,
        to,
        target_access,
        guard: Guard::default(),
        report: &report,
    }));
    if args.prune {
        absence::check_prune(&runs).map_err(Error::into_failure)?;
    }
    interrupt::listen()?;
    let ended = runs.iter().try_for_each(Run::execute);
    let ended = ended.and_then(|()| check_end(&from, &to, args));
    report.finish(args, ended)
}

fn check_sides(from: &Endpoint, to: &Endpoint, args: &CopyArgs) -> Result<(), Failure> {
    if to.facts.is_cluster {
        return Err(Failure::usage(format!("{to} is a node of a Redis Cluster, which can't be a target")));
    }
    if from.facts.is_cluster {
        output::message(format!(
            "{from} has only a part of its Redis Cluster's keys: copy from each primary"
        ));
    }
    if from.database.is_none() && to.database.is_some() {
        return Err(Failure::usage("TO names a database, so FROM must name one, too").hint("add /0 to FROM"));
    }
    // A key that an application changes meanwhile would seem to differ, and get its old content back.
    let is_same_database = to.database.is_none() || to.database == from.database;
    if !args.compare && is_same_database && from.has_keys_of(to) {
        let hint = "name another server or database as TO";
        return Err(
            Failure::usage("FROM and TO have the same keys, so the run could only undo writes").hint(hint)
        );
    }
    Ok(())
}

/// Fails unless the answers of a replica may overwrite, delete or confirm the target's keys.
fn check_replica(from: &Endpoint, to: &Endpoint, args: &CopyArgs) -> Result<(), Error> {
    let reason = if from.facts.are_hidden {
        format!("{from} is a replica that refuses INFO, so it may be outdated")
    } else if to.facts.are_hidden && !args.compare {
        format!("{from} is a replica, and {to} refuses INFO, so it may be its primary")
    } else {
        return from.await_primary();
    };
    Err(Error::Refused(reason).or_hint("name the primary as FROM, or log in as a user who may run INFO"))
}

/// The result is true only if neither side has lost keys meanwhile.
fn check_end(from: &Endpoint, to: &Endpoint, args: &CopyArgs) -> Result<(), Error> {
    Server::new(from).verify()?;
    if args.compare { Server::new(to).verify() } else { to.check_evictions() }
}

/// The work on one database.
struct Run<'a> {
    args: &'a CopyArgs,
    from: Endpoint,
    to: Endpoint,
    target_access: Access,
    guard: Guard,
    report: &'a Report,
}

impl Run<'_> {
    fn execute(&self) -> Result<(), Error> {
        match &self.target_access {
            Access::Open => {}
            Access::Absent => return self.fail_all("the target lacks this database"),
            Access::Refused(reason) => return self.fail_all(reason),
        }
        if !self.args.compare {
            self.delete_leftovers()?;
        }
        if self.args.visits_target() {
            self.for_each_batch(&self.to, |transfer, names| transfer.visit_extra(names))?;
        }
        self.for_each_batch(&self.from, |transfer, names| transfer.copy(names))
    }

    fn fail_all(&self, reason: &str) -> Result<(), Error> {
        self.for_each_batch(&self.from, |_, names| {
            for name in names {
                self.record(name, Verdict::Failed(reason.to_owned()));
            }
            Ok(())
        })
    }

    fn record(&self, name: &[u8], verdict: Verdict) {
        self.report.record(self.from.number(), name, verdict);
    }

    /// Deletes the temporary keys of interrupted runs. Those of other patterns may still be in use.
    fn delete_leftovers(&self) -> Result<(), Error> {
        let pattern = format!("{}{}*", self.args.pattern, staging::INFIX);
        let is_ours = |name: &Name| {
            staging::final_name(name).is_some_and(|name| glob::matches(self.args.pattern.as_bytes(), name))
        };
        let mut names = Names::of(&self.to, &pattern);
        let mut target = Server::new(&self.to);
        while let Some(page) = names.next_page_of(is_ours)? {
            target.pipeline(&Vec::from_iter(page.iter().map(|name| command!("UNLINK", name))))?;
        }
        Ok(())
    }

    /// Scans the matching names of one side, and lets the threads work on them until one fails.
    fn for_each_batch(
        &self,
        side: &Endpoint,
        work: impl Fn(&mut Transfer<'_>, &[Name]) -> Result<(), Error> + Sync,
    ) -> Result<(), Error> {
        let (sender, receiver) = mpsc::sync_channel(2 * THREADS);
        let queue = Queue(Mutex::new(Some(receiver)));
        let serve = || {
            let mut transfer = Transfer::new(self);
            while let Some(names) = queue.next() {
                check_interrupt()
                    .and_then(|()| work(&mut transfer, &names))
                    .inspect_err(|_| queue.close())?;
            }
            Ok(())
        };
        thread::scope(|scope| {
            let threads = [(); THREADS].map(|()| scope.spawn(serve));
            let mut names = Names::of(side, &self.args.pattern);
            while let Some(page) = names.next_page()? {
                if page.chunks(BATCH_KEYS).any(|batch| sender.send(batch.to_vec()).is_err()) {
                    break;
                }
            }
            drop(sender);
            threads.into_iter().try_for_each(|thread| thread.join().expect("a panic ends the process"))
        })
    }
}

/// The batches that wait for a thread.
struct Queue(Mutex<Option<Receiver<Vec<Name>>>>);

impl Queue {
    fn next(&self) -> Option<Vec<Name>> {
        self.0.lock().as_ref()?.recv().ok()
    }

    /// Stops the scan and the other threads.
    fn close(&self) {
        *self.0.lock() = None;
    }
}
