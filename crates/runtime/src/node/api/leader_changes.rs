//! Counts how a replica became leader. Elections are a sign of trouble, while transfers are routine.

use paxos::replica::RoleKind;

/// Number of times that a replica became leader, by cause. A leader that only prepares again isn't counted.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaderChanges {
    /// The group had no leader.
    pub elections: u64,
    /// The previous leader handed over.
    pub transfers: u64,
    /// The reason why the replica last became a candidate.
    cause: Cause,
}

#[derive(Clone, Copy, Debug, Default)]
enum Cause {
    #[default]
    Election,
    Transfer,
    NewBallot,
}

impl LeaderChanges {
    /// Takes the roles before and after a step. `is_transfer` means that its input was a transfer from the leader.
    pub(crate) fn on_step(&mut self, before: RoleKind, after: RoleKind, is_transfer: bool) {
        match (before, after) {
            _ if before == after => {}
            (RoleKind::Leader, RoleKind::Candidate) => self.cause = Cause::NewBallot,
            (_, RoleKind::Candidate) if is_transfer => self.cause = Cause::Transfer,
            (_, RoleKind::Candidate) => self.cause = Cause::Election,
            (_, RoleKind::Leader) => match self.cause {
                Cause::Election => self.elections += 1,
                Cause::Transfer => self.transfers += 1,
                Cause::NewBallot => {}
            },
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use RoleKind::{Candidate, Follower, Leader, PreCandidate};

    use super::*;

    #[test]
    fn only_a_new_leader_counts_and_by_its_last_candidacy() {
        let counts = |roles: &[RoleKind], begins_with_transfer: bool| {
            let mut changes = LeaderChanges::default();
            for (step, pair) in roles.windows(2).enumerate() {
                changes.on_step(pair[0], pair[1], begins_with_transfer && step == 0);
            }
            (changes.elections, changes.transfers)
        };
        assert_eq!(
            counts(&[Follower, PreCandidate, Candidate, Leader, Leader, Candidate, Leader], false),
            (1, 0)
        );
        assert_eq!(counts(&[Follower, Candidate, Candidate, Leader], true), (0, 1));
        assert_eq!(counts(&[Follower, Candidate, Follower, PreCandidate, Candidate, Leader], true), (1, 0));
    }
}
