//! The way of a unary call to the groups, for reads of one moment.

use std::time::Duration;

use daemon::refusal::{CODE_KEY, Rejected, retry_after};
use futures_util::future::join_all;
use kvstore::command::{Op, Refusal, Reply};
use kvstore::query::{Answer, Query};
use kvstore::reader::{Failure, Groups};
use kvstore::txn::{Conflict, Txn, TxnReply};
use parking_lot::Mutex;
use paxos::ids::GroupId;
use rand::RngExt;
use shardmaster::ids::{Owner, ShardId};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{Head, PAUSE_MAX, PAUSE_MIN, Unary, mismatched};
use crate::clients::forward::{CallBudget, Destination};
use crate::clients::reply_status::status_of_session;

/// Maximum number of queries that a call sends at the same time. Each may bring a whole page.
const QUERIES_MAX: usize = 8;

/// The groups, as one call reaches them.
pub(super) struct CallGroups<'a> {
    pub(super) unary: &'a Unary,
    pub(super) head: &'a Head,
    pub(super) budget: CallBudget,
    consistency: i32,
    /// The owners with which the last attempt began.
    owners: Mutex<Vec<Owner>>,
}

impl<'a> CallGroups<'a> {
    /// Fails while the node doesn't know the shards.
    pub(super) fn new(
        unary: &'a Unary,
        head: &'a Head,
        budget: CallBudget,
        consistency: i32,
    ) -> Result<Self, Status> {
        if unary.context.directory.shards() == 0 {
            return Err(unary.rejected(&Rejected::UnknownGroup));
        }
        Ok(CallGroups { unary, head, budget, consistency, owners: Mutex::default() })
    }

    /// A copy for concurrent attempts of the same call.
    pub(super) fn fork(&self) -> Self {
        CallGroups { budget: self.budget.clone(), owners: Mutex::default(), ..*self }
    }

    /// Sends one query. Its memory isn't reserved beyond that, because the call may wait for other groups.
    async fn read(&self, group: GroupId, query: Query) -> Result<Answer, Status> {
        let to = Destination::Group(group);
        let mut budget = self.budget.clone();
        Ok(self.unary.read(to, query, self.consistency, self.head.connection(), &mut budget).await?.0)
    }

    /// A shard that the group had when the attempt began, and has no longer.
    fn moved_from(&self, group: GroupId) -> Option<ShardId> {
        let owners = self.owners.lock();
        let mut own = (0..).map(ShardId).zip(&*owners).filter(|(_, owner)| owner.group.group == group);
        own.find(|(shard, _)| self.unary.context.directory.group_of(*shard) != Some(group))
            .map(|(shard, _)| shard)
    }

    /// Repeats a query that its tenant's rate has refused at `since`. If the caller repeated the whole call, its tenant would
    /// pay for the other groups again.
    async fn wait_for_rate(
        &self,
        group: GroupId,
        query: &Query,
        mut status: Status,
        mut since: Instant,
    ) -> Result<Answer, Status> {
        loop {
            let pause = retry_after(&status).map(|pause| pause.saturating_sub(since.elapsed()));
            let Some(pause) = pause.filter(|pause| !self.budget.is_over_after(*pause)) else {
                return Err(status);
            };
            sleep(pause).await;
            match Box::pin(self.read(group, query.clone())).await {
                Ok(answer) => return Ok(answer),
                Err(again) => status = again,
            }
            since = Instant::now();
        }
    }
}

impl Groups for CallGroups<'_> {
    type Error = Status;

    fn owners(&self) -> Vec<Option<GroupId>> {
        let mut owners = self.owners.lock();
        *owners = self.unary.context.directory.owners().to_vec();
        owners.iter().map(|owner| Some(owner.group.group)).collect()
    }

    async fn ask(&self, queries: Vec<(GroupId, Query)>) -> Vec<Result<Answer, Status>> {
        let mut answers: Vec<Result<Answer, Status>> = Vec::with_capacity(queries.len());
        for queries in queries.chunks(QUERIES_MAX) {
            let results =
                join_all(queries.iter().map(|(group, query)| self.read(*group, query.clone()))).await;
            let answered_at = Instant::now();
            let has_paid = answers.iter().chain(&results).any(Result::is_ok);
            for ((group, query), result) in queries.iter().zip(results) {
                answers.push(match result {
                    // The group has left, or its silence has led to another owner.
                    Err(_) if let Some(shard) = self.moved_from(*group) => {
                        Ok(Answer::WrongGroup { shard, owner: None })
                    }
                    Err(status) if has_paid => self.wait_for_rate(*group, query, status, answered_at).await,
                    result => result,
                });
            }
        }
        answers
    }

    async fn pause(&self, failure: Failure) -> Result<(), Status> {
        let refusal = match failure {
            Failure::Moved => Refusal::Awaiting,
            Failure::Contended | Failure::NeedsLocks => Refusal::Conflict(Conflict::Older),
            Failure::Unexpected => return Err(mismatched()),
        };
        if self.budget.is_over_after(PAUSE_MAX) {
            return Err(status_of_session(&refusal, true));
        }
        if failure == Failure::Moved {
            let owners = self.owners.lock().clone();
            self.unary.pause_unless_moved(&owners).await;
        } else {
            let pause = self.unary.context.env.rng().random_range(Duration::ZERO..=PAUSE_MIN * 4);
            sleep(pause).await;
        }
        Ok(())
    }

    async fn run_logged(&self, txn: &Txn) -> Result<TxnReply, Status> {
        let op = Op::Txn(Box::new(txn.clone()));
        match Box::pin(self.unary.write_admitted(self.head, op, None, self.budget.clone())).await? {
            Reply::Txn(reply) => Ok(*reply),
            _ => Err(mismatched()),
        }
    }

    fn is_unknown_query(status: &Status) -> bool {
        has_code(status, "OLD_RELEASE")
    }
}

/// Whether a status has this `synod-code`.
pub(super) fn has_code(status: &Status, code: &str) -> bool {
    status.metadata().get(CODE_KEY).is_some_and(|own| own == code)
}
