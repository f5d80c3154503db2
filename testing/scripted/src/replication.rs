//! The command language of the golden scripts in `tests/golden/replication`, which run the small protocols of
//! the crate `replication`.

use std::collections::{BTreeMap, BTreeSet};

use replication::naive::{self, Answer};
use replication::net::{Envelope, Name, Net, Node};
use replication::pair::{self, Machine, Server, VIEWS};
use replication::store::{Op, Reply, Request, Store};

use crate::golden::{Language, RunState, ScriptError};
use crate::words::number;

mod checker;

pub use checker::Call;

const HELP: &str = "\
naive before-copying                  start n1 with its copy n2; n1 answers before it copies
naive after-copying                   the same, but n1 answers after it has copied
promote n2                            the copy becomes the primary
pair                                  start the view service and the servers n1, n2 and n3
ping n1 [n2 ..]                       these servers ask the view service for the current view
silence n1                            the view service hasn't heard from n1 for too long
append c1 n1 x a, get c1 n1 x         the client's next request arrives at n1
retry c1 n2                           its latest request arrives once more, now at n2
deliver n1->n2 Forward                the oldest message of this kind arrives
deliver #4                            the fourth message of the queue arrives
drop, duplicate n1->n2 Forward        it is lost; a copy of it is queued (`repeat` does the same)
stabilize                             everything arrives until the queue is empty
crash n1, start n4                    a server dies with its data; a server without data starts
crash views                           the view service dies
check                                 from now on, a reply that violates P6, P7 or P9 stops the script
status                                what the view service and the servers know
quiet COMMAND                         without its trace";

/// The valid names of servers.
pub const SERVERS: &[Name] = &["n1", "n2", "n3", "n4", "n5"];
/// The valid names of clients.
pub const CLIENTS: &[Name] = &["c1", "c2"];

/// The protocol of a script. Its first command selects it.
#[derive(Debug)]
pub enum World {
    /// Naive replication.
    Naive(Net<naive::Server>),
    /// Primary and backup, with a view service.
    Pair(Net<Machine>),
}

/// A running script.
#[derive(Default)]
pub struct Script {
    world: Option<World>,
    clients: Clients,
    crashed: BTreeSet<Name>,
    is_checked: bool,
    state: RunState,
}

impl Script {
    /// Returns the nodes and their messages, once a protocol was started.
    pub fn world(&self) -> Option<&World> {
        self.world.as_ref()
    }

    /// Returns the calls of all clients, oldest first.
    pub fn calls(&self) -> &[Call] {
        &self.clients.calls
    }

    /// Returns the nodes that have crashed, and weren't started again.
    pub fn crashed(&self) -> &BTreeSet<Name> {
        &self.crashed
    }

    /// Whether `check` has switched the checker on.
    pub fn is_checked(&self) -> bool {
        self.is_checked
    }

    /// Returns the data of the running servers.
    pub fn stores(&self) -> BTreeMap<Name, &Store> {
        match &self.world {
            None => BTreeMap::new(),
            Some(World::Naive(net)) => {
                net.nodes.iter().map(|(name, server)| (*name, &server.store)).collect()
            }
            Some(World::Pair(net)) => {
                let servers = net.nodes.values().filter_map(|machine| match machine {
                    Machine::Server(server) => Some((server.name, &server.store)),
                    Machine::Views(_) => None,
                });
                servers.collect()
            }
        }
    }

    fn start(&mut self, world: World) {
        self.world = Some(world);
        self.clients.calls.clear();
        self.crashed.clear();
    }
}

impl Language for Script {
    fn command(&mut self, words: &[&str], lines: &mut Vec<String>) -> Result<(), ScriptError> {
        self.clients.step = self.state.step;
        match (&mut self.world, words) {
            (_, ["help"]) => lines.extend(HELP.lines().map(String::from)),
            (_, ["check"]) => self.is_checked = true,
            (_, ["naive", "before-copying"]) => self.start(World::Naive(Net::naive(Answer::BeforeCopying))),
            (_, ["naive", "after-copying"]) => self.start(World::Naive(Net::naive(Answer::AfterCopying))),
            (_, ["pair"]) => self.start(World::Pair(Net::pair(&["n1", "n2", "n3"]))),
            (Some(World::Naive(net)), ["crash", server]) => crash(net, name(server)?, &mut self.crashed),
            (Some(World::Pair(net)), ["crash", VIEWS]) => crash(net, VIEWS, &mut self.crashed),
            (Some(World::Pair(net)), ["crash", server]) => crash(net, name(server)?, &mut self.crashed),
            (Some(World::Naive(net)), ["promote", server]) => net.promote(name(server)?),
            (Some(World::Pair(net)), ["ping", servers @ ..]) => {
                for server in servers {
                    net.ping(name(server)?);
                }
            }
            (Some(World::Pair(net)), ["silence", server]) => net.silence(name(server)?),
            (Some(World::Pair(net)), ["start", server]) => {
                let server = name(server)?;
                net.start(server, Machine::Server(Server::new(server)));
                self.crashed.remove(server);
            }
            (Some(World::Pair(net)), ["status"]) => lines.extend(net.nodes.values().map(status)),
            (Some(World::Naive(net)), _) => self.clients.command(net, words, lines)?,
            (Some(World::Pair(net)), _) => self.clients.command(net, words, lines)?,
            (None, _) => return Err("no protocol was started".to_string().into()),
        }
        if self.is_checked && std::mem::take(&mut self.clients.has_new_reply) {
            let stores: Vec<&Store> = self.stores().into_values().collect();
            checker::check(self.calls(), &stores)?;
        }
        Ok(())
    }

    fn trace(&mut self) -> Vec<String> {
        Vec::new()
    }

    fn state(&mut self) -> &mut RunState {
        &mut self.state
    }
}

/// The messages between a protocol and its clients.
trait ClientMessage {
    fn request(request: Request) -> Self;

    fn reply(&self) -> Option<&Reply>;
}

impl ClientMessage for naive::Message {
    fn request(request: Request) -> Self {
        Self::Request(request)
    }

    fn reply(&self) -> Option<&Reply> {
        if let Self::Reply(reply) = self { Some(reply) } else { None }
    }
}

impl ClientMessage for pair::Message {
    fn request(request: Request) -> Self {
        Self::Request(request)
    }

    fn reply(&self) -> Option<&Reply> {
        if let Self::Reply(reply) = self { Some(reply) } else { None }
    }
}

/// The clients and their calls.
#[derive(Default)]
struct Clients {
    latest: BTreeMap<Name, Request>,
    calls: Vec<Call>,
    /// Number of messages that have arrived. It orders requests and replies.
    time: u64,
    /// The running command.
    step: usize,
    /// Whether a reply has arrived since the last check.
    has_new_reply: bool,
}

impl Clients {
    /// The commands that both protocols have.
    fn command<N: Node<Message: ClientMessage>>(
        &mut self,
        net: &mut Net<N>,
        words: &[&str],
        lines: &mut Vec<String>,
    ) -> Result<(), String> {
        let (server, request) = match words {
            ["append", client, server, key, text] => {
                (name(server)?, self.next(client, Op::Append((*key).to_string(), (*text).to_string()))?)
            }
            ["get", client, server, key] => (name(server)?, self.next(client, Op::Get((*key).to_string()))?),
            ["retry", client, server] => {
                (name(server)?, self.latest.get(client).ok_or(format!("{client} has sent nothing"))?.clone())
            }
            ["stabilize"] => {
                while !net.queue.is_empty() {
                    self.deliver(net, 0, lines);
                }
                return Ok(());
            }
            [verb @ ("deliver" | "drop" | "duplicate" | "repeat"), selector @ ..] => {
                let n = selected(net, selector)?;
                match *verb {
                    "deliver" => self.deliver(net, n, lines),
                    "drop" => net.drop(n),
                    _ => net.repeat(n),
                }
                return Ok(());
            }
            _ => return Err(format!("unknown command: {}", words.join(" "))),
        };
        if !self.calls.iter().any(|call| call.request == request) {
            let invoked = self.time + 1;
            self.calls.push(Call {
                request: request.clone(),
                replies: Vec::new(),
                invoked,
                returned: u64::MAX,
                step: None,
            });
        }
        net.send(request.client, server, N::Message::request(request));
        self.deliver(net, net.queue.len() - 1, lines);
        Ok(())
    }

    /// Creates a client's next request.
    fn next(&mut self, client: &str, op: Op) -> Result<Request, String> {
        let client = *CLIENTS.iter().find(|name| **name == client).ok_or(format!("{client} is no client"))?;
        let sequence = self.latest.get(client).map_or(1, |latest| latest.sequence + 1);
        let request = Request { client, sequence, op };
        self.latest.insert(client, request.clone());
        Ok(request)
    }

    /// Delivers a message. Prints it, and below it the messages that its receiver sends.
    fn deliver<N: Node<Message: ClientMessage>>(
        &mut self,
        net: &mut Net<N>,
        n: usize,
        lines: &mut Vec<String>,
    ) {
        let others = net.queue.len() - 1;
        let Envelope { from, to, message } = net.deliver(n);
        let is_up = CLIENTS.contains(&to) || net.nodes.contains_key(to);
        lines.push(format!("{to} {} {from} {message:?}", if is_up { "<-" } else { "lost" }));
        lines.extend(net.queue[others..].iter().map(|sent| format!("  -> {} {:?}", sent.to, sent.message)));
        self.time += 1;
        let Some(reply) = message.reply() else { return };
        let is_its = |call: &&mut Call| call.request.client == to && call.request.sequence == reply.sequence;
        if let Some(call) = self.calls.iter_mut().find(is_its) {
            call.replies.push(reply.value.clone());
            call.returned = call.returned.min(self.time);
            call.step.get_or_insert(self.step);
            self.has_new_reply = true;
        }
    }
}

/// Returns the index of the message that `#4` or `n1->n2 Forward` selects.
fn selected<N: Node>(net: &Net<N>, selector: &[&str]) -> Result<usize, String> {
    let index = match selector {
        [place] if place.starts_with('#') => {
            number::<usize>(&place[1..])?.checked_sub(1).filter(|n| *n < net.queue.len())
        }
        [link, kind] => net.queue.iter().position(|sent| {
            format!("{}->{}", sent.from, sent.to) == *link && format!("{:?}", sent.message).starts_with(kind)
        }),
        _ => return Err("select a message, such as #1 or n1->n2 Forward".to_string()),
    };
    index.ok_or_else(|| "no such message is queued".to_string())
}

fn crash<N: Node>(net: &mut Net<N>, name: Name, crashed: &mut BTreeSet<Name>) {
    crashed.extend(net.nodes.contains_key(name).then_some(name));
    net.crash(name);
}

fn status(machine: &Machine) -> String {
    match machine {
        Machine::Server(server) => {
            format!("{} {:?} ready={} {:?}", server.name, server.view, server.ready, server.store)
        }
        Machine::Views(views) => format!("views {:?} acknowledged={}", views.view, views.acknowledged),
    }
}

/// Parses the name of a server.
fn name(word: &str) -> Result<Name, String> {
    SERVERS.iter().find(|name| **name == word).copied().ok_or(format!("{word} is no server"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs commands with the checker on, and returns the violations and errors.
    fn failures(commands: &str) -> Vec<String> {
        let mut script = Script::default();
        script.run("check");
        let lines = commands.split("; ").flat_map(|command| script.run(command));
        lines.filter(|line| line.starts_with("violated ") || line.starts_with("error: ")).collect()
    }

    #[test]
    fn a_lost_write_a_stale_read_and_two_replies_are_noticed() {
        let after = |commands: &str| {
            failures(&format!("naive before-copying; append c1 n1 x a; {commands}; stabilize"))
        };
        assert_eq!(after("stabilize; crash n1; promote n2; get c2 n2 x"), [""; 0]);
        assert_eq!(
            after("drop #2; deliver #1; crash n1; promote n2; get c2 n2 x"),
            [
                "violated P6, P7: c1 was told that `x` is `a`. Later, c2 was told that `x` is empty. No running \
              server has the confirmed write any more."
            ]
        );
        assert_eq!(
            after("drop #2; deliver #1; promote n2; get c2 n2 x"),
            ["violated P7: c1 was told that `x` is `a`. Later, c2 was told that `x` is empty. No order of \
              the requests explains all replies."]
        );
        assert_eq!(
            after("drop #2; promote n2; append c2 n2 x b; retry c1 n2"),
            [
                "violated P9: c1 was told that `x` is `a`. The same request ran again, and the second reply says \
              `ba`. A retry must get the first reply, and change nothing."
            ]
        );
    }

    #[test]
    fn without_the_view_service_requests_are_answered_and_nobody_takes_over() {
        let mut script = Script::default();
        let commands = "check; pair; ping n1 n2; stabilize; crash views; append c1 n1 x a; duplicate #1; stabilize; \
                        crash n1; silence n1; ping n2; stabilize; get c1 n2 x; stabilize";
        for command in commands.split("; ") {
            script.run(command);
        }
        let replies: Vec<usize> = script.calls().iter().map(|call| call.replies.len()).collect();
        assert_eq!(replies, [1, 0]);
        assert!(!script.state().broken);
    }

    #[test]
    fn mistakes_in_a_script_are_errors() {
        let wrong = "deliver #0; deliver #1; drop #x; duplicate; get n1 n1 x; start c1; retry c1 n1";
        assert_eq!(failures(&format!("pair; {wrong}")).len(), wrong.split("; ").count());
    }
}
