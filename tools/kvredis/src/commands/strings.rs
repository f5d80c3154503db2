//! The commands of strings and counters.

use bytes::Bytes;

use super::Outcome;
use super::args::{SYNTAX, float, integer, keyword, wrong_arity};
use super::expiry::Time;
use crate::layout;
use crate::limits::STRING_BYTES_MAX;
use crate::resp::Reply;
use crate::view::{Expiry, Stop, Value, View};

pub(crate) struct SetOptions {
    /// Whether the key must exist or be absent.
    must_exist: Option<bool>,
    returns_old: bool,
    pub(crate) expiry: Expiry,
}

impl SetOptions {
    pub(crate) fn parse(options: &[Bytes], now_ms: i64) -> Result<SetOptions, Stop> {
        let mut parsed = SetOptions { must_exist: None, returns_old: false, expiry: Expiry::Never };
        let mut stated: Option<(Time, &Bytes)> = None;
        let mut options = options.iter();
        while let Some(option) = options.next() {
            match keyword(option).as_str() {
                "nx" if parsed.must_exist != Some(true) => parsed.must_exist = Some(false),
                "xx" if parsed.must_exist != Some(false) => parsed.must_exist = Some(true),
                "get" => parsed.returns_old = true,
                "keepttl" if stated.is_none() => parsed.expiry = Expiry::Keep,
                option => {
                    let time = Time::of_option(option).ok_or(SYNTAX)?;
                    if parsed.expiry == Expiry::Keep || stated.is_some_and(|(earlier, _)| earlier != time) {
                        return Err(SYNTAX.into());
                    }
                    stated = Some((time, options.next().ok_or(SYNTAX)?));
                }
            }
        }
        if let Some((time, arg)) = stated {
            parsed.expiry = time.parse(arg, now_ms, "set")?;
        }
        Ok(parsed)
    }

    pub(crate) fn only_overwrites(&self) -> bool {
        self.must_exist.is_none() && !self.returns_old
    }
}

pub(super) fn get(view: &mut View, args: &[Bytes]) -> Outcome {
    read(view, &args[0]).map(Reply::optional)
}

pub(super) fn mget(view: &mut View, names: &[Bytes]) -> Outcome {
    let mut values = Vec::new();
    for name in names {
        let stored = view.get(&view.key(name))?;
        values.push(Reply::optional(stored.and_then(|stored| stored.into_string().ok())));
    }
    Ok(Reply::Array(values))
}

pub(super) fn strlen(view: &mut View, args: &[Bytes]) -> Outcome {
    length(view, &args[0]).map(Reply::count)
}

pub(super) fn getrange(view: &mut View, args: &[Bytes]) -> Outcome {
    let first = integer(&args[1])?;
    let last = integer(&args[2])?;
    let value = read(view, &args[0])?.unwrap_or_default();
    let offset = |index: i64| {
        let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
        if index < 0 { value.len().saturating_sub(distance) } else { distance.min(value.len()) }
    };
    let range = offset(first)..value.len().min(offset(last) + 1);
    let is_empty = range.is_empty() || (last < first && first < 0);
    // A slice would keep the whole value in memory.
    Ok(Reply::bulk(if is_empty { Vec::new() } else { value[range].to_vec() }))
}

pub(super) fn set(view: &mut View, args: &[Bytes]) -> Outcome {
    let options = SetOptions::parse(&args[2..], view.now_ms())?;
    let old = if options.returns_old { Some(get(view, args)?) } else { None };
    if let Some(must_exist) = options.must_exist
        && view.exists(&view.key(&args[0]))? != must_exist
    {
        return Ok(old.unwrap_or(Reply::Null));
    }
    // An overdue key has no time to live to keep.
    let is_new = options.expiry == Expiry::Keep && !view.exists(&view.key(&args[0]))?;
    write(view, &args[0], args[1].clone(), if is_new { Expiry::Never } else { options.expiry })?;
    Ok(old.unwrap_or_else(Reply::ok))
}

pub(super) fn setex(view: &mut View, args: &[Bytes], time: Time, command: &str) -> Outcome {
    let expiry = time.parse(&args[1], view.now_ms(), command)?;
    write(view, &args[0], args[2].clone(), expiry)?;
    Ok(Reply::ok())
}

pub(super) fn mset(view: &mut View, args: &[Bytes]) -> Outcome {
    let (pairs, []) = args.as_chunks() else { return Err(wrong_arity("mset").into()) };
    for [name, value] in pairs {
        write(view, name, value.clone(), Expiry::Never)?;
    }
    Ok(Reply::ok())
}

pub(super) fn msetnx(view: &mut View, args: &[Bytes]) -> Outcome {
    let (pairs, []) = args.as_chunks() else { return Err(wrong_arity("msetnx").into()) };
    for [name, _] in pairs {
        if view.exists(&view.key(name))? {
            return Ok(Reply::Integer(0));
        }
    }
    mset(view, args)?;
    Ok(Reply::Integer(1))
}

pub(super) fn getset(view: &mut View, args: &[Bytes]) -> Outcome {
    let old = get(view, args)?;
    write(view, &args[0], args[1].clone(), Expiry::Never)?;
    Ok(old)
}

pub(super) fn getdel(view: &mut View, args: &[Bytes]) -> Outcome {
    let Some(value) = read(view, &args[0])? else { return Ok(Reply::Null) };
    view.delete(view.key(&args[0]))?;
    Ok(Reply::Bulk(value))
}

pub(super) fn getex(view: &mut View, args: &[Bytes]) -> Outcome {
    let expiry = match &args[1..] {
        [] => Expiry::Keep,
        [option] if keyword(option) == "persist" => Expiry::Never,
        [option, time] => {
            Time::of_option(&keyword(option)).ok_or(SYNTAX)?.parse(time, view.now_ms(), "getex")?
        }
        _ => return Err(SYNTAX.into()),
    };
    let Some(value) = read(view, &args[0])? else { return Ok(Reply::Null) };
    let key = view.key(&args[0]);
    if expiry != Expiry::Never || view.ttl_ms(&key)?.is_some() {
        view.expire(key, expiry)?;
    }
    Ok(Reply::Bulk(value))
}

pub(super) fn append(view: &mut View, args: &[Bytes]) -> Outcome {
    let length = length(view, &args[0])?;
    overwrite(view, &args[0], length, length, &args[1])
}

pub(super) fn setrange(view: &mut View, args: &[Bytes]) -> Outcome {
    let offset = usize::try_from(integer(&args[1])?).map_err(|_| "ERR offset is out of range")?;
    let length = length(view, &args[0])?;
    if args[2].is_empty() {
        Ok(Reply::count(length))
    } else {
        overwrite(view, &args[0], length, offset, &args[2])
    }
}

/// The step of `INCR`, `INCRBY`, `DECR` or `DECRBY`, without its direction.
pub(crate) fn step(args: &[Bytes]) -> Result<i64, &'static str> {
    args.get(1).map_or(Ok(1), |step| integer(step))
}

pub(super) fn increment(view: &mut View, args: &[Bytes]) -> Outcome {
    add(view, &args[0], step(args)?)
}

pub(super) fn decrement(view: &mut View, args: &[Bytes]) -> Outcome {
    add(view, &args[0], step(args)?.checked_neg().ok_or("ERR decrement would overflow")?)
}

pub(super) fn incrbyfloat(view: &mut View, args: &[Bytes]) -> Outcome {
    let old = read(view, &args[0])?.map_or(Ok(0.0), |old| float(&old))?;
    let sum = add_decimals(old, float(&args[1])?).ok_or("ERR increment would produce NaN or Infinity")?;
    let text = Bytes::from(sum.to_string());
    write(view, &args[0], text.clone(), Expiry::Keep)?;
    Ok(Reply::Bulk(text))
}

/// Rounds the sum to the decimal places of its terms, so that 0.1 and 0.2 give 0.3, as with Redis' wider floats.
pub(super) fn add_decimals(a: f64, b: f64) -> Option<f64> {
    let places = |term: f64| term.to_string().split_once('.').map_or(0, |(_, fraction)| fraction.len());
    let sum: f64 = format!("{:.*}", places(a).max(places(b)).min(17), a + b).parse().ok()?;
    // Adding zero turns -0 into 0.
    sum.is_finite().then_some(sum + 0.0)
}

fn add(view: &mut View, name: &[u8], step: i64) -> Outcome {
    let old = read(view, name)?.map_or(Ok(0), |old| integer(&old))?;
    let sum = old.checked_add(step).ok_or("ERR increment or decrement would overflow")?;
    write(view, name, sum.to_string().into(), Expiry::Keep)?;
    Ok(Reply::Integer(sum))
}

fn overwrite(view: &mut View, name: &[u8], old_length: usize, offset: usize, part: &[u8]) -> Outcome {
    let length = offset.saturating_add(part.len()).max(old_length);
    if length > STRING_BYTES_MAX {
        return Err("ERR string exceeds maximum allowed size (8 MiB)".into());
    }
    view.patch(view.key(name), offset, part)?;
    Ok(Reply::count(length))
}

pub(super) fn length(view: &mut View, name: &[u8]) -> Result<usize, Stop> {
    Ok(read(view, name)?.map_or(0, |string| string.len()))
}

pub(super) fn read(view: &mut View, name: &[u8]) -> Result<Option<Bytes>, Stop> {
    Ok(view.get(&view.key(name))?.map(Value::into_string).transpose()?)
}

pub(super) fn write(view: &mut View, name: &[u8], value: Bytes, expiry: Expiry) -> Result<(), Stop> {
    Ok(view.put(view.key(name), layout::encode_string(value), expiry)?)
}
