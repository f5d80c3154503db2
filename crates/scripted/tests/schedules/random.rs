//! Runs some random schedules. `cargo run --release -p scripted --example seeds` runs more.

use scripted::random::{self, CHANGING_MEMBERS};

#[test]
fn no_property_breaks_in_random_runs() {
    check([0, CHANGING_MEMBERS]);
}

#[test]
#[ignore = "slow: many seeds"]
fn no_property_breaks_in_more_random_runs() {
    check((1..20).chain(CHANGING_MEMBERS + 1..CHANGING_MEMBERS + 10));
}

fn check(seeds: impl IntoIterator<Item = u64>) {
    let mut chosen = 0;
    for seed in seeds {
        match std::panic::catch_unwind(|| random::run(seed)) {
            Ok(Ok(figures)) => chosen += figures.chosen,
            Ok(Err(violation)) => panic!("seed {seed}: {violation}\n{}", advice(seed)),
            Err(_) => panic!("seed {seed} panicked\n{}", advice(seed)),
        }
    }
    assert!(chosen > 0, "the schedules are worth something");
}

/// Returns the last lines of a seed's trace, and the command that repeats it.
fn advice(seed: u64) -> String {
    let last = random::last_lines(seed, 40).join("\n");
    format!("{last}\nreplay: cargo x replay schedule {seed}")
}
