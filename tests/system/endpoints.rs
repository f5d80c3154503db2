//! The endpoints of `kvctl` on real processes: they must lead to one cluster, and `https://` requires TLS.

use tests::mirror::Mirror;
use tests::nodes::{Nodes, Plan, TIMEOUT, until};
use tests::{Demo, kvctl, kvctl_alone, stderr};

/// Starts a cluster without writing a key.
fn single() -> Nodes {
    let mut nodes = Nodes::plan(Plan::new(1));
    nodes.start_all();
    kvctl(&nodes.endpoints(), &["scan", ""]);
    nodes
}

#[test]
fn every_kind_of_command_refuses_unrelated_clusters() {
    let clusters = [single(), single()];
    let [one, other] = clusters.each_ref().map(|cluster| cluster.endpoint(1));
    let both = format!("{one},{other}");
    for command in
        ["get k", "put k v", "status", "health", "node list", "group list", "whoami", "upgrade status"]
    {
        let line = Vec::from_iter(["-e", &both].into_iter().chain(command.split(' ')));
        // On a busy machine, the second answer may come too late.
        let refusal = until(command, TIMEOUT, || {
            Some(stderr(&kvctl_alone(&line))).filter(|text| text.starts_with("error[ANOTHER_CLUSTER]"))
        });
        assert!(refusal.contains(&one) && refusal.contains(&other), "{refusal}");
    }
}

#[test]
fn an_admin_command_takes_the_newest_timeline_of_a_mirror() {
    let (mut old, new) = (single(), single());
    let mirror = Mirror::new(&old.endpoints(), &new.endpoints());
    drop(mirror.start());
    old.kill(&[1]);
    mirror.ok("failover --to target --accept-loss");
    old.start_all();
    kvctl(&old.endpoints(), &["health", "--wait"]);
    let mut in_a_row = 0;
    until("ten listings in a row show the new primary", TIMEOUT, || {
        let is_new = kvctl(&mirror.endpoints, &["node", "list"]).contains(&new.endpoint(1));
        in_a_row = if is_new { in_a_row + 1 } else { 0 };
        (in_a_row == 10).then_some(())
    });
}

#[test]
fn https_works_only_with_tls() {
    let demo = Demo::start(&["--nodes", "1", "--tls"]);
    let endpoint = format!("https://{}", demo.endpoints()[0]);
    let refused = kvctl_alone(&["-e", &endpoint, "put", "k", "v"]);
    assert_eq!(refused.status.code(), Some(2));
    assert!(stderr(&refused).contains("requires TLS"), "{refused:?}");
    let [ca, cert, key] = ["ca.pem", "admin.pem", "admin.key"]
        .map(|name| demo.dir().join("certs").join(name).display().to_string());
    kvctl(&[endpoint], &["--cacert", &ca, "--cert", &cert, "--key", &key, "put", "k", "v"]);
}
