//! Answers reads at a follower, after one question to the leader for all that wait.
//!
//! This is only a shortcut. A read that would have to wait long is refused, and its caller sends it to the leader: if an
//! answer is lost, if this replica lags, or if the read meets a lock.

use paxos::ids::{MonotonicTime, Slot};
use paxos::io::ReadId;
use paxos::limits::Limits;
use paxos::rsm::concerns::NodeMachine;

use crate::node::calls::reads::{PendingRead, ROUNDS_MAX};

/// After a question has taken too long, the follower takes no reads for this many election timeouts. So a bad link or a
/// slow replica delays few of them.
const PAUSE_FACTOR: u64 = 20;

/// The reads of one question.
struct Question<S: NodeMachine> {
    id: ReadId,
    /// The leader's answer.
    needs: Option<Slot>,
    deadline: MonotonicTime,
    reads: Vec<PendingRead<S>>,
}

/// The unanswered reads of a follower.
pub(crate) struct FollowerReads<S: NodeMachine> {
    /// Reads that wait for the next question.
    waiting: Vec<PendingRead<S>>,
    questions: Vec<Question<S>>,
    last_id: Option<u64>,
    paused_until: MonotonicTime,
}

impl<S: NodeMachine> Default for FollowerReads<S> {
    fn default() -> Self {
        FollowerReads {
            waiting: Vec::new(),
            questions: Vec::new(),
            last_id: None,
            paused_until: MonotonicTime::default(),
        }
    }
}

impl<S: NodeMachine> FollowerReads<S> {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.questions.is_empty()
    }

    pub(crate) fn is_paused(&self, now: MonotonicTime) -> bool {
        now < self.paused_until
    }

    /// Adds a read to the next question. Returns the read if `waiting_max` others are waiting already.
    pub(crate) fn push(&mut self, read: PendingRead<S>, waiting_max: usize) -> Result<(), PendingRead<S>> {
        if self.waiting.len() >= waiting_max {
            return Err(read);
        }
        self.waiting.push(read);
        Ok(())
    }

    /// Starts a question for the waiting reads, unless too many are in progress.
    pub(crate) fn begin_question(
        &mut self,
        now: MonotonicTime,
        limits: &Limits,
        random: impl FnOnce() -> u64,
    ) -> Option<ReadId> {
        if self.waiting.is_empty() || self.questions.len() >= ROUNDS_MAX {
            return None;
        }
        // An answer for an earlier process or replica may still arrive, so the ids begin at random (P7). They have the
        // highest bit, which the rounds of a leader don't reach.
        let id = self.last_id.unwrap_or_else(|| random() >> 2 | 1 << 63) + 1;
        self.last_id = Some(id);
        // Later reads can't join this question. Its answer may lack a write that was acknowledged before them (P7).
        let reads = std::mem::take(&mut self.waiting);
        let deadline = now.plus(limits.election_min_us);
        self.questions.push(Question { id: ReadId(id), needs: None, deadline, reads });
        Some(ReadId(id))
    }

    /// Takes the leader's answer. The entries that it names were sent before it, so they get little time.
    pub(crate) fn on_answer(&mut self, id: ReadId, needs: Slot, now: MonotonicTime, limits: &Limits) {
        if let Some(question) = self.questions.iter_mut().find(|it| it.id == id && it.needs.is_none()) {
            question.needs = Some(needs);
            question.deadline = now.plus(limits.heartbeat_us);
        }
    }

    /// Takes the reads that a state with the slots below `applied_end` may answer.
    pub(crate) fn take_ready(&mut self, applied_end: Slot) -> Vec<PendingRead<S>> {
        self.take_where(|question| question.needs.is_some_and(|needs| needs <= applied_end))
    }

    pub(crate) fn take_refused(&mut self, id: ReadId) -> Vec<PendingRead<S>> {
        self.take_where(|question| question.id == id)
    }

    pub(crate) fn take_all(&mut self) -> Vec<PendingRead<S>> {
        let mut reads = self.take_where(|_| true);
        reads.append(&mut self.waiting);
        reads
    }

    fn take_where(&mut self, is_taken: impl Fn(&Question<S>) -> bool) -> Vec<PendingRead<S>> {
        self.questions.extract_if(.., |question| is_taken(question)).flat_map(|it| it.reads).collect()
    }

    /// The time at which the next question is overdue.
    pub(crate) fn deadline(&self) -> Option<MonotonicTime> {
        self.questions.iter().map(|question| question.deadline).min()
    }

    /// Begins a pause if a question is overdue.
    pub(crate) fn check_deadline(&mut self, now: MonotonicTime, limits: &Limits) {
        if self.deadline().is_some_and(|deadline| deadline <= now) {
            self.paused_until = now.plus(limits.election_min_us.saturating_mul(PAUSE_FACTOR));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::checkpoint::tests::Machine;
    use crate::node::api::{CallResult, Sink};
    use crate::node::calls::caller::Caller;

    const NOW: MonotonicTime = MonotonicTime(0);

    struct Nobody;

    impl Sink<Machine> for Nobody {
        fn answer(&self, _call: u64, _result: CallResult<Machine>, _log_time: u64) {}
    }

    fn ask(reads: &mut FollowerReads<Machine>, number: u64, random: u64) -> Option<ReadId> {
        let caller = Caller { sink: Arc::new(Nobody), number };
        assert!(reads.push(PendingRead { query: Default::default(), caller }, 9).is_ok());
        reads.begin_question(NOW, &Limits::default(), || random)
    }

    fn ready(reads: &mut FollowerReads<Machine>, applied_end: u64) -> Vec<u64> {
        reads.take_ready(Slot(applied_end)).iter().map(|read| read.caller.number).collect()
    }

    #[test]
    fn p7_a_read_waits_for_its_own_question_and_for_the_slots_of_the_answer() {
        let mut reads = FollowerReads::default();
        let [first, second, third] = [1, 2, 3].map(|number| ask(&mut reads, number, 0));
        assert_eq!(third, None);
        reads.on_answer(first.unwrap(), Slot(5), NOW, &Limits::default());
        assert_eq!([ready(&mut reads, 4), ready(&mut reads, 9)], [vec![], vec![1]]);
        reads.on_answer(second.unwrap(), Slot(5), NOW, &Limits::default());
        assert_eq!(ready(&mut reads, 9), [2]);
    }

    #[test]
    fn p7_an_answer_for_an_earlier_process_confirms_nothing() {
        let earlier = ask(&mut FollowerReads::default(), 1, 1 << 20).unwrap();
        let mut reads = FollowerReads::default();
        ask(&mut reads, 1, u64::MAX).unwrap();
        reads.on_answer(earlier, Slot(1), NOW, &Limits::default());
        assert_eq!(ready(&mut reads, 9), [0; 0]);
    }
}
