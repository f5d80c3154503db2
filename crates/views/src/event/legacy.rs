//! Reads steps from the fixed texts in the traces and recordings of releases before 0.4.0.

use super::{Request, Step};
use crate::states::StepKind;

pub(super) fn step(request: &Request) -> Option<Step> {
    let text = request.text.as_str();
    if !request.client.is_empty() {
        text.starts_with("txn ").then(|| Step { kind: StepKind::Begin, ..Step::default() })
    } else if let Some(rest) = text.strip_prefix("snapshot ") {
        let (name, verb) = rest.split_once(": ")?;
        Some(Step { kind: format!("{verb}_snapshot").into(), name: name.to_owned(), ..Step::default() })
    } else {
        text.strip_prefix("txn ").map_or_else(|| of_move(text), of_txn)
    }
}

/// Reads a text such as `c84562033#12 try 47/1: prepare shard 200, 1 keys`.
fn of_txn(text: &str) -> Option<Step> {
    let (name, rest) = text.split_once(" try ")?;
    let (attempt, step) = rest.split_once(": ")?;
    let (kind, keys) = match step {
        _ if step.starts_with("prepare ") => (StepKind::Prepare, number(step, ", ")?),
        _ if step.starts_with("commit ") => (StepKind::Commit, number(step, ", ")?),
        _ if step.starts_with("abort ") => (StepKind::Abort, 0),
        _ if step.contains(" has voted") => (StepKind::Vote, 0),
        _ if step.contains(" refused") => (StepKind::Refuse, 0),
        _ if step.ends_with(" is done") => (StepKind::Done, 0),
        _ => (StepKind::Expire, 0),
    };
    let shard = number(step, "shard ").unwrap_or_default();
    Some(Step { kind, name: name.to_owned(), shard, attempt: number(attempt, "/")?, keys })
}

/// Reads a text such as `start shard 82 e2 to g3.1`.
fn of_move(text: &str) -> Option<Step> {
    let kind = match text {
        _ if text.starts_with("order Stage ") => StepKind::Stage,
        _ if text.starts_with("start shard ") => StepKind::Start,
        _ if text.starts_with("chunk ") && text.ends_with(", the last one") => StepKind::LastChunk,
        _ if text.starts_with("chunk ") => StepKind::Chunk,
        _ if text.starts_with("freeze shard ") => StepKind::Freeze,
        _ if text.contains(" reports Moved ") => StepKind::Moved,
        _ if text.starts_with("order Release ") => StepKind::Release,
        _ if text.contains(" reports Released ") => StepKind::Released,
        _ => return None,
    };
    let shard = number(text, "ShardId(").or_else(|| number(text, "shard "))?;
    let attempt = number(text, "Epoch(").or_else(|| number(text, &format!("shard {shard} e")))?;
    let name = text.split_once(" to ").map_or("", |(_, to)| to).to_owned();
    Some(Step { kind, name, shard, attempt, keys: 0 })
}

/// The number that follows a text.
fn number(text: &str, after: &str) -> Option<u64> {
    let (_, rest) = text.split_once(after)?;
    let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    rest[..end].parse().ok()
}
