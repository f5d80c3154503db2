//! The commands of a single set, and `SMOVE`.

use bytes::Bytes;

use super::args::{SYNTAX, count};
use super::{Outcome, members};
use crate::layout::Kind::Set;
use crate::resp::Reply;
use crate::view::View;

pub(super) fn add(view: &mut View, args: &[Bytes]) -> Outcome {
    let mut set = view.open(&args[0], Set)?;
    let before = set.len();
    for member in &args[1..] {
        // An existing member must not cause a write of its page.
        if set.items.get(member).is_none() {
            set.put(member.clone(), Bytes::new());
        }
    }
    let added = set.len() - before;
    members::save_if_changed(view, set, added)
}

pub(super) fn list(view: &mut View, args: &[Bytes]) -> Outcome {
    Ok(Reply::Set(members::keys(members::all(&view.open(&args[0], Set)?)?)))
}

pub(super) fn pop(view: &mut View, args: &[Bytes]) -> Outcome {
    let wanted = match args {
        [_] => None,
        [_, wanted] => Some(count(wanted)?),
        _ => return Err(SYNTAX.into()),
    };
    let mut set = view.open(&args[0], Set)?;
    let mut items = members::sample(view, &set, wanted.unwrap_or(1).try_into().unwrap_or(i64::MAX))?;
    for item in &items {
        set.remove(&item.key);
    }
    members::save_if_changed(view, set, items.len())?;
    Ok(if wanted.is_some() {
        Reply::Set(members::keys(items))
    } else {
        Reply::optional(items.pop().map(|item| item.key))
    })
}

pub(super) fn move_member(view: &mut View, args: &[Bytes]) -> Outcome {
    let mut source = view.open(&args[0], Set)?;
    if source.len() == 0 {
        return Ok(Reply::Integer(0));
    }
    let mut destination = view.open(&args[1], Set)?;
    let existed = source.remove(&args[2]);
    if existed && args[0] != args[1] {
        if destination.put(args[2].clone(), Bytes::new()).is_none() {
            view.save(destination)?;
        }
        view.save(source)?;
    }
    Ok(Reply::count(existed))
}
