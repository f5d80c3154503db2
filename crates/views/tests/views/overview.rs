//! Members, keys that expire, watchers and snapshots in the picture.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

use serde_json::{Value, json};
use views::picture::View;
use views::world::World;

fn apply(world: &mut World, t: u64, at: &str, mut event: Value) {
    (event["n"], event["t"], event["at"]) = (json!(t), json!(t), json!(at));
    world.apply(&serde_json::from_value(event).unwrap());
}

fn picture(world: &World, t: u64) -> Value {
    serde_json::to_value(world.picture(&View::default(), t)).unwrap()
}

#[test]
fn a_standby_has_a_row_but_no_vote_and_a_removed_node_disappears() {
    let mut world = World::new(0);
    let map =
        json!({"k": "map", "config": 1, "change": "", "owners": [], "groups": [{"id": 1, "nodes": [1, 2]}]});
    apply(&mut world, 1, "cluster", map);
    for (node, up) in [("n1", true), ("n2", false), ("n3", false), ("n4", true)] {
        apply(&mut world, 2, node, json!({"k": "node", "up": up}));
    }
    let group =
        json!({"id": 1, "voters": [1, 2], "standbys": [4], "desired": [1, 2, 4], "progress": "waits for n2"});
    apply(&mut world, 3, "cluster", json!({"k": "members", "nodes": [1, 2, 4], "groups": [group]}));
    let shown = world.picture(&View::default(), 4);
    assert_eq!(shown.nodes.iter().map(|node| node.id).collect::<Vec<_>>(), [1, 2, 4]);
    assert_eq!((shown.focus.replicas[2].role.as_str(), shown.groups[0].serves), ("standby", false));
    assert!(shown.sentence.text.ends_with("Group 1 is changing its members, and waits for n2."));
}

#[test]
fn the_reports_of_running_nodes_are_added_up() {
    let mut world = World::new(0);
    let expiring = json!([{"key": "a", "ttl_s": 1}, {"key": "lock", "ttl_s": 9, "holder": "process 1 on h"}]);
    let watched = json!([{"key": "a", "watchers": 2}]);
    for node in ["n1", "n2", "n3"] {
        apply(
            &mut world,
            1,
            node,
            json!({"k": "activity", "expiring": expiring, "watchers": 3, "watched": watched}),
        );
    }
    apply(&mut world, 2, "n3", json!({"k": "node", "up": false}));
    let shown = world.picture(&View::default(), 3).activity.unwrap();
    assert_eq!((shown.watchers, shown.watched[0].watchers), (6, 4));
    assert_eq!(shown.expiring.iter().map(|it| it.key.as_str()).collect::<Vec<_>>(), ["lock", "a"]);
}

#[test]
fn a_snapshot_passes_through_the_groups() {
    let mut world = World::new(0);
    for (t, group, step) in [(100, 1, "close"), (300, 2, "close"), (900, 1, "open")] {
        let requests = json!([{"text": format!("snapshot ab: {step}")}]);
        apply(&mut world, t, "n1", json!({"k": "proposed", "g": group, "requests": requests}));
    }
    // The trace has left out the slots of group 3.
    apply(&mut world, 1000, "n2", json!({"k": "activity", "snapshots": [["ab", 3]]}));
    let groups = |world: &World, t| picture(world, t)["activity"]["snapshot"]["groups"].clone();
    let expected = json!([
        {"group": 1, "state": "kept", "closed_us": [0, 800]},
        {"group": 2, "state": "closed", "closed_us": null},
        {"group": 3, "state": "kept", "closed_us": null},
    ]);
    assert_eq!(groups(&world, 1000), expected);
    assert_eq!(groups(&world, 100_000_000)[2]["state"], "kept");
    apply(&mut world, 100_000_000, "n2", json!({"k": "activity"}));
    assert_eq!(groups(&world, 100_000_000)[2]["state"], "released");
    assert_eq!(groups(&world, 200_000_000), Value::Null);
}
