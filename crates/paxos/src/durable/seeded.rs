//! The code of the seeded bugs of the replay that need more than a line. You can skip this file.

use super::Durable;
use crate::message::Command;
pub(super) use crate::seeded::bug;

/// Confirms the votes below the last chosen slot, although no record after them says that they are chosen.
pub(super) fn confirm_by_earlier_records<C: Command>(durable: &mut Durable<C>) {
    let last_chosen = durable.chosen.keys().next_back().copied().unwrap_or_default();
    durable.confirm_votes(last_chosen);
}
