//! The messages in transit.

use std::rc::Rc;

use crate::action::Selector;
use crate::message::Message;
use crate::violation::Stop;

/// Maximum number of messages in transit. A full network loses its oldest one.
const MESSAGES_MAX: usize = 400;

/// A message in transit.
#[derive(Clone)]
pub struct Packet {
    /// The message.
    pub message: Rc<Message>,
    /// The step that sent or copied it.
    pub(crate) step: usize,
    /// Number of packets before it in the run.
    pub(crate) id: usize,
}

/// The messages in transit.
#[derive(Clone, Default)]
pub struct Network {
    /// The messages, oldest first.
    pub packets: Vec<Packet>,
    /// Number of packets so far.
    pub(crate) sent: usize,
}

impl Network {
    pub(super) fn send(&mut self, message: Rc<Message>, step: usize) {
        if self.packets.len() == MESSAGES_MAX {
            self.packets.remove(0);
        }
        self.packets.push(Packet { message, step, id: self.sent });
        self.sent += 1;
    }

    /// Returns the selector of a packet.
    pub fn selector(&self, index: usize) -> Selector {
        let Message { from, to, kind, .. } = &*self.packets[index].message;
        let first = Selector { from, to, kind: kind.clone(), older: 0 };
        let older = self.alike(&first).take_while(|other| *other < index).count();
        Selector { older, ..first }
    }

    /// Returns the indexes of the packets with the link and type of a selector.
    pub(crate) fn alike(&self, selector: &Selector) -> impl Iterator<Item = usize> {
        (0..self.packets.len()).filter(|index| {
            let message = &self.packets[*index].message;
            message.kind == selector.kind && message.from == selector.from && message.to == selector.to
        })
    }

    pub(crate) fn find(&self, selector: &Selector) -> Result<usize, Stop> {
        Ok(self.alike(selector).nth(selector.older).ok_or("no such message is in transit")?)
    }

    pub(super) fn take(&mut self, selector: &Selector) -> Result<Rc<Message>, Stop> {
        Ok(self.packets.remove(self.find(selector)?).message)
    }
}
