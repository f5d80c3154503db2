//! Sessions that a node lends to short-lived programs.
//!
//! Every session that wrote to a shard occupies an entry in the shard's session table for an hour. A lent
//! session is used by one program after another, so they share one entry.

use std::time::Duration;

use base::ids::{ClientId, Sequence};
use tokio::time::{Instant, timeout};
use wire::v1;
use wire::v1::kv_client::KvClient;

use crate::access::{Access, Authorized};

/// How long the client waits for a node.
const CALL_TIMEOUT: Duration = Duration::from_millis(300);

/// A session borrowed from a node.
///
/// ```no_run
/// # use client as synod;
/// # async fn example() -> synod::Result<()> {
/// use synod::{BorrowedSession, Client, ClientOptions};
/// let options = ClientOptions { endpoints: vec!["127.0.0.1:7101".to_string()], ..ClientOptions::default() };
/// let borrowed = BorrowedSession::borrow_from(&options).await;
/// let session = borrowed.as_ref().map(BorrowedSession::session);
/// let db = Client::connect(ClientOptions { session, ..options }).await?;
/// db.put("last-run", "today").await?;
/// if let Some(borrowed) = borrowed {
///     borrowed.give_back().await;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct BorrowedSession {
    node: KvClient<Authorized>,
    client: ClientId,
    next: Sequence,
}

impl BorrowedSession {
    /// Asks the endpoints one after another for a session.
    ///
    /// Returns `None` if none of them lends a session before half of [`crate::ClientOptions::timeout`] has
    /// passed, or if that timeout is longer than half of the lending period. The client then starts a session
    /// of its own.
    pub async fn borrow_from(options: &crate::ClientOptions) -> Option<BorrowedSession> {
        let began = Instant::now();
        for endpoint in &options.endpoints {
            if began.elapsed() >= options.timeout / 2 {
                return None;
            }
            if let Ok(Some((borrowed, lent_for))) =
                timeout(CALL_TIMEOUT, ask(endpoint, &options.access)).await
            {
                return (options.timeout <= lent_for / 2).then_some(borrowed);
            }
        }
        None
    }

    /// The value for [`crate::ClientOptions::session`].
    pub fn session(&self) -> (ClientId, Sequence) {
        (self.client, self.next)
    }

    /// Returns the session to the node, so that the node can lend it again at once. No request may be in
    /// flight. A session that isn't returned is lent again about a minute after it was borrowed.
    pub async fn give_back(mut self) {
        let client = self.client.0.to_be_bytes().to_vec().into();
        let request = v1::ReturnSessionRequest { client, sequence: self.next.0 };
        // A failure is harmless: the node reclaims the session after the lending period.
        let _returned = timeout(CALL_TIMEOUT, self.node.return_session(request)).await;
    }
}

async fn ask(endpoint: &str, access: &Access) -> Option<(BorrowedSession, Duration)> {
    let channel = access.channel(endpoint, CALL_TIMEOUT).await.ok()?;
    let mut node = KvClient::with_interceptor(channel, access.bearer());
    let lent = node.borrow_session(v1::BorrowSessionRequest {}).await.ok()?.into_inner();
    let client = ClientId(u128::from_be_bytes(lent.client.as_ref().try_into().ok()?));
    let borrowed = BorrowedSession { node, client, next: Sequence(lent.sequence) };
    Some((borrowed, Duration::from_millis(lent.for_ms.into())))
}
