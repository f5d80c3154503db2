//! The way of one read to the groups. [`types::reader`] decides what to ask them.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use base::ids::GroupId;
use tokio::time::{Instant, sleep};
use types::command::{Op, ShardId};
use types::query::{Answer, Query};
use types::reader::{Failure, Groups};
use types::txn::{Txn, TxnReply};

use super::Client;
use crate::engine::Response;
use crate::error::{Error, ErrorKind};
use crate::options::Consistency;
use crate::{backoff, call};

/// Maximum number of consecutive redirects that are followed without a pause.
const REDIRECTS: u32 = 4;

/// The groups, as one read reaches them.
pub(crate) struct CallGroups<'a> {
    client: &'a Client,
    consistency: Consistency,
    deadline: Instant,
    /// Whether the last answers have named the new owner of a shard.
    is_redirected: AtomicBool,
    /// Number of attempts that have failed.
    failures: AtomicU32,
}

impl<'a> CallGroups<'a> {
    pub(crate) fn new(client: &'a Client, consistency: Consistency) -> CallGroups<'a> {
        let deadline = Instant::now() + client.timeout();
        CallGroups {
            client,
            consistency,
            deadline,
            is_redirected: AtomicBool::new(false),
            failures: AtomicU32::new(0),
        }
    }
}

impl Groups for CallGroups<'_> {
    type Error = Error;

    fn owners(&self) -> Vec<Option<GroupId>> {
        self.client.shared().with(|engine| {
            let router = &engine.cluster.router;
            (0..router.shards())
                .map(|shard| router.owner(ShardId(shard)).map(|group| router.group(group).id))
                .collect()
        })
    }

    async fn ask(&self, queries: Vec<(GroupId, Query)>) -> Vec<Result<Answer, Error>> {
        let shared = self.client.shared();
        let era = shared.with(|engine| engine.cluster.pair.era());
        let ask = |(group, query): (GroupId, Query)| async move {
            call::ask_until(shared, group, &query, self.consistency, self.deadline).await
        };
        let responses = call::all(queries.into_iter().map(ask)).await;
        // After a switchover, an answer may come from the other cluster, and name one of its groups.
        let is_same_era = shared.with(|engine| engine.cluster.pair.era() == era);
        let elsewhere = || Answer::WrongGroup { shard: ShardId(0), owner: None };
        let answer_of = |response| match response {
            _ if !is_same_era => Ok(elsewhere()),
            Response::Found(Answer::WrongGroup { shard, owner: Some(owner) }) => {
                let is_new = shared.with(|engine| engine.apply_redirect(shard, &owner, Instant::now()));
                self.is_redirected.fetch_or(is_new, Ordering::Relaxed);
                Ok(elsewhere())
            }
            Response::Elsewhere => Ok(elsewhere()),
            Response::Found(answer) if answer != Answer::Invalid => Ok(answer),
            other => Err(call::misfit(&other)),
        };
        responses.into_iter().map(|response| response.and_then(answer_of)).collect()
    }

    async fn pause(&self, failure: Failure) -> Result<(), Error> {
        let (backoff, error) = match failure {
            Failure::Moved => {
                self.client.shared().with(|engine| engine.cluster.want_refresh());
                (
                    backoff::MOVING,
                    Error::not_executed(
                        ErrorKind::Unavailable,
                        "no node that serves the shards could be found",
                    ),
                )
            }
            Failure::Contended | Failure::NeedsLocks => (
                backoff::CONFLICT,
                Error::not_executed(ErrorKind::Conflict, "the keys kept changing until the deadline"),
            ),
            Failure::Unexpected => return Err(call::unexpected()),
        };
        let mut failures = self.failures.fetch_add(1, Ordering::Relaxed);
        if self.is_redirected.swap(false, Ordering::Relaxed) && failures < REDIRECTS {
            return Ok(());
        }
        let pause = self.client.shared().with(|engine| engine.pause_after(backoff, &mut failures));
        if Instant::now() + pause >= self.deadline {
            return Err(error);
        }
        sleep(pause).await;
        Ok(())
    }

    async fn run_logged(&self, txn: &Txn) -> Result<TxnReply, Error> {
        let op = Op::Txn(Box::new(txn.clone()));
        Box::pin(self.client.run_op(&op, Some(self.deadline))).await
    }

    /// This client has checked its queries, so a node that calls one invalid can't decode it.
    fn is_unknown_query(error: &Error) -> bool {
        error.kind == ErrorKind::Invalid || error.is_old_release()
    }
}
