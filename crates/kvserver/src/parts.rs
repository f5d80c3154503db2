//! Creates the parts of a node, and builds its services from them. Only the start of a node has all parts: each
//! service receives those that it needs.

use std::sync::Arc;
use std::time::Duration;

use daemon::config::{Config, Serving};
use daemon::lifecycle::Lifecycle;
use daemon::ports::backlog::Backlog;
use daemon::ports::call_queue::CALL_BYTES_MAX;
use daemon::ports::client_port::{Services, service_of};
use daemon::ports::context::PortContext;
use daemon::ports::middleware::{GrpcService, Middleware as _};
use runtime::env::Env;
use security::Security;
use tokio::time::{Instant, sleep};
use tonic::service::Routes;
use wire::client_faults::ClientFaults;
use wire::v1::admin_server::AdminServer;
use wire::v1::client_server::ClientServer;
use wire::v1::kv_server::KvServer;
use wire::v1::shardmaster_server::ShardmasterServer;
use wire::v1::snapshots_server::SnapshotsServer;
use wire::{v1, v2};

use crate::clients::executor::Executor;
use crate::clients::faults::Injector;
use crate::clients::forward::Forwarder;
use crate::clients::metering::Metering;
use crate::clients::relay::{Relay, RelayedCalls};
use crate::clients::sessions::Lender;
use crate::clients::stream::Streams;
use crate::clients::ticket::Gate;
use crate::clients::unary::Unary;
use crate::cluster::balance::Balancer;
use crate::cluster::shardmaster::ShardmasterService;
use crate::extensions::{
    Feeds, Limiter, LockQueues, LockService, PrimaryCheck, SnapshotService, StampLimit, WAITERS_MAX,
    WATCHERS_MAX,
};
use crate::groups::answer::Responder;
use crate::groups::client::GroupClient;
use crate::groups::failpoints::Crash;
use crate::load::LoadReporter;
use crate::node::Node;
use crate::node::context::NodeContext;
use crate::node::directory::Directory;
use crate::node::large::LargeAnswers;
use crate::node::paths::detour::Detours;
use crate::ops::admin::Administration;
use crate::ops::admin_v2::AdministrationV2;
use crate::ops::metrics::Metrics;
use crate::peer_service::Handlers;
use crate::rules;
use crate::stats::Stats;

/// Maximum size of a message about nodes, groups and shards, in bytes. All shards of a cluster fit.
const ORDER_BYTES_MAX: usize = 256 << 10;

/// Time between two checks for leftovers. They expire after ten minutes or more, so a minute adds little.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The only call of the unary service with an endless stream of answers.
const WATCH: &str = "/synod.v1.Kv/Watch";

/// The services of the client port.
pub(crate) const SERVICE_NAMES: &[&str] = &[
    v1::kv_server::SERVICE_NAME,
    v1::client_server::SERVICE_NAME,
    v1::admin_server::SERVICE_NAME,
    v1::shardmaster_server::SERVICE_NAME,
    v1::snapshots_server::SERVICE_NAME,
    v2::admin_server::SERVICE_NAME,
    v2::locks_server::SERVICE_NAME,
];

/// The parts that several services or background tasks share.
pub(crate) struct Parts {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) ports: Arc<PortContext>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) crash: Arc<Crash>,
    pub(crate) reporter: Arc<LoadReporter>,
    pub(crate) responder: Responder,
    pub(crate) groups: Arc<GroupClient>,
    pub(crate) balancer: Arc<Balancer>,
    pub(crate) executor: Arc<Executor>,
    pub(crate) large: Arc<LargeAnswers>,
    pub(crate) feeds: Arc<Feeds>,
    pub(crate) gate: Gate,
    lender: Arc<Lender>,
    pub(crate) relay: Relay,
}

impl Parts {
    pub(crate) fn new(env: Env, node: Arc<dyn Node>, config: &Config, security: Arc<Security>) -> Parts {
        let Serving { connections, answer_bytes, .. } = config.serving;
        let lifecycle = Arc::new(Lifecycle::default());
        let ports =
            Arc::new(PortContext::new(lifecycle.clone(), security.clone(), connections, answer_bytes));
        let stats = Arc::new(Stats::default());
        let crash = Arc::new(Crash::new(env.clone()));
        let context = Arc::new(NodeContext::new(env, node, Directory::new(config), lifecycle, security));
        let reporter = Arc::new(LoadReporter::new(context.clone(), stats.clone(), config.zone.clone()));
        let limiter = Limiter::new(context.clone(), stats.clone());
        let demands = limiter.clone();
        let responder = Responder {
            context: context.clone(),
            stats: stats.clone(),
            crash: crash.clone(),
            complete_answer: Arc::new(move |group, answer| demands.add_demand(group, answer)),
        };
        let groups = GroupClient::new(responder.clone(), reporter.clone());
        let balancer = Balancer::new(groups.clone());
        let gate = Gate {
            groups: groups.clone(),
            stats: stats.clone(),
            stamps: StampLimit::new(groups.clone()),
            limiter,
            locks: LockQueues::new(context.clone()),
        };
        let executor = Arc::new(Executor::new(gate.clone()));
        let backlog = Backlog::new(answer_bytes, ports.connections.clone());
        let large = Arc::new(LargeAnswers::new(context.clone(), stats.clone(), backlog));
        let feeds = Feeds::new(groups.clone());
        let relay = Relay::new(context.clone());
        Parts {
            context,
            ports,
            stats,
            crash,
            reporter,
            responder,
            groups,
            balancer,
            executor,
            large,
            feeds,
            gate,
            lender: Arc::default(),
            relay,
        }
    }

    /// The parts that answer the calls of other nodes.
    pub(crate) fn peer_handlers(&self) -> Handlers {
        Handlers {
            context: self.context.clone(),
            stats: self.stats.clone(),
            responder: self.responder.clone(),
            reporter: self.reporter.clone(),
            executor: self.executor.clone(),
            large: self.large.clone(),
        }
    }

    /// The services of the client port, except health and reflection. Three of them also answer `relayed` calls.
    pub(crate) fn client_services(
        &self,
        config: &Config,
        relayed: &RelayedCalls,
        faults: Option<ClientFaults>,
    ) -> Services<impl GrpcService + use<>> {
        let Parts { context, ports, stats, crash, reporter, groups, balancer, large, feeds, .. } = self;
        let max = wire::MESSAGE_BYTES_MAX;
        let unary = KvServer::new(self.unary())
            .max_decoding_message_size(CALL_BYTES_MAX)
            .max_encoding_message_size(max);
        let unary = PrimaryCheck(context.clone()).around(unary);
        let unary = Metering { context: context.clone(), stats: stats.clone() }.around(unary);
        let unary = Injector { env: context.env.clone(), faults: faults.clone() }.around(unary);
        let streams = Streams::new(self.gate.clone(), large.clone(), &config.serving).with_faults(faults);
        let streams = ClientServer::new(streams)
            .max_decoding_message_size(CALL_BYTES_MAX)
            .max_encoding_message_size(max);
        let admin =
            Administration::new(feeds.clone(), reporter.clone(), stats.clone(), crash.clone(), config);
        let admin =
            AdminServer::new(admin).max_decoding_message_size(ORDER_BYTES_MAX).max_encoding_message_size(max);
        let shardmaster = ShardmasterServer::new(ShardmasterService::new(groups.clone(), balancer.clone()))
            .max_decoding_message_size(ORDER_BYTES_MAX);
        let snapshots = SnapshotsServer::new(SnapshotService::new(groups.clone(), large.clone()))
            .max_decoding_message_size(CALL_BYTES_MAX)
            .max_encoding_message_size(max);
        let relay = self.relay.clone();
        let breakable = config.faults.then(|| ports.connections.clone());
        let own = config.nodes.iter().find(|entry| entry.id == config.node).cloned().unwrap_or_default();
        let admin_v2 = v2::admin_server::AdminServer::new(AdministrationV2 {
            context: context.clone(),
            groups: groups.clone(),
            own,
            breakable,
        })
        .max_decoding_message_size(ORDER_BYTES_MAX);
        let per_node = Routes::new(relay.clone().around(streams))
            .add_service(relay.clone().around(admin))
            .add_service(relay.around(admin_v2));
        relayed.begin(context.clone(), ports.connections.clone(), per_node.clone());
        let all = per_node.add_service(shardmaster).add_service(snapshots).add_service(unary.clone());
        let all = all.add_service(PrimaryCheck(context.clone()).around(self.locks().into_server()));
        Services {
            unary,
            all,
            is_stream,
            is_parallel,
            streams_max: (WATCHERS_MAX + WAITERS_MAX) as u32,
            rule: rules::of_call,
        }
    }

    pub(crate) fn unary(&self) -> Unary {
        let forwarder = Forwarder::new(self.groups.clone(), self.executor.clone());
        Unary::new(forwarder, self.feeds.clone(), self.stats.clone(), self.large.clone(), self.lender.clone())
    }

    fn locks(&self) -> LockService {
        LockService {
            queues: self.gate.locks.clone(),
            groups: self.groups.clone(),
            finder: Box::new(Forwarder::new(self.groups.clone(), self.executor.clone())),
            paths: self.relay.paths.clone(),
        }
    }

    /// Returns the task that frees the node's leftovers without any request (P22).
    pub(crate) fn expire_leftovers(&self, detours: Detours) -> impl Future<Output = ()> + Send + use<> {
        let lender = self.lender.clone();
        let groups = self.groups.clone();
        let relay_paths = self.relay.paths.clone();
        async move {
            loop {
                sleep(EXPIRY_INTERVAL).await;
                let now = Instant::now();
                lender.expire(now);
                groups.paths.expire(now);
                relay_paths.expire(now);
                detours.expire(now);
            }
        }
    }

    pub(crate) fn metrics(&self) -> Metrics {
        Metrics::new(self.feeds.clone(), self.stats.clone(), self.ports.clone())
    }
}

/// Whether the call with this path has an endless stream of answers.
fn is_stream(path: &str) -> bool {
    [v1::client_server::SERVICE_NAME, v2::locks_server::SERVICE_NAME].contains(&service_of(path))
        || path == WATCH
}

/// Whether the call with this path may run on a client thread. Watches and administration share state with background
/// tasks, and rely on running between their steps.
fn is_parallel(path: &str) -> bool {
    [v1::kv_server::SERVICE_NAME, v1::client_server::SERVICE_NAME].contains(&service_of(path))
        && path != WATCH
}
