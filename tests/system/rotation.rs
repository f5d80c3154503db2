//! Tests the life of an encrypted cluster: its certificates, the switch to TLS and back, a new authority, a new node.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::{Demo, stderr};

/// A command that runs `kvctl` in a directory.
fn kvctl(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(tests::binaries().join("kvctl"));
    command.current_dir(dir).args(line.split_whitespace()).stdin(Stdio::null());
    command.env_clear().envs([("KVCTL_TIMEOUT", "60s"), tests::NODE_TIMEOUT]);
    command
}

fn ok(dir: &Path, line: &str) -> String {
    tests::stdout(&mut kvctl(dir, line))
}

/// A plain cluster whose settings change while it runs.
struct Cluster {
    demo: Demo,
    /// The original configuration of each node.
    configs: Vec<String>,
}

const PLAIN: &str = "";
const TLS: &str = "--cacert both.pem";

impl Cluster {
    fn start() -> Cluster {
        let demo = Demo::start(&[]);
        let read = |name: &str| fs::read_to_string(demo.dir().join(name)).unwrap();
        let config = |node| format!("cluster_name = \"prod\"\n{}", read(&format!("n{node}/node.toml")));
        let configs: Vec<String> = (1..=3).map(config).collect();
        fs::write(demo.dir().join("cluster.toml"), &configs[0]).unwrap();
        for dir in ["old", "new"] {
            ok(demo.dir(), &format!("certs create --config cluster.toml --dir {dir}"));
        }
        fs::write(demo.dir().join("both.pem"), read("old/ca.pem") + &read("new/ca.pem")).unwrap();
        Cluster { demo, configs }
    }

    fn line(&self, flags: &str, command: &str) -> String {
        format!("-e {} -o json {flags} {command}", self.demo.endpoints().join(","))
    }

    fn await_security(&self, flags: &str, node: usize, condition: impl Fn(&Value) -> bool) {
        until("the security settings of a node", TIMEOUT, || {
            let status: Value =
                serde_json::from_str(&ok(self.demo.dir(), &self.line(flags, "status"))).unwrap();
            condition(&status["nodes"][node - 1]["security"]).then_some(())
        });
    }

    /// Changes one node after the other. `certs` and `ca` are paths in the demo's directory.
    fn step(&self, peers: &str, others: &str, certs: &str, ca: &str) {
        let dir = self.demo.dir().display();
        for (node, config) in (1..).zip(&self.configs) {
            let log = || fs::read_to_string(format!("{dir}/n{node}/kvserver.log")).unwrap();
            let reloads = || log().matches("audit: reloaded").count();
            let before = reloads();
            let own = format!("{dir}/{certs}/n{node}");
            let tls = format!(
                "[tls]\ncert = '{own}.pem'\nkey = '{own}.key'\nca = '{dir}/{ca}'\n\
                 peers = '{peers}'\nclients = '{others}'\nhttp = '{others}'\n"
            );
            fs::write(format!("{dir}/n{node}/node.toml"), format!("{config}{tls}")).unwrap();
            self.demo.reload(node);
            until("a reload", TIMEOUT, || (reloads() > before).then_some(()));
        }
    }

    /// Makes changes during one run of `bench`, in which no call may fail.
    fn under_load(&self, flags: &str, change: impl FnOnce()) {
        let await_writes = || {
            let keys = || ok(self.demo.dir(), &self.line(flags, "scan"));
            // The first changes may be the preparation of the run.
            for _ in 0..3 {
                let before = keys();
                until("the load writes", TIMEOUT, || (keys() != before).then_some(()));
            }
        };
        let line = self.line(flags, "bench --workload mixed --clients 8 --keys 2 --seconds 600");
        let mut bench = kvctl(self.demo.dir(), &line);
        let bench = bench.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let changed = catch_unwind(AssertUnwindSafe(|| {
            await_writes();
            change();
            await_writes();
        }));
        kill_process(Pid::from_child(&bench), Signal::INT).unwrap();
        let output = bench.wait_with_output().unwrap();
        assert!(changed.is_ok(), "{}", stderr(&output));
        assert!(!output.stdout.is_empty(), "{}", stderr(&output));
        let result: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(result["errors"], 0, "{result}");
    }
}

#[test]
#[ignore = "slow: reloads three nodes a dozen times under load"]
fn enabling_rotating_and_disabling_tls_cause_no_error() {
    let cluster = Cluster::start();
    cluster.under_load(PLAIN, || {
        cluster.step("accept", "accept", "old", "old/ca.pem");
        cluster.await_security(PLAIN, 1, |it| it["peers"]["plain_connections"].as_u64() > Some(0));
        cluster.step("dial", "accept", "old", "old/ca.pem");
        cluster.await_security(PLAIN, 1, |it| it["peers"]["plain_connections"] == 0);
        cluster.step("require", "accept", "old", "old/ca.pem");
    });
    cluster.under_load(TLS, || {
        cluster.step("require", "require", "old", "old/ca.pem");
        for name in ["old/n1.key", "old/n1.pem", "old/ca.pem", "n1/node.toml"] {
            let path = cluster.demo.dir().join(name);
            let whole = fs::read_to_string(&path).unwrap();
            let half = whole.split_once("[tls]").map_or(&whole[..whole.len() / 2], |(valid, _)| valid);
            for (text, fails) in [(half, true), (&whole, false)] {
                fs::write(&path, text).unwrap();
                cluster.demo.reload(1);
                cluster.await_security(TLS, 1, |it| {
                    it["reload_error"].is_string() == fails && it["peers"]["mode"] == "require"
                });
            }
        }
        cluster.step("require", "require", "old", "both.pem");
        cluster.step("require", "require", "new", "both.pem");
        cluster.step("require", "require", "new", "new/ca.pem");
        ok(cluster.demo.dir(), &cluster.line("--cacert new/ca.pem", "put k v"));
        cluster.step("require", "accept", "new", "new/ca.pem");
    });
    cluster.under_load(PLAIN, || {
        cluster.step("dial", "accept", "new", "new/ca.pem");
        cluster.step("accept", "accept", "new", "new/ca.pem");
        cluster.step("off", "off", "new", "new/ca.pem");
    });
    assert!(ok(cluster.demo.dir(), &cluster.line(PLAIN, "get k")).contains("\"v\""));
}

#[test]
#[ignore = "slow: replaces a node, moves shards and restores a backup"]
fn an_encrypted_cluster_replaces_a_node_moves_shards_and_is_backed_up() {
    let mut nodes = Nodes::plan(Plan::new(3));
    let dir = &nodes.dir().to_owned();
    fs::write(dir.join("access.toml"), "users.admin.roles = ['admin']").unwrap();
    let start_securely = |nodes: &mut Nodes, node: u32| {
        let file = dir.join(format!("n{node}/node.toml"));
        let at = dir.display();
        let config = format!(
            "cluster_name = 'prod'\nauth.file = '{at}/access.toml'\n{}[tls]\npeers = 'require'\n\
             cert = '{at}/certs/n{node}.pem'\nkey = '{at}/certs/n{node}.key'\nca = '{at}/certs/ca.pem'\n",
            fs::read_to_string(&file).unwrap()
        );
        fs::write(&file, config).unwrap();
        ok(dir, &format!("certs create --config n{node}/node.toml"));
        nodes.start_node(node);
    };
    for node in 1..=3 {
        start_securely(&mut nodes, node);
    }
    let flags = format!(
        "-e {} --cacert certs/ca.pem --cert certs/admin.pem --key certs/admin.key",
        nodes.endpoint(1)
    );
    let admin = |line: &str| ok(dir, &format!("{flags} {line}"));
    admin("health --wait 60s");
    admin("mput a=1 b=2 c=3 d=4 e=5 f=6");
    let records = admin("export");

    let new = nodes.add_node();
    nodes.kill(&[new]);
    start_securely(&mut nodes, new);
    until("the new node registers", TIMEOUT, || {
        admin("-o json node list").contains("\"id\":4,").then_some(())
    });
    admin("node replace 3 --with 4 --wait");
    until("the old node is refused", TIMEOUT, || {
        nodes.node(1).log().contains("n3 was removed").then_some(())
    });
    nodes.kill(&[2]);
    admin("shard move 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 --to 1 --wait");
    assert_eq!(admin("export"), records);

    admin("backup create backup");
    nodes.kill(&[1, 3, 4]);
    assert_eq!(ok(dir, "demo --tls --base-port 0 --nodes 1 --restore backup --exec export"), records);
}

#[test]
fn certs_adds_missing_files_and_never_replaces_a_key() {
    let nodes = Nodes::plan(Plan::new(2));
    let dir = nodes.dir();
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
    let refusal = |line: &str| {
        let output = kvctl(dir, line).output().unwrap();
        assert!(!output.status.success(), "{line}");
        stderr(&output)
    };
    for name in ["prod", "test"] {
        fs::write(dir.join(name), format!("cluster_name = '{name}'\n{}", read("n1/node.toml"))).unwrap();
    }
    assert!(refusal("certs create --config n1/node.toml").contains("cluster_name is missing"));
    assert!(refusal("certs user shop").contains("kvctl certs create"));
    ok(dir, "--cacert certs/ca.pem certs create --config prod");
    let lasting =
        || ["ca.pem", "ca.key", "n1.key", "n2.key", "admin.key"].map(|name| read(&format!("certs/{name}")));
    let before = lasting();
    let first = read("certs/n1.pem");
    fs::remove_file(dir.join("certs/n2.pem")).unwrap();
    assert_eq!(ok(dir, "certs create --config prod").matches("created").count(), 1);
    assert!(ok(dir, "-o json certs create --config prod --host lb.example").contains("lacks lb.example"));
    assert_eq!(read("certs/n1.pem"), first);
    ok(dir, "certs create --config prod --renew");
    assert_ne!(read("certs/n1.pem"), first);
    assert!(!ok(dir, "-o json certs create --config prod --host lb.example").contains("lacks"));
    assert!(refusal("certs create --config test").contains("authority of the cluster prod"));
    for name in ["ca", "n1", "../shop"] {
        assert!(refusal(&format!("certs user {name} --renew")).contains("invalid value"));
    }
    assert!(refusal("token create certs/ca.key").contains("exists"));
    assert_eq!(lasting(), before);
    ok(dir, "token create token");
    for secret in ["certs/ca.key", "certs/n1.key", "token"] {
        assert_eq!(dir.join(secret).metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}

#[test]
fn certs_serves_a_second_cluster_without_harming_the_first() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    for host in ["a.example", "10.0.0.2"] {
        let node = format!("{{ id = 1, client = '{host}:1', peer = '{host}:2', http = '{host}:3' }}");
        fs::write(dir.join(host), format!("cluster_name = 'prod'\nnodes = [{node}]")).unwrap();
    }
    let list = |certs: &str| {
        let list: Value =
            serde_json::from_str(&ok(dir, &format!("-o json certs list --dir {certs}"))).unwrap();
        let [admin, ca, node] = list["certificates"].as_array().unwrap().clone().try_into().unwrap();
        assert!(admin["expiry_unix_s"].as_u64().unwrap() < ca["expiry_unix_s"].as_u64().unwrap());
        (
            ca["fingerprint"].clone(),
            ["a.example", "10.0.0.2"].map(|host| node["names"].to_string().contains(host)),
        )
    };
    ok(dir, "certs create --config a.example");
    let (authority, _) = list("certs");
    assert!(
        ok(dir, "-o json certs create --config 10.0.0.2").contains("another --dir with --authority certs")
    );
    ok(dir, "certs create --config 10.0.0.2 --dir second --authority certs");
    assert_eq!(list("second"), (authority.clone(), [false, true]));
    assert!(ok(dir, "-o json certs create --config 10.0.0.2 --renew").contains("still names a.example"));
    assert_eq!(list("certs"), (authority, [true, true]));

    ok(dir, "certs create --config a.example --dir third --days 3");
    // A short-lived certificate gets a warning only in the last quarter of its lifetime.
    assert!(!ok(dir, "-o json certs list --dir third").contains("the certificate expires on"));
    let mixed = kvctl(dir, "certs create --config a.example --dir third --authority certs").output().unwrap();
    assert!(stderr(&mixed).contains("has another authority"), "{}", stderr(&mixed));
}
