//! The code of the seeded bugs of the output that need more than a line. You can skip this file.

use crate::message::Message;
pub(super) use crate::seeded::bug;

/// Prepare has its own bug, and another one covers all answers.
pub(super) fn is_prepare<C>(message: &Message<C>) -> bool {
    matches!(message, Message::Prepare { .. })
}
