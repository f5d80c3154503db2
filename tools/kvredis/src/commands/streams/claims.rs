//! `XPENDING`, `XCLAIM` and `XAUTOCLAIM`, with which consumers find and take over the entries of others.

use bytes::Bytes;

use super::groups::{Visit, open};
use super::{format_entries, format_id, parse_end, parse_id, parse_start};
use crate::collection::Collection;
use crate::collection::groups::Group;
use crate::commands::args::{SYNTAX, count, integer, keyword};
use crate::commands::{Outcome, members};
use crate::resp::Reply;
use crate::view::{Stop, View};

/// Number of entries that `XAUTOCLAIM` takes by default, and that it looks at for each of them, as in Redis.
const AUTOCLAIM_COUNT: usize = 100;
const LOOKS_PER_CLAIM: usize = 10;
/// Number of pending entries that `XPENDING` reads first. It doubles, so a long search takes few round trips.
const FIRST_SEARCH: usize = 64;

/// `XPENDING`
pub(crate) fn pending(view: &mut View, args: &[Bytes]) -> Outcome {
    let (idle_ms_min, range) = match &args[2..] {
        [] => return open(view, &args[0], &args[1]).map(|(stream, group)| summarize(&stream, &group)),
        [option, idle, range @ ..] if keyword(option) == "idle" => (integer(idle)?, range),
        range => (0, range),
    };
    let ([start, end, wanted] | [start, end, wanted, _]) = range else { return Err(SYNTAX.into()) };
    let wanted = integer(wanted)?.try_into().unwrap_or(0);
    let mut next = Some(parse_start(start)?);
    let end = parse_end(end)?;
    let owner = range.get(3).map(|name| &name[..]);
    let (stream, group) = open(view, &args[0], &args[1])?;
    let mut found = Vec::new();
    let mut search = FIRST_SEARCH;
    while let Some(start) = next.filter(|start| *start <= end && found.len() < wanted) {
        let part = group.pending_from(&stream, owner, start, search);
        view.require_pages()?;
        next = part.get(search - 1).and_then(|last| last.id.checked_add(1));
        search *= 2;
        found.extend(part.into_iter().filter(|it| it.id <= end && it.idle_ms(view.now_ms()) >= idle_ms_min));
        found.truncate(wanted);
        members::check_count(found.len())?;
    }
    let rows = found.into_iter().map(|it| {
        let idle = Reply::Integer(it.idle_ms(view.now_ms()));
        Reply::Array(vec![format_id(it.id), Reply::Bulk(it.consumer), idle, Reply::Integer(it.deliveries)])
    });
    Ok(Reply::Array(rows.collect()))
}

fn summarize(stream: &Collection, group: &Group) -> Reply {
    let Some([first, last]) = group.pending_bounds(stream) else {
        return Reply::Array(vec![Reply::Integer(0), Reply::Null, Reply::Null, Reply::NullArray]);
    };
    let owners = group.consumers(stream).into_iter().filter_map(|consumer| {
        let count = group.pending_count(stream, Some(&consumer.name));
        (count > 0).then(|| Reply::Array(vec![Reply::Bulk(consumer.name), Reply::bulk(count.to_string())]))
    });
    let total = Reply::count(group.pending_count(stream, None));
    Reply::Array(vec![total, format_id(first), format_id(last), Reply::Array(owners.collect())])
}

/// `XCLAIM`
pub(crate) fn claim(view: &mut View, args: &[Bytes]) -> Outcome {
    let mut visit = Visit::begin(view, &args[0], &args[1], &args[2])?;
    visit.stream.unlock_spare(0);
    let mut claim = Claim { idle_ms_min: integer(&args[3])?, ..Claim::default() };
    let ids = Vec::from_iter(args[4..].iter().map_while(|id| parse_id(id, 0).ok()));
    let mut last_id = 0;
    let mut options = args[4 + ids.len()..].iter();
    while let Some(option) = options.next() {
        let mut value = || options.next().ok_or(SYNTAX);
        match keyword(option).as_str() {
            "force" => claim.is_forced = true,
            "justid" => claim.only_ids = true,
            "idle" => claim.delivered_ms = Some(visit.now_ms.saturating_sub(integer(value()?)?)),
            "time" => claim.delivered_ms = Some(integer(value()?)?),
            "retrycount" => claim.deliveries = Some(integer(value()?)?).filter(|count| *count >= 0),
            "lastid" => last_id = parse_id(value()?, 0)?,
            _ => return Err(SYNTAX.into()),
        }
    }
    if last_id > visit.group.last_delivered {
        visit.group.last_delivered = last_id;
        visit.group.save(&mut visit.stream);
        visit.has_changes = true;
    }
    for id in ids {
        claim.try_entry(&mut visit, id);
    }
    visit.end(view)?;
    claim.into_reply()
}

/// `XAUTOCLAIM`
pub(crate) fn claim_idle(view: &mut View, args: &[Bytes]) -> Outcome {
    const INVALID_COUNT: &str = "ERR COUNT must be > 0";
    let mut claim = Claim { idle_ms_min: integer(&args[3])?, ..Claim::default() };
    let start = parse_start(&args[4])?;
    let mut wanted = AUTOCLAIM_COUNT;
    let mut options = args[5..].iter();
    while let Some(option) = options.next() {
        match keyword(option).as_str() {
            "justid" => claim.only_ids = true,
            "count" => wanted = count(options.next().ok_or(SYNTAX)?).map_err(|_| INVALID_COUNT)?,
            _ => return Err(SYNTAX.into()),
        }
    }
    let looks = wanted.checked_mul(LOOKS_PER_CLAIM).filter(|looks| *looks > 0).ok_or(INVALID_COUNT)?;
    let mut visit = Visit::begin(view, &args[0], &args[1], &args[2])?;
    visit.stream.unlock_spare(0);
    let wanted = visit.grant(wanted);
    let mut candidates = visit.group.pending_from(&visit.stream, None, start, looks + 1).into_iter();
    for pending in candidates.by_ref().take(looks) {
        claim.try_entry(&mut visit, pending.id);
        if claim.claimed.len() + claim.deleted.len() == wanted {
            break;
        }
    }
    visit.end(view)?;
    let cursor = format_id(candidates.next().map_or(0, |next| next.id));
    let deleted = Reply::Array(claim.deleted.drain(..).map(format_id).collect());
    Ok(Reply::Array(vec![cursor, claim.into_reply()?, deleted]))
}

/// The options of a claim, and its results so far.
#[derive(Default)]
struct Claim {
    idle_ms_min: i64,
    is_forced: bool,
    only_ids: bool,
    delivered_ms: Option<i64>,
    deliveries: Option<i64>,
    claimed: Vec<(u128, Option<Bytes>)>,
    /// The pending ids whose entries no longer exist. A claim acknowledges them.
    deleted: Vec<u128>,
}

impl Claim {
    fn try_entry(&mut self, visit: &mut Visit, id: u128) {
        let pending = visit.group.pending(&visit.stream, id);
        let Some(value) = visit.stream.items.get(&id.to_be_bytes()) else {
            if visit.group.acknowledge(&mut visit.stream, id) {
                visit.has_changes = true;
                self.deleted.push(id);
            }
            return;
        };
        let earlier = match pending {
            Some(pending) if pending.idle_ms(visit.now_ms) >= self.idle_ms_min => pending.deliveries,
            None if self.is_forced => 1,
            _ => return,
        };
        let delivered_ms =
            self.delivered_ms.filter(|ms| (0..visit.now_ms).contains(ms)).unwrap_or(visit.now_ms);
        visit.take(
            id,
            delivered_ms,
            self.deliveries.unwrap_or(earlier.saturating_add((!self.only_ids).into())),
        );
        self.claimed.push((id, Some(value)));
    }

    fn into_reply(self) -> Result<Reply, Stop> {
        if self.only_ids {
            return Ok(Reply::Array(self.claimed.into_iter().map(|(id, _)| format_id(id)).collect()));
        }
        format_entries(self.claimed).map(Reply::Array)
    }
}
