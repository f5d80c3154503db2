//! The waiters of one lock, and the choice of the next turn. It does no I/O and reads no clock.
//!
//! A turn is only the advice to claim the key now, so no mistake here can create a second holder (P13). The first
//! waiter gets a turn whenever the key is absent (P23).
//!
//! Plain gRPC clients needn't queue. These *outsiders* read the key, and claim it when it is
//! absent. A busy queue would always be faster, so it leaves them a *gap* now and then. A turn lies between
//! any two gaps, so gaps can't starve the queue. An outsider may be a mere reader, so a waiter that finds the lock
//! free and is first never waits for a gap.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use wire::v2::WaitResponse;

use super::ranks::{Rank, Ranks, Seniority};

/// Maximum time for which a free lock waits for the claim of one waiter. A slower one can still claim it.
const TURN: Duration = Duration::from_millis(500);
/// Minimum length of a turn. Each missed turn halves the next one, because a paused process may have many waiters.
const TURN_MIN: Duration = Duration::from_millis(4);
/// Maximum time for which a lock stays free for outsiders. Released clients look at least twice a second.
const GAP: Duration = Duration::from_millis(600);
/// Time for which outsiders must have looked at the key before a gap. It doubles after each unused gap, because some
/// clients only read the key.
const PATIENCE_MIN: Duration = Duration::from_secs(1);
const PATIENCE_MAX: Duration = Duration::from_secs(16);
/// Time for which an empty queue remembers its outsiders. The queue of a busy lock may be empty for a moment.
const LINGER: Duration = Duration::from_secs(5);

/// The waiters of one lock.
pub(super) struct Queue {
    ranks: Ranks,
    waiters: BTreeMap<Rank, mpsc::Sender<WaitResponse>>,
    /// The waiters that haven't got their first response.
    newcomers: Vec<Rank>,
    offer: Offer,
    outsiders: Outsiders,
    patience: Duration,
    last_turn: Instant,
    last_departure: Instant,
}

/// The clients for which a free lock is waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Offer {
    /// The lock is held, or its key hasn't been read yet.
    None,
    /// The queue is empty.
    Anyone,
    Turn {
        rank: Rank,
        until: Instant,
        length: Duration,
    },
    Gap {
        until: Instant,
    },
}

/// The calls of outsiders since their last chance to take the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outsiders {
    None,
    Seen {
        since: Instant,
    },
    /// A waiter has had a turn since their first call.
    Passed {
        since: Instant,
    },
    /// They have called again after that, and after the queue's patience. The next handover is a gap.
    Starving,
}

impl Queue {
    /// The id must differ from the ids of the lock's earlier queues.
    pub(super) fn new(id: u64, now: Instant) -> Queue {
        Queue {
            ranks: Ranks::new(id, now),
            waiters: BTreeMap::new(),
            newcomers: Vec::new(),
            offer: Offer::None,
            outsiders: Outsiders::None,
            patience: PATIENCE_MIN,
            last_turn: now,
            last_departure: now,
        }
    }

    /// Adds a waiter behind all that have waited longer. Its responses end when it has missed its turn.
    pub(super) fn join(
        &mut self,
        seniority: Seniority,
        now: Instant,
    ) -> (Rank, mpsc::Receiver<WaitResponse>) {
        let rank = self.ranks.assign(seniority, now);
        // There is room for the first response and for a turn.
        let (sender, responses) = mpsc::channel(2);
        self.waiters.insert(rank, sender);
        self.newcomers.push(rank);
        (rank, responses)
    }

    pub(super) fn leave(&mut self, rank: Rank, now: Instant) {
        self.waiters.remove(&rank);
        self.last_departure = now;
    }

    /// Notes a claim. Without a turn, it comes from an outsider.
    pub(super) fn on_claim(&mut self, now: Instant) {
        if !matches!(self.offer, Offer::Turn { .. }) {
            self.on_outsider(now);
        }
    }

    pub(super) fn on_outsider(&mut self, now: Instant) {
        self.outsiders = match self.outsiders {
            _ if self.offer == Offer::Anyone => Outsiders::None,
            Outsiders::None => Outsiders::Seen { since: now },
            Outsiders::Passed { since } if now >= since + self.patience => Outsiders::Starving,
            Outsiders::Seen { .. } | Outsiders::Passed { .. } | Outsiders::Starving => self.outsiders,
        };
    }

    /// Takes the current version of the key, or `None` if it is absent. Sends the responses that follow from it.
    pub(super) fn on_version(&mut self, version: Option<u64>, now: Instant) {
        if version.is_some() {
            self.on_taken();
        } else {
            let turn_length = self.next_turn_length(now);
            self.end_unused_offer(now);
            self.offer_if_none(turn_length, now);
        }
        for rank in std::mem::take(&mut self.newcomers) {
            self.send(rank, WaitResponse { version: version.unwrap_or(0), ..WaitResponse::default() });
        }
    }

    /// The time at which [`Queue::on_version`] is due even if nothing changes.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.offer {
            Offer::Turn { until, .. } | Offer::Gap { until } => Some(until),
            Offer::None | Offer::Anyone => self.waiters.is_empty().then(|| self.last_departure + LINGER),
        }
    }

    /// The time since the last turn, or since the queue was created.
    pub(super) fn idle_time(&self, now: Instant) -> Duration {
        now - self.last_turn
    }

    pub(super) fn is_unused(&self, now: Instant) -> bool {
        self.waiters.is_empty() && (self.outsiders == Outsiders::None || now >= self.last_departure + LINGER)
    }

    /// Ends the responses of all waiters.
    pub(super) fn close(&mut self) {
        self.waiters.clear();
    }

    fn on_taken(&mut self) {
        if matches!(self.offer, Offer::Gap { .. }) {
            self.end_gap(PATIENCE_MIN);
        }
        self.offer = Offer::None;
    }

    fn next_turn_length(&self, now: Instant) -> Duration {
        match self.offer {
            Offer::Turn { until, length, .. } if now >= until => (length / 2).max(TURN_MIN),
            Offer::None | Offer::Anyone | Offer::Turn { .. } | Offer::Gap { .. } => TURN,
        }
    }

    fn end_unused_offer(&mut self, now: Instant) {
        match self.offer {
            Offer::Turn { rank, until, .. } if now >= until || !self.waiters.contains_key(&rank) => {
                self.leave(rank, now);
                self.offer = Offer::None;
            }
            Offer::Gap { until } if now >= until => self.end_gap((2 * self.patience).min(PATIENCE_MAX)),
            Offer::Gap { .. } if !self.has_first_waited() => self.offer = Offer::None,
            Offer::None | Offer::Anyone | Offer::Turn { .. } | Offer::Gap { .. } => {}
        }
    }

    /// Whether there is a first waiter, and it has been asked to wait.
    fn has_first_waited(&self) -> bool {
        self.waiters.keys().next().is_some_and(|first| !self.newcomers.contains(first))
    }

    fn end_gap(&mut self, patience: Duration) {
        self.patience = patience;
        self.outsiders = Outsiders::None;
        self.offer = Offer::None;
    }

    fn offer_if_none(&mut self, turn_length: Duration, now: Instant) {
        if !matches!(self.offer, Offer::None | Offer::Anyone) {
            return;
        }
        let Some(&rank) = self.waiters.keys().next() else {
            self.offer = Offer::Anyone;
            return;
        };
        match self.outsiders {
            Outsiders::Starving if self.has_first_waited() => {
                self.offer = Offer::Gap { until: now + GAP };
                return;
            }
            Outsiders::Seen { since } => self.outsiders = Outsiders::Passed { since },
            Outsiders::None | Outsiders::Passed { .. } | Outsiders::Starving => {}
        }
        self.offer = Offer::Turn { rank, until: now + turn_length, length: turn_length };
        self.last_turn = now;
        self.newcomers.retain(|newcomer| *newcomer != rank);
        self.send(rank, WaitResponse { turn: true, ..WaitResponse::default() });
    }

    /// Adds the waiter's ticket to a response, and sends it.
    fn send(&self, rank: Rank, response: WaitResponse) {
        let response = WaitResponse { ticket: Some(self.ranks.ticket(rank)), ..response };
        if let Some(waiter) = self.waiters.get(&rank) {
            // A waiter that doesn't read misses its turn.
            let _unread = waiter.try_send(response);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELD: Option<u64> = Some(7);
    const SECOND: Duration = Duration::from_secs(1);

    fn has_turn(responses: &mut mpsc::Receiver<WaitResponse>) -> bool {
        std::iter::from_fn(|| responses.try_recv().ok()).any(|response| response.turn)
    }

    #[test]
    fn the_first_response_for_a_free_lock_is_the_turn() {
        let now = Instant::now();
        let mut queue = Queue::new(1, now);
        let (_, mut first) = queue.join(Seniority::default(), now);
        let (_, mut second) = queue.join(Seniority::default(), now);
        queue.on_version(None, now);
        assert!(first.try_recv().unwrap().turn);
        assert!(!second.try_recv().unwrap().turn);
    }

    #[test]
    fn the_longest_wait_gets_the_turn() {
        let now = Instant::now();
        let mut queue = Queue::new(1, now);
        let (_, mut newcomer) = queue.join(Seniority::default(), now);
        let seniority = Seniority { waited: Duration::from_millis(u64::MAX), ticket: None };
        let (_, mut returning) = queue.join(seniority, now + SECOND);
        queue.on_version(HELD, now + SECOND);
        assert_eq!(returning.try_recv().map(|response| (response.turn, response.version)), Ok((false, 7)));
        queue.on_version(None, now + SECOND);
        assert!(has_turn(&mut returning));
        assert!(!has_turn(&mut newcomer));
    }

    #[test]
    fn a_turn_passes_on_when_its_waiter_leaves_or_stays_silent() {
        let now = Instant::now();
        let mut queue = Queue::new(1, now);
        let [(leaving, _), (_, silent), (_, mut last)] =
            [(); 3].map(|()| queue.join(Seniority::default(), now));
        queue.on_version(None, now);
        queue.leave(leaving, now);
        queue.on_version(None, now);
        assert_eq!(queue.deadline(), Some(now + TURN));
        assert!(!has_turn(&mut last));
        queue.on_version(None, now + TURN);
        assert!(silent.is_closed());
        assert!(has_turn(&mut last));
    }

    #[test]
    fn missed_turns_get_shorter_until_the_lock_is_taken() {
        let mut now = Instant::now();
        let mut queue = Queue::new(1, now);
        let _silent = [(); 10].map(|()| queue.join(Seniority::default(), now));
        let mut lengths = Vec::new();
        for _ in 0..9 {
            queue.on_version(None, now);
            let until = queue.deadline().unwrap();
            lengths.push((until - now).as_millis());
            now = until;
        }
        assert_eq!(lengths, [500, 250, 125, 62, 31, 15, 7, 4, 4]);
        queue.on_version(HELD, now);
        queue.on_version(None, now);
        assert_eq!(queue.deadline(), Some(now + TURN));
    }

    #[test]
    fn unused_gaps_become_rare() {
        let mut now = Instant::now();
        let mut queue = Queue::new(1, now);
        let (_, mut waiter) = queue.join(Seniority::default(), now);
        let mut gaps = Vec::new();
        for second in 0..60 {
            queue.on_version(HELD, now);
            queue.on_outsider(now);
            queue.on_version(None, now);
            if !has_turn(&mut waiter) {
                gaps.push(second);
                queue.on_version(None, now + GAP);
                assert!(has_turn(&mut waiter));
            }
            now += SECOND;
        }
        assert_eq!(gaps, [1, 4, 9, 18, 35, 52]);
    }

    #[test]
    fn outsiders_that_use_each_gap_leave_every_second_handover_to_the_queue() {
        let mut now = Instant::now();
        let mut queue = Queue::new(1, now);
        let (_, mut waiter) = queue.join(Seniority::default(), now);
        for handover in 0..6 {
            queue.on_version(HELD, now);
            for _ in 0..60 {
                now += SECOND;
                queue.on_outsider(now);
            }
            queue.on_version(None, now);
            assert_eq!(has_turn(&mut waiter), handover % 2 == 0);
        }
    }

    #[test]
    fn a_reader_that_finds_the_lock_free_causes_no_gap() {
        let mut now = Instant::now();
        let mut queue = Queue::new(1, now);
        for _ in 0..5 {
            let (rank, mut waiter) = queue.join(Seniority::default(), now);
            queue.on_version(None, now);
            assert!(has_turn(&mut waiter));
            queue.on_version(HELD, now);
            queue.leave(rank, now);
            queue.on_outsider(now);
            queue.on_version(None, now);
            now += SECOND;
            queue.on_outsider(now);
        }
    }

    #[test]
    fn a_gap_ends_when_its_waiters_have_left() {
        let now = Instant::now();
        let mut queue = Queue::new(1, now);
        let (rank, mut waiter) = queue.join(Seniority::default(), now);
        queue.on_version(HELD, now);
        queue.outsiders = Outsiders::Starving;
        queue.on_version(None, now);
        assert!(!has_turn(&mut waiter));
        queue.leave(rank, now);
        let (_, mut newcomer) = queue.join(Seniority::default(), now);
        queue.on_version(None, now);
        assert!(has_turn(&mut newcomer));
    }

    #[test]
    fn an_empty_queue_remembers_outsiders_for_a_while() {
        let now = Instant::now();
        let mut queue = Queue::new(1, now);
        assert!(queue.is_unused(now));
        queue.on_claim(now);
        assert!(!queue.is_unused(now));
        assert!(queue.is_unused(queue.deadline().unwrap()));
    }
}
