//! Runs ranges of seeds, and shrinks the first history that fails.

use std::collections::BTreeMap;
use std::ops::Range;

use super::history::History;
use super::run::{Situation, run};

const QUICK_SEEDS: Range<u64> = 0..24;
/// The tests of the seeded bugs run the first 300 seeds.
const SLOW_SEEDS: Range<u64> = 300..500;

#[test]
fn a_few_histories_recover() {
    use Situation::{CopiedVote, Dropped, FailedStart, Joined, Left, LostState, LostVote, Snapshot};
    let seen = search(QUICK_SEEDS);
    for situation in [LostVote, CopiedVote, Snapshot, Joined, Left, Dropped, LostState, FailedStart] {
        assert!(seen.contains_key(&situation), "no recovery meets {situation:?}");
    }
}

#[test]
#[ignore = "slow: restarts a node thousands of times"]
fn many_histories_recover() {
    let seeds = std::env::var("RECOVERY_SEEDS").map_or(SLOW_SEEDS, |text| {
        let (start, end) = text.split_once("..").expect("RECOVERY_SEEDS is a range, such as 0..1000");
        start.parse().unwrap()..end.parse().unwrap()
    });
    println!("histories with each situation: {:?}", search(seeds));
}

/// Counts the histories that meet each situation.
fn search(seeds: Range<u64>) -> BTreeMap<Situation, u64> {
    let mut counts = BTreeMap::new();
    for seed in seeds {
        let history = History::draw(seed);
        for situation in run(&history).unwrap_or_else(|violation| panic!("{}", report(history, &violation))) {
            *counts.entry(situation).or_default() += 1;
        }
    }
    counts
}

fn report(history: History, violation: &str) -> String {
    // Slots and ballots change when events are removed.
    let kind = |violation: &str| violation.replace(char::is_numeric, "");
    let short = shrink(history, |history| run(history).is_err_and(|found| kind(&found) == kind(violation)));
    let seed = short.setup.seed;
    let events: Vec<String> = short.events.iter().map(|event| format!("{event:?}")).collect();
    format!(
        "seed {seed}: {violation}\n\
         replay: RECOVERY_SEEDS={seed}..{} cargo test --lib many_histories_recover -- --ignored\n\
         {:?}\n  {}\n{}",
        seed + 1,
        short.setup,
        events.join("\n  "),
        run(&short).expect_err("runs are repeatable"),
    )
}

/// Removes ever shorter runs of events while the history still fails.
fn shrink(mut history: History, fails: impl Fn(&History) -> bool) -> History {
    let before = history.events.len();
    let mut length = before;
    while length > 1 {
        length = length.div_ceil(2);
        for start in (0..history.events.len()).step_by(length).rev() {
            let mut shorter = history.clone();
            shorter.events.drain(start..history.events.len().min(start + length));
            if fails(&shorter) {
                history = shorter;
            }
        }
    }
    if history.events.len() < before { shrink(history, fails) } else { history }
}
