//! Primary and backup: every request, reads included, goes through both before the client gets its reply.
//!
//! 1. The view service names a primary and a backup. The servers ask it for the current view at short
//!    intervals.
//! 2. The primary sends all its data to the backup, once per view. Then it acknowledges the view.
//! 3. A client sends its request to the primary, and the primary forwards it to the backup.
//! 4. The backup executes it and confirms. Only now the primary executes it, too, and answers.
//! 5. A backup that knows a newer view refuses. So a primary that was replaced and doesn't know it can't
//!    answer anybody, not even with old data.
//!
//! This keeps P6, P7 and P8. But the service may stop although a server has all data: see
//! [`ViewService`] for this dead end.

use crate::net::{Name, Net, Node, Outbox};
use crate::store::{Reply, Request, Store};
use crate::view::{View, ViewService};

/// The name of the view service.
pub const VIEWS: Name = "views";

/// A message between clients, servers and the view service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// From a client to the primary.
    Request(Request),
    /// From the primary to the client.
    Reply(Reply),
    /// From a server to the view service.
    Ping {
        /// The last view in which this server had all data. From the primary, this acknowledges the view.
        ready: u64,
    },
    /// The newest view that the sender knows. The view service answers a ping with it, a server refuses with
    /// it.
    Current(View),
    /// From the primary to its new backup: all data.
    State {
        /// The view that begins with this.
        view: View,
        /// The data, with the replies to clients.
        store: Store,
    },
    /// From the backup to the primary: it has the data.
    Stored {
        /// The view of the `State`.
        view: u64,
    },
    /// From the primary to its backup.
    Forward {
        /// The view in which the sender is primary.
        view: u64,
        /// The request of a client.
        request: Request,
    },
    /// From the backup to the primary: it has executed the request.
    Confirm {
        /// The view of the `Forward`.
        view: u64,
        /// The request.
        request: Request,
    },
}

/// A server: primary, backup, or neither.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Server {
    /// Its name.
    pub name: Name,
    /// The newest view it knows.
    pub view: View,
    /// The last view in which it was ready: as backup, it has all data; as primary, its backup has it.
    pub ready: u64,
    /// Its data.
    pub store: Store,
    /// The request that the backup hasn't confirmed yet. There is only one at a time, so that both servers
    /// execute all requests in the same order.
    pub waiting: Option<Request>,
}

impl Server {
    /// A server without data. One that restarts has lost its data, so it must come back under a new name:
    /// nobody may mistake it for the server that had the data.
    pub fn new(name: Name) -> Server {
        Server { name, view: View::default(), ready: 0, store: Store::default(), waiting: None }
    }

    /// Whether it takes requests: it is the primary, as far as it knows, and its backup has all data.
    pub fn may_serve(&self) -> bool {
        self.view.primary == self.name && self.ready == self.view.number
    }

    fn receive(&mut self, from: Name, message: Message) -> Outbox<Message> {
        match message {
            Message::Request(request) => self.on_request(request),
            Message::Current(view) => self.on_view(view),
            Message::State { view, store } => self.on_state(from, view, store),
            Message::Stored { view } => self.on_stored(view),
            Message::Forward { view, request } => self.on_forward(from, view, request),
            Message::Confirm { view, request } => self.on_confirm(view, &request),
            Message::Ping { .. } | Message::Reply(_) => vec![],
        }
    }

    fn ping(&self) -> Outbox<Message> {
        vec![(VIEWS, Message::Ping { ready: self.ready })]
    }

    fn refuse(&self, to: Name) -> Outbox<Message> {
        vec![(to, Message::Current(self.view))]
    }

    fn on_view(&mut self, view: View) -> Outbox<Message> {
        if view.number > self.view.number {
            self.view = view;
        }
        if self.view.primary != self.name || self.may_serve() {
            return vec![];
        }
        match self.view.backup {
            Some(backup) => {
                vec![(backup, Message::State { view: self.view, store: self.store.clone() })]
            }
            None => self.on_stored(self.view.number),
        }
    }

    fn on_state(&mut self, from: Name, view: View, store: Store) -> Outbox<Message> {
        if view.number < self.view.number {
            return self.refuse(from);
        }
        // A copy of the message may arrive later. It lacks what was executed in the meantime.
        if self.ready < view.number {
            *self = Server { view, ready: view.number, store, ..Server::new(self.name) };
        }
        vec![(from, Message::Stored { view: view.number })]
    }

    fn on_stored(&mut self, view: u64) -> Outbox<Message> {
        if view != self.view.number {
            return vec![];
        }
        self.ready = view;
        self.ping()
    }

    fn on_request(&mut self, request: Request) -> Outbox<Message> {
        if !self.may_serve() {
            return self.refuse(request.client);
        }
        let Some(backup) = self.view.backup else { return self.reply(&request) };
        // If another request is waiting, that one is forwarded again. The client of this one has to retry.
        let request = self.waiting.get_or_insert(request).clone();
        vec![(backup, Message::Forward { view: self.view.number, request })]
    }

    fn on_forward(&mut self, from: Name, view: u64, request: Request) -> Outbox<Message> {
        if view != self.view.number {
            return self.refuse(from);
        }
        self.store.execute(&request);
        vec![(from, Message::Confirm { view, request })]
    }

    /// Only a confirmation of this view counts. One of an earlier view may come from another backup, and the
    /// present one may lack the request.
    fn on_confirm(&mut self, view: u64, request: &Request) -> Outbox<Message> {
        if view != self.view.number || self.waiting.as_ref() != Some(request) {
            return vec![];
        }
        self.waiting = None;
        self.reply(request)
    }

    fn reply(&mut self, request: &Request) -> Outbox<Message> {
        vec![(request.client, Message::Reply(self.store.execute(request)))]
    }
}

/// A node of this protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Machine {
    /// The view service.
    Views(ViewService),
    /// A server.
    Server(Server),
}

impl Node for Machine {
    type Message = Message;

    fn receive(&mut self, from: Name, message: Message) -> Outbox<Message> {
        match self {
            Machine::Server(server) => server.receive(from, message),
            Machine::Views(views) => {
                let Message::Ping { ready } = message else { return vec![] };
                vec![(from, Message::Current(views.on_ping(from, ready)))]
            }
        }
    }
}

impl Net<Machine> {
    /// The view service and these servers.
    pub fn pair(servers: &[Name]) -> Net<Machine> {
        let nodes = servers.iter().map(|name| (*name, Machine::Server(Server::new(name))));
        Net::new(nodes.chain([(VIEWS, Machine::Views(ViewService::new(servers)))]))
    }

    /// It is time for a server to ask for the current view.
    pub fn ping(&mut self, server: Name) {
        self.step(server, |machine| match machine {
            Machine::Server(server) => server.ping(),
            Machine::Views(_) => vec![],
        });
    }

    /// The view service has received no ping from a server for too long. It may be dead, or its pings were
    /// lost.
    pub fn silence(&mut self, server: Name) {
        self.step(VIEWS, |machine| {
            if let Machine::Views(views) = machine {
                views.on_silence(server);
            }
            vec![]
        });
    }
}
