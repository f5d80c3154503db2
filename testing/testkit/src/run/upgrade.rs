//! Starts a hold before the faults. Afterwards, every node must still have it, and must be able to go back (P21).

use std::time::Duration;

use client::Access;
use tokio::time::{Instant, sleep};
use wire::v2::admin_client::AdminClient;
use wire::v2::{SetHoldRequest, StatusRequest, Upgrade};

const TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sends the hold to one node, and waits until all have it. Returns whether they did in time.
pub(super) async fn hold(access: &Access, endpoints: &[String], within: Duration) -> bool {
    let deadline = Instant::now() + within;
    while Instant::now() < deadline {
        if let Ok(channel) = access.channel(&endpoints[0], TIMEOUT).await {
            let _repeated =
                AdminClient::new(channel).set_hold(SetHoldRequest { held: true, decision: 1 }).await;
        }
        let states = states(access, endpoints).await;
        if states.len() == endpoints.len() && states.iter().all(|(_, state)| state.held) {
            return true;
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}

/// Describes each node that has broken the hold.
pub(super) async fn breaches(access: &Access, endpoints: &[String]) -> Vec<String> {
    let mut breaches = Vec::new();
    for (endpoint, state) in states(access, endpoints).await {
        if !(state.held && state.can_go_back) {
            breaches.push(format!("under a hold, {endpoint} has {state:?}"));
        }
    }
    breaches
}

/// The states of the nodes that answer.
async fn states<'a>(access: &Access, endpoints: &'a [String]) -> Vec<(&'a String, Upgrade)> {
    let mut states = Vec::new();
    for endpoint in endpoints {
        let Ok(channel) = access.channel(endpoint, TIMEOUT).await else { continue };
        let status = AdminClient::new(channel).status(StatusRequest::default()).await;
        states.extend(
            status.ok().and_then(|status| status.into_inner().upgrade).map(|state| (endpoint, state)),
        );
    }
    states
}
