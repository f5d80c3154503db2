//! Votes and refusals of participants: when the coordinator counts them, and what follows for a bundle.

use kvstore::command::{Refusal, Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::limits::Limits;
use kvstore::txn::{Access, Conflict, Decision, TxnAnswer, TxnCommand};
use paxos::rsm::concerns::Duties;

use super::{Cluster, count, entry};
use crate::common::{between_groups, key};
use crate::transactions::{incr, prepare, stranger, txn};

/// The log time at which the transactions of `entry` are 250 ms old. Older ones leave a bundle that loses a conflict.
const AGE_LIMIT_AT_MS: u64 = 10 + 250;

/// Begins a transaction, and returns the only vote that it lacks.
fn last_vote(cluster: &mut Cluster) -> TxnCommand {
    cluster.submit(1..2, |_| count(0, 2));
    let prepare = cluster.groups[0].store.due().remove(0).command;
    cluster.deliver(vec![prepare]).remove(0)
}

/// The entries of two transactions without a common key.
fn two_transactions() -> [Vec<u8>; 2] {
    [1, 2].map(|n| entry(n as u128, txn(vec![incr(&key(0, n), 1), incr(&key(2, n), 1)])))
}

/// Begins a bundle of [`two_transactions`] at a log time, and returns the entry with the refusal of its participant.
fn refusal_at(cluster: &mut Cluster, log_time: u64) -> Vec<u8> {
    cluster.pass(0, log_time);
    cluster.log(0, &two_transactions());
    let attempt = cluster.groups[0].store.due()[0].command.attempt();
    between_groups(TxnCommand::Refuse { attempt, shard: ShardId(2), conflict: Conflict::Older })
}

#[test]
fn joined_votes_count_at_the_end_of_their_entry() {
    let mut cluster = Cluster::new(&Limits::default());
    let vote = last_vote(&mut cluster);
    let reply = cluster.log(0, &[between_groups(GroupCommand::Txns(vec![vote]))]);
    assert_eq!(reply, Some(Reply::CrossGroupEach(vec![TxnAnswer::Undecided])));
    assert_eq!(cluster.winners(), [1]);
}

#[test]
fn a_single_vote_counts_immediately_after_another_entry() {
    let mut cluster = Cluster::new(&Limits::default());
    let vote = last_vote(&mut cluster);
    let reply = cluster.log(0, &[between_groups(GroupCommand::StartBundles), between_groups(vote)]);
    let Some(Reply::CrossGroup(answer)) = reply else { panic!("{reply:?}") };
    assert!(matches!(*answer, TxnAnswer::Decided(Decision::Commit { .. })), "{answer:?}");
}

#[test]
fn one_malformed_command_makes_all_joined_commands_invalid() {
    let mut cluster = Cluster::new(&Limits::default());
    let keys = vec![(key(0, 0), Access::WRITE)];
    let wrong_shard = TxnCommand::Prepare { attempt: stranger(2, 2), shard: ShardId(1), keys };
    let joined = GroupCommand::Txns(vec![prepare(stranger(1, 1), 0, 1), wrong_shard]);
    assert_eq!(cluster.log(0, &[between_groups(joined)]), Some(Reply::Refused(Refusal::Invalid)));
    assert!(cluster.groups[0].store.is_idle());
}

#[test]
fn a_bundle_does_not_wait_for_a_vote_that_only_a_refused_transaction_needs() {
    let mut cluster = Cluster::new(&Limits::default());
    // A younger attempt delays the vote of shard 1.
    cluster.deliver(vec![prepare(stranger(99, 1), 1, 1)]);
    let wide = txn([0, 1, 3].map(|shard| incr(&key(shard, 0), 1)).into());
    cluster.log(0, &[entry(1, count(0, 2)), entry(2, wide)]);
    let prepare = cluster.groups[0].store.due().remove(0).command;
    let attempt = prepare.attempt();
    let vote = cluster.deliver(vec![prepare]);
    cluster.deliver(vote);
    assert_eq!(cluster.sizes(), [2]);
    cluster.deliver(vec![TxnCommand::Refuse { attempt, shard: ShardId(3), conflict: Conflict::Older }]);
    assert_eq!(cluster.winners(), [1]);
}

#[test]
fn after_a_conflict_only_transactions_above_the_age_limit_get_attempts_of_their_own() {
    for (log_time, sizes) in [(AGE_LIMIT_AT_MS, Vec::new()), (AGE_LIMIT_AT_MS + 1, vec![1, 1])] {
        let mut cluster = Cluster::new(&Limits::default());
        let refusal = refusal_at(&mut cluster, log_time);
        cluster.log(0, &[refusal]);
        assert_eq!(cluster.sizes(), sizes, "at {log_time}");
    }
}

#[test]
fn a_retry_does_not_cost_a_transaction_its_own_attempt() {
    let mut cluster = Cluster::new(&Limits::default());
    let refusal = refusal_at(&mut cluster, AGE_LIMIT_AT_MS + 1);
    let [first_retry, second_retry] = two_transactions();
    cluster.log(0, &[refusal, first_retry, second_retry]);
    assert_eq!(cluster.sizes(), [1, 1]);
}
