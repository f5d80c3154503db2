//! The state that a mirror doesn't copy, or that a failover leaves behind.

use std::io::read_to_string;
use std::process::{Command, Stdio};
use std::time::Duration;

use client::{Client, ClientOptions, Error, SnapshotOptions, WatchOptions, WatchedKeys};
use kvstore::key::shard_of;
use serde_json::{Value, json};
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::work::runtime;
use tests::{Process, binaries, kvctl, kvctl_alone};

use super::{between, single};

fn role(nodes: &Nodes) -> Value {
    let status: Value = serde_json::from_str(&kvctl(&nodes.endpoints(), &["status", "-o", "json"])).unwrap();
    status["mirror"]["primary"].clone()
}

#[test]
#[ignore = "slow: switches over"]
fn commands_name_the_role_and_the_tenants_that_one_cluster_lacks() {
    let source = single();
    let target = single();
    let mirror = between(&source, &target);
    let set_tenant =
        |nodes: &Nodes| kvctl(&nodes.endpoints(), &["tenant", "set", "shop", "--prefix", "shop/"]);
    set_tenant(&source);
    drop(mirror.start());
    for line in ["status", "verify", "switchover --max-pause 40s --to target"] {
        let warnings = mirror.ok(line)["warnings"].clone();
        assert!(
            warnings[0].as_str().unwrap().starts_with("target lacks the tenant \"shop\""),
            "{line}: {warnings}"
        );
    }
    until("the roles are shown", TIMEOUT, || (role(&source) == false && role(&target) == true).then_some(()));
    set_tenant(&target);
    assert_eq!(mirror.ok("status")["warnings"], json!([]));
    mirror.ok("remove");
    until("no role is shown", TIMEOUT, || role(&target).is_null().then_some(()));
}

#[test]
#[ignore = "slow: fails over, and waits for a time to live"]
fn a_lost_persist_is_saved_and_remove_does_not_strand_it() {
    let source = single();
    let target = single();
    let mirror = between(&source, &target);
    let old = source.endpoints();
    let new = target.endpoints();
    let in_other_shard = |key: &String| shard_of(key.as_bytes(), 16) != shard_of(b"a", 16);
    let deleted = (0..).map(|number| format!("deleted{number}")).find(in_other_shard).unwrap();
    kvctl(
        &old,
        &["mput", "{a}persisted=1", "{a}extended=1", "{a}same=1", &format!("{deleted}=1"), "--ttl", "1h"],
    );
    drop(mirror.start());
    kvctl(&old, &["persist", "{a}persisted"]);
    kvctl(&old, &["expire", "{a}extended", "30d"]);
    mirror.ok("failover --to target --accept-loss");
    kvctl(&new, &["del", &deleted]);
    // The test can't wait for an hour.
    kvctl(&new, &["expire", "{a}persisted", "1ms"]);
    let is_gone = || kvctl_alone(&["-e", &new[0], "get", "{a}persisted"]).status.code() == Some(3);
    until("the key expires", TIMEOUT, || is_gone().then_some(()));

    assert!(mirror.refused("remove", "DEPOSED").contains("kvmirror rejoin"));
    assert_eq!(mirror.ok("rejoin --lost lost.jsonl")["removed_keys"], 1);
    let change = |line: &str| {
        let lost: Value = serde_json::from_str(line).unwrap();
        json!([lost["key"], lost["change"], lost["lost"]["value"]])
    };
    let saved: Vec<Value> = mirror.read("lost.jsonl").lines().map(change).collect();
    assert_eq!(saved, [json!(["{a}extended", "expiry", "1"]), json!(["{a}persisted", "removed", "1"])]);

    kvctl(&new, &["put", "lost", "1"]);
    mirror.ok("failover --to source --accept-loss");
    mirror.refused("remove", "DEPOSED");
    assert_eq!(mirror.ok("remove --accept-loss")["removed"], true);
}

#[test]
#[ignore = "slow: fails over twice, and restores a backup"]
fn tokens_grow_through_failovers_and_a_restore() {
    let source = single();
    let target = single();
    let dir = tempfile::tempdir().unwrap();
    let mirror = between(&source, &target);
    let file = dir.path().join("backup").display().to_string();
    let token = |endpoints: &[String]| -> u64 {
        kvctl(endpoints, &["lock", "job", "--", "printenv", "SYNOD_TOKEN"]).trim().parse().unwrap()
    };
    let mut tokens = vec![token(&source.endpoints())];
    kvctl(&source.endpoints(), &["backup", "create", &file]);
    drop(mirror.start());
    for (side, nodes) in [("target", &target), ("source", &source)] {
        mirror.ok(&format!("failover --to {side} --accept-loss"));
        mirror.ok("rejoin --lost lost.jsonl");
        tokens.push(token(&nodes.endpoints()));
    }
    let mut restored = Nodes::plan(Plan::new(1).with("--awaits_backup=true"));
    restored.start_all();
    kvctl(&restored.endpoints(), &["backup", "restore", &file]);
    tokens.push(token(&restored.endpoints()));
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

#[test]
#[ignore = "slow: switches over, restores a backup, and waits for timeouts"]
fn watches_and_snapshots_notice_that_a_restore_has_replaced_a_mirrored_cluster() {
    let source = single();
    let mut target = single();
    let dir = tempfile::tempdir().unwrap();
    let mirror = between(&source, &target);
    let file = dir.path().join("backup").display().to_string();
    kvctl(&source.endpoints(), &["backup", "create", &file]);
    let mut restored = Nodes::plan(Plan::new(1).with("--awaits_backup=true"));
    restored.start_all();
    kvctl(&restored.endpoints(), &["backup", "restore", &file]);
    restored.kill(&[1]);
    drop(mirror.start());
    mirror.switch_to("target");

    let runtime = runtime();
    let key = || WatchedKeys::Key(b"a".to_vec());
    let endpoints = [target.endpoints(), restored.endpoints()].concat();
    let cursor = dir.path().join("cursor");
    let mut command = Command::new(binaries().join("kvctl"));
    command.args(["-e", &endpoints.join(","), "--timeout", "20s", "watch", "a"]);
    command.args(["--from", &format!("@{}", cursor.display())]).stderr(Stdio::piped());
    let mut kvctl_watch = Process(command.spawn().unwrap());
    until("kvctl watches", TIMEOUT, || cursor.exists().then_some(()));
    let options = ClientOptions { endpoints, timeout: Duration::from_secs(2), ..ClientOptions::default() };
    let client =
        until("the client connects", TIMEOUT, || runtime.block_on(Client::connect(options.clone())).ok());
    let begin_watch = || runtime.block_on(client.watch(key(), WatchOptions::default()));
    let mut watch = until("the watch begins", TIMEOUT, || begin_watch().ok());
    target.kill(&[1]);
    restored.start_all();

    let notices = |what: &str, call: &mut dyn FnMut() -> Option<Error>| {
        until(what, TIMEOUT, || {
            call().expect("the other cluster is never used").is_another_cluster().then_some(())
        });
    };
    notices("a running watch notices", &mut || runtime.block_on(watch.next()).err());
    notices("a new watch notices", &mut || begin_watch().err());
    notices("a snapshot notices", &mut || {
        runtime.block_on(client.snapshot(SnapshotOptions::default())).err()
    });
    let status = until("kvctl notices", TIMEOUT, || kvctl_watch.0.try_wait().unwrap());
    let stderr = read_to_string(kvctl_watch.0.stderr.take().unwrap()).unwrap();
    assert_eq!(status.code(), Some(5), "{status}: {stderr}");
    assert!(stderr.contains("error[ANOTHER_CLUSTER]"), "{status}: {stderr}");
}
