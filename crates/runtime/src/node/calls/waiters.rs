//! Matches the replies of the state machine to the callers of proposed requests.

use std::collections::{HashMap, VecDeque, hash_map};
use std::ops::RangeBounds;

use paxos::ids::Slot;
use paxos::rsm::state_machine::RequestId;

/// The callers that wait for the replies to proposed requests, in the order of the proposals.
///
/// The log may contain an id several times, for example with another timestamp. Each log entry has its own reply, and
/// the replies come in the order in which the entries are answered. The callers of one request are therefore
/// kept in a queue. If all of them got the first reply, a rejection of the first entry would be taken for the
/// result of the second, which may still be executed. A reply isn't passed to a caller whose entry comes
/// later in the log: it belongs to an entry of another leader, or of an earlier term of this one.
pub(super) struct Waiters<C> {
    of: HashMap<RequestId, RequestCallers<C>>,
}

/// The callers of one request. There is nearly always only one, which needs no allocation of its own.
struct RequestCallers<C> {
    first: (Slot, C),
    more: VecDeque<(Slot, C)>,
}

impl<C> Default for Waiters<C> {
    fn default() -> Self {
        Waiters { of: HashMap::new() }
    }
}

impl<C> Waiters<C> {
    pub(super) fn is_empty(&self) -> bool {
        self.of.is_empty()
    }

    /// Adds a caller whose request was proposed in this slot.
    pub(super) fn wait(&mut self, id: RequestId, slot: Slot, caller: C) {
        let caller = (slot, caller);
        match self.of.entry(id) {
            hash_map::Entry::Vacant(entry) => {
                entry.insert(RequestCallers { first: caller, more: VecDeque::new() });
            }
            hash_map::Entry::Occupied(mut entry) => entry.get_mut().more.push_back(caller),
        }
    }

    /// Returns the caller for the next reply to this request, which the batch in `slot` produced. `None` if
    /// no caller waits for it.
    pub(super) fn next(&mut self, id: &RequestId, slot: Slot) -> Option<C> {
        let queue = self.of.get_mut(id).filter(|queue| queue.first.0 <= slot)?;
        let (_, caller) = match queue.more.pop_front() {
            Some(second) => std::mem::replace(&mut queue.first, second),
            None => self.of.remove(id)?.first,
        };
        Some(caller)
    }

    /// Removes and returns the callers whose requests were proposed in these slots. The order is
    /// deterministic.
    pub(super) fn take(&mut self, slots: impl RangeBounds<Slot>) -> Vec<C> {
        let mut of: Vec<_> = std::mem::take(&mut self.of).into_iter().collect();
        of.sort_unstable_by_key(|(id, queue)| (queue.first.0, *id));
        let mut gone = Vec::new();
        for (id, RequestCallers { first, more }) in of {
            for (slot, caller) in std::iter::once(first).chain(more) {
                if slots.contains(&slot) { gone.push(caller) } else { self.wait(id, slot, caller) }
            }
        }
        gone
    }
}

#[cfg(test)]
mod tests {
    use paxos::ids::{ClientId, Sequence};

    use super::*;

    fn id(sequence: u64) -> RequestId {
        RequestId { client: ClientId(1), sequence: Sequence(sequence) }
    }

    const NOW: Slot = Slot(5);

    #[test]
    fn each_reply_is_for_the_caller_that_has_waited_longest() {
        let mut waiters = Waiters::default();
        for (sequence, caller) in [(1, 'a'), (2, 'x'), (1, 'b'), (1, 'c')] {
            waiters.wait(id(sequence), NOW, caller);
        }
        let replies = [1, 1, 2, 2, 1].map(|sequence| waiters.next(&id(sequence), NOW));
        assert_eq!(replies, [Some('a'), Some('b'), Some('x'), None, Some('c')]);
        assert!(waiters.is_empty());
    }

    #[test]
    fn a_waiter_ignores_replies_of_earlier_slots() {
        let mut waiters = Waiters::default();
        waiters.wait(id(1), Slot(5), 'a');
        waiters.wait(id(1), Slot(7), 'b');
        let replies = [4, 5, 6, 9].map(|slot| waiters.next(&id(1), Slot(slot)));
        assert_eq!(replies, [None, Some('a'), None, Some('b')]);
    }

    #[test]
    fn taking_a_slot_range_keeps_the_other_waiters() {
        let mut waiters = Waiters::default();
        for caller in 0..6 {
            waiters.wait(id(caller % 2), Slot(caller), caller);
        }
        assert_eq!(waiters.take(Slot(2)..Slot(5)), [2, 4, 3]);
        assert_eq!(waiters.take(..), [0, 1, 5]);
        assert!(waiters.is_empty());
    }
}
