//! `kvredis copy`: copies keys between two servers of Redis' protocol, with ordinary commands.
//!
//! This module scans the names, and hands them to a few threads. Each thread has a connection to each `server`. It reads
//! the `content` of its keys on both sides, and `transfer` writes those that are missing or differ. A run keeps no state:
//! the next one finds the finished keys equal, and skips them.

pub(crate) mod args;
mod content;
mod interrupt;
mod reader;
mod report;
mod server;
mod staging;
mod stream;
mod transfer;

use std::collections::BTreeSet;
use std::sync::mpsc::{self, Receiver};
use std::thread;

use cmdline::failure::{Exit, Failure};
use cmdline::output::{self, Format};
use cmdline::settings::Flags;
use parking_lot::Mutex;

use crate::glob;
use crate::limits::DATABASES;
use args::CopyArgs;
use report::{Report, Verdict};
use server::{Endpoint, Error, Server, check_interrupt, command, parse};
use transfer::Transfer;

/// Number of threads. They mostly wait for replies.
const THREADS: usize = 4;
/// Number of keys that one `SCAN` visits. It is the most that a gateway allows.
const SCAN_COUNT: usize = 1000;
/// Number of keys that a thread takes at once. A gateway commits them in one usual transaction.
const BATCH_KEYS: usize = 256;

type Name = Vec<u8>;

pub(crate) fn run(args: &CopyArgs, flags: &Flags, format: Format) -> Result<(), Failure> {
    let [from, to] = args.endpoints(flags)?;
    let databases = choose_databases(&from, &to)?;
    let estimate = databases.iter().filter_map(|(number, _)| from.facts.keys.get(number)).sum();
    let report = Report::new(format, estimate);
    let runs = databases.into_iter().map(|(source, target)| Run {
        args,
        from: from.select(source),
        to: to.select(target),
        report: &report,
    });
    let runs = Vec::from_iter(runs);
    if args.prune {
        check_not_empty(&runs)?;
    }
    interrupt::listen()?;
    let ended = runs.iter().try_for_each(Run::execute);
    let ended = ended.and_then(|()| if args.compare { Ok(()) } else { to.check_evictions() });
    report.finish(args, ended.map_err(Error::into_failure))
}

/// Returns the numbers of each source and its target.
fn choose_databases(from: &Endpoint, to: &Endpoint) -> Result<Vec<(u32, u32)>, Failure> {
    if to.facts.is_cluster {
        return Err(Failure::usage(format!("{to} is a node of a Redis Cluster, which can't be a target")));
    }
    if from.facts.is_cluster {
        output::message(format!(
            "{from} has only a part of its Redis Cluster's keys: copy from each primary"
        ));
    }
    if let Some(source) = from.database {
        return Ok(vec![(source, to.database.unwrap_or(source))]);
    }
    if to.database.is_some() {
        return Err(Failure::usage("TO names a database, so FROM must name one, too").hint("add /0 to FROM"));
    }
    // A gateway's `INFO` may be outdated, and many hosted services have only one database.
    let mut databases = Vec::new();
    for number in BTreeSet::from_iter((0..DATABASES.into()).chain(from.facts.keys.keys().copied())) {
        if from.facts.keys.contains_key(&number)
            || from.select(number).exists().map_err(Error::into_failure)?
        {
            databases.push((number, number));
        }
    }
    Ok(databases)
}

/// With FROM and TO swapped, `--prune` would erase the data that it should copy.
fn check_not_empty(runs: &[Run<'_>]) -> Result<(), Failure> {
    for run in runs {
        if Names::of(&run.from, "*").next_page().map_err(Error::into_failure)?.is_some() {
            return Ok(());
        }
    }
    let failure = Failure::new(Exit::Precondition, "EMPTY", "FROM has no keys, so --prune would only delete");
    Err(failure.hint("check the order of FROM and TO"))
}

/// The work on one database.
struct Run<'a> {
    args: &'a CopyArgs,
    from: Endpoint,
    to: Endpoint,
    report: &'a Report,
}

impl Run<'_> {
    fn execute(&self) -> Result<(), Error> {
        if !self.to.exists()? {
            return self.for_each_batch(&self.from, |_, names| {
                for name in names {
                    self.record(name, Verdict::Failed("the target lacks this database".to_owned()));
                }
                Ok(())
            });
        }
        if !self.args.compare {
            self.delete_leftovers()?;
        }
        if self.args.compare || self.args.prune {
            self.for_each_batch(&self.to, |transfer, names| transfer.visit_extra(names))?;
        }
        self.for_each_batch(&self.from, |transfer, names| transfer.copy(names))
    }

    fn record(&self, name: &[u8], verdict: Verdict) {
        self.report.record(self.from.database.unwrap_or(0), name, verdict);
    }

    /// Deletes the temporary keys of interrupted runs. Those of other patterns may still be in use.
    fn delete_leftovers(&self) -> Result<(), Error> {
        let pattern = format!("{}{}*", self.args.pattern, staging::INFIX);
        let mut names = Names::of(&self.to, &pattern);
        while let Some(page) = names.next_page()? {
            let is_ours = |name: &&Name| {
                staging::final_name(name)
                    .is_some_and(|name| glob::matches(self.args.pattern.as_bytes(), name))
            };
            names.server.pipeline(&Vec::from_iter(
                page.iter().filter(is_ours).map(|name| command!("UNLINK", name)),
            ))?;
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
            while let Some(mut page) = names.next_page()? {
                page.retain(|name| staging::final_name(name).is_none());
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

/// A `SCAN` in progress.
struct Names<'a> {
    server: Server<'a>,
    pattern: &'a str,
    /// `None` at the end.
    cursor: Option<String>,
    /// The run of the server that has returned the cursor.
    run_id: Option<String>,
}

impl<'a> Names<'a> {
    fn of(endpoint: &'a Endpoint, pattern: &'a str) -> Names<'a> {
        Names { server: Server::new(endpoint), pattern, cursor: Some("0".to_owned()), run_id: None }
    }

    /// Returns at least one name, or `None` at the end.
    fn next_page(&mut self) -> Result<Option<Vec<Name>>, Error> {
        while let Some(cursor) = self.cursor.take() {
            check_interrupt()?;
            let reply =
                self.server.call(command!("SCAN", cursor, "MATCH", self.pattern, "COUNT", SCAN_COUNT));
            // After a restart or a failover, Redis has another order, and the old cursor would skip keys.
            let run_id = self.server.run_id.clone();
            if self.run_id.replace(run_id.clone()).is_some_and(|earlier| earlier != run_id) {
                self.cursor = Some("0".to_owned());
                continue;
            }
            let (next, mut names): (String, Vec<Name>) = parse(reply?)?;
            self.cursor = Some(next).filter(|next| next != "0");
            names.sort_unstable();
            names.dedup();
            if !names.is_empty() {
                return Ok(Some(names));
            }
        }
        Ok(None)
    }
}
