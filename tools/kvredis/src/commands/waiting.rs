//! Describes what a blocking command waits for. Its handler only tries once, as it must in `MULTI` and in scripts.

use std::time::Duration;

use bytes::Bytes;

use super::args::timeout;
use super::{Command, streams, table};
use crate::layout::Kind;

pub(crate) struct Wait {
    pub(crate) kind: Kind,
    /// The consumer group that reads a stream.
    pub(crate) group: Option<Bytes>,
    pub(crate) names: Vec<Bytes>,
    /// `None` waits forever.
    pub(crate) timeout: Option<Duration>,
    /// A command that runs first. Its reply replaces the arguments.
    pub(crate) preparation: Option<Command>,
    /// Whether the reply is a key and the only copy of one element.
    pub(crate) hands_over: bool,
}

impl Wait {
    /// Returns `None` for other commands, and for invalid arguments, which the handler reports.
    pub(crate) fn of(command: &Command) -> Option<Wait> {
        let args = &command.args[..];
        let name = command.spec.name;
        let (kind, sources, time) = match name {
            "blpop" | "brpop" => (Kind::List, usize::MAX, timeout(args.last()?).ok()?),
            "blmove" | "brpoplpush" => (Kind::List, 1, timeout(args.last()?).ok()?),
            "blmpop" => (Kind::List, usize::MAX, timeout(&args[0]).ok()?),
            "bzpopmin" | "bzpopmax" => (Kind::SortedSet, usize::MAX, timeout(args.last()?).ok()?),
            "bzmpop" => (Kind::SortedSet, usize::MAX, timeout(&args[0]).ok()?),
            "xread" | "xreadgroup" => (Kind::Stream, usize::MAX, streams::Read::parse(args).ok()?.block?),
            _ => return None,
        };
        let needs_last_ids = name == "xread" && args.iter().any(|arg| arg == "$");
        let reader = if kind == Kind::Stream { streams::Read::parse(args).ok()?.reader } else { None };
        Some(Wait {
            group: reader.map(|[group, _]| group.clone()),
            kind,
            names: command.names().take(sources).cloned().collect(),
            timeout: Some(time).filter(|time| !time.is_zero()),
            preparation: needs_last_ids.then(|| Command { spec: &table::RESOLVE_IDS, args: args.to_vec() }),
            hands_over: matches!(name, "blpop" | "brpop"),
        })
    }
}
