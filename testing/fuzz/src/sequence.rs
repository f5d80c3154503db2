//! Runs sequences of commands against a state, instead of single inputs.

use std::env;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::rng::Rng;
use crate::{cases, seed, targets};

/// Runs histories until their total number of steps reaches the number of cases, `few` by default. `history`
/// returns its number of steps, and must panic if a property doesn't hold. `FUZZ_INPUT=target:case` runs a
/// single one.
///
/// # Panics
/// If a history panics. The message says how to repeat it.
pub fn run(target: &'static str, few: u64, history: impl Fn(Rng) -> u64) {
    assert!(targets::is_listed(target), "{target} isn't in the list of targets");
    let only = env::var("FUZZ_INPUT").ok();
    if let Some(input) = only {
        if let Some(case) = input.strip_prefix(&format!("{target}:")) {
            history(Rng::of_case(target, seed(), case.parse().expect("FUZZ_INPUT is target:case")));
        }
        return;
    }
    let mut steps = 0;
    let mut case = 0;
    while steps < cases(few) {
        let outcome = catch_unwind(AssertUnwindSafe(|| history(Rng::of_case(target, seed(), case))));
        let Ok(taken) = outcome else {
            let seed = seed();
            panic!(
                "fuzz {target}, seed {seed}, case {case}: panicked\n\
                 replay: cargo x replay fuzz {target}:{case} {seed}"
            );
        };
        steps += taken.max(1);
        case += 1;
    }
    println!("fuzz {target}: {case} histories, {steps} steps");
}
