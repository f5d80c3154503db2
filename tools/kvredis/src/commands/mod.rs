//! The commands. Each is written once, as a function over a [`View`], and works alone, in `MULTI` and in scripts.
//!
//! `table` lists them, and the other modules implement them.

mod algebra;
pub(crate) mod args;
mod bitfield;
mod bits;
mod cursors;
pub(crate) mod expiry;
mod hashes;
mod info;
mod keys;
mod lists;
mod members;
mod messages;
mod pops;
pub(crate) mod scans;
mod server;
mod sets;
mod sorted_sets;
pub(crate) mod stake;
pub(crate) mod streams;
pub(crate) mod strings;
mod table;
pub(crate) mod waiting;

use std::collections::HashMap;
use std::sync::LazyLock;

use bytes::Bytes;

use crate::abort::Abort;
use crate::bus::Scope;
use crate::layout::{self, Kind};
use crate::resp::Reply;
use crate::view::{FEW_KEYS, Stop, Trial, View};
pub(crate) use table::UNSUPPORTED;

/// Maximum length of a command's name.
const NAME_BYTES_MAX: usize = 16;

pub(crate) type Outcome = Result<Reply, Stop>;
/// The arguments exclude the command's name.
type Handler = fn(&mut View, &[Bytes]) -> Outcome;

/// A row of the table of commands.
pub(crate) struct Spec {
    pub(crate) name: &'static str,
    /// Number of arguments with the name. A negative number is a minimum.
    pub(crate) arity: i8,
    keys: Keys,
    pub(crate) run: Run,
    /// The arguments, for people.
    pub(crate) syntax: &'static str,
}

/// The arguments that are keys.
#[derive(Clone, Copy)]
enum Keys {
    None,
    First,
    Second,
    Two,
    All,
    /// Keys and values in turn.
    Pairs,
    AllButFirst,
    AllButLast,
    /// They follow their number, which has this index.
    Counted(usize),
    FirstAndCounted,
    /// Those of `XREAD` and `XREADGROUP`.
    Streams,
}

#[derive(Clone, Copy)]
pub(crate) enum Run {
    /// It needs no call to the cluster.
    Local(Handler),
    Read(Handler),
    Write(Handler),
    Scan(scans::Kind),
    ScanMembers(Kind),
    Eval {
        by_hash: bool,
        may_write: bool,
    },
    /// The command `SCRIPT`.
    Script,
    Control(Control),
}

/// The commands that the connection runs itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Control {
    Auth,
    Hello,
    Quit,
    Reset,
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Subscribe(Scope),
    Unsubscribe(Scope),
}

impl Spec {
    pub(crate) fn groups() -> &'static [(&'static str, &'static [Spec])] {
        table::GROUPS
    }

    pub(crate) fn all() -> impl Iterator<Item = &'static Spec> {
        Spec::groups().iter().flat_map(|(_, specs)| *specs)
    }

    pub(crate) fn find(name: &[u8]) -> Option<&'static Spec> {
        static BY_NAME: LazyLock<HashMap<&[u8], &Spec>> =
            LazyLock::new(|| Spec::all().map(|spec| (spec.name.as_bytes(), spec)).collect());
        let mut buffer = [0; NAME_BYTES_MAX];
        let lowercase = buffer.get_mut(..name.len())?;
        lowercase.copy_from_slice(name);
        lowercase.make_ascii_lowercase();
        BY_NAME.get(&*lowercase).copied()
    }

    pub(crate) fn may_write(&self) -> bool {
        matches!(
            self.run,
            Run::Write(_) | Run::Eval { may_write: true, .. } | Run::Scan(scans::Kind::Flush { .. })
        )
    }
}

/// The reason why arguments aren't a command.
pub(crate) enum Invalid {
    /// The name, and the feature of Redis to which it belongs.
    Unknown(String, Option<&'static str>),
    Arity(&'static str),
    Key(&'static str),
}

impl Invalid {
    /// Clients fall back on other commands when they see the words "unknown command".
    pub(crate) fn message(&self) -> String {
        match self {
            Invalid::Unknown(name, None) => format!("ERR unknown command '{name}'"),
            Invalid::Unknown(name, Some(feature)) => {
                format!("ERR unknown command '{name}': kvredis doesn't support {feature}")
            }
            Invalid::Arity(name) => args::wrong_arity(name),
            Invalid::Key(message) => (*message).to_owned(),
        }
    }
}

pub(crate) enum Prefetch {
    Nothing,
    /// The command may need the values.
    Guess,
    Values,
}

/// A known command with an allowed number of arguments, and valid keys.
#[derive(Clone)]
pub(crate) struct Command {
    pub(crate) spec: &'static Spec,
    /// The arguments after the name.
    pub(crate) args: Vec<Bytes>,
}

impl PartialEq for Command {
    fn eq(&self, other: &Command) -> bool {
        self.spec.name == other.spec.name && self.args == other.args
    }
}

impl Command {
    pub(crate) fn parse(mut args: Vec<Bytes>) -> Result<Command, Invalid> {
        let name = args.remove(0);
        let spec =
            Spec::find(&name).ok_or_else(|| Invalid::Unknown(args::quote(&name), feature_of(&name)))?;
        let required = usize::from(spec.arity.unsigned_abs()) - 1;
        if args.len() < required || (spec.arity > 0 && args.len() > required) {
            return Err(Invalid::Arity(spec.name));
        }
        let command = Command { spec, args };
        command.names().try_for_each(|name| layout::check_name(name)).map_err(Invalid::Key)?;
        Ok(command)
    }

    /// Returns the element of a receipt to its list.
    pub(crate) fn redelivery(name: Bytes, receipt: Bytes) -> Command {
        Command { spec: &table::REDELIVER, args: vec![name, receipt] }
    }

    /// The names of the keys.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Bytes> {
        let args = &self.args[..];
        let counted = |index: usize| {
            let rest = &args[index + 1..];
            &rest[..args::count(&args[index]).unwrap_or(0).min(rest.len())]
        };
        let names = match self.spec.keys {
            Keys::None => &[],
            Keys::First => &args[..1],
            Keys::Second => args.get(1..2).unwrap_or_default(),
            Keys::Two => &args[..2],
            Keys::All | Keys::Pairs => args,
            Keys::AllButFirst => &args[1..],
            Keys::AllButLast => &args[..args.len() - 1],
            Keys::Counted(index) => counted(index),
            Keys::FirstAndCounted => counted(1),
            Keys::Streams => streams::Read::parse(args).map(|read| read.names).unwrap_or_default(),
        };
        let destination = args.first().filter(|_| matches!(self.spec.keys, Keys::FirstAndCounted));
        let step = if matches!(self.spec.keys, Keys::Pairs) { 2 } else { 1 };
        destination.into_iter().chain(names.iter().step_by(step))
    }

    /// Tells a round whether to fetch the keys of this command in advance, and whether it needs their values.
    pub(crate) fn prefetch(&self) -> Prefetch {
        let only_overwrites =
            || strings::SetOptions::parse(&self.args[2..], 0).is_ok_and(|it| it.only_overwrites());
        match self.spec.name {
            "mset" | "setex" | "psetex" => Prefetch::Nothing,
            "set" if only_overwrites() => Prefetch::Nothing,
            // It fetches them by itself, without values.
            "del" | "unlink" | "exists" | "touch" | "msetnx" if self.args.len() > FEW_KEYS => {
                Prefetch::Nothing
            }
            "del" | "unlink" | "exists" | "touch" | "msetnx" | "set" | "setnx" | "persist" | "ttl"
            | "pttl" => Prefetch::Guess,
            "expire" | "pexpire" | "expireat" | "pexpireat" | "expiretime" | "pexpiretime" => Prefetch::Guess,
            _ if matches!(self.spec.run, Run::Eval { .. }) => Prefetch::Guess,
            _ => Prefetch::Values,
        }
    }

    pub(crate) fn memory(&self) -> usize {
        size_of::<Command>() + self.args.capacity() * size_of::<Bytes>() + self.bytes()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.args.iter().map(Bytes::len).sum()
    }

    /// Runs the command, and fetches the keys and pages that the view lacks. Scripts are the caller's job.
    pub(crate) async fn run(&self, view: &mut View) -> Result<Reply, Abort> {
        loop {
            let trial = Trial::begin(view);
            let outcome = match self.spec.run {
                Run::Local(handler) | Run::Read(handler) | Run::Write(handler) => {
                    handler(trial.view, &self.args)
                }
                Run::Scan(kind) => Box::pin(scans::run(kind, trial.view, &self.args)).await,
                Run::ScanMembers(kind) => Box::pin(members::scan(trial.view, &self.args, kind)).await,
                Run::Eval { .. } | Run::Script | Run::Control(_) => {
                    Err("ERR This command is not allowed from script".into())
                }
            };
            match trial.end(outcome) {
                Err(Stop::MissingPages) => view.fetch_pages().await?,
                Err(Stop::MissingSubscribers(freshness)) => {
                    Box::pin(view.count_subscribers(freshness)).await?
                }
                Err(Stop::Missing(key)) => view.fetch(self.keys_with(key, view), Vec::new()).await?,
                Err(Stop::MissingPresence(key)) => view.fetch_presence(self.keys_with(key, view)).await?,
                outcome => {
                    view.end_command()?;
                    return finish(outcome);
                }
            }
        }
    }

    fn keys_with(&self, missing: Vec<u8>, view: &View) -> Vec<Vec<u8>> {
        self.names().map(|name| view.key(name)).chain([missing]).collect()
    }
}

/// Turns an ordinary error into a reply.
pub(crate) fn finish(outcome: Outcome) -> Result<Reply, Abort> {
    match outcome {
        Ok(reply) => Ok(reply),
        Err(Stop::Error(text)) => Ok(Reply::Error(text)),
        Err(Stop::Abort(abort)) => Err(abort),
        Err(
            Stop::Missing(_) | Stop::MissingPresence(_) | Stop::MissingPages | Stop::MissingSubscribers(_),
        ) => {
            unreachable!("`Command::run` fetches missing keys")
        }
    }
}

fn feature_of(name: &[u8]) -> Option<&'static str> {
    let lists = |names: &str| names.split(' ').any(|listed| listed.as_bytes().eq_ignore_ascii_case(name));
    UNSUPPORTED.iter().find(|(_, names)| lists(names)).map(|(feature, _)| *feature)
}
