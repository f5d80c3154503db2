//! Decides which of the target's keys the source lacks, and whether `--prune` may delete them.
//!
//! Only the source's own answer shows that a key is absent. A deletion also needs a key that the source does have, with the
//! same database and pattern. Without one, FROM and TO may be swapped, or the source may have lost its data.

use cmdline::failure::Exit;
use parking_lot::Mutex;

use super::error::{Error, parse};
use super::names::Names;
use super::server::{Access, Server, command};
use super::{Name, Run};

/// The keys for which the source hasn't answered "yes".
#[derive(Default)]
pub(super) struct Lookup<'a> {
    pub(super) absent: Vec<&'a Name>,
    pub(super) refused: Vec<(&'a Name, Error)>,
}

pub(super) fn look_up<'a>(source: &mut Server<'_>, names: &'a [Name]) -> Result<Lookup<'a>, Error> {
    source.verify()?;
    let counts = source.pipeline(&Vec::from_iter(names.iter().map(|name| command!("EXISTS", name))))?;
    let mut lookup = Lookup::default();
    for (name, count) in names.iter().zip(counts) {
        match count.and_then(parse) {
            Ok(0) => lookup.absent.push(name),
            Ok(1_u64..) => {}
            // The run for that node decides about the key.
            Err(Error::Moved(_)) if source.endpoint.facts.is_cluster => {}
            Err(error) => lookup.refused.push((name, error)),
        }
    }
    Ok(lookup)
}

/// Checks all databases before the first deletion.
pub(super) fn check_prune(runs: &[Run<'_>]) -> Result<(), Error> {
    let mut may_proceed = false;
    for run in runs {
        let has_keys = run.guard.find_sample(run)?;
        if !has_keys && would_delete(run)? {
            return Err(only_deletions(run));
        }
        // The matching keys of a Redis Cluster may all be at other nodes.
        may_proceed |= has_keys || run.from.facts.is_cluster;
    }
    if may_proceed {
        return Ok(());
    }
    let reason = "FROM has no matching keys, so --prune would only delete".to_owned();
    Err(Error::fatal(Exit::Precondition, "EMPTY", reason).or_hint("check the order of FROM and TO"))
}

/// Guards the deletions in one database.
#[derive(Default)]
pub(super) struct Guard {
    /// A matching key that the source had at the last check.
    sample: Mutex<Option<Name>>,
}

impl Guard {
    /// Fails unless the absent keys of a lookup may be deleted.
    pub(super) fn check(
        &self,
        run: &Run<'_>,
        source: &mut Server<'_>,
        lookup: &Lookup<'_>,
    ) -> Result<(), Error> {
        if let Some((_, error)) = lookup.refused.first() {
            let hint = "--prune needs the source's answer for each matching key; narrow --match, or remove the cause";
            return Err(error.clone().or_hint(hint));
        }
        if lookup.absent.is_empty() {
            return Ok(());
        }
        let has_keys = self.has_sample(source)? || self.find_sample(run)?;
        source.verify()?;
        if has_keys { Ok(()) } else { Err(only_deletions(run)) }
    }

    fn has_sample(&self, source: &mut Server<'_>) -> Result<bool, Error> {
        let Some(name) = self.sample.lock().clone() else { return Ok(false) };
        match source.call(command!("EXISTS", name)).and_then(parse::<bool>) {
            // `SCAN` also lists keys that the user may not read.
            Err(Error::Refused(_) | Error::Moved(_)) => Ok(false),
            exists => exists,
        }
    }

    /// Returns whether the source has a matching key.
    fn find_sample(&self, run: &Run<'_>) -> Result<bool, Error> {
        let page = Names::of(&run.from, &run.args.pattern).next_page()?;
        let mut sample = self.sample.lock();
        *sample = page.and_then(|mut names| names.pop());
        Ok(sample.is_some())
    }
}

fn would_delete(run: &Run<'_>) -> Result<bool, Error> {
    if !matches!(run.target_access, Access::Open) {
        return Ok(false);
    }
    let mut source = Server::new(&run.from);
    let mut names = Names::of(&run.to, &run.args.pattern);
    while let Some(page) = names.next_page()? {
        let lookup = look_up(&mut source, &page)?;
        if !lookup.absent.is_empty() || !lookup.refused.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn only_deletions(run: &Run<'_>) -> Error {
    let reason = format!(
        "FROM has no matching keys in database {}, so --prune would only delete there",
        run.from.number()
    );
    let hint = "check the order of FROM and TO; --compare lists the target's keys. Delete them yourself, or name \
        another database, as in FROM/0";
    Error::fatal(Exit::Precondition, "EMPTY", reason).or_hint(hint)
}
