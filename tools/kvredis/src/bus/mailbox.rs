//! The messages that wait for one connection.

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::budget::Reservation;
use crate::limits::UNREAD_MESSAGE_BYTES_MAX;
use crate::resp::Reply;

pub(crate) struct Mailbox {
    /// `None` once a message is lost. No later one may be delivered.
    unread: Mutex<Option<Unread>>,
    changed: Notify,
}

struct Unread {
    messages: Vec<Reply>,
    bytes: usize,
    memory: Reservation,
}

impl Mailbox {
    pub(crate) fn new(memory: Reservation) -> Mailbox {
        let unread = Unread { messages: Vec::new(), bytes: 0, memory };
        Mailbox { unread: Mutex::new(Some(unread)), changed: Notify::new() }
    }

    pub(super) fn push(&self, message: Reply) {
        let mut state = self.unread.lock();
        if let Some(unread) = &mut *state
            && unread.bytes <= UNREAD_MESSAGE_BYTES_MAX
            && unread.memory.resize(unread.bytes + message.size()).is_ok()
        {
            unread.bytes += message.size();
            unread.messages.push(message);
        } else {
            *state = None;
        }
        self.changed.notify_one();
    }

    pub(super) fn report_loss(&self) {
        *self.unread.lock() = None;
        self.changed.notify_one();
    }

    /// Waits until [`Mailbox::take`] may have a new result.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns `None` after a loss.
    pub(crate) fn take(&self) -> Option<Vec<Reply>> {
        let mut state = self.unread.lock();
        let unread = state.as_mut()?;
        unread.bytes = 0;
        unread.memory.resize(0).ok()?;
        Some(std::mem::take(&mut unread.messages))
    }
}
