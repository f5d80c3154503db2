//! Compares the pages in docs/reference with the code: configuration keys, the command line, exit codes, gRPC errors
//! and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvserver::config::keys::{KEYS, Key, NODE_KEYS};
use kvserver::config::{Config, Listen};
use kvserver::exit::Exit;
use kvstore::command::ShardId;
use kvstore::entry::{GroupCommand, GroupRequest};
use kvstore::machine::Machine;
use kvstore::mirror::{Action, Era, MirrorCommand, Pair, RoleChange};
use kvstore::quota::{GrantNumber, QuotaCommand};
use paxos::ids::{ClientId, GroupId, Incarnation, LogTime, NodeId, Sequence};
use runtime::api::{Call, CallResult, Sink, WriteFlags};
use runtime::hosting::Peer;
use security::settings::Mode;
use shardmaster::tenants::{Tenant, TenantTable};
use test_helpers::docgen::markdown::{code, table, text};
use test_helpers::docgen::{Page, commands, source};

const CONFIGURATION: Page = Page("configuration.md");
const ERRORS: Page = Page("errors.md");
const METRICS: Page = Page("metrics.md");

/// The source files of the program.
fn sources() -> Vec<String> {
    [source::files("crates/kvserver/src"), source::files("crates/daemon/src")].concat()
}

/// Returns the row of a key.
fn row<T>(name: &str, key: &Key<T>, default: String) -> [String; 4] {
    assert!(!key.about.is_empty(), "{name} has no description");
    let variable = format!("KVSERVER_{}", name.to_uppercase().replace('.', "__"));
    let kind = format!("{:?}", key.kind).to_lowercase();
    let bounds = key.bounds();
    let value = if bounds.is_empty() { kind } else { format!("{kind}, {bounds}") };
    [format!("`{name}`<br>`{variable}`"), value, default, text(key.about)]
}

#[test]
fn every_configuration_key_has_an_entry() {
    let mut blocks: BTreeMap<&str, Vec<[String; 4]>> = BTreeMap::new();
    for key in KEYS {
        let block = match key.name.split_once('.') {
            None | Some(("listen", _)) => "cluster",
            Some(("tls" | "auth", _)) => "security",
            Some((section, _)) => section,
        };
        let is_required = ["node", "data_dir"].contains(&key.name);
        let default = if is_required { "required".to_owned() } else { code(&key.show_default()) };
        blocks.entry(block).or_default().push(row(key.name, key, default));
    }
    for key in NODE_KEYS {
        let row = row(&format!("nodes.N.{}", key.name), key, "required".to_owned());
        blocks.entry("cluster").or_default().push(row);
    }
    for (block, rows) in blocks {
        CONFIGURATION.check(block, &table(&["key and variable", "value", "default", "meaning"], rows));
    }
}

#[test]
fn every_command_and_flag_has_an_entry() {
    let mut command = kvserver::process::command();
    command.build();
    CONFIGURATION.check("commands", &commands::sections(&command, 3));
}

#[test]
fn every_other_variable_has_an_entry() {
    let files = sources();
    let names = files
        .iter()
        .flat_map(|file| source::arguments(file, "program.variable", 0))
        .filter_map(source::literal);
    let names = names.filter(|name| !name.is_empty()).map(|name| format!("KVSERVER_{name}"));
    CONFIGURATION.check_rows("variables", std::collections::BTreeSet::from_iter(names));
}

#[test]
fn every_exit_code_has_an_entry() {
    ERRORS.check_rows("exit codes of kvserver", Exit::ALL.map(|exit| exit as u8));
}

#[test]
fn every_grpc_error_has_an_entry() {
    let refusals = (1..).map_while(|number| wire::v1::Code::try_from(number).ok());
    let mut codes: BTreeSet<String> = refusals.map(|code| code.as_str_name().to_owned()).collect();
    // The other codes are literals in the files that give an error its outcome.
    for file in sources().iter().filter(|file| file.contains("Outcome::")) {
        codes.extend(source::capitals(file));
    }
    ERRORS.check_rows("grpc errors", codes);
}

fn get_metrics(address: SocketAddr) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Starts a cluster of one node, and returns its metrics once it leads.
async fn metrics_of_a_node() -> String {
    let directory = tempfile::tempdir().unwrap();
    let any_port = || "127.0.0.1:0".to_owned();
    let listen = Listen { client: any_port(), peer: any_port(), http: any_port() };
    let mut config = Config { data_dir: directory.path().join("data"), listen, ..Config::example() };
    config.nodes.truncate(1);
    config.bounds.state_bytes = 64 << 20;
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    };
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    config.tls.cert = file("cert", &own.cert.pem());
    config.tls.key = file("key", &own.signing_key.serialize_pem());
    config.tls.peers = Some(Mode::Off);
    config.tls.http = Some(Mode::Off);
    config.auth.file = file("access", "users.anonymous.roles = [\"monitor\"]");
    let node = kvserver::serve(config).await.unwrap();
    let silent_peer = std::net::TcpListener::bind(any_port()).unwrap();
    let address = silent_peer.local_addr().unwrap().to_string();
    node.handle.known_genesis().await;
    let mut peer = Some(Peer { node: NodeId(2), incarnation: Incarnation(1), address });
    let address = node.http_addr;
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        node.handle.call_many(
            [add_tenant(), become_secondary()].map(|command| (GroupId(1), call(command), 0)),
            &(Arc::new(Ignored) as _),
        );
        let metrics = tokio::task::spawn_blocking(move || get_metrics(address)).await.unwrap();
        // The formats of a silent peer are unknown, so it would prevent the mirror.
        if let Some(peer) = peer.take_if(|_| metrics.contains("synod_mirror_role{")) {
            node.handle.set_peers(vec![peer]);
        }
        if [
            "synod_registered{",
            "synod_tenant_limit{",
            "synod_oldest_txn_seconds{",
            "synod_peer_connected{",
            "synod_mirror_round_timestamp_seconds{",
        ]
        .iter()
        .all(|name| metrics.contains(name))
        {
            node.stop().await;
            return metrics;
        }
        assert!(Instant::now() < deadline, "the node lacks metrics:\n{metrics}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

struct Ignored;

impl Sink<Machine> for Ignored {
    fn answer(&self, _: u64, _: CallResult<Machine>, _: u64) {}
}

/// Makes the first shard a secondary with a complete copy.
fn become_secondary() -> GroupCommand {
    let changes =
        [RoleChange::Pair(Pair::default(), Era::default()), RoleChange::Pause(1), RoleChange::Demote(1)];
    let actions =
        (0..).zip(changes).map(|(version, change)| (ShardId(0), Action::Change(version, change))).collect();
    GroupCommand::Mirror(MirrorCommand { peer: 0, ballot: 0, log_time: LogTime(0), actions })
}

fn add_tenant() -> GroupCommand {
    let tenants =
        vec![Tenant { name: "t".into(), prefix: "t".into(), storage: [Some(1); 2], rates: [None; 2] }].into();
    GroupCommand::Quota(QuotaCommand::Install(
        GrantNumber { term: 1, step: 1 },
        TenantTable { version: 1, tenants },
    ))
}

fn call(command: GroupCommand) -> Call<Machine> {
    let request = GroupRequest { client: ClientId(1), sequence: Sequence(1), command };
    let flags = WriteFlags { formats: request.formats(), ..WriteFlags::default() };
    Call::Write { id: request.id(), request: request.encode().into(), sent_at: 0, flags }
}

#[tokio::test]
async fn every_metric_has_an_entry() {
    let metrics = metrics_of_a_node().await;
    let after = |prefix: String| metrics.lines().find_map(|line| line.strip_prefix(&prefix));
    let mut rows = BTreeMap::new();
    for (name, kind) in metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')) {
        let help = after(format!("# HELP {name} ")).unwrap_or_default().trim_end_matches('.');
        assert!(!help.is_empty(), "{name} has no description");
        let labels = after(format!("{name}{{"))
            .or_else(|| after(format!("{name}_count{{")))
            .unwrap_or_default()
            .split(',');
        let labels: Vec<String> = labels.filter_map(|label| Some(code(label.split_once('=')?.0))).collect();
        rows.insert(name, [code(name), kind.to_owned(), labels.join(", "), format!("{}.", text(help))]);
    }
    METRICS.check("metrics", &table(&["metric", "type", "labels", "meaning"], rows.values()));

    // A metric that appears only under some condition must appear on the node of this test.
    for file in sources().iter().filter(|file| file.contains("monitoring::page")) {
        let names = [source::arguments(file, "page.metric", 0), source::arguments(file, "page.family", 0)];
        for name in names.concat().into_iter().filter_map(source::literal) {
            let is_listed = |suffix| rows.contains_key(format!("synod_{name}{suffix}").as_str());
            assert!(is_listed("") || is_listed("_total"), "the node of this test doesn't report {name}");
        }
    }
    for name in METRICS.text().split('`').filter(|word| word.starts_with("synod_") && !word.ends_with('*')) {
        assert!(rows.contains_key(name), "metrics.md names {name}, which is no metric");
    }
}
