//! The client for calls that are already JSON.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, timeout_at};
use wire::service::Kind;

use crate::app::{JsonResult, own_json, parse};
use crate::client::ClientOptions;
use crate::client::discovery::Discovery;
use crate::client::link::Link;
use crate::error::{Error, ErrorKind};
use crate::retry::{Request, Retrier};
use crate::state::roster::MemberChange;
use crate::status::Status;

pub(crate) struct UntypedClient {
    timeout: Duration,
    retrier: Arc<Retrier>,
    link: Mutex<Option<Arc<Link>>>,
    /// One caller searches for a node, and the others wait for its result.
    discovery: tokio::sync::Mutex<Discovery>,
}

impl UntypedClient {
    pub(crate) async fn connect(
        service: &'static str,
        options: ClientOptions,
    ) -> Result<UntypedClient, Error> {
        let retrier = Arc::new(Retrier::new(options.seed.map_or_else(rand::make_rng, StdRng::seed_from_u64)));
        let discovery = Discovery::new(service, &options.endpoints, options.access, retrier.clone())?.into();
        let client = UntypedClient { timeout: options.timeout, retrier, link: Mutex::default(), discovery };
        client.repeat(|_, _| async { Ok(Bytes::new()) }).await?;
        Ok(client)
    }

    pub(crate) async fn call(&self, kind: Kind, json: Bytes) -> JsonResult {
        let began = Instant::now();
        // A command keeps its timestamp once an attempt is unanswered (P9). With an old one, all retries would be refused.
        let is_idle = self.link.lock().as_ref().is_some_and(|link| link.is_idle());
        if is_idle {
            self.repeat(|_, _| async { Ok(Bytes::new()) }).await?;
        }
        let timeout = self.timeout.saturating_sub(began.elapsed());
        let attempt = |call, deadline| async move { self.link(deadline).await?.submit(call, deadline).await };
        self.retrier.call(Request { kind, json, session: None, timeout }, attempt).await
    }

    pub(crate) async fn status(&self) -> Result<Status, Error> {
        parse(&self.repeat(|link, deadline| async move { link.status(deadline).await }).await?)
    }

    pub(crate) async fn change_members(&self, add: &[u32], remove: &[u32]) -> Result<u64, Error> {
        let change =
            MemberChange { add: add.iter().copied().collect(), remove: remove.iter().copied().collect() };
        parse(&self.call(Kind::Members, own_json(&change).into()).await?)
    }

    /// Repeats a read that needs a connection, but no leader.
    async fn repeat<F: Future<Output = JsonResult>>(&self, read: fn(Arc<Link>, Instant) -> F) -> JsonResult {
        let request = Request { kind: Kind::Query, json: Bytes::new(), session: None, timeout: self.timeout };
        self.retrier
            .call(request, |_, deadline| async move { read(self.link(deadline).await?, deadline).await })
            .await
    }

    async fn link(&self, deadline: Instant) -> Result<Arc<Link>, Error> {
        let usable = || self.link.lock().clone().filter(|link| link.is_usable());
        if let Some(link) = usable() {
            return Ok(link);
        }
        let discovery = timeout_at(deadline, self.discovery.lock()).await;
        let mut discovery =
            discovery.map_err(|_| Error::new(ErrorKind::Unavailable, "no node answered in time"))?;
        if let Some(link) = usable() {
            return Ok(link);
        }
        let link = Arc::new(discovery.search(deadline).await?);
        *self.link.lock() = Some(link.clone());
        Ok(link)
    }
}
