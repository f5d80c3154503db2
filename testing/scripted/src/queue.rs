//! Messages in transit. A script decides which of them are delivered, lost, delayed or repeated.

/// Messages in the order in which they were sent, and those that are held back.
#[derive(Clone, Debug)]
pub struct Queue<M> {
    /// The messages in transit.
    pub messages: Vec<M>,
    /// The messages that are held back until [`Queue::release`].
    pub held: Vec<M>,
}

impl<M> Default for Queue<M> {
    fn default() -> Queue<M> {
        Queue { messages: Vec::new(), held: Vec::new() }
    }
}

impl<M: Clone> Queue<M> {
    /// Removes the messages that `selector` selects, and returns them in order.
    pub fn take(&mut self, mut selector: impl FnMut(&M) -> bool) -> Vec<M> {
        self.messages.extract_if(.., |message| selector(message)).collect()
    }

    /// Holds messages back. Returns their number.
    pub fn hold(&mut self, selector: impl FnMut(&M) -> bool) -> usize {
        let taken = self.take(selector);
        let count = taken.len();
        self.held.extend(taken);
        count
    }

    /// Holds back copies of messages. Returns their number.
    pub fn copy(&mut self, mut selector: impl FnMut(&M) -> bool) -> usize {
        let held = self.held.len();
        self.held.extend(self.messages.iter().filter(|message| selector(message)).cloned());
        self.held.len() - held
    }

    /// Queues copies of messages behind all others. Returns their number.
    pub fn duplicate(&mut self, mut selector: impl FnMut(&M) -> bool) -> usize {
        let copies: Vec<M> = self.messages.iter().filter(|message| selector(message)).cloned().collect();
        let count = copies.len();
        self.messages.extend(copies);
        count
    }

    /// Sends all messages that were held back.
    pub fn release(&mut self) {
        self.messages.append(&mut self.held);
    }
}
