//! Holds the votes and acknowledgements of an attempt until all its participants have answered, so that they share one
//! request in the coordinator's log.
//!
//! Each such request makes all replicas of the coordinator rewrite the attempt's record, which contains the whole bundle.
//! With a request for each participant, a transaction would cost more with each group. The wait rarely delays a commit,
//! because only the last vote decides (ADR 74).
//!
//! A held response isn't durable. If it is lost, its duty remains, and the leader sends the message again.

use std::collections::BTreeMap;
use std::time::Duration;

use kvstore::query::LARGE_BYTES;
use kvstore::txn::{Attempt, TxnCommand};
use paxos::ids::GroupId;
use tokio::time::Instant;

/// Maximum time for which a response is held. After it, the record shows which participant is late, and the votes of the
/// others count when the attempt expires.
pub(super) const HOLD_MAX: Duration = Duration::from_millis(100);
/// Maximum size of the values in the held votes of a round, in bytes. They are joined with the votes of the last call, which
/// have at most [`LARGE_BYTES`]. A larger request would be logged in pieces, and others could overtake it.
const HELD_BYTES_MAX: u64 = LARGE_BYTES as u64 / 4;

/// The responses that the leaders on this node hold.
#[derive(Default)]
pub(super) struct Responses {
    /// The rounds with messages in flight.
    rounds: BTreeMap<RoundId, Round>,
}

/// A command for the log of a group that this node leads.
type Command = (GroupId, TxnCommand);

/// Names the messages that a coordinator sends in one phase of an attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RoundId {
    by: GroupId,
    attempt: Attempt,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Prepare,
    Decide,
}

#[derive(Default)]
struct Round {
    /// Number of messages whose calls haven't ended.
    in_flight: usize,
    held: Vec<Command>,
    held_bytes: u64,
    /// Arrival time of the first held response.
    held_since: Option<Instant>,
}

impl Responses {
    /// Records messages that are sent now. Each must be passed to [`Responses::on_answers`] once, answered or not.
    pub(super) fn on_sent(&mut self, messages: impl IntoIterator<Item = RoundId>) {
        for id in messages {
            self.rounds.entry(id).or_default().in_flight += 1;
        }
    }

    /// Takes the messages whose calls have ended, and the commands that their answers cause. Returns the commands to log
    /// now. The responses of a round are adjacent, so that they can be joined.
    pub(super) fn on_answers(
        &mut self,
        ended: &[RoundId],
        commands: Vec<Command>,
        now: Instant,
    ) -> Vec<Command> {
        let mut passed = Vec::new();
        for (by, command) in commands {
            match RoundId::of_response(by, &command).and_then(|id| self.rounds.get_mut(&id)) {
                Some(round) if round.has_room_for(&command) => round.hold((by, command), now),
                Some(_) | None => passed.push((by, command)),
            }
        }
        let mut ready = Vec::new();
        for id in ended {
            let round = self.rounds.get_mut(id).expect("each message was sent, and its call ends once");
            round.in_flight -= 1;
            if round.in_flight == 0 {
                ready.extend(round.release());
                self.rounds.remove(id);
            }
        }
        ready.extend(passed);
        ready
    }

    /// Returns the responses that were held for too long, and the votes of the attempts in `expired`. The caller must log
    /// them before these commands, which would count a held vote as missing.
    pub(super) fn release(&mut self, expired: &[Command], now: Instant) -> Vec<Command> {
        let mut released = Vec::new();
        for (by, command) in expired {
            let id = RoundId { by: *by, attempt: command.attempt(), phase: Phase::Prepare };
            if let Some(round) = self.rounds.get_mut(&id) {
                released.extend(round.release());
            }
        }
        for round in self.rounds.values_mut() {
            if round.held_since.is_some_and(|since| since + HOLD_MAX <= now) {
                released.extend(round.release());
            }
        }
        released
    }
}

impl Round {
    fn has_room_for(&self, response: &TxnCommand) -> bool {
        self.held_bytes + response.bytes() <= HELD_BYTES_MAX
    }

    fn hold(&mut self, response: Command, now: Instant) {
        self.held_bytes += response.1.bytes();
        self.held_since.get_or_insert(now);
        self.held.push(response);
    }

    fn release(&mut self) -> Vec<Command> {
        self.held_since = None;
        self.held_bytes = 0;
        std::mem::take(&mut self.held)
    }
}

impl RoundId {
    /// The round of a coordinator's message. `None` for the message of a participant.
    pub(super) fn of_message(by: GroupId, message: &TxnCommand) -> Option<RoundId> {
        let phase = match message {
            TxnCommand::Prepare { .. } => Phase::Prepare,
            TxnCommand::Decide { .. } => Phase::Decide,
            TxnCommand::Vote { .. } | TxnCommand::Refuse { .. } => return None,
            TxnCommand::Expire { .. } | TxnCommand::Acked { .. } => return None,
        };
        Some(RoundId { by, attempt: message.attempt(), phase })
    }

    /// The round of a response that may be held. A refusal isn't held, because it may decide the attempt at once.
    fn of_response(by: GroupId, response: &TxnCommand) -> Option<RoundId> {
        let phase = match response {
            TxnCommand::Vote { .. } => Phase::Prepare,
            TxnCommand::Acked { .. } => Phase::Decide,
            TxnCommand::Prepare { .. } | TxnCommand::Decide { .. } => return None,
            TxnCommand::Refuse { .. } | TxnCommand::Expire { .. } => return None,
        };
        Some(RoundId { by, attempt: response.attempt(), phase })
    }
}

#[cfg(test)]
mod tests {
    use kvstore::command::ShardId;
    use kvstore::txn::{Age, Conflict, PreparedVote};
    use paxos::ids::{ClientId, LogTime, Sequence};

    use super::*;

    const BY: GroupId = GroupId(1);
    const ATTEMPT: Attempt = Attempt {
        home: ShardId(3),
        number: 1,
        age: Age { sent_at: LogTime(1), client: ClientId(7), sequence: Sequence(1) },
    };
    const PREPARE: RoundId = RoundId { by: BY, attempt: ATTEMPT, phase: Phase::Prepare };
    const DECIDE: RoundId = RoundId { phase: Phase::Decide, ..PREPARE };

    fn vote(shard: u16) -> Command {
        let grant = PreparedVote { lock: 1, found: Vec::new() };
        (BY, TxnCommand::Vote { attempt: ATTEMPT, shard: ShardId(shard), grant })
    }

    /// Shard 10 has voted, and two others haven't answered.
    fn holding_a_vote(now: Instant) -> Responses {
        let mut responses = Responses::default();
        responses.on_sent([PREPARE; 3]);
        assert_eq!(responses.on_answers(&[PREPARE], vec![vote(10)], now), []);
        responses
    }

    #[test]
    fn the_end_of_the_last_call_releases_the_votes_even_without_an_answer() {
        let now = Instant::now();
        let mut responses = holding_a_vote(now);
        assert_eq!(responses.on_answers(&[PREPARE], vec![vote(20)], now), []);
        assert_eq!(responses.on_answers(&[PREPARE], Vec::new(), now), [vote(10), vote(20)]);
        assert!(responses.rounds.is_empty());
    }

    #[test]
    fn a_vote_waits_for_a_silent_participant_only_for_a_while() {
        let now = Instant::now();
        let mut responses = holding_a_vote(now);
        assert_eq!(responses.release(&[], now + HOLD_MAX / 2), []);
        assert_eq!(responses.release(&[], now + HOLD_MAX), [vote(10)]);
        assert_eq!(responses.on_answers(&[PREPARE; 2], Vec::new(), now), []);
    }

    #[test]
    fn votes_with_large_values_arent_held() {
        let large_vote = |shard| {
            let found = vec![Some((vec![0; HELD_BYTES_MAX as usize * 2 / 3], 1))];
            let grant = PreparedVote { lock: 1, found };
            (BY, TxnCommand::Vote { attempt: ATTEMPT, shard: ShardId(shard), grant })
        };
        let now = Instant::now();
        let mut responses = holding_a_vote(now);
        let votes = vec![large_vote(20), large_vote(21)];
        assert_eq!(responses.on_answers(&[PREPARE], votes, now), [large_vote(21)]);
        assert_eq!(responses.on_answers(&[PREPARE], Vec::new(), now), [vote(10), large_vote(20)]);
    }

    #[test]
    fn votes_are_released_before_their_attempt_expires() {
        let now = Instant::now();
        let expire = [(BY, TxnCommand::Expire { attempt: ATTEMPT })];
        assert_eq!(holding_a_vote(now).release(&expire, now), [vote(10)]);
    }

    #[test]
    fn a_refusal_and_the_other_phase_wait_for_no_vote() {
        let now = Instant::now();
        let mut responses = holding_a_vote(now);
        responses.on_sent([DECIDE]);
        let commands = vec![
            (BY, TxnCommand::Acked { attempt: ATTEMPT, shard: ShardId(10) }),
            (BY, TxnCommand::Refuse { attempt: ATTEMPT, shard: ShardId(20), conflict: Conflict::Older }),
        ];
        assert_eq!(responses.on_answers(&[DECIDE, PREPARE], commands.clone(), now), commands);
    }
}
