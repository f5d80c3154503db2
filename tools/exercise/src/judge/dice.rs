//! Seeded random numbers that are the same in WebAssembly, whose `usize` has 32 bits.

pub(super) struct Dice(fastrand::Rng);

impl Dice {
    pub(super) fn new(seed: u64) -> Dice {
        Dice(fastrand::Rng::with_seed(seed))
    }

    /// Returns 0 if `end` is 0.
    pub(super) fn below(&mut self, end: usize) -> usize {
        self.0.u32(..end.max(1) as u32) as usize
    }

    pub(super) fn chance(&mut self, percent: u8) -> bool {
        self.below(100) < percent.into()
    }

    /// `items` must not be empty.
    pub(super) fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }
}
