//! Runs random schedules for many seeds: `seeds --seeds 0..1000`. With odd seeds, the members of
//! the group change. `--kind moves` and `--kind transactions` run these random scripts instead. `--trace`
//! prints the events of a schedule, `--stop` stops at the first seed that fails, and `--budget 5m` starts no
//! new seed after that time.

use std::process::ExitCode;
use std::time::Instant;

use scripted::budget;
use scripted::random::{self, Figures};
use scripted::shard::random::{moves, transactions};

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().collect();
    let after = |flag: &str| words.iter().position(|w| w == flag).and_then(|i| words.get(i + 1));
    let range = after("--seeds").and_then(|w| w.split_once(".."));
    let numbers = range.and_then(|(a, b)| Some((a.parse::<u64>().ok()?, b.parse::<u64>().ok()?)));
    let one = after("--seed").and_then(|w| w.parse::<u64>().ok());
    let kind = after("--kind").map_or("schedule", String::as_str);
    let longest = after("--budget").map(|word| budget::duration(word)).transpose();
    let (Some((first, end)), Ok(longest), "schedule" | "moves" | "transactions") =
        (numbers.or(one.map(|seed| (seed, seed + 1))), longest, kind)
    else {
        eprintln!(
            "usage: seeds --seeds FIRST..END | --seed N [--kind schedule|moves|transactions] [--budget TIME] [--trace] [--stop]"
        );
        return ExitCode::from(2);
    };
    let began = Instant::now();
    let trace = words.iter().any(|w| w == "--trace");
    let mut figures = Figures::default();
    let mut failed = 0;
    let stop = words.iter().any(|w| w == "--stop");
    for seed in first..end {
        if stop && failed > 0 || longest.is_some_and(|longest| began.elapsed() > longest) {
            break;
        }
        let scripts = Figures { seeds: 1, ..Figures::default() };
        let run = || match kind {
            "moves" => moves::run(seed).map(|()| scripts),
            "transactions" => transactions::run(seed).map(|_| scripts),
            _ => if trace { random::replay(seed) } else { random::run(seed) }
                .map_err(|violation| format!("seed {seed}: {violation}")),
        };
        match std::panic::catch_unwind(run).unwrap_or_else(|_| Err(format!("seed {seed}: panicked"))) {
            Ok(run) => figures.add(run),
            Err(failure) => {
                failed += 1;
                println!("{failure}\nreplay: cargo x replay {kind} {seed}");
            }
        }
    }
    println!("{figures:?}, {failed} failed");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
