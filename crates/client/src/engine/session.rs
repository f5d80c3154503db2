//! The client's side of exactly-once writes: sequence numbers, acknowledgements, and a window of writes per
//! shard.
//!
//! Sequence numbers are unique over all shards, but `ack_through` is per home shard. This is the rule
//! **acknowledge per shard**. With a single `ack_through`, a write to a shard without a majority would block all later
//! acknowledgements, and the session tables of all other shards would fill up.
//!
//! An abandoned write counts as answered. Otherwise `ack_through` could never advance past it.
//!
//! A lock has a session of its own, with one write at a time. So its renewals never wait for room in a window, and the
//! shard knows the session from the write that took the lock.
//!
//! # Example
//!
//! Each write carries `ack_through`: the lowest unanswered sequence number of its shard, minus one. The shard deletes its
//! replies up to that number, and executes no such write any more.
//!
//! | event | sequence | `ack_through` | reason |
//! |---|---|---|---|
//! | write to shard A | 1 | 0 | |
//! | write to shard B | 2 | 1 | Write 1 is unanswered, but shard B doesn't keep its reply. |
//! | write to shard A | 3 | 0 | |
//! | reply to write 3 | | | |
//! | write to shard A | 4 | 0 | Write 1 may still be retried, so its reply must stay. |
//! | reply to write 1 | | | |
//! | write to shard A | 5 | 3 | Now write 4 is the lowest unanswered one. |
//!
//! Before the reply to write 1, writes 1, 3 and 4 take three places in the window of shard A, although 3 is answered.

use std::collections::VecDeque;

use base::ids::{ClientId, LogTime, Sequence};
use types::command::ShardId;
use types::limits::SESSION_WINDOW;

/// Maximum number of writes with one home shard, from the lowest unanswered one on. A shard keeps no more replies for
/// one session. The number is small, so the conversion loses nothing.
const WINDOW: usize = SESSION_WINDOW as usize;

/// The fields that identify a write. All its attempts carry the same stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestStamp {
    pub(crate) client: ClientId,
    pub(crate) sequence: Sequence,
    pub(crate) ack_through: Sequence,
    pub(crate) sent_at: LogTime,
}

/// A session with its unanswered writes.
#[derive(Debug)]
pub(crate) struct Session {
    client: ClientId,
    /// The sequence number of the next write.
    next: u64,
    /// Whether the program chooses the sequence numbers, so that no acknowledgement may take one unasked.
    pub(crate) is_manual: bool,
    /// The highest log time that a node has sent.
    log_time: LogTime,
    /// By the id of the shard.
    shards: Vec<ShardWrites>,
    /// The id of the newest session for locks.
    lock_client: ClientId,
}

/// The writes of one home shard, from the lowest unanswered one on.
#[derive(Debug, Default)]
struct ShardWrites {
    /// In the order of their sequence numbers. The first one is unanswered.
    writes: VecDeque<Write>,
    /// Whether the shard keeps replies for this session.
    kept: bool,
    /// Sessions for locks that are free, each with its next sequence number. They are reused, because a shard has room
    /// for only so many.
    idle_lock_sessions: Vec<(ClientId, Sequence)>,
}

/// A write that takes a place in a window.
#[derive(Debug)]
struct Write {
    sequence: u64,
    is_answered: bool,
}

impl Session {
    /// Creates a session that continues at `next`. The random `seed` makes its sessions for locks differ from those of
    /// earlier clients with the same id.
    pub(crate) fn new(client: ClientId, next: Sequence, seed: u64) -> Session {
        let lock_client = ClientId(client.0 ^ (u128::from(seed) << 64));
        Session {
            client,
            next: next.0.max(1),
            is_manual: false,
            log_time: LogTime(0),
            shards: Vec::new(),
            lock_client,
        }
    }

    /// The session's id and its next sequence number.
    pub(crate) fn position(&self) -> (ClientId, Sequence) {
        (self.client, Sequence(self.next))
    }

    /// Sets the id and the next sequence number. Returns `false` if that would disturb the order of open writes.
    pub(crate) fn set_position(&mut self, client: ClientId, next: Sequence) -> bool {
        let goes_forward = client == self.client && next.0 >= self.next;
        let has_open_writes = self.shards.iter().any(|home| !home.writes.is_empty());
        if next.0 == 0 || (has_open_writes && !goes_forward) {
            return false;
        }
        self.client = client;
        self.next = next.0;
        self.is_manual = true;
        true
    }

    /// Adopts a node's log time if it is higher.
    pub(crate) fn on_log_time(&mut self, log_time: LogTime) {
        self.log_time = self.log_time.max(log_time);
    }

    /// Opens a write with this home shard. Returns `None` if the shard's window is full.
    pub(crate) fn open(&mut self, shard: ShardId) -> Option<Sequence> {
        if self.room(shard) == 0 {
            return None;
        }
        let sequence = self.next;
        self.next += 1;
        let home = self.home_mut(shard);
        debug_assert!(
            home.writes.back().is_none_or(|last| last.sequence < sequence),
            "sequence numbers grow"
        );
        home.writes.push_back(Write { sequence, is_answered: false });
        home.kept = true;
        Some(Sequence(sequence))
    }

    /// The stamp of an open write.
    pub(crate) fn ticket(&self, shard: ShardId, sequence: Sequence) -> RequestStamp {
        let oldest = self.home(shard).and_then(|home| home.writes.front());
        let lowest = oldest.map_or(sequence.0, |write| write.sequence);
        debug_assert!(lowest <= sequence.0, "a write never acknowledges itself");
        let ack_through = Sequence(lowest - 1);
        RequestStamp { client: self.client, sequence, ack_through, sent_at: self.log_time }
    }

    /// Lends a session for a lock in this shard. Returns its id and its next sequence number.
    pub(crate) fn borrow_for_lock(&mut self, shard: ShardId) -> (ClientId, Sequence) {
        self.home_mut(shard).idle_lock_sessions.pop().unwrap_or_else(|| {
            self.lock_client.0 = self.lock_client.0.wrapping_add(1);
            (self.lock_client, Sequence(1))
        })
    }

    /// Takes back the session of a lock that has ended.
    pub(crate) fn return_from_lock(&mut self, shard: ShardId, session: (ClientId, Sequence)) {
        self.home_mut(shard).idle_lock_sessions.push(session);
    }

    /// The stamp of a write in the session of a lock.
    pub(crate) fn lock_ticket(&self, (client, sequence): (ClientId, Sequence)) -> RequestStamp {
        RequestStamp { client, sequence, ack_through: Sequence(sequence.0 - 1), sent_at: self.log_time }
    }

    /// Number of writes that can be opened with this home shard now. The shard limits the number of replies
    /// that it keeps, so this counts all writes from the lowest unanswered one on, answered or not.
    pub(crate) fn room(&self, shard: ShardId) -> usize {
        WINDOW.saturating_sub(self.home(shard).map_or(0, |home| home.writes.len()))
    }

    /// Marks a write as answered or abandoned. Returns whether `ack_through` advanced.
    pub(crate) fn close(&mut self, shard: ShardId, sequence: Sequence) -> bool {
        let home = self.home_mut(shard);
        let found = home.writes.binary_search_by_key(&sequence.0, |write| write.sequence);
        debug_assert!(found.is_ok(), "a write stays in the window until it is closed");
        let Ok(index) = found else { return false };
        debug_assert!(!home.writes[index].is_answered, "a write is closed only once");
        home.writes[index].is_answered = true;
        while home.writes.front().is_some_and(|write| write.is_answered) {
            home.writes.pop_front();
        }
        index == 0
    }

    /// The shards that still keep replies although all writes there are answered.
    pub(crate) fn idle_homes(&self) -> impl Iterator<Item = ShardId> + '_ {
        let idle = |home: &ShardWrites| home.kept && home.writes.is_empty();
        (0..).zip(&self.shards).filter(move |(_, home)| idle(home)).map(|(shard, _)| ShardId(shard))
    }

    /// Records that the shard received an acknowledgement of all answered writes.
    pub(crate) fn on_acknowledged(&mut self, shard: ShardId) {
        let home = self.home_mut(shard);
        home.kept = !home.writes.is_empty();
    }

    fn home(&self, shard: ShardId) -> Option<&ShardWrites> {
        self.shards.get(usize::from(shard.0))
    }

    fn home_mut(&mut self, shard: ShardId) -> &mut ShardWrites {
        let index = usize::from(shard.0);
        if self.shards.len() <= index {
            self.shards.resize_with(index + 1, ShardWrites::default);
        }
        &mut self.shards[index]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const HOME: ShardId = ShardId(3);

    fn session() -> Session {
        Session::new(ClientId(7), Sequence(1), 1)
    }

    fn write(session: &mut Session, shard: ShardId) -> Option<RequestStamp> {
        let sequence = session.open(shard)?;
        Some(session.ticket(shard, sequence))
    }

    #[test]
    fn a_stuck_shard_does_not_hold_back_another() {
        let mut session = session();
        let stuck = write(&mut session, HOME).unwrap();
        for _ in 0..5000 {
            let ticket = write(&mut session, ShardId(0)).unwrap();
            assert_eq!(ticket.ack_through.0, ticket.sequence.0 - 1);
            session.close(ShardId(0), ticket.sequence);
        }
        assert_eq!(write(&mut session, HOME).unwrap().ack_through.0, stuck.sequence.0 - 1);
    }

    #[test]
    fn a_shard_is_not_run_ahead_of() {
        let mut session = session();
        let tickets: Vec<_> = (0..1024).map(|_| write(&mut session, HOME).unwrap()).collect();
        assert_eq!(write(&mut session, HOME), None);
        assert!(
            !session.close(HOME, tickets[1].sequence),
            "the shard keeps its reply as long as the first's is missing"
        );
        assert_eq!(session.room(HOME), 0);
        assert_eq!(write(&mut session, HOME), None);
        assert!(session.close(HOME, tickets[0].sequence));
        assert_eq!(session.room(HOME), 2);
    }

    #[test]
    fn each_lock_has_its_own_session_and_a_later_lock_continues_it() {
        let mut session = session();
        let (one, _) = session.borrow_for_lock(HOME);
        let (other, _) = session.borrow_for_lock(HOME);
        assert_ne!(one, other);
        assert_ne!(one, session.position().0);
        assert_ne!(other, session.position().0);
        session.return_from_lock(HOME, (one, Sequence(5)));
        assert_eq!(session.borrow_for_lock(HOME), (one, Sequence(5)));
    }

    #[test]
    fn the_stamp_is_the_highest_log_time_received() {
        let mut session = session();
        session.on_log_time(LogTime(9));
        session.on_log_time(LogTime(4));
        assert_eq!(write(&mut session, HOME).unwrap().sent_at, LogTime(9));
    }

    #[test]
    fn a_shard_is_idle_once_and_until_the_next_write() {
        let mut session = session();
        let ticket = write(&mut session, HOME).unwrap();
        assert_eq!(session.idle_homes().count(), 0);
        session.close(HOME, ticket.sequence);
        assert_eq!(session.idle_homes().collect::<Vec<_>>(), vec![HOME]);
        session.on_acknowledged(HOME);
        assert_eq!(session.idle_homes().count(), 0);
    }

    proptest! {
        /// Compares with the definition: `ack_through` is the lowest unanswered sequence number with this
        /// home, minus one. It never decreases, never passes an unanswered write, and at most a window of
        /// writes lies above it.
        #[test]
        fn ack_through_is_the_lowest_unanswered_minus_one(
            steps in prop::collection::vec((0_u16..3, prop::bool::weighted(0.7), any::<prop::sample::Index>()), 1..4000)
        ) {
            let mut session = session();
            let mut unanswered: [BTreeSet<u64>; 3] = Default::default();
            let mut all: [BTreeSet<u64>; 3] = Default::default();
            let mut last = [0; 3];
            let mut next = 1;
            for (shard, open, pick) in steps {
                let home = &mut unanswered[usize::from(shard)];
                let all = &mut all[usize::from(shard)];
                if open {
                    let expected = home.first().copied().unwrap_or(next) - 1;
                    match write(&mut session, ShardId(shard)) {
                        None => prop_assert_eq!(all.range(expected + 1..).count(), WINDOW),
                        Some(ticket) => {
                            prop_assert_eq!(ticket.sequence.0, next);
                            prop_assert_eq!(ticket.ack_through.0, expected);
                            prop_assert!(ticket.ack_through.0 >= last[usize::from(shard)]);
                            last[usize::from(shard)] = ticket.ack_through.0;
                            home.insert(next);
                            all.insert(next);
                            next += 1;
                        }
                    }
                } else if !home.is_empty() {
                    let chosen = *home.iter().nth(pick.index(home.len())).unwrap();
                    let moved = session.close(ShardId(shard), Sequence(chosen));
                    prop_assert_eq!(moved, home.first() == Some(&chosen));
                    home.remove(&chosen);
                }
            }
            prop_assert_eq!(session.position().1, Sequence(next));
        }
    }
}
