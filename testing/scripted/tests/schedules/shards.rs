//! Random scripts of shard moves, and a move under constant writes.

use scripted::golden::Language;
use scripted::shard::random::moves;
use scripted::shard::script::Script;

#[test]
fn no_property_breaks_in_random_scripts() {
    let failure = |seed| Some(format!("{}\nreplay: cargo x replay moves {seed}", moves::run(seed).err()?));
    let failed: Vec<String> = (0..20).filter_map(failure).take(3).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn no_property_breaks_when_groups_are_suspended() {
    let failed: Vec<String> =
        (0..20).filter_map(|seed| moves::run_with_suspensions(seed).err()).take(3).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Each round copies one item, while clients write eight.
#[test]
#[ignore = "slow: hundreds of rounds"]
fn a_shard_moves_although_it_is_written_faster_than_it_is_copied() {
    let mut script = Script::default();
    script.run("cluster lag=2");
    for n in 0..64 {
        script.run(&format!("put c1 0/k{n} x"));
    }
    script.run("move 0 to 2");
    let mut refused = 0;
    for round in 0..1000 {
        for n in 0..8 {
            let output = script.run(&format!("append c1 0/k{} y at g1", (round * 8 + n) % 64));
            refused += usize::from(output.concat().contains("busy: the shard is moving"));
        }
        script.run("give up c1");
        if script.run("round").iter().any(|line| line.contains("shard 0: serving e2")) {
            assert!(refused > 0, "it needs a ceiling");
            return;
        }
    }
    panic!("the move never ends");
}
