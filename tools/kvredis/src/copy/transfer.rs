//! Compares a batch of keys on both sides, and writes those that the target needs.
//!
//! Small keys are read with one command each, and written together in a transaction. If that fails or its outcome is
//! unknown, the keys are compared again. So no write is ever repeated blindly.

use std::slice;

use redis::Cmd;

use super::content::{Outline, PART_BYTES, PART_ELEMENTS, Part, TRANSACTION_BYTES_MAX, argument_bytes, cut};
use super::error::{Error, check_interrupt, parse};
use super::reader::Reader;
use super::report::Verdict;
use super::server::{Endpoint, Server, command};
use super::staging::Staging;
use super::{Name, Run, absence};
use crate::layout::Kind;
use crate::limits::STRING_BYTES_MAX;

/// Number of attempts at a key that changes meanwhile.
const ATTEMPTS: usize = 3;
/// Maximum number of elements in the keys of one transaction. Each entry of a stream is a command.
const GROUP_ELEMENTS: usize = 4 * PART_ELEMENTS;

/// The connections of one thread.
pub(super) struct Transfer<'a> {
    run: &'a Run<'a>,
    source: Server<'a>,
    target: Server<'a>,
}

/// A key of the source, with its namesake in the target.
struct Key<'a> {
    name: &'a Name,
    source: Outline,
    target: Option<Outline>,
}

/// The result of one attempt at a key.
type Outcome<'a> = (&'a Name, Result<Verdict, Error>);

impl<'a> Transfer<'a> {
    pub(super) fn new(run: &'a Run<'a>) -> Transfer<'a> {
        Transfer { run, source: Server::new(&run.from), target: Server::new(&run.to) }
    }

    /// Reports or deletes those of the target's keys that the source lacks.
    pub(super) fn visit_extra(&mut self, names: &[Name]) -> Result<(), Error> {
        let lookup = absence::look_up(&mut self.source, names)?;
        if self.run.args.prune {
            self.run.guard.check(self.run, &mut self.source, &lookup)?;
        }
        for (name, error) in lookup.refused {
            self.settle(name, Err(error))?;
        }
        let extra = lookup.absent;
        self.run.report.count_visited(names.len());
        let verb = if self.run.args.prune { "UNLINK" } else { "PTTL" };
        let replies = self.target.pipeline(&Vec::from_iter(extra.iter().map(|name| command!(verb, name))))?;
        for (name, reply) in extra.into_iter().zip(replies) {
            let verdict = |ttl_ms| match ttl_ms {
                _ if self.run.args.prune => Verdict::Deleted,
                // The two keys don't expire at the very same moment.
                -2 | 0..=1000 => Verdict::Gone,
                _ => Verdict::Extra,
            };
            self.settle(name, reply.and_then(parse::<i64>).map(verdict))?;
        }
        Ok(())
    }

    pub(super) fn copy(&mut self, names: &[Name]) -> Result<(), Error> {
        // An outdated replica must not overwrite newer values.
        if self.run.from.facts.is_replica {
            self.source.verify()?;
        }
        // One key may have failed the transaction of all, so each gets attempts of its own.
        for (name, error) in self.attempt(names.to_vec())? {
            let mut failure = Some(error);
            for attempt in 1..ATTEMPTS {
                if matches!(failure, Some(Error::Changed)) || attempt == 1 {
                    failure = self.attempt(vec![name.clone()])?.pop().map(|(_, error)| error);
                }
            }
            failure.map_or(Ok(()), |error| self.settle(&name, Err(error)))?;
        }
        Ok(())
    }

    /// Records the last outcome of a key, unless it ends the run.
    fn settle(&self, name: &[u8], outcome: Result<Verdict, Error>) -> Result<(), Error> {
        let verdict = match outcome {
            Err(Error::Refused(reason) | Error::Moved(reason)) => Verdict::Failed(reason),
            Err(Error::Changed) => Verdict::Failed("it keeps changing; stop its writers".to_owned()),
            outcome => outcome?,
        };
        self.run.record(name, verdict);
        Ok(())
    }

    /// Outlasts outages. Returns the keys that were refused or have changed.
    fn attempt(&mut self, mut names: Vec<Name>) -> Result<Vec<(Name, Error)>, Error> {
        let mut failed = Vec::new();
        let mut is_retry = false;
        while !names.is_empty() {
            self.run.to.retry(|| {
                let mut unknown = Vec::new();
                let mut last_error = Ok(());
                for (name, outcome) in self.visit(&names)? {
                    match outcome {
                        Ok(Verdict::Equal) if is_retry => self.run.record(name, Verdict::Copied),
                        Ok(verdict) => self.run.record(name, verdict),
                        Err(error @ Error::Temporary(_)) => {
                            unknown.push(name.clone());
                            last_error = Err(error);
                        }
                        Err(error) => failed.push((name.clone(), error)),
                    }
                }
                let has_advanced = unknown.len() < names.len();
                names = unknown;
                is_retry = true;
                if has_advanced { Ok(()) } else { last_error }
            })?;
        }
        Ok(failed)
    }

    fn visit<'n>(&mut self, names: &'n [Name]) -> Result<Vec<Outcome<'n>>, Error> {
        let sources = Outline::read_all(&mut self.source, names)?;
        let targets = Outline::read_all(&mut self.target, names)?;
        let mut outcomes = Vec::new();
        let mut keys = Vec::new();
        for (name, outlines) in names.iter().zip(sources.into_iter().zip(targets)) {
            match outlines {
                (Ok(None), _) => outcomes.push((name, Ok(Verdict::Gone))),
                (Err(error), _) | (_, Err(error)) => outcomes.push((name, Err(error))),
                (Ok(Some(_)), Ok(None)) if self.run.args.compare => {
                    outcomes.push((name, Ok(Verdict::Missing)))
                }
                (Ok(Some(source)), Ok(target)) => {
                    match check_size(&self.run.to, if source.kind == Kind::String { source.len } else { 0 }) {
                        Ok(()) => keys.push(Key { name, source, target }),
                        Err(error) => outcomes.push((name, Err(error))),
                    }
                }
            }
        }
        let mut rest = &keys[..];
        while let Some(group) = rest.split_off(..group_len(rest)) {
            outcomes.extend(self.visit_group(group)?);
        }
        Ok(outcomes)
    }

    fn visit_group<'n>(&mut self, keys: &[Key<'n>]) -> Result<Vec<Outcome<'n>>, Error> {
        let run = self.run;
        let sources =
            read_small(&mut self.source, keys.iter().map(|key| Some(reader(run, key.name, key.source))))?;
        let targets =
            read_small(&mut self.target, keys.iter().map(|key| Some(reader(run, key.name, key.twin()?))))?;
        let mut outcomes = Vec::new();
        let mut writes = Vec::new();
        for (key, (source, target)) in keys.iter().zip(sources.into_iter().zip(targets)) {
            let compared =
                source.and_then(|source| Ok((self.is_equal(key, source.as_ref(), target?)?, source)));
            let outcome = match compared {
                Ok((true, _)) => Ok(Verdict::Equal),
                Ok(_)
                    if let Some(target) = key.target
                        && !run.args.replace =>
                {
                    Ok(Verdict::Different(
                        key.source.difference(&target).unwrap_or("the target has another value"),
                    ))
                }
                Ok((_, Some(part))) if part.writes.len() == 1 || part.bytes() <= TRANSACTION_BYTES_MAX => {
                    writes.push((key, part));
                    continue;
                }
                Ok(_) => self.write_large(key).map(|()| Verdict::Copied),
                Err(error) => Err(error),
            };
            outcomes.push((key.name, unless_fatal(outcome)?));
        }
        for batch in cut(writes, TRANSACTION_BYTES_MAX, |(_, part)| part.bytes()) {
            let names = Vec::from_iter(batch.iter().map(|(key, _)| key.name));
            match unless_fatal(self.write_small(batch))? {
                Ok(written) => outcomes.extend(written),
                Err(error) => outcomes.extend(names.into_iter().map(|name| (name, Err(error.clone())))),
            }
        }
        Ok(outcomes)
    }

    /// A side without its part is large, and is read here.
    fn is_equal(
        &mut self,
        key: &Key<'_>,
        source: Option<&Part>,
        target: Option<Part>,
    ) -> Result<bool, Error> {
        let Some(twin) = key.twin() else { return Ok(false) };
        let digest = |server: &mut Server<'_>, outline, part: Option<&Part>| match part {
            Some(part) => Ok(part.digest),
            None => digest_of_large(self.run, server, key.name, outline),
        };
        Ok(digest(&mut self.source, key.source, source)? == digest(&mut self.target, twin, target.as_ref())?)
    }

    fn write_small<'n>(&mut self, parts: Vec<(&Key<'n>, Part)>) -> Result<Vec<Outcome<'n>>, Error> {
        let names = Vec::from_iter(parts.iter().map(|(key, _)| &key.name[..]));
        let existing = parts.iter().filter(|(key, _)| key.target.is_some()).count();
        let mut commands = Vec::new();
        let mut counts = Vec::new();
        for (key, part) in parts {
            let before = commands.len();
            commands.extend(self.run.args.replace.then(|| command!("UNLINK", key.name)));
            commands.extend(part.writes);
            commands.extend(key.source.expiry(&self.run.to, key.name));
            counts.push((key.name, commands.len() - before));
        }
        check_arguments(&self.run.to, &commands)?;
        let mut replies =
            self.target.transact(&names, (command!("EXISTS", &names), existing), &commands)?.into_iter();
        let mut outcomes = Vec::new();
        for (name, count) in counts {
            let errors = Vec::from_iter(replies.by_ref().take(count).filter_map(Result::err));
            if !errors.is_empty() {
                // Redis keeps the other writes of a transaction.
                self.target.call(command!("UNLINK", name))?;
            }
            outcomes.push((name, errors.into_iter().next().map_or(Ok(Verdict::Copied), Err)));
        }
        Ok(outcomes)
    }

    fn write_large(&mut self, key: &Key<'_>) -> Result<(), Error> {
        let run = self.run;
        let mut staging = Staging::new(&mut self.target, key.name);
        let destination = staging.key.clone();
        let digest = Reader { destination: &destination, ..reader(run, key.name, key.source) }.read_parts(
            &mut self.source,
            |writes| {
                check_interrupt()?;
                run.report.count_part();
                check_arguments(&run.to, &writes)?;
                staging.write(writes)
            },
        )?;
        // The parts were read at different moments. If a second read agrees, they belong together.
        let again = Outline::read_all(&mut self.source, slice::from_ref(key.name))?.remove(0)?;
        let again = again.filter(|again| again.kind == key.source.kind).ok_or(Error::Changed)?;
        if digest_of_large(run, &mut self.source, key.name, again)? != digest {
            return Err(Error::Changed);
        }
        staging.commit(if run.args.replace { "RENAME" } else { "RENAMENX" }, &again)
    }
}

impl Key<'_> {
    /// The target's key, if it may be equal.
    fn twin(&self) -> Option<Outline> {
        self.target.filter(|target| self.source.difference(target).is_none())
    }
}

fn reader<'a>(run: &Run<'_>, name: &'a [u8], outline: Outline) -> Reader<'a> {
    Reader { name, destination: name, outline, has_counters: !run.to.facts.lacks_stream_counters }
}

/// Number of the first keys that are read and written together: at least one.
fn group_len(keys: &[Key<'_>]) -> usize {
    let mut bytes = 0;
    let mut elements = 0;
    let fitting = keys.iter().take_while(|key| {
        bytes += key.source.bytes.max(key.twin().map_or(0, |twin| twin.bytes));
        elements += if key.source.kind == Kind::String { 1 } else { key.source.len };
        bytes <= PART_BYTES && elements <= GROUP_ELEMENTS
    });
    fitting.count().max(1)
}

/// Reads the small ones among these keys in one pipeline. The others get no part.
fn read_small<'a>(
    server: &mut Server<'_>,
    readers: impl Iterator<Item = Option<Reader<'a>>>,
) -> Result<Vec<Result<Option<Part>, Error>>, Error> {
    let readers = Vec::from_iter(readers.map(|reader| reader.filter(|it| it.outline.is_small())));
    let mut replies =
        server.pipeline(&Vec::from_iter(readers.iter().flatten().map(Reader::whole_command)))?.into_iter();
    let decode = |reader: Option<Reader<'_>>| match reader {
        Some(reader) => reader.decode_whole(server, replies.next().expect("each command has a reply")),
        None => Ok(None),
    };
    Ok(readers.into_iter().map(decode).collect())
}

fn digest_of_large(
    run: &Run<'_>,
    server: &mut Server<'_>,
    name: &[u8],
    outline: Outline,
) -> Result<u128, Error> {
    reader(run, name, outline).read_parts(server, |_| {
        run.report.count_part();
        check_interrupt()
    })
}

/// Separates the errors that end the run.
fn unless_fatal<T>(result: Result<T, Error>) -> Result<Result<T, Error>, Error> {
    if let Err(error @ Error::Fatal(..)) = result { Err(error) } else { Ok(result) }
}

fn check_arguments(target: &Endpoint, commands: &[Cmd]) -> Result<(), Error> {
    check_size(target, commands.iter().flat_map(argument_bytes).max().unwrap_or(0))
}

/// A gateway would close the connection, which looks like an outage.
fn check_size(target: &Endpoint, bytes: usize) -> Result<(), Error> {
    if target.facts.is_gateway && bytes > STRING_BYTES_MAX {
        return Err(Error::Refused(format!("a value has {bytes} bytes, but Synod allows only 8 MiB")));
    }
    Ok(())
}
