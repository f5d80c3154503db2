//! A node that isn't a member of the cluster neither holds its formats back, nor defines it for `kvctl`.

use std::fs;

use serde_json::Value;
use tests::kvctl;
use tests::nodes::{Nodes, Plan, TIMEOUT};

#[test]
fn a_planned_node_in_the_configuration_turns_no_feature_off() {
    let mut nodes = Nodes::start(Plan::new(1));
    nodes.stop(1);
    let path = nodes.node(1).data().with_file_name("node.toml");
    let host = nodes.endpoint(1).split(':').next().unwrap().to_owned();
    let planned =
        format!("[[nodes]]\nid = 2\nclient = \"{host}:1\"\npeer = \"{host}:2\"\nhttp = \"{host}:3\"\n");
    fs::write(&path, fs::read_to_string(&path).unwrap() + &planned).unwrap();
    nodes.start_node(1);
    nodes.await_serving(TIMEOUT);

    let backup = nodes.dir().join("backup");
    kvctl(&nodes.endpoints(), &["put", "session", "1", "--ttl", "1h"]);
    kvctl(&nodes.endpoints(), &["lock", "job", "--", "true"]);
    kvctl(&nodes.endpoints(), &["backup", "create", backup.to_str().unwrap()]);
}

#[test]
fn a_node_on_an_empty_disk_doesnt_make_the_members_look_down() {
    let mut nodes = Nodes::start(Plan::new(3));
    nodes.kill(&[3]);
    let data = nodes.node(3).data();
    fs::rename(&data, data.with_file_name("unmounted")).unwrap();
    nodes.start_node(3);
    nodes.await_condition(3, "check data_dir");

    for endpoints in [vec![nodes.endpoint(3)], vec![nodes.endpoint(3), nodes.endpoint(1)]] {
        let status: Value =
            serde_json::from_str(&kvctl(&endpoints, &["-o", "json", "upgrade", "status"])).unwrap();
        let up: Vec<_> = status["nodes"].as_array().unwrap().iter().map(|node| &node["up"]).collect();
        assert_eq!(up, [true; 3], "{status}");
    }
}
