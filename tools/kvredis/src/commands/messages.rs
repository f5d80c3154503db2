//! `PUBLISH`, `SPUBLISH` and `PUBSUB`.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Outcome;
use super::args::{channel, keyword, pattern, unknown_subcommand};
use crate::bus::Scope;
use crate::glob;
use crate::limits::MATCH_STEPS_MAX;
use crate::resp::Reply;
use crate::view::{Freshness, View};

pub(super) fn publish(view: &mut View, args: &[Bytes], scope: Scope) -> Outcome {
    channel(&args[0])?;
    let channel = &scope.stored_name(&args[0]);
    let elsewhere = view.other_subscribers(Freshness::Recent)?.receivers(channel);
    Ok(Reply::count(view.publish(channel, &args[1])? + elsewhere))
}

pub(super) fn describe(view: &mut View, args: &[Bytes]) -> Outcome {
    let others = view.other_subscribers(Freshness::Current)?;
    let bus = &view.user.bus;
    let all_names = |scope| {
        let elsewhere = if scope == Scope::Channel { &others.channels } else { &others.patterns };
        BTreeSet::from_iter(bus.names(scope).into_iter().chain(elsewhere.keys().cloned()))
    };
    let subcommand = keyword(&args[0]);
    let scope = if subcommand.starts_with("shard") { Scope::Sharded } else { Scope::Channel };
    match (subcommand.as_str(), &args[1..]) {
        ("channels" | "shardchannels", filter @ ([] | [_])) => {
            let filter = pattern(filter.first().map_or(b"*", |filter| filter))?;
            let names = all_names(Scope::Channel);
            if filter.len() * names.iter().map(Bytes::len).sum::<usize>() > MATCH_STEPS_MAX {
                return Err("ERR the pattern is too long for so many channels".into());
            }
            let names = names
                .iter()
                .map(Scope::of_channel)
                .filter(|(of, name)| *of == scope && glob::matches(filter, name));
            Ok(Reply::Array(names.map(|(_, name)| Reply::Bulk(name)).collect()))
        }
        ("numsub" | "shardnumsub", names) => {
            let count = |name: &Bytes| bus.count(name) + others.channels.get(name).unwrap_or(&0);
            let counts = names
                .iter()
                .flat_map(|name| [Reply::Bulk(name.clone()), Reply::count(count(&scope.stored_name(name)))]);
            Ok(Reply::Array(counts.collect()))
        }
        ("numpat", []) => Ok(Reply::count(all_names(Scope::Pattern).len())),
        _ => Err(unknown_subcommand("PUBSUB", &args[0]).into()),
    }
}
