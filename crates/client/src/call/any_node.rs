//! Unary calls that any node accepts, and that are safe to repeat. The client stays with one node until a call fails there.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Response, Status};

use super::Shared;
use crate::access::{Access, Authorized};
use crate::backoff;
use crate::error::{Cause, Error, ErrorKind};
use crate::metadata::{self, Reason};

/// Timeout of the first attempt, short enough to leave time for other nodes. It doubles when it has passed.
const TRY_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of aborted attempts that a call repeats at the same node. A snapshot has its longest hold by then.
const REPEATS_MAX: u32 = 3;

/// The node that answered last, with its address.
#[derive(Default)]
pub(crate) struct AnyNode(Mutex<Option<(String, Authorized)>>);

impl AnyNode {
    /// Tries one node after the other, until the client's timeout. `bytes` is the size of the request.
    pub(crate) async fn call<T, F>(
        &self,
        shared: &Shared,
        bytes: usize,
        call: impl Fn(Authorized) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let (time_limit, access) =
            shared.with(|engine| (engine.options.timeout, engine.options.access.clone()));
        let end = Instant::now() + time_limit;
        let mut within = TRY_TIMEOUT + wire::transfer_time(bytes);
        // The reason that a node gives says more than that another one can't be reached.
        let mut reason = None;
        let mut repeats = 0;
        let mut order = Order::default();
        loop {
            let known = self.0.lock().clone();
            order.first = order.first.or_else(|| known.as_ref().map(|(address, _)| address.clone()));
            let addresses = order.rank(shared, end).await;
            let address = addresses.first().cloned().unwrap_or_default();
            let known = known.filter(|(known, _)| *known == address);
            let mut was_aborted = false;
            let attempt = async {
                let node = match known {
                    Some((_, node)) => node,
                    None if address.is_empty() => {
                        return Err(Error::not_executed(
                            ErrorKind::Unavailable,
                            "no node of the cluster answers",
                        ));
                    }
                    None => access.authorize(access.channel(&address, time_limit).await?),
                };
                let answer = call(node.clone()).await.map_err(|status| {
                    was_aborted = status.code() == Code::Aborted;
                    let error = error_of(&address, &access, &status);
                    if metadata::reason(&status).is_some() {
                        reason = Some(error.clone());
                    }
                    error
                })?;
                *self.0.lock() = Some((address.clone(), node));
                Ok::<T, Error>(answer.into_inner())
            };
            let error =
                match timeout(within.min(end.saturating_duration_since(Instant::now())), attempt).await {
                    Ok(Ok(answer)) => return Ok(answer),
                    Ok(Err(error)) => error,
                    Err(_) => {
                        within *= 2;
                        Error::not_executed(ErrorKind::Timeout, format!("{address} didn't answer in time"))
                    }
                };
            *self.0.lock() = None;
            // A node that aborts an attempt has reached the groups. Other nodes may not, so it gets the next attempt too.
            repeats = if was_aborted && repeats < REPEATS_MAX { repeats + 1 } else { 0 };
            order.first = (repeats > 0).then(|| address.clone());
            // The node may be cut off from the groups, and so may its neighbours. A leader reaches at least its own.
            order.prefers_leaders |= error.kind == ErrorKind::Timeout;
            order.failed.push(address);
            // New credentials reach the nodes one by one.
            let is_locked_out = error.kind == ErrorKind::NotAuthenticated && addresses.len() == 1;
            if is_locked_out
                || error.is_snapshot_gone()
                || matches!(error.kind, ErrorKind::Invalid | ErrorKind::TooLarge | ErrorKind::NotAllowed)
            {
                return Err(error);
            }
            let pause = shared.with(|engine| engine.pause(backoff::SNAPSHOT));
            if Instant::now() + pause >= end {
                shared.with(|engine| engine.cluster.check_not_replaced())?;
                return Err(shared.with_refusal_of_primary(reason.unwrap_or(error)));
            }
            sleep(pause).await;
        }
    }
}

/// The order in which a call tries the nodes.
#[derive(Default)]
struct Order {
    /// The node that is known to reach the groups.
    first: Option<String>,
    /// The nodes at which an attempt of this round has failed, in order.
    failed: Vec<String>,
    prefers_leaders: bool,
}

impl Order {
    /// Returns the addresses that are left in this round, the best first. Nodes may have come or fallen silent since the
    /// last attempt. A new round begins when none of them responds.
    async fn rank(&mut self, shared: &Shared, deadline: Instant) -> Vec<String> {
        let mut addresses = shared.with(|engine| {
            let mut addresses = engine.cluster.gather_addresses();
            addresses.sort_by_key(|address| {
                let failed_at = self.failed.iter().position(|failed| failed == address);
                let is_preferred = self.prefers_leaders && engine.cluster.has_leader_at(address);
                (self.first.as_ref() != Some(address), failed_at, !is_preferred)
            });
            addresses
        });
        if addresses.len() < 2 {
            return addresses;
        }
        let is_left =
            |address: &&String| self.first.as_ref() == Some(address) || !self.failed.contains(address);
        let mut left: Vec<String> = addresses.iter().filter(is_left).cloned().collect();
        let may_respond =
            !left.is_empty() && shared.link_channels.put_responsive_first(&mut left, deadline).await;
        if may_respond || left.len() == addresses.len() {
            return left;
        }
        self.failed.clear();
        shared.link_channels.put_responsive_first(&mut addresses, deadline).await;
        addresses
    }
}

fn error_of(address: &str, access: &Access, status: &Status) -> Error {
    let (kind, message) = match (status.code(), metadata::reason(status)) {
        (Code::Unauthenticated | Code::PermissionDenied, _)
            if let Some(error) = access.refusal(address, status) =>
        {
            return error;
        }
        (_, Some(Reason::AnotherCluster)) => {
            return Cause::AnotherCluster.error(format!("another cluster answers at {address}"));
        }
        (_, Some(Reason::NotPrimary)) => return Error::not_primary(),
        (_, Some(Reason::StateFull)) => return Cause::StateFull.error(status.message()),
        (_, Some(Reason::SnapshotGone)) => return Cause::SnapshotGone.error(status.message()),
        (_, Some(Reason::OldRelease)) => return Cause::OldRelease.error(status.message()),
        (_, Some(Reason::Throttled)) => return Cause::Throttled.error(status.message()),
        (_, Some(Reason::NoLeader)) => (ErrorKind::NoLeader, status.message().to_string()),
        (_, Some(Reason::TooLarge)) => (ErrorKind::TooLarge, status.message().to_string()),
        (_, Some(Reason::DiskFull)) => (ErrorKind::DiskFull, status.message().to_string()),
        (_, Some(Reason::Busy)) => (ErrorKind::Busy, status.message().to_string()),
        (Code::InvalidArgument | Code::OutOfRange, _) => (ErrorKind::Invalid, status.message().to_string()),
        (Code::ResourceExhausted | Code::Aborted, _) => (ErrorKind::Busy, status.message().to_string()),
        (Code::FailedPrecondition, _) => (ErrorKind::Precondition, status.message().to_string()),
        _ => (ErrorKind::Unavailable, format!("{address}: {}", status.message())),
    };
    Error::not_executed(kind, message)
}
