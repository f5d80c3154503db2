//! Assigns each waiter its rank in a queue, also if it has waited in an earlier queue of the lock.
//!
//! Nodes can't compare their clocks, so a returning waiter reports how long it has waited. That time is too short by the
//! delay of the call, which differs between waiters. So each waiter also gets a ticket with its rank. The first ticket of
//! an earlier queue fixes the offset between the two queues. All other tickets get the same offset, and keep their order.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use wire::v2::Ticket;

/// Maximum number of earlier queues whose offsets are kept. A lock gets a new queue only after an election or a move.
const OFFSETS_MAX: usize = 16;

/// The position of a waiter. The lowest one is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// The start of its wait, in ns since the queue was created. It is negative if it has waited elsewhere before.
    since_ns: i64,
    /// Makes the rank unique, even if a ticket is used twice.
    number: i64,
}

/// The waiting time and the last ticket that a joining waiter reports.
#[derive(Clone, Copy, Default)]
pub(super) struct Seniority {
    pub(super) waited: Duration,
    pub(super) ticket: Option<Ticket>,
}

/// The ranks of one queue.
pub(super) struct Ranks {
    queue: u64,
    created: Instant,
    assigned: i64,
    /// The amount to add to the rank in a ticket, by the id of its queue.
    offsets_ns: BTreeMap<u64, i64>,
}

impl Ranks {
    pub(super) fn new(queue: u64, now: Instant) -> Ranks {
        Ranks { queue, created: now, assigned: 0, offsets_ns: BTreeMap::from([(queue, 0)]) }
    }

    pub(super) fn assign(&mut self, seniority: Seniority, now: Instant) -> Rank {
        self.assigned += 1;
        // Waiters that arrive in the same instant need different tickets.
        let now_ns = nanos(now - self.created).saturating_add(self.assigned);
        let estimate_ns = now_ns - nanos(seniority.waited);
        let exact_ns = seniority.ticket.and_then(|ticket| self.convert(ticket, estimate_ns));
        Rank { since_ns: exact_ns.unwrap_or(estimate_ns), number: self.assigned }
    }

    pub(super) fn ticket(&self, rank: Rank) -> Ticket {
        Ticket { queue: self.queue, rank: rank.since_ns }
    }

    /// Converts a ticket's rank to the time of this queue. Returns `None` if there are too many earlier queues.
    fn convert(&mut self, ticket: Ticket, estimate_ns: i64) -> Option<i64> {
        if self.offsets_ns.len() <= OFFSETS_MAX {
            self.offsets_ns.entry(ticket.queue).or_insert(estimate_ns.saturating_sub(ticket.rank));
        }
        let offset_ns = self.offsets_ns.get(&ticket.queue)?;
        Some(ticket.rank.saturating_add(*offset_ns))
    }
}

fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn returning(ticket: Ticket, waited: Duration) -> Seniority {
        Seniority { waited, ticket: Some(ticket) }
    }

    #[test]
    fn tickets_keep_their_order_even_if_the_reported_waits_contradict_it() {
        let now = Instant::now();
        let mut old = Ranks::new(1, now);
        let [first, second] = [(); 2].map(|()| old.assign(Seniority::default(), now));
        let later = now + 10 * SECOND;
        let mut new = Ranks::new(2, later);
        let newcomer = new.assign(Seniority::default(), later);
        let second = new.assign(returning(old.ticket(second), 10 * SECOND), later);
        let first = new.assign(returning(old.ticket(first), 8 * SECOND), later);
        assert!(first < second);
        assert!(second < newcomer);
    }

    #[test]
    fn a_waiter_returns_to_its_place_in_the_same_queue() {
        let now = Instant::now();
        let mut ranks = Ranks::new(1, now);
        let [first, second, third] = [(); 3].map(|()| ranks.assign(Seniority::default(), now));
        let second = ranks.assign(returning(ranks.ticket(second), Duration::ZERO), now + SECOND);
        assert!(first < second);
        assert!(second < third);
    }

    #[test]
    fn invented_tickets_take_bounded_memory_and_cause_no_overflow() {
        let now = Instant::now();
        let mut ranks = Ranks::new(0, now);
        for queue in 0..100 {
            for (rank, waited) in [(i64::MAX, Duration::MAX), (i64::MIN, Duration::ZERO)] {
                ranks.assign(returning(Ticket { queue, rank }, waited), now);
            }
        }
        assert_eq!(ranks.offsets_ns.len(), OFFSETS_MAX + 1);
    }
}
