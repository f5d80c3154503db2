//! Runs some random schedules. `cargo run --release -p scripted --example seeds` runs more.

use scripted::random;

#[test]
fn no_property_breaks_in_random_runs() {
    let mut chosen = 0;
    for seed in 0..2 {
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
