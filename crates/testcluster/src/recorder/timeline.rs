//! The timeline of a failed test: its last faults and calls, in their order.

use std::collections::{BTreeSet, VecDeque};

use client::TxnOp;
use history::{Operation, Outcome};
use kvstore::txn::Txn;

use super::Call;

/// The environment variable with the number of last calls to show.
const VARIABLE: &str = "SYNOD_TIMELINE";
/// Default number of lines with the last calls.
const CALL_LINES: usize = 30;
/// Maximum number of lines with faults, and with earlier calls that stand out. With the last calls, they fit on a screen.
const EVENT_LINES_MAX: usize = 12;
const NOTABLE_LINES_MAX: usize = 12;
/// Maximum number of calls of each kind of client that are looked at.
const CALLS_MAX: usize = 10_000;
/// Minimum duration of a call whose end is shown, in µs. Other calls may have come in between.
const SLOW_US: u64 = 200_000;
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

/// One line, before equal ones in a row are joined.
struct Line {
    time: u64,
    text: String,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Event,
    /// A write without a known outcome, or the next write of one of its keys, which may be its retry.
    Notable,
    Call,
}

/// Lists the last events and calls that began at or before `end`.
pub(super) fn describe(events: &Events, explicit: &[Operation], ordinary: &[Call], end: u64) -> String {
    let explicit = explicit.iter().rev().filter(|call| call.invoked <= end).take(CALLS_MAX);
    let explicit: Vec<Call> = explicit.cloned().map(Call::from).collect();
    let ordinary = ordinary.iter().rev().filter(|call| call.invoked <= end).take(CALLS_MAX);
    let mut calls: Vec<&Call> = ordinary.chain(&explicit).collect();
    calls.sort_by_key(|call| call.invoked);
    let mut lines = describe_calls(&calls);
    let events = events.0.iter().rev().filter(|(time, _)| *time <= end).take(EVENT_LINES_MAX);
    lines.extend(events.map(|(time, text)| Line { time: *time, text: text.clone(), kind: Kind::Event }));
    lines.sort_by_key(|line| line.time);

    // From the end, keep as many calls as fit. Before them, keep only the events and the calls that stand out.
    let mut shown = Vec::new();
    let mut calls_left =
        std::env::var(VARIABLE).ok().and_then(|text| text.parse().ok()).unwrap_or(CALL_LINES);
    let mut notable_left = NOTABLE_LINES_MAX;
    let mut is_cut = false;
    for equal in lines.chunk_by(|a, b| a.text == b.text).rev() {
        let Line { time, text, kind } = &equal[0];
        match kind {
            Kind::Event => {}
            _ if calls_left > 0 => calls_left -= 1,
            Kind::Notable if notable_left > 0 => notable_left -= 1,
            Kind::Notable | Kind::Call => {
                if !std::mem::replace(&mut is_cut, true) {
                    shown.push(format!(
                        "{:>12}  (above, most calls are left out; {VARIABLE}=1000 shows more)",
                        "…"
                    ));
                }
                continue;
            }
        }
        let times = if equal.len() > 1 { format!(" ({} times)", equal.len()) } else { String::new() };
        shown.push(format!("{:>10.3} s  {text}{times}", seconds(*time)));
    }
    if !shown.is_empty() {
        let until = if end == u64::MAX { "the end of the test" } else { "the violation" };
        shown.push(format!("faults and calls until {until}:"));
    }
    shown.reverse();
    shown.join(
        "
",
    )
}

fn describe_calls(calls: &[&Call]) -> Vec<Line> {
    let locks: BTreeSet<&[u8]> = calls.iter().filter_map(|call| call.claimed_key()).collect();
    let mut doubtful_keys = BTreeSet::new();
    let mut lines = Vec::new();
    for call in calls {
        let mut text = format!("client {}: {}", call.client, shortened(describe_call(call, &locks)));
        if call.returned != u64::MAX && call.returned.saturating_sub(call.invoked) >= SLOW_US {
            text += &format!(", at {:.3} s", seconds(call.returned));
        }
        let written = || call.txn.then.iter().filter(|op| !matches!(op, TxnOp::Get { .. })).map(TxnOp::key);
        let mut kind = Kind::Call;
        if call.outcome == Outcome::Unknown && written().next().is_some() {
            doubtful_keys.extend(written());
            kind = Kind::Notable;
        } else if written().any(|key| doubtful_keys.contains(key)) {
            doubtful_keys.retain(|doubtful| written().all(|key| key != *doubtful));
            kind = Kind::Notable;
        }
        lines.push(Line { time: call.invoked, text, kind });
    }
    lines
}

fn seconds(time_us: u64) -> f64 {
    time_us as f64 / 1e6
}

fn shortened(text: String) -> String {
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
fn describe_call(call: &Call, locks: &BTreeSet<&[u8]>) -> String {
    let Call { client, invoked, returned, txn, outcome, ranges } = call;
    let ending = match outcome {
        Outcome::Replied(reply) if reply.held => "",
        Outcome::Replied(_) => " -> lost",
        Outcome::Failed { .. } => " -> taken by another client",
        Outcome::NotExecuted => " -> not executed",
        Outcome::Unknown => " -> outcome unknown",
    };
    if let Some(key) = call.claimed_key() {
        return format!("lock {}{ending}", key.escape_ascii());
    }
    if let Some(lock) = txn.first_key().filter(|key| locks.contains(key))
        && txn.uses().all(|(key, _)| key == lock)
        && !txn.compares.is_empty()
        && !txn.is_read_only()
        && matches!(txn.then[..], [] | [TxnOp::Delete { .. }])
    {
        let verb = if txn.then.is_empty() { "renew" } else { "release" };
        return format!("{verb} {}{ending}", lock.escape_ascii());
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
