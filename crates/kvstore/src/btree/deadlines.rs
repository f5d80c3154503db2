//! The earliest deadline below each child of an inner node. So the search for expired keys reads only leaves
//! that contain some, and needs no index of its own.

use prefetch_index::prefetch_index;

/// Later than every deadline.
pub(super) const NEVER: u64 = u64::MAX;

/// The earliest deadline below each child. Takes no memory while no value expires.
#[derive(Clone, Debug, Default)]
pub(super) struct Deadlines(Vec<u64>);

impl Deadlines {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, at: usize) -> u64 {
        self.0.get(at).copied().unwrap_or(NEVER)
    }

    pub(super) fn prefetch(&self, at: usize) {
        if !self.0.is_empty() {
            prefetch_index(&self.0, at);
        }
    }

    /// The earliest one.
    pub(super) fn first(&self) -> u64 {
        self.0.iter().copied().min().unwrap_or(NEVER)
    }

    /// Sets the deadline of one of `children` children.
    pub(super) fn set(&mut self, at: usize, deadline: u64, children: usize) {
        if self.0.is_empty() && deadline != NEVER {
            self.0 = vec![NEVER; children];
        }
        if let Some(old) = self.0.get_mut(at) {
            *old = deadline;
        }
    }

    /// Makes room for a child that was added.
    pub(super) fn insert(&mut self, at: usize) {
        if !self.0.is_empty() {
            self.0.insert(at, NEVER);
        }
    }

    /// Removes the deadline of a child that was removed.
    pub(super) fn remove(&mut self, at: usize) {
        if !self.0.is_empty() {
            self.0.remove(at);
        }
    }

    /// Moves the deadlines of the children from an index on.
    pub(super) fn split_off(&mut self, at: usize) -> Deadlines {
        Deadlines(if self.0.is_empty() { Vec::new() } else { self.0.split_off(at) })
    }

    /// The deadlines of some neighbouring children.
    pub(super) fn slice(&self, children: std::ops::Range<usize>) -> Deadlines {
        Deadlines(self.0.get(children).unwrap_or_default().to_vec())
    }

    /// Appends the deadlines of another node's children.
    pub(super) fn extend(&mut self, children: usize, right: &Deadlines, added: usize) {
        if self.0.is_empty() && right.0.is_empty() {
            return;
        }
        self.0.resize(children, NEVER);
        self.0.extend_from_slice(&right.0);
        self.0.resize(children + added, NEVER);
    }
}
