//! Fuzzing of all decoders on stable Rust. Inputs are made by mutating valid ones, and the memory use of each
//! is measured. The code isn't instrumented. Instead of coverage, the fuzzer uses which inputs are accepted,
//! and how many kinds of refusal occur. The same seed always gives the same inputs.
//!
//! | variable | meaning |
//! |---|---|
//! | `FUZZ_CASES` | number of inputs per target; a few thousand by default |
//! | `FUZZ_SEED` | seed of the inputs; 1 by default |
//! | `FUZZ_INPUT` | `target:hex`: run only this input, and only this target |
//! | `FUZZ_RECORD` | rewrite the valid inputs of the corpus |

pub mod corpus;
pub mod mutate;
pub mod rng;
pub mod run;
pub mod sequence;
pub mod targets;

use std::env;

/// Number of cases to run: `FUZZ_CASES`, or `few` by default.
pub fn cases(few: u64) -> u64 {
    env::var("FUZZ_CASES").ok().and_then(|cases| cases.parse().ok()).unwrap_or(few)
}

/// Seed of the inputs: `FUZZ_SEED`, or 1 by default.
pub fn seed() -> u64 {
    env::var("FUZZ_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1)
}

/// Runs `work`. Returns the peak of the additional memory that it allocated, in bytes, and its result.
pub fn memory<T>(work: impl FnOnce() -> T) -> (u64, T) {
    let mut made = None;
    let taken = allocation_counter::measure(|| made = Some(work()));
    (taken.bytes_max, made.expect("it was run"))
}
