//! The signs that a client competes with others, or with the limits of its tenant.

/// Counters since the client connected, see [`crate::Client::contention`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Contention {
    /// Number of calls that the connected nodes have received from other clients.
    pub other_calls: u64,
    /// Number of attempts that were refused because of a tenant's rate.
    pub throttled: u64,
}

impl Contention {
    /// Takes the counter in a frame. `before` is that of the stream's previous frame.
    pub(crate) fn on_frame(&mut self, other_calls: Option<u64>, before: &mut u64) {
        let total = other_calls.unwrap_or(*before);
        self.other_calls = self.other_calls.saturating_add(total.saturating_sub(*before));
        *before = total;
    }
}
