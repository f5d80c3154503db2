//! Random scripts whose entries are changed before a group applies them. Whatever its log holds, a group goes
//! on, and its state matches its hash and its snapshot (P5).

use fuzz::mutate::mutate;
use fuzz::rng::Rng;
use fuzz::sequence;
use paxos::ids::LogTime;
use paxos::rsm::batch::BatchBuilder;
use scripted::golden::Language;
use scripted::shard::random::transactions;
use scripted::shard::script::Script;

/// Maximum number of earlier entries from which new ones are spliced.
const KNOWN_MAX: usize = 120;

fn history(mut rng: Rng) -> u64 {
    let mut script = Script::default();
    let mut commands = transactions::script(rng.draw());
    script.run(&commands.remove(0));
    let hostile = rng.below(60);
    let wrong_clocks = rng.chance(20);
    let mut known = vec![Vec::new()];
    script.make_batches(Box::new(move |entry, time| {
        let other = rng.pick(&known).clone();
        let entry =
            if rng.chance(hostile) { mutate(&mut rng, entry, &other, &[], 1 << 16) } else { entry.to_vec() };
        let time = if wrong_clocks && rng.chance(1) { LogTime(rng.hostile()) } else { time };
        let mut batch = BatchBuilder::default();
        batch.push(&entry);
        known.push(entry);
        if known.len() > KNOWN_MAX {
            known.swap_remove(rng.below(KNOWN_MAX));
        }
        if !rng.chance(3) {
            return batch.finish(time);
        }
        for _ in 0..rng.below(5) {
            batch.push(rng.pick::<Vec<u8>>(&known));
        }
        mutate(&mut rng, &batch.finish(time), &other, &[], 1 << 16)
    }));
    // `finish` waits until all requests are answered, which may never happen here.
    commands.retain(|command| command != "finish");
    commands.extend((1..4).map(|group| format!("leader g{group} dies")));
    for command in &commands {
        let output = script.run(command);
        assert!(!output.iter().any(|line| line.starts_with("violated ")), "{command}: {output:?}");
    }
    commands.len() as u64
}

#[test]
fn fuzz_histories() {
    sequence::run("store_history", 3000, history);
}
