//! Decides whether the operations of a cluster's clients are linearizable (P7, P9).
//!
//! There are two histories. The *explicit* one has the operations of [`crate::Recorded`] clients and of
//! [`crate::Recorder::record`]. The *whole* one adds the calls of all ordinary clients. The whole one decides, unless it is
//! too hard for the checker, or the test has done something that it can't show. Then a test that is right mustn't fail,
//! so the explicit history decides, and the test gets a warning.

use history::{Figures, History, Verdict};

use crate::recorder::{CALL_BYTES_MAX, Histories};

/// Number of steps for the whole history before the explicit one is tried: a base, and more for each operation. The
/// checker's own limit takes minutes.
const QUICK_STEPS: u64 = 100_000;
const QUICK_STEPS_PER_OPERATION: u64 = 20;

/// Returns the verdict, and the reason if the calls of ordinary clients had to be left out.
pub(super) fn decide(histories: Histories) -> (Verdict, Option<String>) {
    let Histories { explicit, calls, expiries, has_overflowed, gap } = histories;
    if calls.is_empty() {
        let reason = has_overflowed.then(|| format!("they exceed {} MiB", CALL_BYTES_MAX >> 20));
        return (history::check(&explicit), reason);
    }
    let expiry_count = expiries.len();
    let operations = explicit.operations.iter().cloned().chain(calls).chain(expiries).collect();
    let whole = History { initial: explicit.initial.clone(), operations };
    let check_whole = |steps| match history::check_within(&whole, steps) {
        Verdict::Ordered(figures) => {
            Verdict::Ordered(Figures { operations: figures.operations - expiry_count, ..figures })
        }
        other => other,
    };
    let verdict = check_whole(QUICK_STEPS + QUICK_STEPS_PER_OPERATION * whole.operations.len() as u64);
    let reason = match (&verdict, gap) {
        (Verdict::Ordered(_), _) | (Verdict::Violation(_), None) => return (verdict, None),
        (Verdict::Violation(window), Some(gap)) => {
            format!("they have no valid order, perhaps because {gap}:\n{window}")
        }
        (Verdict::Undecided(_), _) => "too many of them overlap".to_string(),
    };
    match (history::check(&explicit), verdict) {
        (ordered @ Verdict::Ordered(_), _) => (ordered, Some(reason)),
        (_, Verdict::Undecided(_)) => (check_whole(history::STEPS), None),
        (_, violation) => (violation, None),
    }
}
