//! A seeded random number generator: SplitMix64 (G. Steele, D. Lea, C. Flood, "Fast Splittable Pseudorandom
//! Number Generators", 2014).

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};

/// A random number generator whose output depends only on its seed.
#[derive(Clone, Debug)]
pub struct Prng(SplitMix64);

impl Prng {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Prng {
        Prng(SplitMix64::seed_from_u64(seed))
    }

    /// Returns the next number.
    pub fn draw(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number below `end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        if end == 0 { 0 } else { self.draw() % end }
    }

    /// Returns a number from `min` to `max`, both included.
    pub fn between(&mut self, min: u64, max: u64) -> u64 {
        min + self.below(max.saturating_sub(min) + 1)
    }

    /// Returns true with a probability of `per_mille` in 1,000.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1_000) < per_mille
    }

    /// Returns one of `items`, which must not be empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        let index = usize::try_from(self.below(items.len() as u64)).unwrap_or(0);
        &items[index]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Recorded seeds depend on these numbers, so an update of the library must not change them.
    #[test]
    fn a_seed_always_gives_the_same_numbers() {
        let mut prng = Prng::new(0);
        let numbers = [prng.draw(), prng.draw(), prng.draw()];
        assert_eq!(numbers, [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f]);
    }
}
