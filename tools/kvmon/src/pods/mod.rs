//! `kvmon update-pods`: replaces the outdated pods of the Helm chart, one at a time.
//!
//! It keeps no state but a clock, and stops pods by eviction. So the disruption budget also protects against a second
//! updater, or a machine that is drained at the same moment.

mod api;
mod plan;

use std::collections::BTreeMap;
use std::future::ready;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use axum::routing::get;
use axum::{BoxError, Router};
use cmdline::failure::Failure;
use cmdline::settings::plain_address;
use monitoring::consul::name;
use serde_json::Value;
use tokio::net::TcpListener;

use self::api::Api;
use self::plan::{Pod, State, Step};
use crate::tasks::every;

/// Interval at which the pods are read.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The StatefulSet of the nodes
    #[arg(value_name = "NAME", value_parser = name)]
    stateful_set: String,
    /// Address for /livez, and for /readyz, which succeeds while all pods are up to date and ready [default: port 7401]
    #[arg(long, value_name = "HOST:PORT", value_parser = plain_address)]
    listen: Option<String>,
    /// Directory with the files of a service account
    #[arg(long, value_name = "DIR", default_value = "/var/run/secrets/kubernetes.io/serviceaccount")]
    account: PathBuf,
}

/// Runs until the future is dropped.
pub(crate) async fn run(args: &Args) -> Result<(), Failure> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let port = variable("KUBERNETES_SERVICE_PORT").and_then(|port| port.parse().ok());
    let (host, port) = variable("KUBERNETES_SERVICE_HOST").zip(port).ok_or_else(|| {
        Failure::usage("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT don't name an API server")
            .hint("this command is for the updater pod of the Helm chart")
    })?;
    let everywhere = if host.contains(':') { "[::]:7401" } else { "0.0.0.0:7401" };
    let listen = args.listen.as_deref().unwrap_or(everywhere);
    let port_failure = |error| Failure::local(format!("cannot listen on {listen}"), &error);
    let listener = TcpListener::bind(listen).await.map_err(port_failure)?;

    let is_done = Arc::new(AtomicBool::new(false));
    let updater = Updater {
        api: Api { host, port, account: args.account.clone() },
        stateful_set: args.stateful_set.clone(),
        ready_since: BTreeMap::new(),
    };
    tokio::select! {
        () = updater.keep_updated(&is_done) => Ok(()),
        result = axum::serve(listener, pages(is_done.clone())) => result.map_err(port_failure),
    }
}

fn pages(is_done: Arc<AtomicBool>) -> Router {
    let readiness = move || {
        ready(if is_done.load(Ordering::Relaxed) {
            (StatusCode::OK, "ok\n")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "some pods are outdated or not ready\n")
        })
    };
    Router::new().route("/livez", get(async || "ok\n")).route("/readyz", get(readiness))
}

struct Updater {
    api: Api,
    stateful_set: String,
    /// The local time at which each pod was first seen ready. The clocks of other machines may be wrong.
    ready_since: BTreeMap<String, Instant>,
}

impl Updater {
    async fn keep_updated(mut self, is_done: &AtomicBool) {
        let mut timer = every(POLL_INTERVAL);
        let mut logged = None;
        loop {
            timer.tick().await;
            let result = self.advance().await;
            // A rollback returns to the updater of the earlier revision, so that one must not stay ready.
            if let Ok(step) = &result {
                is_done.store(*step == Step::Done, Ordering::Relaxed);
            }
            let result = result.map_err(|error| error.to_string());
            match &result {
                _ if logged.as_ref() == Some(&result) => {}
                Ok(step) => tracing::info!("{step}"),
                Err(error) => tracing::warn!(error, "a request to Kubernetes failed; retrying"),
            }
            logged = Some(result);
        }
    }

    async fn advance(&mut self) -> Result<Step, BoxError> {
        let set = self.api.stateful_set(&self.stateful_set).await?;
        let spec = &set["spec"];
        let status = &set["status"];
        let replicas = spec["replicas"].as_u64().unwrap_or(0);
        let has_surplus = status["replicas"].as_u64().unwrap_or(0) > replicas;
        if has_surplus || status["observedGeneration"] != set["metadata"]["generation"] {
            return Ok(Step::AwaitController);
        }
        let first = spec["ordinals"]["start"].as_u64().unwrap_or(0);
        let mut found = Vec::new();
        for number in first..first + replicas {
            let name = format!("{}-{number}", self.stateful_set);
            let pod = self.api.pod(&name).await?;
            found.push((name, pod.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())));
        }
        let step = plan::next_step(&self.judge(&set, found, Instant::now()));
        if let Step::Replace(pod) = &step {
            self.api.evict(&pod.name, &pod.uid).await?;
        }
        Ok(step)
    }

    /// Converts the objects of the API, and records since when they are ready.
    fn judge(&mut self, set: &Value, found: Vec<(String, Option<Value>)>, now: Instant) -> Vec<Pod> {
        let catch_up = Duration::from_secs(set["spec"]["minReadySeconds"].as_u64().unwrap_or(0));
        let earlier = std::mem::take(&mut self.ready_since);
        let mut pods = Vec::new();
        for (name, pod) in found {
            let Some(pod) = pod else {
                pods.push(Pod { name, uid: String::new(), state: State::Absent, is_outdated: false });
                continue;
            };
            let uid = pod["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
            let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
            let state = match conditions.find(|it| it["type"] == "Ready" && it["status"] == "True") {
                Some(ready) => {
                    let period = format!("{uid} {}", ready["lastTransitionTime"]);
                    let since = earlier.get(&period).copied().unwrap_or(now);
                    self.ready_since.insert(period, since);
                    if now - since < catch_up { State::CatchingUp } else { State::Available }
                }
                None if pod["status"]["phase"] == "Pending" => State::Pending,
                None => State::Unready,
            };
            let is_outdated =
                pod["metadata"]["labels"]["controller-revision-hash"] != set["status"]["updateRevision"];
            pods.push(Pod { name, uid, state, is_outdated });
        }
        pods
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_period_of_readiness_needs_its_own_time_to_catch_up() {
        let api = Api { host: String::new(), port: 0, account: PathBuf::new() };
        let mut updater = Updater { api, stateful_set: String::new(), ready_since: BTreeMap::new() };
        let set = json!({ "spec": { "minReadySeconds": 30 } });
        let start = Instant::now();
        let mut state = |seconds, status: &str, transition: &str| {
            let ready = json!({ "type": "Ready", "status": status, "lastTransitionTime": transition });
            let pod = json!({ "metadata": { "uid": "u" }, "status": { "conditions": [ready] } });
            updater.judge(&set, vec![("p".to_owned(), Some(pod))], start + Duration::from_secs(seconds))[0]
                .state
        };
        assert_eq!(state(0, "True", "first"), State::CatchingUp);
        assert_eq!(state(29, "True", "first"), State::CatchingUp);
        assert_eq!(state(30, "True", "first"), State::Available);
        // The pod was down between two polls.
        assert_eq!(state(32, "True", "second"), State::CatchingUp);
        assert_eq!(state(90, "False", "third"), State::Unready);
    }
}
