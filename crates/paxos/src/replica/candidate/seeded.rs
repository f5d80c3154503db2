//! The code of the seeded bugs of the candidate that need more than a line. You can skip this file.

use super::{Candidate, Elected, PromisePart};
use crate::ids::NodeId;
use crate::message::{Command, Known};
pub(super) use crate::seeded::bug;

/// Whether another node repeats its promise, and the candidate has its own.
pub(super) fn is_repeated<C: Command>(candidate: &Candidate<C>, from: NodeId) -> bool {
    let me = candidate.ballot.node;
    from != me && candidate.has_promise_of(me) && candidate.has_promise_of(from)
}

/// Ends phase 1 with the promises that have arrived, even if they are no quorum.
pub(super) fn win<C: Command>(
    candidate: &mut Candidate<C>,
    from: NodeId,
    part: PromisePart<C>,
) -> Option<Elected<C>> {
    candidate.add_chunk(from, part);
    Some(candidate.adopt(&candidate.promisers()))
}

/// Whether both reports are votes of the same round. Their ballots may still differ by their nodes.
pub(super) fn have_same_round<C>(a: &Known<C>, b: &Known<C>) -> bool {
    matches!((a, b), (Known::Accepted(a, _), Known::Accepted(b, _)) if a.round == b.round)
}
