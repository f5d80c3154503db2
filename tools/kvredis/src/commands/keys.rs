//! The commands that treat a key as a whole.

use bytes::Bytes;

use super::Outcome;
use super::args::{SYNTAX, database, keyword, unknown_subcommand};
use crate::layout::Kind;
use crate::resp::Reply;
use crate::view::{Expiry, Stop, Value, View};

const NO_SUCH_KEY: &str = "ERR no such key";
/// Maximum number of elements from which `MEMORY USAGE` estimates the size of a collection.
const SAMPLES: usize = 16;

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
    Ok(Reply::status(view.kind(&args[0])?.map_or("none", Kind::name)))
}

pub(super) fn memory(view: &mut View, args: &[Bytes]) -> Outcome {
    let ("usage", [name] | [name, _, _]) = (&*keyword(&args[0]), &args[1..]) else {
        return Err(unknown_subcommand("MEMORY", &args[0]).into());
    };
    let key = view.key(name);
    let Some(value) = view.get(&key)? else { return Ok(Reply::Null) };
    let bytes = match value.kind()? {
        Kind::String => value.into_string()?.len(),
        kind => {
            let collection = view.open(name, kind)?;
            let len = collection.len();
            let ranks = (0..len).step_by(len.div_ceil(SAMPLES).max(1));
            let samples: Vec<_> = ranks.flat_map(|rank| collection.range(rank..rank + 1)).collect();
            let mean = samples.iter().map(|item| 2 + item.key.len() + item.value.len()).sum::<usize>()
                / samples.len().max(1);
            mean.saturating_mul(if kind == Kind::SortedSet { 2 * len } else { len })
        }
    };
    Ok(Reply::count(bytes.saturating_add(key.len())))
}

pub(super) fn rename(view: &mut View, args: &[Bytes]) -> Outcome {
    let source = view.key(&args[0]);
    if !view.exists(&source)? {
        return Err(NO_SUCH_KEY.into());
    }
    if args[0] != args[1] {
        duplicate(view, &args[0], view.key(&args[1]))?;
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
        duplicate(view, &args[0], destination)?;
    }
    Ok(Reply::count(applies))
}

fn duplicate(view: &mut View, name: &[u8], destination: Vec<u8>) -> Result<(), Stop> {
    let source = view.key(name);
    let value = view.get(&source)?.ok_or(NO_SUCH_KEY)?;
    let expiry = view.ms_until_deadline(&source)?.map_or(Expiry::Never, Expiry::In);
    match (value.kind()?, value) {
        (Kind::String, Value::Stored(stored)) => Ok(view.put(destination, stored, expiry)?),
        (kind, _) => {
            let original = view.open(name, kind)?;
            let is_lazy =
                original.has_pages() && view.lazy_copy_from.is_some_and(|len| original.len() >= len);
            let copy =
                if is_lazy { original.copy_lazily(destination) } else { original.copy_to(destination) };
            view.save_with(copy, expiry)
        }
    }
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
