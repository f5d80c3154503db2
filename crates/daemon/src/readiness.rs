//! Determines whether this node is ready for clients, and the reasons if it isn't. The HTTP port and the gRPC
//! health service give the same answer.
//!
//! While a cluster is being created, a node counts as ready even though it waits for the other nodes: there
//! is no cluster yet that could serve instead, and Kubernetes starts the second node only when the first one
//! is ready.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use runtime::api::{FIRST_START, Health, NodeStatus, ReplicaStatus};
use runtime::env::Env;
use security::Security;

use crate::lifecycle::{Lifecycle, Phase};

/// The readiness of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The node serves clients.
    Ready,
    /// The node waits for the other nodes of a new cluster.
    FirstStart,
    /// The node isn't ready, for these reasons.
    NotReady(Vec<String>),
}

impl Readiness {
    /// Whether probes succeed.
    pub fn is_ready(&self) -> bool {
        match self {
            Readiness::Ready | Readiness::FirstStart => true,
            Readiness::NotReady(_) => false,
        }
    }

    /// Returns the reasons why the node doesn't serve.
    pub fn reasons(&self) -> Vec<String> {
        match self {
            Readiness::Ready => Vec::new(),
            Readiness::FirstStart => vec![FIRST_START.to_string()],
            Readiness::NotReady(reasons) => reasons.clone(),
        }
    }
}

impl IntoResponse for Readiness {
    fn into_response(self) -> Response {
        let code = match self {
            Readiness::Ready => return "ok\n".into_response(),
            // Probes accept this status as a success, but it differs from the status of a ready node.
            Readiness::FirstStart => StatusCode::ACCEPTED,
            Readiness::NotReady(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        (code, self.reasons().join("\n") + "\n").into_response()
    }
}

/// The parts of a process on which its readiness depends.
pub struct Process<'a> {
    /// Its clock.
    pub env: &'a Env,
    /// Its phase.
    pub lifecycle: &'a Lifecycle,
    /// Its certificates.
    pub security: &'a Security,
    /// Whether this is one of the cluster's first nodes.
    pub founds: bool,
}

impl Process<'_> {
    /// Returns the readiness of a node that has this status or doesn't answer. `others` returns the program's own
    /// reasons against it.
    pub fn readiness(
        &self,
        status: Option<&NodeStatus>,
        others: impl FnOnce(&NodeStatus) -> Vec<String>,
    ) -> Readiness {
        if self.lifecycle.phase() > Phase::Serving {
            return Readiness::NotReady(vec!["the process is stopping".to_string()]);
        }
        let Some(status) = status else {
            return Readiness::NotReady(vec!["the node doesn't answer".to_string()]);
        };
        let certificate = self.security.loaded().date_problem(self.env.unix_ms() / 1000);
        if status.health == Health::FirstStart && self.founds && certificate.is_none() {
            return Readiness::FirstStart;
        }
        let mut reasons = Vec::from_iter(certificate.map(|problem| format!("tls.cert: {problem}")));
        // A node without memory for more data still answers reads, and executes deletes.
        if !status.health.serves() {
            reasons.push(status.condition.clone());
        }
        reasons.extend(others(status));
        if reasons.is_empty() { Readiness::Ready } else { Readiness::NotReady(reasons) }
    }
}

/// The reason why a group can't be served with this replica. The group is the subject of the text.
pub fn replica_problem(replica: Option<&ReplicaStatus>) -> Option<&'static str> {
    match replica {
        None => Some("has no replica here yet"),
        Some(replica) if replica.is_outvoted() => Some("has stopped here, because its state differs"),
        Some(replica) if replica.is_disputed() => Some("refuses calls, because its replicas differ"),
        Some(replica) if replica.leader.is_none() => Some("has no leader that is known here"),
        // Before the lease has expired, the next node of a rolling restart couldn't transfer its leaderships to this one.
        Some(replica) if replica.waits_after_restart => {
            Some("can't be led here for one lease after the restart")
        }
        // It accepts few new entries, so the group would stall without the next node of a rolling restart.
        Some(replica) if replica.catch_up.is_some() => Some("is catching up here"),
        Some(_) => None,
    }
}
