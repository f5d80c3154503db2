//! The start of a client: it asks all endpoints at once, and chooses its cluster before the first call.
//!
//! An endpoint that answers too late for that is compared with the chosen cluster before it is used.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::call::Shared;
use crate::error::{Error, ErrorKind};
use crate::survey::Survey;

/// Maximum pause before the client connects again to the endpoints that have failed.
const RETRY: Duration = Duration::from_millis(150);
/// Maximum time for a node to learn that its cluster is part of a mirror. One without shards asks once a second.
const ROLE_WAIT: Duration = Duration::from_secs(2);

/// Returns when the client has the routing table of the right cluster.
pub(super) async fn choose_cluster(shared: &Shared, time_limit: Duration) -> Result<(), Error> {
    let began = Instant::now();
    timeout(time_limit, first_table(shared)).await.unwrap_or_else(|_| Err(no_answer(shared)))?;
    await_other_endpoints(shared, began.elapsed()).await;
    let end = Instant::now() + ROLE_WAIT.min(time_limit.saturating_sub(began.elapsed()));
    loop {
        let (checked, may_change) =
            shared.with(|engine| (engine.cluster.survey.check(), engine.cluster.survey.may_have_mirror()));
        if checked.is_ok() || !may_change || Instant::now() >= end {
            checked?;
            break;
        }
        shared.with(|engine| engine.cluster.want_endpoints());
        sleep(RETRY).await;
    }
    shared.with(|engine| engine.cluster.follow_survey());
    // No call may bind the client to an old timeline while it switches to the newest one.
    while shared.with(|engine| engine.cluster.pair.has_successor()) {
        changed(shared).await;
    }
    Ok(())
}

async fn first_table(shared: &Shared) -> Result<(), Error> {
    while !shared.with(|engine| engine.cluster.router.is_ready()) {
        if let Some(why) = shared.with(|engine| engine.cluster.locked_out()) {
            return Err(Error::not_executed(ErrorKind::NotAuthenticated, why));
        }
        shared.with(|engine| engine.cluster.want_endpoints());
        let _changed = timeout(RETRY, changed(shared)).await;
    }
    Ok(())
}

/// Waits until each endpoint has answered or failed, or its time is over.
async fn await_other_endpoints(shared: &Shared, first_took: Duration) {
    let began = Instant::now();
    while let Some(are_members) = shared.with(|engine| engine.cluster.are_awaited_endpoints_members()) {
        let end = began + Survey::grace(first_took, are_members);
        if timeout_at(end, changed(shared)).await.is_err() {
            return;
        }
    }
}

async fn changed(shared: &Shared) {
    shared.raised(|engine| &mut engine.cluster.changed).await;
}

fn no_answer(shared: &Shared) -> Error {
    shared.with(|engine| {
        let cluster = &engine.cluster;
        if let Some(why) = cluster.rejection().filter(|_| cluster.connected().is_empty()) {
            return Error::not_executed(ErrorKind::NotAuthenticated, why);
        }
        if cluster.id.is_none() && !cluster.connected().is_empty() {
            let message = "waiting for the first start of all nodes; `kvctl status` shows which are missing";
            return Error::not_executed(ErrorKind::NoLeader, message);
        }
        let silence = || format!("no node answered at {}", engine.options.endpoints.join(", "));
        let message = cluster.why_turned_away().map_or_else(silence, str::to_owned);
        Error::not_executed(ErrorKind::Unavailable, message)
    })
}
