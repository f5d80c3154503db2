//! Naive replication: a primary, and a copy that an operator promotes when the primary is dead.
//!
//! When should the primary answer its client? There are two simple rules, and neither is good:
//!
//! - [`Answer::BeforeCopying`] is fast. But if the primary dies after its answer, and its message to the copy
//!   is lost, so is the write, although the client was told that it is safe. This breaks P6.
//! - [`Answer::AfterCopying`] loses nothing. But if one of the two servers is dead, the other one never
//!   answers.

use crate::net::{Name, Net, Node, Outbox};
use crate::store::{Reply, Request, Store};

/// When the primary answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Answer {
    /// At once.
    BeforeCopying,
    /// When the copy has the write as well.
    AfterCopying,
}

/// A message between clients and the two servers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// From a client to the primary.
    Request(Request),
    /// From the primary to the client.
    Reply(Reply),
    /// From the primary to the copy: execute this, too.
    Copy(Request),
    /// From the copy to the primary: done.
    Copied(Request),
}

/// One of two servers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Server {
    /// Whether it answers clients. An operator sets this at the copy after the primary has died.
    pub is_primary: bool,
    /// The other server.
    pub other: Name,
    /// When it answers.
    pub answer: Answer,
    /// Its data.
    pub store: Store,
}

impl Node for Server {
    type Message = Message;

    fn receive(&mut self, from: Name, message: Message) -> Outbox<Message> {
        match message {
            Message::Request(_) if !self.is_primary => vec![],
            Message::Request(request) => match self.answer {
                Answer::BeforeCopying => {
                    let reply = self.store.execute(&request);
                    vec![(from, Message::Reply(reply)), (self.other, Message::Copy(request))]
                }
                Answer::AfterCopying => vec![(self.other, Message::Copy(request))],
            },
            Message::Copy(request) => {
                self.store.execute(&request);
                vec![(from, Message::Copied(request))]
            }
            Message::Copied(request) => match self.answer {
                Answer::BeforeCopying => vec![],
                Answer::AfterCopying => {
                    vec![(request.client, Message::Reply(self.store.execute(&request)))]
                }
            },
            Message::Reply(_) => vec![],
        }
    }
}

impl Net<Server> {
    /// The primary `n1`, and its copy `n2`.
    pub fn naive(answer: Answer) -> Net<Server> {
        let server = |is_primary, other| Server { is_primary, other, answer, store: Store::default() };
        Net::new([("n1", server(true, "n2")), ("n2", server(false, "n1"))])
    }

    /// The operator knows that the other server is dead, and makes this one the primary.
    pub fn promote(&mut self, name: Name) {
        self.step(name, |server| {
            server.is_primary = true;
            vec![]
        });
    }
}
