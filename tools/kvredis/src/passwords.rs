//! Asks the nodes whether they check a password. A node without access control ignores every token, so a successful call
//! proves nothing about its caller.

use std::time::Duration;

use client::Access;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use wire::v1;

/// The reason why a gateway that admits no strangers refuses all clients.
pub(crate) const NO_USERS: &str = "the cluster has no users, so nothing checks passwords; add users, or start the \
    gateway with --allow-anonymous to serve everybody who reaches it";

/// The nodes' verdict on a token. The answer of one node counts more than the earlier variants from other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Check {
    Unanswered,
    Ignored,
    Refused,
    Accepted,
}

/// Asks all endpoints, and returns as soon as one has accepted the credentials.
pub(crate) async fn check(endpoints: &[String], access: &Access, within: Duration) -> Check {
    let mut answers = FuturesUnordered::from_iter(endpoints.iter().map(|it| ask(it, access, within)));
    let mut strongest = Check::Unanswered;
    while strongest != Check::Accepted
        && let Some(answer) = answers.next().await
    {
        strongest = strongest.max(answer);
    }
    strongest
}

async fn ask(endpoint: &str, access: &Access, within: Duration) -> Check {
    let Ok(mut node) = client::admin(endpoint, within, access).await else { return Check::Unanswered };
    match node.who_am_i(v1::WhoAmIRequest {}).await {
        // A node with access control refuses a token that it doesn't know, even if it has the user `anonymous`.
        Ok(user) if user.get_ref().access_control => Check::Accepted,
        Ok(_) => Check::Ignored,
        Err(status) if access.refusal(endpoint, &status).is_some() => Check::Refused,
        Err(_) => Check::Unanswered,
    }
}
