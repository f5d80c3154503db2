//! The pictures of the worlds of shards and replication show what happened, and their limits are enforced.

use lab::script::{Script, WorldName};
use lab::view::{PendingKind, Row, View};

use crate::play;

fn row<'a>(view: &'a View, name: &str) -> &'a Row {
    view.rows.iter().find(|row| row.name == name).unwrap()
}

fn lost(view: &View) -> Vec<&str> {
    view.diagram.arrows.iter().filter(|arrow| arrow.lost).map(|arrow| arrow.text.as_str()).collect()
}

#[test]
fn a_move_shows_both_copies_and_the_messages_that_are_due() {
    let moving = "cluster chunk=1000 lag=8; append c1 0/a x; move 0 to 2; round 2; append c2 0/a y";
    let view = play(WorldName::Shard, moving);
    let due = |name| (row(&view, name).pending[0].kind, row(&view, name).pending[0].detail.as_str());
    assert_eq!(due("g2"), (PendingKind::Work, "Freeze to g1, Pull to g1"));
    assert_eq!(due("m"), (PendingKind::Timer, "Stage to g2"));

    let view = play(WorldName::Shard, &format!("{moving}; send g2; deliver Freeze"));
    let copy = |name| (row(&view, name).cells[0].text.as_str(), row(&view, name).cells[0].meaning);
    assert_eq!([copy("g1"), copy("g2")], [("a=xy", "frozen"), ("a=x", "staging")]);
    assert_eq!(row(&view, "g2").facts, ["shard 0 remembers c1 #1"]);
    assert_eq!(view.summary, "Shard 0 is moving from g1 to g2, and no group serves it now.");
}

#[test]
fn lost_replies_and_the_messages_of_a_crashed_leader_are_drawn_as_lost() {
    let view =
        play(WorldName::Shard, "cluster; lose reply c1; put c1 0/a x; txn c2: swap 0/a 1/b; leader g1 dies");
    assert_eq!(lost(&view), ["written length=1 v1: lost", "Prepare shard 1 c2 #1 try 0.1 [b rw]"]);
    assert_eq!(row(&view, "c1").facts, ["#1 put 0/a x", "no reply"]);
}

#[test]
fn a_copy_that_lacks_an_acknowledged_write_is_outdated() {
    let view = play(
        WorldName::Replication,
        "naive before-copying; append c1 n1 x a; stabilize; append c1 n1 x b; deliver #1",
    );
    let cell = |name| (row(&view, name).cells[0].text.as_str(), row(&view, name).cells[0].meaning);
    assert_eq!(
        [cell("c1"), cell("n1"), cell("n2")],
        [("ab", "received"), ("ab", "stored"), ("a", "outdated")]
    );
}

#[test]
fn a_command_past_a_limit_is_refused() {
    let shard = [
        ("cluster shards=13", "at most 12 shards"),
        ("cluster shards=6 groups=6; join 7", "at most 6 groups"),
        ("cluster; round 101", "at most 100 rounds"),
        ("cluster; tick 60001", "at most 60000 ms"),
        ("cluster; fill c1 0/k 1201 for 100", "at most 1200 more keys"),
        ("cluster; fill c1 0/k 65 for 100; move 0 to 2", "moves no shards"),
        ("cluster; move 0 to 2; fill c1 0/k 65 for 100", "at most 64 more keys"),
        ("cluster; fill c1 0/k 65 for 100; tick 1001", "at most 1000 ms"),
        ("cluster; down g1; finish", "have a majority"),
    ];
    let doubled = format!("cluster; move 0 to 2; send{}", "; duplicate".repeat(6));
    let clients: String = (1..=11).map(|client| format!("; ack c{client}")).collect();
    let keys: String = (1..=6).map(|key| format!("; get c1 n1 k{key}")).collect();
    let others = [
        (WorldName::Shard, doubled, "copies no messages"),
        (WorldName::Shard, format!("cluster{clients}"), "at most 10 clients"),
        (WorldName::Replication, format!("pair{keys}"), "at most 6 keys"),
    ];
    let shard = shard.map(|(commands, reason)| (WorldName::Shard, commands.to_string(), reason));
    for (world, commands, reason) in shard.into_iter().chain(others) {
        let errors = play(world, &commands).errors;
        assert!(errors.len() == 1 && errors[0].text.contains(reason), "{commands}: {errors:?}");
    }
}

/// Returns the picture of the shards after these commands, which may contain semicolons.
fn play_lines(commands: &[&str]) -> View {
    lab::view(&Script::parse(WorldName::Shard, &commands.join("\n")).unwrap()).unwrap()
}

#[test]
fn a_bundle_shows_its_members_the_queue_and_all_writes_of_its_commit() {
    let bundle = "batch txn c1: incr 0/a -1, incr 1/b 1; txn c2: incr 0/c -2, incr 1/b 2";
    let begun = ["cluster", bundle, "txn c3: incr 0/d -3, incr 1/b 3"];
    let view = play_lines(&begun);
    assert_eq!(
        row(&view, "g1").facts,
        ["the bundle of c1 #1, c2 #1 is undecided", "c1 #1 locks a, c", "c3 #1 is queued"]
    );

    let view = play_lines(&[&begun[..], &["deliver Prepare", "deliver Granted"]].concat());
    assert_eq!(row(&view, "g2").pending[0].detail, "c1 #1: commit, b=1, b=3");
}

#[test]
fn a_batch_is_within_the_limits() {
    let batch = |clients: &[u32]| {
        let requests: Vec<String> = clients.iter().map(|client| format!("ack c{client}")).collect();
        format!("batch {}", requests.join("; "))
    };
    let errors = play_lines(&["cluster", &batch(&[1; 11])]).errors;
    assert!(errors[0].text.contains("at most 10 requests"), "{errors:?}");
    let errors = play_lines(&["cluster", &batch(&[1, 2, 3, 4, 5, 6]), &batch(&[7, 8, 9, 10, 11])]).errors;
    assert!(errors[0].text.contains("at most 10 clients"), "{errors:?}");
}
