//! Learners who click at random: each button works, and the shipped code breaks no property.

use lab::catalog;
use lab::script::{Script, WorldName};
use lab::view::{PendingKind, View};
use scripted::prng::Prng;

use crate::golden::assert_drawable;

const CLICKS: usize = 40;

fn queued(view: &View) -> usize {
    view.rows
        .iter()
        .flat_map(|row| &row.pending)
        .filter(|pending| pending.kind == PendingKind::Message)
        .count()
}

fn click_at_random(mut script: Script, seed: u64) {
    let mut prng = Prng::new(seed);
    let mut view = lab::view(&script).unwrap();
    for _ in 0..CLICKS {
        // Seconds of heartbeats take long to replay. No property survives a node that votes after it lost its disk.
        let is_fair = |line: &&str| *line != "run 1s" && !line.starts_with("wipe ");
        let mut lines: Vec<&str> = view.offered().map(|m| m.line.as_str()).filter(is_fair).collect();
        lines.extend([view.deliver_all].repeat(1 + lines.len() / 6));
        let line = lines[prng.between(0, lines.len() as u64 - 1) as usize].to_string();
        script.push(&line);
        let before = queued(&view);
        view = lab::view(&script).unwrap();
        let text = || format!("seed {seed}:\n{}", lab::save(&script).unwrap());
        assert!(view.errors.is_empty(), "{}", text());
        assert_drawable(&view);
        match line.split(' ').next() {
            Some("drop") => assert_eq!(queued(&view), before - 1, "{}", text()),
            Some("duplicate") => assert_eq!(queued(&view), before + 1, "{}", text()),
            _ => {}
        }
        if view.violation.is_some() {
            // The naive protocol is there to fail.
            assert_eq!(script.world, WorldName::Replication, "{}", text());
            return;
        }
    }
}

#[test]
fn every_button_works_and_breaks_no_property() {
    let seeds = std::env::var("LAB_SEEDS").map_or(5, |seeds| seeds.parse().unwrap());
    let spare = Script::parse(
        WorldName::Consensus,
        "cluster nodes=4 voters=3 leases=true keep_bytes_min=0 keep_bytes_max=0",
    );
    for script in catalog::catalog().unwrap().starts.into_iter().map(|start| start.script).chain(spare) {
        (0..seeds).for_each(|seed| click_at_random(script.clone(), seed));
    }
}

#[test]
fn a_transaction_may_wait_for_a_group_that_is_closed_for_a_snapshot() {
    let commands = "cluster ttl=1000000; txn c1: put 0/a x, put 1/b x; cut begin; cut to g1; settle";
    let view = crate::play(WorldName::Shard, commands);
    assert_eq!((view.errors, view.violation), (Vec::new(), None));
}
