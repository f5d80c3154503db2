//! A random number generator with the same output on all platforms (SplitMix64).

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};

/// The generator.
#[derive(Clone, Debug)]
pub struct Rng(SplitMix64);

impl Rng {
    /// Creates a generator. Equal seeds give equal numbers.
    pub fn new(seed: u64) -> Rng {
        Rng(SplitMix64::seed_from_u64(seed))
    }

    /// Creates the generator for one case of a target.
    pub fn of_case(target: &str, seed: u64, case: u64) -> Rng {
        let name =
            target.bytes().fold(seed, |sum, byte| (sum ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
        let mut rng = Rng::new(name ^ case.wrapping_mul(0xd134_2543_de82_ef95));
        rng.draw();
        rng
    }

    /// Returns any number.
    pub fn draw(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number below `end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: usize) -> usize {
        match end {
            0 => 0,
            end => (self.draw() % end as u64) as usize,
        }
    }

    /// Returns true with a probability of `percent` in 100.
    pub fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    /// Returns one of these items.
    ///
    /// # Panics
    /// If there are no items.
    pub fn pick<'a, T>(&mut self, of: &'a [T]) -> &'a T {
        &of[self.below(of.len())]
    }

    /// Returns a number that is likely to expose errors: near a power of two, near the limit of a type, or
    /// small.
    pub fn hostile(&mut self) -> u64 {
        match self.below(8) {
            0 => u64::MAX - self.below(3) as u64,
            1 => (u64::MAX >> 1).wrapping_add(self.below(3) as u64),
            2 => (u64::from(u32::MAX) - 1).wrapping_add(self.below(3) as u64),
            3 => (1 << self.below(64)) - (self.below(2) as u64),
            4 => (48 << 20) - 64 + self.below(128) as u64,
            5 => self.draw(),
            _ => self.below(20) as u64,
        }
    }
}
