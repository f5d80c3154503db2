//! The commands about the connection and the settings.

use bytes::Bytes;
use futures_util::FutureExt;

use super::Outcome;
use super::args::{check_flush_mode, database, integer, keyword, quote, unknown_subcommand, wrong_arity};
use crate::glob;
use crate::limits::{DATABASES, STRING_BYTES_MAX};
use crate::peer::parse_label;
use crate::resp::Reply;
use crate::view::View;

/// Patterns of the settings that only tune Redis' internals. Setting them succeeds, and has no effect.
const IGNORED_SETTINGS: [&str; 9] = [
    "lazyfree-*",
    "stream-node-max-*",
    "*-max-listpack-*",
    "*-max-ziplist-*",
    "set-max-intset-entries",
    "list-compress-depth",
    "save",
    "lua-time-limit",
    "busy-reply-threshold",
];

pub(super) fn ping(_: &mut View, args: &[Bytes]) -> Outcome {
    match args {
        [] => Ok(Reply::status("PONG")),
        [message] => Ok(Reply::Bulk(message.clone())),
        _ => Err(wrong_arity("ping").into()),
    }
}

pub(super) fn select(view: &mut View, args: &[Bytes]) -> Outcome {
    view.database = database(&args[0])?;
    Ok(Reply::ok())
}

pub(super) fn time(view: &mut View, _: &[Bytes]) -> Outcome {
    let time = view.time();
    let parts = [time.as_secs(), time.subsec_micros().into()];
    Ok(Reply::Array(parts.map(|part| Reply::bulk(part.to_string())).into()))
}

/// An acknowledged write is on a majority already. Returns the size of the smallest majority, without its leader.
pub(super) fn wait(view: &mut View, args: &[Bytes]) -> Outcome {
    integer(&args[0])?;
    integer(&args[1])?;
    let groups = view.user.client.routing().now_or_never().map(|routing| routing.groups).unwrap_or_default();
    Ok(Reply::count(groups.iter().map(|group| group.members.len() / 2).min().unwrap_or(0)))
}

pub(super) fn function(_: &mut View, args: &[Bytes]) -> Outcome {
    if keyword(&args[0]) != "flush" {
        return Err("ERR unknown command 'FUNCTION': kvredis doesn't support functions; use EVAL".into());
    }
    check_flush_mode(&args[1..])?;
    Ok(Reply::ok())
}

pub(super) fn client(view: &mut View, args: &[Bytes]) -> Outcome {
    let peer = &view.peer;
    match (keyword(&args[0]).as_str(), &args[1..]) {
        ("id", []) => Ok(Reply::Integer(peer.id.cast_signed())),
        ("info", []) => Ok(Reply::Verbatim(peer.describe().into())),
        ("list", []) => {
            let lines: String = view.user.peers.lock().values().map(|peer| peer.describe()).collect();
            Ok(Reply::Verbatim(lines.into()))
        }
        ("getname", []) => {
            let name = peer.state.lock().name.clone();
            Ok(if name.is_empty() { Reply::Null } else { Reply::bulk(name) })
        }
        ("setname", [name]) => {
            peer.state.lock().name = parse_label(name)?;
            Ok(Reply::ok())
        }
        ("setinfo", [field, value]) => {
            match keyword(field).as_str() {
                "lib-name" => peer.state.lock().library = parse_label(value)?,
                "lib-ver" => peer.state.lock().library_version = parse_label(value)?,
                _ => return Err(format!("ERR Unrecognized option '{}'", quote(field)).into()),
            }
            Ok(Reply::ok())
        }
        _ => Err(unknown_subcommand("CLIENT", &args[0]).into()),
    }
}

pub(super) fn config(view: &mut View, args: &[Bytes]) -> Outcome {
    match (keyword(&args[0]).as_str(), &args[1..]) {
        ("get", patterns @ [_, ..]) => Ok(get_settings(view, patterns)),
        ("set", pairs @ [_, ..]) if pairs.len().is_multiple_of(2) => {
            for name in pairs.iter().step_by(2).map(|name| keyword(name)) {
                if !IGNORED_SETTINGS.iter().any(|pattern| glob::matches(pattern.as_bytes(), name.as_bytes()))
                {
                    return Err(
                        format!("ERR unknown command 'CONFIG SET {name}': kvredis has only flags").into()
                    );
                }
            }
            Ok(Reply::ok())
        }
        _ => Err(unknown_subcommand("CONFIG", &args[0]).into()),
    }
}

/// Describes Synod in the terms of Redis' settings.
fn get_settings(view: &View, patterns: &[Bytes]) -> Reply {
    let gateway = &view.user.gateway;
    let settings = [
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("databases", DATABASES.to_string()),
        ("lua-time-limit", gateway.script_time.as_millis().to_string()),
        ("maxclients", gateway.connections_max.to_string()),
        ("maxmemory", "0".to_owned()),
        ("maxmemory-policy", "noeviction".to_owned()),
        ("notify-keyspace-events", String::new()),
        ("proto-max-bulk-len", STRING_BYTES_MAX.to_string()),
        ("save", String::new()),
        ("timeout", "0".to_owned()),
    ];
    let patterns: Vec<_> = patterns.iter().map(|pattern| keyword(pattern)).collect();
    let is_wanted =
        |name: &str| patterns.iter().any(|pattern| glob::matches(pattern.as_bytes(), name.as_bytes()));
    Reply::map(
        settings
            .into_iter()
            .filter(|(name, _)| is_wanted(name))
            .map(|(name, value)| (name, Reply::bulk(value))),
    )
}
