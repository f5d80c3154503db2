//! Tests that every class of error names file, key and reason, and that sources override each other in order.

use std::fs::{self, Permissions};

use super::layers::{Layers, Origin};
use super::*;

const MINIMAL: &str = r#"
node = 1
data_dir = "d/n1"
[[nodes]]
id = 1
client = "127.0.0.1:7101"
peer = "127.0.0.1:7201"
http = "127.0.0.1:7301"
"#;

fn origin() -> Origin {
    Origin::File("node.toml".to_string())
}

fn read(text: &str) -> Result<Config, ConfigError> {
    let mut layers = Layers::default();
    layers.text(text, origin())?;
    Config::from_layers(layers, &origin())
}

fn refusal(text: &str) -> String {
    read(text).unwrap_err().to_string()
}

fn with(line: &str) -> String {
    format!("{line}\n{MINIMAL}")
}

fn section(lines: &str) -> String {
    format!("{MINIMAL}\n{lines}")
}

#[test]
fn a_minimal_file_gets_defaults_and_listens_where_others_look() {
    let config = read(MINIMAL).unwrap();
    assert_eq!((config.first_groups(), config.first_shards()), (1, 32));
    assert_eq!([4, 5, 64].map(|groups| Config { groups, ..config.clone() }.first_shards()), [32, 40, 512]);
    assert_eq!(config.bounds, Bounds::default());
    assert_eq!(config.limits, Limits::default());
    assert_eq!(config.listen.client, "127.0.0.1:7101");
    assert_eq!(config.listen.http, "127.0.0.1:7301");
}

#[test]
fn every_key_is_read_from_the_printed_default() {
    let example = Config::example();
    assert_eq!(read(&example.to_toml()), Ok(example));
}

#[test]
fn a_copy_of_the_printed_default_serves_another_node() {
    let config = read(&Config::example().to_toml().replace("\nnode = 1", "\nnode = 2")).unwrap();
    let Listen { client, peer, http } = config.listen;
    assert_eq!([client, peer, http], ["127.0.0.1:7102", "127.0.0.1:7202", "127.0.0.1:7302"]);
    let mut open = Config::example();
    open.listen.peer = "0.0.0.0:7201".to_string();
    assert_eq!(read(&open.to_toml()), Ok(open));
}

#[test]
fn the_file_has_the_forms_of_other_files() {
    let config = read(&with("cluster-name = 'a'\nshards = '8'\nconsul.address = 'http://c:1/'")).unwrap();
    assert_eq!((&*config.cluster_name, config.shards, &*config.consul.address), ("a", 8, "c:1"));
    assert_eq!(refusal(&with("data-dir = 'b'")), "node.toml: data_dir: is set twice, once with dashes");
    assert!(refusal(&with("zone = “a”")).ends_with("use plain quotes and spaces"));
}

#[test]
fn only_the_paths_of_the_file_begin_at_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let beside = |name: &str| directory.path().join(name);
    fs::write(beside("users"), "").unwrap();
    fs::write(beside("node.toml"), section("[auth]\nfile = 'users'")).unwrap();
    let mut layers = Layers::default();
    layers.file(&beside("node.toml")).unwrap();
    layers.flags(["--auth.token-file=users".to_string()]).unwrap();
    let config = Config::from_layers(layers, &origin()).unwrap();
    assert_eq!(config.auth, Auth { file: beside("users"), token_file: "users".into() });
    let (_, reason) = config.security().read().err().unwrap();
    assert!(reason.contains("the current directory is /"), "{reason}");
}

#[test]
fn an_empty_variable_counts_as_not_set() {
    let empty = [("KVSERVER_LIMITS__PIPELINE", ""), ("KVSERVER_DATA_DIR", ""), ("KVSERVER_LISTEN__PEER", "")];
    assert_eq!(layered(&empty, &[]).unwrap(), layered(&[], &[]).unwrap());
}

#[test]
fn an_empty_variable_clears_a_key_that_may_be_empty() {
    let mut layers = Layers::default();
    layers.text(&section("[auth]\ntoken_file = \"tokens\""), origin()).unwrap();
    layers.environment([("KVSERVER_AUTH__TOKEN_FILE".to_owned(), String::new())]);
    assert_eq!(Config::from_layers(layers, &origin()).unwrap(), read(&section("")).unwrap());
}

#[test]
fn units_reach_the_limits() {
    let text = section(
        "[limits]\nbatch = \"2MiB\"\n[timing]\nheartbeat = \"20ms\"\nleases = false\n[faults]\nenabled = true",
    );
    let config = read(&text).unwrap();
    assert_eq!(config.bounds.batch_bytes, 2 << 20);
    assert_eq!(config.limits.heartbeat_us, 20_000);
    assert!(!config.limits.leases);
    assert!(config.faults);
}

#[test]
fn an_unknown_key_is_refused_with_a_suggestion() {
    assert_eq!(
        refusal(&section("[limits]\nbach = \"2MiB\"")),
        "node.toml: limits.bach: unknown key; did you mean limits.batch?"
    );
    assert_eq!(refusal(&with("shard = 3")), "node.toml: shard: unknown key; did you mean shards?");
    assert_eq!(
        refusal(&with("heartbeat = 3")),
        "node.toml: heartbeat: unknown key; did you mean timing.heartbeat?"
    );
    assert_eq!(refusal(&section("prot = 1")), "node.toml: nodes.0.prot: unknown key");
    assert_eq!(
        refusal(&section("htp = 1")),
        "node.toml: nodes.0.htp: unknown key; did you mean nodes.0.http?"
    );
    assert_eq!(refusal(&section("[limts]")), "node.toml: limts: unknown key");
    assert_eq!(refusal(&with("limits = 3")), "node.toml: limits: is a section, not a key");
}

#[test]
fn a_value_of_the_wrong_kind_is_refused() {
    let cases = [
        ("[limits]\nbatch = 5", "limits.batch: expected a size in quotes"),
        ("[limits]\nbatch = \"5\"", "limits.batch: \"5\": a size needs a number and a unit"),
        ("[limits]\npipeline = \"two\"", "limits.pipeline: expected a whole number"),
        ("[limits]\npipeline = -2", "limits.pipeline: -2 is negative"),
        ("[timing]\nlease = 300", "timing.lease: expected a duration in quotes"),
        ("[timing]\nleases = \"yes\"", "timing.leases: expected true or false"),
        ("[listen]\nhttp = \"localhost\"", "listen.http: \"localhost\" isn't host:port"),
        ("[listen]\nhttp = 80", "listen.http: expected an address in quotes"),
    ];
    for (lines, expected) in cases {
        let refusal = refusal(&section(lines));
        assert!(refusal.contains(expected), "{lines:?}: {refusal}");
    }
}

#[test]
fn addresses_that_nobody_can_connect_to_are_found() {
    let of_client = |address: &str| MINIMAL.replace("127.0.0.1:7101", address);
    let expected =
        "node.toml: nodes.0.client: \"http://h:1/\" isn't host:port; without http:// it is \"h:1\"";
    assert_eq!(refusal(&of_client("http://h:1/")), expected);
    let reachable = |address| read(&of_client(address)).unwrap().check_reachable();
    for fine in ["h:1", "127.0.0.1:1", "[::1]:1"] {
        assert_eq!(reachable(fine), Ok(()));
    }
    for (wrong, why) in [("0.0.0.0:1", "[listen]"), ("[::]:1", "[listen]"), ("::1:1", "brackets: [::1]:1")] {
        let (key, reason) = reachable(wrong).unwrap_err();
        assert_eq!(key, "nodes.0.client", "{key}: {reason}");
        assert!(reason.contains(why), "{key}: {reason}");
    }
}

#[test]
fn a_tilde_names_no_new_directory() {
    let refusal = refusal(&MINIMAL.replace("d/n1", "~/no such directory"));
    assert!(refusal.starts_with("node.toml: data_dir: \"~/no such directory\": ~ isn't"), "{refusal}");
}

#[test]
fn a_file_may_have_been_saved_by_an_editor_of_windows() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.toml");
    let text = format!("\u{feff}{}", MINIMAL.replace('\n', "\r\n"));
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [text.as_bytes(), &utf16] {
        fs::write(&path, saved).unwrap();
        let mut layers = Layers::default();
        layers.file(&path).unwrap();
        assert_eq!(Config::from_layers(layers, &origin()), read(MINIMAL));
    }
}

#[test]
fn a_value_outside_its_bounds_is_refused() {
    assert_eq!(refusal(&with("shards = 4097")), "node.toml: shards: 4097 is outside 0 to 4096");
    assert_eq!(refusal(&with("groups = 65")), "node.toml: groups: 65 is outside 0 to 64");
    assert_eq!(
        refusal(&section("[limits]\nbatch = \"1GiB\"")),
        "node.toml: limits.batch: 1GiB is outside 1KiB to 32MiB"
    );
}

#[test]
fn inconsistent_settings_are_rejected() {
    assert_eq!(refusal(&with("shards = 2\ngroups = 3")), "node.toml: groups: 3 groups can't share 2 shards");
    let late = refusal(&section("[timing]\nheartbeat = \"10s\""));
    assert_eq!(late, "node.toml: timing: limits: heartbeat must be shorter than check_quorum");
    let stranger = MINIMAL.replace("node = 1", "node = 2");
    assert_eq!(refusal(&stranger), "node.toml: node: 2 isn't one of [[nodes]]");
    let twice = section("[[nodes]]\nid = 1\nclient = \"a:1\"\npeer = \"a:2\"\nhttp = \"a:3\"");
    assert_eq!(refusal(&twice), "node.toml: nodes.1.id: 1 is listed twice");
    let shared = section("[[nodes]]\nid = 2\nclient = \"a:1\"\npeer = \"127.0.0.1:7201\"\nhttp = \"a:3\"");
    assert_eq!(refusal(&shared), "node.toml: nodes.1.peer: 127.0.0.1:7201 is used twice");
}

#[test]
fn missing_settings_are_named() {
    assert!(refusal("").contains("node.toml: node: is missing"));
    assert!(refusal("node = 1").contains("data_dir: is missing"));
    assert!(refusal("node = 1\ndata_dir = \"d\"").contains("nodes: is missing"));
    assert!(refusal(&MINIMAL.replace("id = 1", "")).contains("nodes.0.id: is missing, or zero"));
    assert!(refusal(&MINIMAL.replace("peer = ", "#")).contains("nodes.0.peer: is missing"));
}

#[test]
fn broken_toml_is_refused_with_its_place() {
    let refusal = refusal("node = = 1");
    assert!(refusal.starts_with("node.toml: line 1: "), "{refusal}");
    let mut layers = Layers::default();
    let missing = layers.file(std::path::Path::new("no/such/file.toml")).unwrap_err();
    assert_eq!(missing.origin, Origin::File("no/such/file.toml".to_string()));
}

fn layered(environment: &[(&str, &str)], flags: &[&str]) -> Result<Config, ConfigError> {
    let mut layers = Layers::default();
    layers.text(&section("[limits]\npipeline = 6\nbatch = \"3MiB\"\nqueue = \"3MiB\""), origin())?;
    layers.environment(environment.iter().map(|(name, value)| (name.to_string(), value.to_string())));
    let others = layers.flags(flags.iter().map(ToString::to_string))?;
    assert_eq!(others, Vec::<String>::new());
    Config::from_layers(layers, &origin())
}

#[test]
fn a_flag_wins_over_the_environment_over_the_file_over_the_default() {
    let environment = [("KVSERVER_LIMITS__PIPELINE", "4"), ("KVSERVER_LIMITS__BATCH", "4MiB"), ("PATH", "x")];
    let config = layered(&environment, &["--limits.pipeline", "5"]).unwrap();
    assert_eq!(config.bounds.pipeline, 5, "flag");
    assert_eq!(config.bounds.batch_bytes, 4 << 20, "environment");
    assert_eq!(config.bounds.queue_bytes, 3 << 20, "file");
    assert_eq!(config.bounds.segment_bytes, Bounds::default().segment_bytes, "default");
}

#[test]
fn flags_reach_every_kind_of_key() {
    let flags = [
        "--data-dir=elsewhere",
        "--timing.leases",
        "false",
        "--nodes.0.client",
        "h:1",
        "--faults.enabled=true",
    ];
    let config = layered(&[("KVSERVER_SHARDS", "64")], &flags).unwrap();
    assert_eq!(config.data_dir, PathBuf::from("elsewhere"));
    assert_eq!((config.shards, config.limits.leases, config.faults), (64, false, true));
    assert_eq!(config.nodes[0].client, "h:1");
}

#[test]
fn an_error_names_the_flag_or_variable_it_comes_from() {
    let refused =
        |environment: &[(&str, &str)], flags: &[&str]| layered(environment, flags).unwrap_err().to_string();
    assert_eq!(
        refused(&[], &["--limits.bach", "1MiB"]),
        "flag --limits.bach: limits.bach: unknown key; did you mean limits.batch?"
    );
    assert_eq!(refused(&[], &["--limits.batch"]), "flag --limits.batch: limits.batch: needs a value");
    let refusal = refused(&[("KVSERVER_TIMING__LEASE", "soon")], &[]);
    assert!(
        refusal.starts_with("environment KVSERVER_TIMING__LEASE: timing.lease: \"soon\": a duration"),
        "{refusal}"
    );
}

#[test]
fn other_arguments_and_foreign_variables_are_left_alone() {
    let mut layers = Layers::default();
    let args = ["--config", "node.toml", "--limits.queue", "8MiB", "--exit-with-stdin"];
    let others = layers.flags(args.iter().map(ToString::to_string)).unwrap();
    assert_eq!(others, ["--config", "node.toml", "--exit-with-stdin"]);
    assert!(layered(&[("KVSERVER_SERVICE_HOST", "10.0.0.1"), ("KVSERVER_LOG", "info")], &[]).is_ok());
}

#[test]
fn a_node_that_only_this_machine_reaches_leaves_nothing_open() {
    assert_eq!(Config::example().warnings(), Vec::<String>::new());
}

#[test]
fn open_ports_and_readable_secrets_are_named() {
    let directory = tempfile::tempdir().unwrap();
    let token = directory.path().join("token");
    fs::write(&token, "secret").unwrap();
    let mut config = Config::example();
    config.faults = true;
    config.listen.client = "0.0.0.0:7101".to_string();
    config.listen.http = "[::]:7301".to_string();
    let named = |config: &Config| {
        let warnings = config.warnings();
        warnings.iter().map(|line| line.split(':').next().unwrap().to_string()).collect::<Vec<_>>()
    };
    assert_eq!(named(&config), ["listen.client", "listen.client", "faults.enabled", "listen.http"]);
    config.faults = false;
    config.auth.token_file.clone_from(&token);
    fs::set_permissions(&token, Permissions::from_mode(0o644)).unwrap();
    assert_eq!(named(&config), ["listen.client", "auth.token_file"]);
    fs::set_permissions(&token, Permissions::from_mode(0o600)).unwrap();
    config.tls.cert = "cert.pem".into();
    assert_eq!(named(&config), Vec::<String>::new());
    config.listen.peer = "0.0.0.0:7201".to_string();
    config.tls.peers = Some(Mode::Dial);
    config.tls.clients = Some(Mode::Accept);
    assert_eq!(named(&config), ["listen.client", "listen.peer"]);
    config.tls.peers = Some(Mode::Require);
    assert_eq!(named(&config), ["listen.client"]);
}
