//! The commands of hashes.

use bytes::Bytes;

use super::args::{float, integer, wrong_arity};
use super::strings::add_decimals;
use super::{Outcome, members};
use crate::layout::Kind::Hash;
use crate::resp::Reply;
use crate::view::{Stop, View};

pub(super) fn set(view: &mut View, args: &[Bytes], command: &str) -> Outcome {
    let (pairs, []) = args[1..].as_chunks() else { return Err(wrong_arity(command).into()) };
    let mut hash = view.open(&args[0], Hash)?;
    let added =
        pairs.iter().filter(|[field, value]| hash.put(field.clone(), value.clone()).is_none()).count();
    view.save(hash)?;
    Ok(Reply::count(added))
}

pub(super) fn set_if_absent(view: &mut View, args: &[Bytes]) -> Outcome {
    if field(view, args)?.is_some() { Ok(Reply::Integer(0)) } else { set(view, args, "hsetnx") }
}

pub(super) fn strlen(view: &mut View, args: &[Bytes]) -> Outcome {
    Ok(Reply::count(field(view, args)?.unwrap_or_default().len()))
}

pub(super) fn get_all(view: &mut View, args: &[Bytes]) -> Outcome {
    Ok(Reply::Map(members::pairs(Hash, members::all(&view.open(&args[0], Hash)?)?)))
}

pub(super) fn keys(view: &mut View, args: &[Bytes]) -> Outcome {
    Ok(Reply::Array(members::keys(members::all(&view.open(&args[0], Hash)?)?)))
}

pub(super) fn values(view: &mut View, args: &[Bytes]) -> Outcome {
    Ok(Reply::Array(members::values(members::all(&view.open(&args[0], Hash)?)?)))
}

pub(super) fn increment(view: &mut View, args: &[Bytes]) -> Outcome {
    let step = integer(&args[2])?;
    let old = field(view, args)?
        .map_or(Ok(0), |old| integer(&old))
        .map_err(|_| "ERR hash value is not an integer")?;
    let sum = old.checked_add(step).ok_or("ERR increment or decrement would overflow")?;
    set(view, &[args[0].clone(), args[1].clone(), sum.to_string().into()], "hincrby")?;
    Ok(Reply::Integer(sum))
}

pub(super) fn increment_float(view: &mut View, args: &[Bytes]) -> Outcome {
    let step =
        Some(float(&args[2])?).filter(|step| step.is_finite()).ok_or("ERR value is NaN or Infinity")?;
    let old =
        field(view, args)?.map_or(Ok(0.0), |old| float(&old)).map_err(|_| "ERR hash value is not a float")?;
    let sum = Bytes::from(
        add_decimals(old, step).ok_or("ERR increment would produce NaN or Infinity")?.to_string(),
    );
    set(view, &[args[0].clone(), args[1].clone(), sum.clone()], "hincrbyfloat")?;
    Ok(Reply::Bulk(sum))
}

fn field(view: &mut View, args: &[Bytes]) -> Result<Option<Bytes>, Stop> {
    Ok(view.open(&args[0], Hash)?.items.get(&args[1]))
}
