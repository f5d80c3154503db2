//! Finds the best node for a client: the leader, or else a node that can forward calls to it. All known addresses are
//! asked at once, so that a silent node delays nothing. Only the first search waits briefly for all endpoints, and fails
//! if they belong to different clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client::{Access, Survey};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use wire::service::{Calls, Results};

use crate::client::link::{Link, Stub};
use crate::error::{Error, ErrorKind, Outcome};
use crate::retry::Retrier;

/// Timeout for the answer of the leader, after another node has answered.
const LEADER_WAIT: Duration = Duration::from_millis(100);
/// Minimum time between two searches.
const SEARCH_INTERVAL: Duration = Duration::from_millis(25);
/// Timeout of the transport. Each attempt has its own, shorter one.
const TRANSPORT_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct Discovery {
    service: &'static str,
    access: Access,
    retrier: Arc<Retrier>,
    /// The user's addresses, and those that the chosen node reported.
    endpoints: Vec<String>,
    discovered: Vec<String>,
    /// The first cluster that answered. Another one at the same address lacks the client's earlier commands.
    cluster: String,
    /// The connections that answered in the last search.
    stubs: BTreeMap<String, Stub>,
    /// The earliest start of the next search, and the error of the last one.
    next_search: Instant,
    failure: Option<Error>,
}

impl Discovery {
    pub(super) fn new(
        service: &'static str,
        endpoints: &[String],
        access: Access,
        retrier: Arc<Retrier>,
    ) -> Result<Discovery, Error> {
        let invalid = |message: &str| Error::new(ErrorKind::Invalid, message);
        let parse = |text: &String| {
            textfile::host_and_port(access.address_of(text).map_err(|error| invalid(&error.message))?)
                .ok_or_else(|| invalid(&format!("\"{}\" isn't host:port", text.trim())))
        };
        let endpoints = endpoints.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        if endpoints.is_empty() {
            return Err(invalid("the list of endpoints is empty"));
        }
        access.check().map_err(|error| invalid(&error.message))?;
        let (discovered, cluster, stubs, failure) = Default::default();
        Ok(Discovery {
            service,
            access,
            retrier,
            endpoints,
            discovered,
            cluster,
            stubs,
            next_search: Instant::now(),
            failure,
        })
    }

    pub(super) async fn search(&mut self, deadline: Instant) -> Result<Link, Error> {
        if let Some(failure) = self.failure.clone().filter(|_| Instant::now() < self.next_search) {
            return Err(failure);
        }
        tokio::time::sleep_until(self.next_search.min(deadline)).await;
        let found = self.ask_all(deadline).await;
        self.next_search = Instant::now() + SEARCH_INTERVAL;
        self.failure = found.as_ref().err().cloned();
        let (address, greeting) = found?;
        // A node without a leader may have an old list.
        if greeting.leader != 0 || self.discovered.is_empty() {
            self.discovered.clone_from(&greeting.addresses);
        }
        self.cluster.clone_from(&greeting.cluster);
        self.retrier.raise_time(greeting.time_ms);
        Ok(Link::new(self.stubs[&address].clone(), address, greeting, self.retrier.clone()))
    }

    async fn ask_all(&mut self, mut deadline: Instant) -> Result<(String, Results), Error> {
        if self.cluster.is_empty() {
            self.check_endpoints(deadline).await?;
        }
        let mut stubs = std::mem::take(&mut self.stubs);
        let mut addresses = [&self.endpoints[..], &self.discovered].concat();
        let mut asked = BTreeSet::new();
        let mut greetings = JoinSet::new();
        let mut best: Option<(String, Results)> = None;
        let mut error = self.no_answer();
        loop {
            for address in addresses.drain(..).filter(|address| asked.insert(address.clone())) {
                greetings.spawn(greet(
                    self.access.clone(),
                    stubs.remove(&address),
                    address,
                    self.cluster.is_empty(),
                ));
            }
            let Ok(Some(Ok(greeted))) = timeout_at(deadline, greetings.join_next()).await else {
                return best.ok_or(error);
            };
            match greeted.and_then(|it| self.check(&it.0, &it.2).map(|()| it)) {
                Ok((address, stub, greeting)) => {
                    self.stubs.insert(address.clone(), stub);
                    if greeting.leader == greeting.node {
                        return Ok((address, greeting));
                    }
                    // The addresses in a greeting may lead to another cluster from here.
                    self.cluster.clone_from(&greeting.cluster);
                    // Nodes that are far away must get a chance if the near ones have no leader.
                    deadline = deadline.min(
                        Instant::now() + if greeting.leader == 0 { 8 * LEADER_WAIT } else { LEADER_WAIT },
                    );
                    addresses.clone_from(&greeting.addresses);
                    if best.as_ref().is_none_or(|(_, best)| best.leader == 0) {
                        best = Some((address, greeting));
                    }
                }
                Err(newer) if error.is_temporary() => error = newer,
                Err(_) => {}
            }
        }
    }

    /// Greets all endpoints, and takes their cluster as the client's. Fails if they name different ones.
    async fn check_endpoints(&mut self, mut deadline: Instant) -> Result<(), Error> {
        if self.endpoints.len() == 1 {
            return Ok(());
        }
        let began = Instant::now();
        let mut greetings = JoinSet::new();
        for address in &self.endpoints {
            greetings.spawn(greet(self.access.clone(), self.stubs.remove(address), address.clone(), true));
        }
        let mut first: Option<(String, String)> = None;
        let mut error = self.no_answer();
        while let Ok(Some(Ok(greeted))) = timeout_at(deadline, greetings.join_next()).await {
            let (address, stub, greeting) = match greeted.and_then(|it| self.check(&it.0, &it.2).map(|()| it))
            {
                Ok(greeted) => greeted,
                Err(newer) => {
                    error = if error.is_temporary() { newer } else { error };
                    continue;
                }
            };
            self.stubs.insert(address.clone(), stub);
            match &first {
                _ if greeting.cluster.is_empty() => {}
                Some((one, cluster)) if *cluster != greeting.cluster => {
                    let message = format!("the endpoints {one} and {address} belong to different clusters");
                    return Err(Error::new(ErrorKind::Invalid, message));
                }
                Some(_) => continue,
                None => first = Some((address, greeting.cluster)),
            }
            let are_members = self.endpoints.iter().all(|endpoint| greeting.addresses.contains(endpoint));
            deadline = deadline.min(Instant::now() + Survey::grace(began.elapsed(), are_members));
        }
        if self.stubs.is_empty() {
            return Err(error);
        }
        self.cluster = first.map(|(_, cluster)| cluster).unwrap_or_default();
        Ok(())
    }

    fn no_answer(&self) -> Error {
        Error::new(ErrorKind::Unavailable, format!("no answer from {}", self.endpoints.join(", ")))
    }

    fn check(&self, address: &str, greeting: &Results) -> Result<(), Error> {
        if !self.cluster.is_empty() && greeting.cluster != self.cluster {
            Err(Error::new(
                ErrorKind::Unavailable,
                format!("{address} now belongs to another cluster; only a new client uses it"),
            ))
        } else if greeting.service != self.service {
            Err(Error::new(
                ErrorKind::Invalid,
                format!("{address} serves {}, not {}", greeting.service, self.service),
            ))
        } else {
            Ok(())
        }
    }
}

/// Asks a node for its cluster and its leader. Only at the first contact does a broken TLS connection mean that the
/// credentials are wrong.
async fn greet(
    access: Access,
    stub: Option<Stub>,
    address: String,
    is_first: bool,
) -> Result<(String, Stub, Results), Error> {
    let convert = |error: client::Error| {
        let is_refused = error.kind == client::ErrorKind::NotAuthenticated;
        Error::new(
            if is_refused { ErrorKind::NotAuthenticated } else { ErrorKind::Unavailable },
            error.message,
        )
    };
    let mut stub = match stub {
        Some(stub) => stub,
        None => {
            let channel = access.channel(&address, TRANSPORT_TIMEOUT).await.map_err(convert)?;
            Stub::new(access.authorize(channel)).max_decoding_message_size(wire::MESSAGE_BYTES_MAX)
        }
    };
    let greeting = stub.submit(Calls::default()).await.map_err(|status| {
        let refusal = access.refusal(&address, &status).filter(|_| is_first).map(convert);
        refusal.unwrap_or_else(|| Error::of_call(&address, &status).with_outcome(Outcome::NotExecuted))
    })?;
    Ok((address, stub, greeting.into_inner()))
}
