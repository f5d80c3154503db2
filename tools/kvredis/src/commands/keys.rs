//! The commands that treat a key as a whole.

use bytes::Bytes;

use super::Outcome;
use super::args::{SYNTAX, database, keyword, unknown_subcommand};
use crate::layout;
use crate::resp::Reply;
use crate::view::{Expiry, Stop, View};

const NO_SUCH_KEY: &str = "ERR no such key";

pub(super) fn exists(view: &mut View, names: &[Bytes]) -> Outcome {
    Ok(Reply::count(existing(view, names)?.len()))
}

pub(super) fn delete(view: &mut View, names: &[Bytes]) -> Outcome {
    let mut keys = existing(view, names)?;
    keys.sort_unstable();
    keys.dedup();
    let count = keys.len();
    for key in keys {
        view.delete(key)?;
    }
    Ok(Reply::count(count))
}

pub(super) fn type_name(view: &mut View, args: &[Bytes]) -> Outcome {
    let string = view.get(&view.key(&args[0]))?.map(layout::decode_string).transpose()?;
    Ok(Reply::status(if string.is_some() { "string" } else { "none" }))
}

pub(super) fn memory(view: &mut View, args: &[Bytes]) -> Outcome {
    let ("usage", [name] | [name, _, _]) = (&*keyword(&args[0]), &args[1..]) else {
        return Err(unknown_subcommand("MEMORY", &args[0]).into());
    };
    let key = view.key(name);
    Ok(view.get(&key)?.map_or(Reply::Null, |value| Reply::count(key.len() + value.len())))
}

pub(super) fn rename(view: &mut View, args: &[Bytes]) -> Outcome {
    let source = view.key(&args[0]);
    if !view.exists(&source)? {
        return Err(NO_SUCH_KEY.into());
    }
    if args[0] != args[1] {
        duplicate(view, &source, view.key(&args[1]))?;
        view.delete(source)?;
    }
    Ok(Reply::ok())
}

pub(super) fn renamenx(view: &mut View, args: &[Bytes]) -> Outcome {
    if existing(view, args)?.len() == 2 {
        return Ok(Reply::Integer(0));
    }
    rename(view, args)?;
    Ok(Reply::Integer(1))
}

pub(super) fn copy(view: &mut View, args: &[Bytes]) -> Outcome {
    let source = view.key(&args[0]);
    let mut destination = view.key(&args[1]);
    let mut replaces = false;
    let mut options = args[2..].iter();
    while let Some(option) = options.next() {
        match keyword(option).as_str() {
            "replace" => replaces = true,
            "db" => destination = view.user.key(database(options.next().ok_or(SYNTAX)?)?, &args[1]),
            _ => return Err(SYNTAX.into()),
        }
    }
    if source == destination {
        return Err("ERR source and destination objects are the same".into());
    }
    let applies = view.exists(&source)? && (replaces || !view.exists(&destination)?);
    if applies {
        duplicate(view, &source, destination)?;
    }
    Ok(Reply::count(applies))
}

fn duplicate(view: &mut View, source: &[u8], destination: Vec<u8>) -> Result<(), Stop> {
    let stored = view.get(source)?.ok_or(NO_SUCH_KEY)?;
    // A value of another type may refer to further keys.
    layout::decode_string(stored.clone())?;
    let expiry = view.ttl_ms(source)?.map_or(Expiry::Never, Expiry::In);
    Ok(view.put(destination, stored, expiry)?)
}

fn existing(view: &mut View, names: &[Bytes]) -> Result<Vec<Vec<u8>>, Stop> {
    let mut keys = Vec::new();
    for name in names {
        let key = view.key(name);
        if view.exists(&key)? {
            keys.push(key);
        }
    }
    Ok(keys)
}
