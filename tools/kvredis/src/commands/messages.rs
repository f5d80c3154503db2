//! `PUBLISH` and `PUBSUB`. They count only the subscribers of this gateway and user.

use bytes::Bytes;

use super::Outcome;
use super::args::{channel, keyword, pattern, unknown_subcommand};
use crate::bus::Scope;
use crate::glob;
use crate::limits::MATCH_STEPS_MAX;
use crate::resp::Reply;
use crate::view::View;

pub(super) fn publish(view: &mut View, args: &[Bytes]) -> Outcome {
    Ok(Reply::count(view.publish(channel(&args[0])?, &args[1])?))
}

pub(super) fn describe(view: &mut View, args: &[Bytes]) -> Outcome {
    let bus = &view.user.bus;
    match (keyword(&args[0]).as_str(), &args[1..]) {
        ("channels", filter @ ([] | [_])) => {
            let filter = pattern(filter.first().map_or(b"*", |filter| filter))?;
            let names = bus.names(Scope::Channel);
            if filter.len() * names.iter().map(Bytes::len).sum::<usize>() > MATCH_STEPS_MAX {
                return Err("ERR the pattern is too long for so many channels".into());
            }
            let names = names.into_iter().filter(|name| glob::matches(filter, name));
            Ok(Reply::Array(names.map(Reply::Bulk).collect()))
        }
        ("numsub", names) => {
            let counts =
                names.iter().flat_map(|name| [Reply::Bulk(name.clone()), Reply::count(bus.count(name))]);
            Ok(Reply::Array(counts.collect()))
        }
        ("numpat", []) => Ok(Reply::count(bus.names(Scope::Pattern).len())),
        _ => Err(unknown_subcommand("PUBSUB", &args[0]).into()),
    }
}
