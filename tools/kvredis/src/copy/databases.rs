//! Chooses the databases of a run. It leaves one out only if the source lacks it, or if there is provably nothing to do.

use std::collections::BTreeSet;

use super::args::CopyArgs;
use super::error::Error;
use super::names::Names;
use super::server::{Access, Endpoint};
use crate::limits::DATABASES;

/// Maximum number of databases that are probed one by one. A proxy may accept every number.
const PROBES_MAX: u32 = 1024;
const HINT: &str = "allow the user SELECT, or name one database: add /0 to FROM";

/// A database of the source, and its counterpart.
pub(super) struct Pair {
    pub(super) from: Endpoint,
    pub(super) to: Endpoint,
    pub(super) target_access: Access,
}

pub(super) fn choose(from: &Endpoint, to: &Endpoint, args: &CopyArgs) -> Result<Vec<Pair>, Error> {
    if let Some(source) = from.database {
        let to = to.select(to.database.unwrap_or(source));
        return Ok(vec![pair(from.clone(), to, args)?]);
    }
    let mut numbers = BTreeSet::from_iter(0..DATABASES.into());
    numbers.extend(further_numbers(from, args)?);
    if args.visits_target() {
        numbers.extend(further_numbers(to, args)?);
    }
    let mut pairs = Vec::new();
    for number in numbers {
        let source = from.select(number);
        let target = to.select(number);
        match source.access()? {
            Access::Open => pairs.push(pair(source, target, args)?),
            // Many hosted services have only one database.
            Access::Absent if !source.facts.keys.contains_key(&number) => {}
            Access::Absent => {
                return Err(refusal(number, &format!("{source}: it has keys, but can't be selected")));
            }
            Access::Refused(reason) => {
                if !is_known_empty(&source) || args.visits_target() && may_have_keys(&target, args)? {
                    return Err(refusal(number, &reason));
                }
            }
        }
    }
    Ok(pairs)
}

fn pair(from: Endpoint, to: Endpoint, args: &CopyArgs) -> Result<Pair, Error> {
    let target_access = to.access()?;
    if let Access::Refused(reason) = &target_access
        && args.visits_target()
        && !is_known_empty(&to)
    {
        return Err(refusal(to.number(), reason));
    }
    Ok(Pair { from, to, target_access })
}

/// Returns the databases beyond the usual ones that may have matching keys.
fn further_numbers(server: &Endpoint, args: &CopyArgs) -> Result<Vec<u32>, Error> {
    if server.facts.lists_databases() {
        return Ok(server.facts.keys.keys().copied().collect());
    }
    let mut numbers = Vec::new();
    for number in DATABASES.into()..=PROBES_MAX {
        let database = server.select(number);
        match database.access()? {
            Access::Open => numbers.extend(has_keys(&database, args)?.then_some(number)),
            Access::Absent => return Ok(numbers),
            Access::Refused(_) => {
                numbers.push(number);
                return Ok(numbers);
            }
        }
    }
    let reason = format!("{server} has more than {PROBES_MAX} databases, and doesn't list those with keys");
    Err(Error::Refused(reason).or_hint("allow the user INFO, or name one database: add /0 to FROM"))
}

fn may_have_keys(database: &Endpoint, args: &CopyArgs) -> Result<bool, Error> {
    match database.access()? {
        Access::Open => has_keys(database, args),
        Access::Absent => Ok(false),
        Access::Refused(_) => Ok(!is_known_empty(database)),
    }
}

fn has_keys(database: &Endpoint, args: &CopyArgs) -> Result<bool, Error> {
    Ok(Names::of(database, &args.pattern).next_page()?.is_some())
}

fn is_known_empty(database: &Endpoint) -> bool {
    database.facts.lists_databases() && !database.facts.keys.contains_key(&database.number())
}

fn refusal(number: u32, reason: &str) -> Error {
    Error::Refused(format!("cannot read database {number}: {reason}")).or_hint(HINT)
}
