//! The timeline of a failed test: its last faults and calls, in their order.

use std::collections::VecDeque;
use std::fmt::Write as _;

use client::TxnOp;
use history::{Operation, Outcome};
use kvstore::txn::Txn;

use super::Call;

/// Maximum number of lines with calls, and of lines with faults. Together they fit on a screen.
const CALL_LINES_MAX: usize = 30;
const EVENT_LINES_MAX: usize = 12;
/// Maximum number of calls of each kind of client that are looked at. Equal calls in a row share a line.
const CALLS_MAX: usize = 1_000;
/// Maximum number of events that are kept.
const EVENTS_MAX: usize = 10_000;
/// Maximum length of a call's description, in characters.
const WIDTH_MAX: usize = 200;

/// The faults and other events of a cluster, each with its time.
#[derive(Default)]
pub(super) struct Events(VecDeque<(u64, String)>);

impl Events {
    pub(super) fn push(&mut self, time: u64, event: String) {
        if self.0.len() == EVENTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((time, event));
    }
}

/// Lists the last events and calls that began at or before `end`.
pub(super) fn describe(events: &Events, explicit: &[Operation], ordinary: &[Call], end: u64) -> String {
    let explicit = explicit.iter().rev().filter(|call| call.invoked <= end).cloned().map(Call::from);
    let ordinary = ordinary.iter().rev().filter(|call| call.invoked <= end).cloned();
    let calls = explicit.take(CALLS_MAX).chain(ordinary.take(CALLS_MAX));
    let events = events.0.iter().rev().filter(|(time, _)| *time <= end).take(EVENT_LINES_MAX);

    // Each line has its time, its text, and whether it is a call.
    let mut lines: Vec<(u64, String, bool)> =
        events.map(|(time, event)| (*time, event.clone(), false)).collect();
    lines.extend(
        calls.map(|call| (call.invoked, format!("client {}: {}", call.client, shortened(&call)), true)),
    );
    lines.sort();

    // From the end, keep all events, and as many calls as fit.
    let mut shown = Vec::new();
    let mut calls_left = CALL_LINES_MAX;
    let mut is_cut = false;
    for equal in lines.chunk_by(|a, b| a.1 == b.1).rev() {
        let (time, text, is_call) = &equal[0];
        if *is_call && calls_left == 0 {
            if !is_cut {
                shown.push(format!("{:>12}  (earlier calls are left out)", "…"));
            }
            is_cut = true;
            continue;
        }
        calls_left -= usize::from(*is_call);
        let mut line = format!("{:>10.3} s  {text}", *time as f64 / 1e6);
        if equal.len() > 1 {
            let _infallible = write!(line, " ({} times)", equal.len());
        }
        shown.push(line);
    }
    if !shown.is_empty() {
        let until = if end == u64::MAX { "the end of the test" } else { "the violation" };
        shown.push(format!("faults and calls until {until}:"));
    }
    shown.reverse();
    shown.join("\n")
}

fn shortened(call: &Call) -> String {
    let text = describe_call(call);
    let length = text.chars().count();
    if length <= WIDTH_MAX {
        return text;
    }
    // The outcome is at the end.
    let start: String = text.chars().take(WIDTH_MAX * 3 / 4).collect();
    let end: String = text.chars().skip(length - WIDTH_MAX / 4).collect();
    format!("{start} … {end}")
}

/// Says what a call did. Conditions that held are left out, because a `run` has one for each key that it has read.
fn describe_call(call: &Call) -> String {
    let Call { client, invoked, returned, txn, outcome, ranges } = call;
    let ending = match outcome {
        Outcome::Replied(_) => "",
        Outcome::Failed { .. } => " -> taken by another client",
        Outcome::NotExecuted => " -> not executed",
        Outcome::Unknown => " -> outcome unknown",
    };
    if let Some(key) = call.claimed_key() {
        return format!("lock {}{ending}", key.escape_ascii());
    }
    if let ([range], false) = (&ranges[..], txn.has_ranges()) {
        let keys = txn.then.len() + txn.compares.len();
        return format!("scan \"{}\" -> {keys} found", range.prefix().escape_ascii());
    }
    let steps = |steps: &[TxnOp]| {
        let txn = Txn { compares: Vec::new(), then: steps.to_vec(), otherwise: steps.to_vec() };
        Operation { client: *client, invoked: *invoked, returned: *returned, txn, outcome: outcome.clone() }
            .to_string()
    };
    match outcome {
        Outcome::Replied(reply) if !reply.held => {
            let otherwise = if txn.otherwise.is_empty() {
                String::new()
            } else {
                format!(", so {}", steps(&txn.otherwise))
            };
            format!("a condition on {} failed{otherwise}", compared_keys(txn))
        }
        Outcome::Failed { .. } if txn.then.is_empty() => steps(&txn.otherwise),
        _ if !txn.then.is_empty() => steps(&txn.then),
        _ if txn.clauses().any(|(_, clause)| clause.sets_ttl()) => {
            format!("set the TTL of {}{ending}", compared_keys(txn))
        }
        _ => format!("compare {}{ending}", compared_keys(txn)),
    }
}

fn compared_keys(txn: &Txn) -> String {
    let mut keys: Vec<_> =
        txn.compares.iter().map(|compare| compare.key.escape_ascii().to_string()).collect();
    keys.sort();
    keys.dedup();
    keys.join(", ")
}
