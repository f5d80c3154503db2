//! The typed client. `discovery` finds the leader, and `link` sends the calls of all tasks to it in batches.

mod discovery;
mod link;
pub(crate) mod untyped;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use client::Access;
use wire::service::Kind;

use crate::app::{App, parse, request_json};
use crate::client::untyped::UntypedClient;
use crate::error::{Error, Outcome};
use crate::status::Status;

/// A client of the service `A`. It finds the leader, and retries calls until their timeout. Clones share their
/// connections, and any number of tasks can use them at once.
#[derive(Clone)]
pub struct Client<A> {
    untyped: Arc<UntypedClient>,
    app: PhantomData<A>,
}

/// The options of a [`Client`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientOptions {
    /// The client ports of one or more nodes, as `host:port`. The client discovers the others.
    pub endpoints: Vec<String>,
    /// Timeout of a call, including its retries. The default is 10 s.
    pub timeout: Duration,
    /// Certificates and token.
    pub access: Access,
    /// Makes a simulation repeatable. Two clients with the same seed get each other's replies.
    #[doc(hidden)]
    pub seed: Option<u64>,
}

impl ClientOptions {
    /// Creates the default options.
    pub fn new(endpoints: impl IntoIterator<Item = impl AsRef<str>>) -> ClientOptions {
        let endpoints = endpoints.into_iter().map(|endpoint| endpoint.as_ref().to_owned()).collect();
        ClientOptions { endpoints, timeout: Duration::from_secs(10), access: Access::default(), seed: None }
    }
}

impl<A: App> Client<A> {
    /// Connects to the client ports of one or more nodes, given as `host:port`.
    ///
    /// # Errors
    /// If no node of this service answers within 10 s.
    pub async fn connect(endpoints: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Client<A>, Error> {
        Client::connect_with(ClientOptions::new(endpoints)).await
    }

    /// Connects with these options.
    ///
    /// # Errors
    /// If no node of this service answers in time, or the credentials are refused.
    pub async fn connect_with(options: ClientOptions) -> Result<Client<A>, Error> {
        Ok(Client { untyped: Arc::new(UntypedClient::connect(A::NAME, options).await?), app: PhantomData })
    }

    /// Executes a command exactly once, however often it has to be sent. If the future is dropped, the command is
    /// executed at most once.
    ///
    /// # Errors
    /// [`Error::outcome`] says whether the command took effect.
    pub async fn execute(&self, command: A::Command) -> Result<A::Reply, Error> {
        let json = request_json("command", &command)?;
        parse(&self.untyped.call(Kind::Command, json).await?)
            .map_err(|error| error.with_outcome(Outcome::Executed))
    }

    /// Answers a query from a state that contains all acknowledged commands.
    ///
    /// # Errors
    /// If no leader answers in time, or the query is refused.
    pub async fn query(&self, query: A::Query) -> Result<A::Answer, Error> {
        let json = request_json("query", &query)?;
        parse(&self.untyped.call(Kind::Query, json).await?)
    }

    /// Describes the cluster, even if it has no leader.
    ///
    /// # Errors
    /// If no node answers in time.
    pub async fn status(&self) -> Result<Status, Error> {
        self.untyped.status().await
    }

    /// Starts to add and remove members. Returns the number that [`Status::changes`] has reached when the cluster is done.
    /// A later change may undo this one, so check [`Status::removed`] before you delete the data of a node.
    ///
    /// # Errors
    /// [`ErrorKind::Precondition`](crate::ErrorKind::Precondition) if a node is unknown, or the cluster can't have these members.
    pub async fn change_members(&self, add: &[u32], remove: &[u32]) -> Result<u64, Error> {
        self.untyped.change_members(add, remove).await
    }
}

impl<A: App> fmt::Debug for Client<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Client({})", A::NAME)
    }
}
