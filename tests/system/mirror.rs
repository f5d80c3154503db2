//! Mirrors on real processes (P15): refusals, outages, limits, and the page of the manual.

mod features;
mod protection;
mod under_load;

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, thread};

use client::{Client, ClientOptions, SnapshotOptions, Ttl};
use kvmirror::{Environment, Event};
use kvstore::mirror::Side;
use parking_lot::Mutex;
use tests::mirror::Mirror;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::work::{connect, runtime};
use tests::{Demo, kvctl, kvctl_alone, manual};

/// Starts a cluster without writing a key.
fn start(plan: Plan) -> Nodes {
    let mut nodes = Nodes::plan(plan);
    nodes.start_all();
    kvctl(&nodes.endpoints(), &["scan", ""]);
    nodes
}

fn single() -> Nodes {
    start(Plan::new(1))
}

fn between(source: &Nodes, target: &Nodes) -> Mirror {
    Mirror::new(&source.endpoints(), &target.endpoints())
}

fn get(nodes: &Nodes, key: &str) -> String {
    kvctl(&nodes.endpoints(), &["get", key]).trim_end().to_owned()
}

#[test]
fn a_wrong_file_overwrites_nothing() {
    let source = single();
    let target = single();
    let third = single();
    kvctl(&source.endpoints(), &["put", "a", "source"]);
    kvctl(&third.endpoints(), &["put", "a", "third"]);
    between(&target, &source).refused("run", "SWAPPED");
    between(&source, &third).refused("run", "NOT_EMPTY");

    let mirror = between(&source, &target);
    mirror.refused("failover --to target --accept-loss", "NOT_PAIRED");
    let _run = mirror.start();
    mirror.refused("failover --to target", "LOSS");
    for line in ["run", "switchover --to source", "failover --to source --accept-loss"] {
        between(&target, &source).refused(line, "SWAPPED");
    }
    between(&third, &target).refused("run", "ANOTHER_CLUSTER");
    assert_eq!([get(&source, "a"), get(&third, "a")], ["source", "third"]);
    mirror.switch_to("target");
    assert_eq!(get(&target, "a"), "source");
}

#[test]
fn the_commands_that_a_refused_failover_advises_work() {
    let source = single();
    let target = single();
    let nowhere = Nodes::plan(Plan::new(1));
    let mirror = between(&source, &target);
    drop(mirror.start());
    let follow_advice = |side: &str| {
        let said = mirror.refused(&format!("failover --to {side}"), "LOSS");
        for command in said.split('`').skip(1).step_by(2) {
            let line = command.strip_prefix("kvmirror ").unwrap().replace(" mirror.toml", "");
            mirror.ok(&line.replace("switchover", "switchover --max-pause 40s"));
        }
        assert_eq!(mirror.ok("status")[side]["role"], "primary");
    };
    follow_advice("target");
    mirror.ok("failover --to source --accept-loss");
    follow_advice("target");
    // The old primary misses this failover.
    between(&source, &nowhere).ok("failover --to source --accept-loss");
    follow_advice("target");
}

/// Two clusters, of which the target misses the first survey.
struct LateTarget {
    endpoints: [Vec<String>; 2],
    nowhere: Mutex<Option<Vec<String>>>,
}

impl Environment for LateTarget {
    fn options(&self, side: Side) -> ClientOptions {
        let nowhere = self.nowhere.lock().take_if(|_| side == Side::Target);
        let endpoints = nowhere.unwrap_or_else(|| self.endpoints[side as usize].clone());
        ClientOptions { endpoints, timeout: TIMEOUT, ..ClientOptions::default() }
    }

    fn now_ms(&self) -> u64 {
        UNIX_EPOCH.elapsed().unwrap().as_secs() * 1000
    }

    fn notify(&self, _event: Event<'_>) {}
}

#[test]
fn a_failover_overrides_an_earlier_one_of_which_it_learns_late() {
    let source = single();
    let target = single();
    let nowhere = Nodes::plan(Plan::new(1));
    let mirror = between(&source, &target);
    drop(mirror.start());
    between(&nowhere, &target).ok("failover --to target --accept-loss");
    let endpoints = [source.endpoints(), target.endpoints()];
    let late = LateTarget { endpoints, nowhere: Mutex::new(Some(nowhere.endpoints())) };
    runtime().block_on(async {
        kvmirror::Mirror::new(Arc::new(late), 1).fail_over(Side::Source).await.unwrap();
    });
    assert_eq!(mirror.roles()[0], "primary");
}

#[test]
fn only_a_failover_or_the_operators_word_gives_data_to_a_less_protected_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let token = dir.path().join("token").display().to_string();
    let hash = tests::stdout(&mut tests::kvctl_command(&["token", "create", &token]));
    let with_users = |name: &str, more: &str| {
        let file = dir.path().join(name);
        fs::write(
            &file,
            format!("users.admin = {{ roles = ['admin'], tokens = [{:?}] }}\n{more}", hash.trim()),
        )
        .unwrap();
        let mut nodes = Nodes::plan(Plan::new(1).with(&format!("--auth.file={}", file.display())));
        nodes.start_all();
        kvctl(&nodes.endpoints(), &["--token-file", &token, "scan", ""]);
        nodes
    };
    let with_tokens = |source: &Nodes, target: &Nodes| {
        let line = format!("token_file = {token:?}");
        between(source, target).with_line("[source]", &line).with_line("[target]", &line)
    };
    let source = with_users("closed", "");
    let public = with_users("public", "roles.all.read = ['']\nusers.anonymous.roles = ['all']");
    let open = single();
    for target in [&public, &open] {
        let mirror = with_tokens(&source, target);
        let said = mirror.refused("run", "LESS_PROTECTED");
        assert!(said.contains("allow_less_protection = true"), "{said}");
        assert_eq!(mirror.roles(), ["unpaired"; 2]);
    }

    drop(with_tokens(&source, &open).with_line("'30s'", "allow_less_protection = true").start());
    let mirror = with_tokens(&source, &open);
    for line in ["run", "verify", "switchover --to target"] {
        mirror.refused(line, "LESS_PROTECTED");
    }
    mirror.ok("failover --to target --accept-loss");
    mirror.ok("rejoin --lost lost.jsonl");
    mirror.switch_to("source");
    mirror.ok("failover --to source --accept-loss");
    mirror.refused("rejoin --lost lost.jsonl", "LESS_PROTECTED");
}

#[test]
fn the_secondary_does_not_hide_that_the_primary_rejects_a_token() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).to_str().unwrap().to_owned()
    };
    let token = file("token", "the-token-of-the-client");
    let mut source = single();
    let target = single();
    drop(between(&source, &target).start());
    source.stop(1);
    let setting = format!("KVSERVER_AUTH__TOKEN_FILE={}", file("other", "the-token-of-the-primary"));
    source.node_mut(1).within = vec!["env".to_owned(), setting];
    source.start_node(1);
    let endpoints = [target.endpoint(1), source.endpoint(1)].join(",");
    for command in [&["put", "a", "1"][..], &["scan"], &["scan", "--snapshot"], &["watch"]] {
        until("the primary's refusal", TIMEOUT, || {
            let output = kvctl_alone(
                &[&["-e", &endpoints, "--token-file", &token, "--timeout", "1s"], command].concat(),
            );
            (output.status.code() == Some(7)).then_some(())
        });
    }
}

#[test]
#[ignore = "slow: runs a dozen commands on two clusters"]
fn an_import_resumes_after_a_switchover_and_detects_failover_loss() {
    let source = single();
    let target = single();
    let dir = tempfile::tempdir().unwrap();
    let mirror = between(&source, &target);
    let file = dir.path().join("in.tsv");
    // A malformed last line stops the import at a known place.
    let import = |nodes: &Nodes, text: &str, flags: &[&str]| {
        fs::write(&file, text).unwrap();
        let line = ["-e", &nodes.endpoints().join(","), "--timeout", "60s", "import", file.to_str().unwrap()];
        tests::stderr(&kvctl_alone(&[&line, flags].concat()))
    };
    assert!(import(&source, "a\t1\nstop\n", &[]).contains("imported 1 record"));
    kvctl(&source.endpoints(), &["put", "a", "new"]);
    drop(mirror.start());
    mirror.switch_to("target");
    let said = import(&target, "a\t1\nb\t2\nstop\n", &[]);
    assert!(said.contains("continuing after 1 record"), "{said}");
    assert!(said.contains("imported 1 record"), "{said}");

    mirror.ok("failover --to source --accept-loss");
    let whole = "a\t1\nb\t2\nc\t3\n";
    until("the import notices the failover", TIMEOUT, || {
        import(&source, whole, &[]).contains("error[CHANGED]: line 1").then_some(())
    });
    // The first run never reached "c", so its old value needs no decision, however often the import stops.
    kvctl(&source.endpoints(), &["put", "c", "old"]);
    assert!(import(&source, "a\t1\nstop\n", &["--changed", "keep"]).contains("once line 2 is fixed"));
    assert!(import(&source, whole, &["--changed", "keep"]).contains("imported 2 records"));
    assert_eq!(kvctl(&source.endpoints(), &["scan"]), "a\tnew\nb\t2\nc\t3\n");
}

#[test]
#[ignore = "slow: restarts both clusters"]
fn a_mirror_catches_up_after_outages_of_its_process_and_of_either_cluster() {
    let mut source = single();
    let mut target = start(Plan::new(3).with_long_leases());
    let mirror = between(&source, &target);
    let runtime = runtime();
    let client = runtime.block_on(connect(source.endpoints()));
    let long = vec![7; 8 << 20];
    runtime.block_on(client.multi_put(&[("deleted", "1"), ("changed", "1")])).unwrap();
    drop(mirror.start());
    runtime.block_on(async {
        client.delete(b"deleted").await.unwrap();
        client.put_for(b"changed", b"2", Duration::from_secs(3600)).await.unwrap();
        client.put(b"\xff\0", &long).await.unwrap();
    });
    let _run = mirror.start();
    for nodes in [&mut source, &mut target] {
        nodes.kill(&nodes.ids());
        nodes.start_all();
        mirror.await_round();
    }
    target.kill(&[1]);
    assert_eq!(mirror.ok("verify")["keys"], 2);
    mirror.switch_to("target");
    runtime.block_on(async {
        let client = connect(mirror.endpoints.clone()).await;
        assert_eq!(client.get(b"deleted").await.unwrap(), None);
        assert!(matches!(client.ttl(b"changed").await.unwrap(), Ttl::In(_)));
        assert!(client.get(b"\xff\0").await.unwrap().unwrap().value == long);
    });
}

#[test]
#[ignore = "slow: fills a node"]
fn a_full_cluster_moves_to_a_larger_one() {
    let source = start(Plan::new(1).with("--limits.state=16MiB"));
    let target = single();
    runtime().block_on(async {
        let client = connect(source.endpoints()).await;
        for key in 0..=255 {
            if client.put(&[key], &[0; 500_000]).await.is_err_and(|error| error.is_state_full()) {
                return;
            }
        }
        panic!("the source doesn't fill up");
    });
    let mirror = between(&source, &target);
    drop(mirror.start());
    mirror.switch_to("target");
    kvctl(&mirror.endpoints, &["put", "a", "1"]);
    assert_eq!(get(&target, "a"), "1");
}

#[test]
#[ignore = "slow: fills two nodes twice"]
fn a_secondary_with_the_same_limit_follows_when_all_data_of_a_full_store_is_replaced() {
    let [source, target] = [(); 2].map(|()| start(Plan::new(1).with("--limits.state=4MiB")));
    let mirror = between(&source, &target);
    let runtime = runtime();
    let client = runtime.block_on(connect(source.endpoints()));
    // The new keys come first in a round, before the deletes of the old ones.
    for (old, new) in [("c/", "b/"), ("b/", "a/")] {
        kvctl(&source.endpoints(), &["del", "--prefix", old]);
        let refusal = (0..).find_map(|key| {
            runtime.block_on(client.put(format!("{new}{key}").as_bytes(), &[0; 20_000])).err()
        });
        assert!(refusal.unwrap().is_state_full());
        drop(mirror.start());
    }
    mirror.ok("verify");
}

#[test]
#[ignore = "slow: waits for a cluster that doesn't answer"]
fn a_write_runs_in_one_cluster_even_if_the_old_primary_has_missed_a_failover() {
    let source = single();
    let target = single();
    let mirror = between(&source, &target);
    kvctl(&source.endpoints(), &["put", "n", "0"]);
    drop(mirror.start());
    let nowhere = Nodes::plan(Plan::new(1));
    let runtime = runtime();
    let options = ClientOptions { endpoints: mirror.endpoints.clone(), ..ClientOptions::default() };
    let reader = until("a connection", TIMEOUT, || runtime.block_on(Client::connect(options.clone())).ok());
    let snapshot = || runtime.block_on(async { reader.snapshot(SnapshotOptions::default()).await.map(drop) });
    until("a snapshot", TIMEOUT, || snapshot().ok());
    between(&nowhere, &target).ok("failover --to target --accept-loss");
    let increment =
        |_: &usize| kvctl_alone(&["-e", &mirror.endpoints.join(","), "incr", "n"]).status.success();
    let acknowledged = (0..12).filter(increment).count();
    // Which cluster answers first is a race. The tests of the client's engine fix the order.
    let executed: usize =
        [&source, &target].map(|nodes| get(nodes, "n").parse().unwrap_or(usize::MAX)).iter().sum();
    assert!((acknowledged..=12).contains(&executed), "{acknowledged} acknowledged, {executed} executed");

    let removal = between(&source, &nowhere).with_timeout("300ms").command("remove").output().unwrap();
    assert!(tests::stderr(&removal).contains("--peer-is-gone"), "{removal:?}");
    mirror.ok("rejoin --lost lost.jsonl");
    until("the reader ends", TIMEOUT, || snapshot().err().filter(client::Error::is_another_cluster));
}

#[test]
#[ignore = "slow: waits for a time to live"]
fn keys_expire_only_in_the_primary_and_a_wiped_primary_is_replaced() {
    let source = single();
    let target = single();
    let wiped = single();
    let mirror = between(&source, &target);
    kvctl(&source.endpoints(), &["put", "kept", "1"]);
    drop(mirror.start());
    let mut ttl_s = 1;
    until("a round has the key", TIMEOUT, || {
        ttl_s *= 2;
        kvctl(&source.endpoints(), &["put", "short", "1", "--ttl", &format!("{ttl_s}s")]);
        (mirror.ok("verify")["keys"] == 2).then_some(())
    });
    until("the key expires", TIMEOUT, || (mirror.ok("status")["source"]["keys"] == 1).then_some(()));
    // There is no event to wait for. This gives a faulty secondary time to expire its copy.
    thread::sleep(Duration::from_secs(1));
    assert_eq!(mirror.ok("status")["target"]["keys"], 2);

    let mirror = between(&wiped, &target);
    mirror.refused("run", "ANOTHER_CLUSTER");
    mirror.refused("failover --to source --accept-loss", "ANOTHER_CLUSTER");
    assert!(!mirror.refused("failover --to target", "LOSS").contains("switchover"));
    mirror.ok("failover --to target --accept-loss");
    mirror.ok("remove");
    let mirror = between(&target, &wiped);
    let _run = mirror.start();
    mirror.switch_to("target");
    until("the key expires again", TIMEOUT, || (mirror.ok("status")["target"]["keys"] == 1).then_some(()));
    assert_eq!(get(&wiped, "kept"), "1");
}

#[test]
#[ignore = "slow: restarts two demo clusters"]
fn the_page_about_mirrors_works_as_written() {
    let page = include_str!("../../docs/how-to/mirror.md");
    // A slow machine needs a longer pause and longer timeouts.
    let mut script = manual::blocks(page, "sh")
        .replace("switchover", "switchover --max-pause 40s")
        .replace("[source]", "timeout = '15s'\n[source]");
    let dir = tempfile::tempdir().unwrap();
    let _demos = [("east", 7100), ("west", 8100)].map(|(name, base)| {
        fs::create_dir(dir.path().join(name)).unwrap();
        let demo = Demo::start_in(&dir.path().join(name), &[]);
        for node in [1, 2] {
            script = script.replace(&format!("127.0.0.1:{}", base + node), &demo.port(node, "client"));
        }
        demo
    });
    manual::run(page, &script, dir.path());
}
