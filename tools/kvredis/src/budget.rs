//! The memory budget that all buffers and caches share.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::abort::Abort;

/// Number of bytes of each reservation that don't count, so that small commands work while the budget is used up.
const FREE_BYTES: usize = 16 << 10;

pub(crate) struct Budget {
    pub(crate) limit: usize,
    used: AtomicUsize,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Arc<Budget> {
        Arc::new(Budget { limit, used: AtomicUsize::new(0) })
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Returns an empty reservation.
    pub(crate) fn reserve(self: &Arc<Budget>) -> Reservation {
        Reservation { budget: self.clone(), counted: 0 }
    }
}

/// A part of the budget. Dropping it gives the part back.
pub(crate) struct Reservation {
    budget: Arc<Budget>,
    counted: usize,
}

impl Reservation {
    /// Changes the size. It stays the same if the budget has no room.
    pub(crate) fn resize(&mut self, bytes: usize) -> Result<(), Abort> {
        let counted = bytes.saturating_sub(FREE_BYTES);
        if counted == self.counted {
            return Ok(());
        }
        let update = |used| Some(used - self.counted + counted).filter(|used| *used <= self.budget.limit);
        if self.budget.used.fetch_update(Relaxed, Relaxed, update).is_err() {
            return Err(Abort::buffers_full());
        }
        self.counted = counted;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.counted, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_budget_admits_only_small_reservations() {
        let budget = Budget::new(100);
        let mut large = budget.reserve();
        let mut small = budget.reserve();
        large.resize(FREE_BYTES + 100).unwrap();
        small.resize(FREE_BYTES).unwrap();
        assert!(small.resize(FREE_BYTES + 1).is_err());
        drop(large);
        small.resize(FREE_BYTES + 1).unwrap();
        assert_eq!(budget.used(), 1);
    }
}
