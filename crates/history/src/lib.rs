//! Checks recorded histories of client operations for linearizability. A history is valid if its operations
//! can be put in an order in which each one takes effect at a single moment between its call and its answer,
//! and every result is right. For single keys this is linearizability, for transactions strict
//! serializability.
//!
//! The search is that of Wing and Gong ("Testing and Verifying Concurrent Objects", 1993) with Lowe's cache
//! of failed states ("Testing for Linearizability", 2017), as in Porcupine. `search` describes the additions
//! to it. Keys that are linked by transactions are checked together, all others separately (`part`). If only
//! reads link them, the checker first tries an order that it has found for each set of keys (`projection`). The
//! sequential specification (`spec`) is a plain map, independent of the store's implementation. It has no
//! versions, so a condition on the version of an existing value may hold or not.
//!
//! For an invalid history, the checker reports the smallest window of operations that has no valid order
//! (`window`).

use std::collections::BTreeMap;
use std::fmt;

use kvstore::txn::{FirstCondition, TxnError, TxnOp, TxnReply, TxnResult};

pub mod drawn;
mod need;
mod op;
mod part;
pub mod prng;
mod projection;
mod search;
mod spec;
#[cfg(test)]
mod tests;
mod window;

/// Default step limit of [`check`]. A search that reaches it takes some minutes, and 2 GB of memory if nearly
/// all steps fail.
pub const STEPS: u64 = 10_000_000;
/// Maximum share of the remaining steps that the guesses for a part may take, in percent. It is small, because only the
/// complete search can show a violation.
const GUESS_PERCENT: u64 = 10;
/// Number of steps that all guesses together get on top of the limit, in percent of it. With dozens of unknown outcomes,
/// a guess finds an order far sooner than the complete search.
const EXTRA_GUESS_PERCENT: u64 = 30;
/// Number of operations with an unknown outcome whose subsets a search can try without a guess.
const FEW_UNKNOWN: usize = 16;

/// A transaction, as in the client library.
pub type Txn = kvstore::txn::Txn<FirstCondition>;
type Compare = kvstore::txn::Compare<FirstCondition>;

/// The operations of all clients, with times from a common clock.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Initial values. All other keys are absent.
    pub initial: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The operations, in any order.
    pub operations: Vec<Operation>,
}

/// One operation. An operation on a single key is a transaction with one step.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The client that called it.
    pub client: u64,
    /// Time of the call.
    pub invoked: u64,
    /// Time of the answer. Ignored if the outcome is unknown.
    pub returned: u64,
    /// The request.
    pub txn: Txn,
    /// The result.
    pub outcome: Outcome,
}

/// The outcome of an operation, as far as the client knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was executed and returned a reply.
    Replied(TxnReply),
    /// It was executed without effect, because a step failed.
    Failed {
        /// Index of the step, from 0.
        op: u32,
        /// Reason of the failure.
        error: TxnError,
    },
    /// It had no effect, and never will.
    NotExecuted,
    /// It may take effect at any time after its call, or never.
    Unknown,
}

impl Outcome {
    /// The outcome of an operation that returned an error: the step that failed if it was executed, and whether
    /// it certainly wasn't.
    pub fn of_error(failed_step: Option<(u32, TxnError)>, is_not_executed: bool) -> Outcome {
        match failed_step {
            Some((op, error)) => Outcome::Failed { op, error },
            None if is_not_executed => Outcome::NotExecuted,
            None => Outcome::Unknown,
        }
    }
}

impl Operation {
    /// Creates an operation with one step on a single key, and its result.
    pub fn single(client: u64, invoked: u64, returned: u64, op: TxnOp, result: TxnResult) -> Operation {
        let outcome = Outcome::Replied(TxnReply { held: true, results: vec![result] });
        Operation { client, invoked, returned, txn: alone(op), outcome }
    }

    /// Creates a read of a key.
    pub fn get(client: u64, invoked: u64, returned: u64, key: &[u8], found: Option<Vec<u8>>) -> Operation {
        let found = TxnResult::Value(found.map(|value| (value, 0)));
        Operation::single(client, invoked, returned, TxnOp::Get { key: key.to_vec() }, found)
    }

    /// Creates an operation on a single key with an unknown outcome.
    pub fn unknown(client: u64, invoked: u64, op: TxnOp) -> Operation {
        Operation { client, invoked, returned: u64::MAX, txn: alone(op), outcome: Outcome::Unknown }
    }
}

/// Creates a transaction with this step only.
pub fn alone(op: TxnOp) -> Txn {
    Txn { then: vec![op], ..Txn::default() }
}

/// The result of checking a history.
#[derive(Clone, Debug)]
pub enum Verdict {
    /// There is a valid order.
    Ordered(Figures),
    /// There is no valid order.
    Violation(Window),
    /// No order was found within the step limit. Treat this like a violation.
    Undecided(Figures),
}

/// Statistics of a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// Number of operations checked.
    pub operations: usize,
    /// Number of parts that were checked separately.
    pub parts: usize,
    /// Number of steps. Each one puts an operation next in an order, over all orders that were tried.
    pub steps: u64,
}

/// The explanation of an invalid history: the smallest window without a valid order.
#[derive(Clone, Debug)]
pub struct Window {
    /// The values before the window, for all keys in it.
    pub before: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// The operations that have no valid order, sorted by their calls. There would be none even if all other
    /// operations had different results.
    pub operations: Vec<Operation>,
    /// Operations on the same keys during the window that were answered with "not executed".
    pub not_executed: Vec<Operation>,
}

impl Verdict {
    /// Returns the statistics if there is a valid order.
    ///
    /// # Errors
    /// A description of the violation, or the message that no order was found within the step limit.
    pub fn ordered(self) -> Result<Figures, String> {
        match self {
            Verdict::Ordered(figures) => Ok(figures),
            Verdict::Violation(window) => Err(window.to_string()),
            Verdict::Undecided(figures) => {
                Err(format!("no order of {} operations found in {} steps", figures.operations, figures.steps))
            }
        }
    }
}

/// The request and the result, in one line.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&window::describe(self))
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        window::print(self, f)
    }
}

/// Checks a history with a limit of [`STEPS`] steps.
pub fn check(history: &History) -> Verdict {
    check_within(history, STEPS)
}

/// Checks a history with a limit of `steps` steps over all parts. Guesses may add 30 % to that.
pub fn check_within(history: &History, steps: u64) -> Verdict {
    let parts = part::split(history);
    let mut figures = Figures { parts: parts.len(), ..Figures::default() };
    let mut limit = steps;
    let mut extra_left = steps / 100 * EXTRA_GUESS_PERCENT;
    for part in &parts {
        figures.operations += part.ops.len();
        let (is_ordered, used) = try_guess(part, (limit - figures.steps) / 100 * GUESS_PERCENT + extra_left);
        figures.steps += used;
        // Guesses spend the extra steps first, which raises the limit by as many.
        let extra_used = used.min(extra_left);
        extra_left -= extra_used;
        limit = limit.saturating_add(extra_used);
        if is_ordered {
            continue;
        }
        let mut search = search::Search::guided(part, limit - figures.steps);
        let mut end = search.run();
        figures.steps += search.steps();
        if end == search::End::Stuck && search.is_guided() {
            // Only a search without guides finds the place of the violation.
            search = search::Search::new(part, limit - figures.steps);
            end = search.run();
            figures.steps += search.steps();
        }
        match end {
            search::End::Ordered => {}
            search::End::Undecided | search::End::Stopped => return Verdict::Undecided(figures),
            search::End::Stuck => return Verdict::Violation(window::smallest(history, part, &search)),
        }
    }
    Verdict::Ordered(figures)
}

/// Tries the order of writes that the projections of a part suggest, or else short lifetimes. Returns whether that gives a
/// valid order, and the number of steps.
fn try_guess(part: &part::Part<'_>, steps_max: u64) -> (bool, u64) {
    let mut steps_left = steps_max;
    let Some(writes) = projection::order_of_writes(part, &mut steps_left) else {
        let unknown = part.ops.iter().filter(|op| op.returned.is_none()).count();
        let is_ordered = unknown > FEW_UNKNOWN && search::Search::guess(part, &mut steps_left).is_some();
        return (is_ordered, steps_max - steps_left);
    };
    let mut search = search::Search::with_writes(part, &writes, steps_left);
    (search.run() == search::End::Ordered, steps_max - steps_left + search.steps())
}
