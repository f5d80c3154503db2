//! Tracks the attempts of one request, to tell whether it may have taken effect.
//!
//! Only a refusal proves that an attempt wasn't executed. An attempt without an answer may be in a log and be chosen
//! later, so the outcome of the request stays *unknown* until the session table answers it.
//!
//! # Example
//!
//! | event | outcome if the client gives up now |
//! |---|---|
//! | The client sends attempt 1 to n1. | unknown |
//! | n1 refuses attempt 1. | not executed |
//! | The client sends attempt 2 to n2. | unknown |
//! | The connection to n2 breaks. | unknown |
//! | The client sends attempt 3 to n3, which refuses it. | still unknown: n2 may have proposed attempt 2 |

use super::cluster::LinkId;
use crate::error::Outcome;

/// An unanswered attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Open {
    number: u32,
    pub(crate) link: LinkId,
}

/// All attempts of one request.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    /// Number of attempts so far.
    sent: u32,
    /// The newest attempt, until it is answered.
    current: Option<Open>,
    /// The other unanswered attempts. Nearly always empty, and an empty `Vec` doesn't allocate.
    older: Vec<Open>,
    /// Whether an attempt may have been executed, and no answer to it will tell.
    lost: bool,
}

impl Attempts {
    /// Records a new attempt and returns its number.
    pub(crate) fn send(&mut self, link: LinkId) -> u32 {
        self.sent += 1;
        self.older.extend(self.current.take());
        self.current = Some(Open { number: self.sent, link });
        self.sent
    }

    /// Records the answer to the attempt whose number equals `number` under `mask`. Returns the attempt, and
    /// whether it was the newest.
    pub(crate) fn close(&mut self, number: u32, mask: u32) -> Option<(Open, bool)> {
        if let Some(open) = self.current.take_if(|open| open.number & mask == number) {
            return Some((open, true));
        }
        let index = self.older.iter().position(|open| open.number & mask == number)?;
        Some((self.older.swap_remove(index), false))
    }

    /// Records that a node can't tell whether it executed an attempt.
    pub(crate) fn mark_unknown(&mut self) {
        self.lost = true;
    }

    /// Records a broken connection: its attempts stay without an answer.
    pub(crate) fn on_broken(&mut self, link: LinkId) {
        let newest = self.current.take_if(|open| open.link == link);
        let before = self.older.len();
        self.older.retain(|open| open.link != link);
        self.lost |= newest.is_some() || self.older.len() < before;
    }

    /// Whether the newest attempt is unanswered, and was sent on this link.
    pub(crate) fn is_open_at(&self, link: LinkId) -> bool {
        self.current.is_some_and(|open| open.link == link)
    }

    /// Whether any attempt is unanswered.
    pub(crate) fn has_open(&self) -> bool {
        self.current.is_some() || !self.older.is_empty()
    }

    /// The unanswered attempts.
    pub(crate) fn open(&self) -> impl Iterator<Item = Open> + '_ {
        self.current.into_iter().chain(self.older.iter().copied())
    }

    /// The outcome if the request isn't retried again.
    pub(crate) fn outcome(&self) -> Outcome {
        if self.lost || self.has_open() { Outcome::Unknown } else { Outcome::NotExecuted }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: LinkId = LinkId(0);
    const B: LinkId = LinkId(1);
    const MASK: u32 = 0xfff;

    #[test]
    fn never_sent_and_refused_are_not_executed() {
        let mut attempts = Attempts::default();
        assert_eq!(attempts.outcome(), Outcome::NotExecuted);
        let number = attempts.send(A);
        assert_eq!(attempts.outcome(), Outcome::Unknown);
        assert!(matches!(attempts.close(number, MASK), Some((_, true))));
        assert_eq!(attempts.outcome(), Outcome::NotExecuted);
    }

    #[test]
    fn a_later_refusal_says_nothing_about_a_silent_try() {
        let mut attempts = Attempts::default();
        attempts.send(A);
        let second = attempts.send(B);
        assert!(attempts.close(second, MASK).is_some());
        assert_eq!(attempts.outcome(), Outcome::Unknown, "the first may still be chosen");
        assert!(matches!(attempts.close(1, MASK), Some((_, false))));
        assert_eq!(attempts.outcome(), Outcome::NotExecuted, "both were refused");
    }

    #[test]
    fn a_broken_connection_leaves_the_outcome_unknown() {
        let mut attempts = Attempts::default();
        attempts.send(A);
        attempts.on_broken(B);
        assert_eq!(attempts.open().count(), 1);
        attempts.on_broken(A);
        assert_eq!(attempts.open().count(), 0);
        let second = attempts.send(B);
        attempts.close(second, MASK);
        assert_eq!(attempts.outcome(), Outcome::Unknown);
    }

    #[test]
    fn an_answer_counts_once() {
        let mut attempts = Attempts::default();
        let number = attempts.send(A);
        assert!(attempts.close(number, MASK).is_some());
        assert!(attempts.close(number, MASK).is_none());
    }
}
