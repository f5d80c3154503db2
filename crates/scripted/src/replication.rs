//! The command language of the golden scripts in `tests/golden/replication`, which run the small protocols of
//! the crate `replication`.

use std::collections::BTreeMap;

use replication::naive::{self, Answer};
use replication::net::{Envelope, Name, Net, Node};
use replication::pair::{self, Machine, Server};
use replication::store::{Op, Request};

use crate::golden::{Language, RunState, ScriptError};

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
drop, repeat n1->n2 Forward           it is lost; a copy of it is queued
stabilize                             everything arrives until the queue is empty
crash n1, start n4                    a server dies with its data; a server without data starts
status                                what the view service and the servers know
quiet COMMAND                         without its trace";

/// The valid names of servers and clients.
const NAMES: &[Name] = &["n1", "n2", "n3", "n4", "n5", "c1", "c2"];

/// The protocol of a script. Its first command selects it.
enum World {
    Naive(Net<naive::Server>),
    Pair(Net<Machine>),
}

/// A running script.
#[derive(Default)]
pub struct Script {
    world: Option<World>,
    clients: Clients,
    state: RunState,
}

impl Language for Script {
    fn command(&mut self, words: &[&str], lines: &mut Vec<String>) -> Result<(), ScriptError> {
        match (&mut self.world, words) {
            (_, ["help"]) => lines.extend(HELP.lines().map(String::from)),
            (world, ["naive", "before-copying"]) => {
                *world = Some(World::Naive(Net::naive(Answer::BeforeCopying)));
            }
            (world, ["naive", "after-copying"]) => {
                *world = Some(World::Naive(Net::naive(Answer::AfterCopying)));
            }
            (world, ["pair"]) => *world = Some(World::Pair(Net::pair(&["n1", "n2", "n3"]))),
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
            }
            (Some(World::Pair(net)), ["status"]) => lines.extend(net.nodes.values().map(status)),
            (Some(World::Naive(net)), _) => {
                self.clients.command(net, naive::Message::Request, words, lines)?;
            }
            (Some(World::Pair(net)), _) => {
                self.clients.command(net, pair::Message::Request, words, lines)?;
            }
            (None, _) => return Err("no protocol was started".to_string().into()),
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

/// The latest request of each client.
#[derive(Default)]
struct Clients(BTreeMap<Name, Request>);

impl Clients {
    /// The commands that both protocols have.
    fn command<N: Node>(
        &mut self,
        net: &mut Net<N>,
        message: fn(Request) -> N::Message,
        words: &[&str],
        lines: &mut Vec<String>,
    ) -> Result<(), String> {
        match words {
            ["append", client, server, key, text] => {
                self.next(name(client)?, Op::Append((*key).to_string(), (*text).to_string()));
                self.command(net, message, &["retry", client, server], lines)?;
            }
            ["get", client, server, key] => {
                self.next(name(client)?, Op::Get((*key).to_string()));
                self.command(net, message, &["retry", client, server], lines)?;
            }
            ["retry", client, server] => {
                let request = self.0.get(client).ok_or(format!("{client} has sent nothing"))?;
                net.send(request.client, name(server)?, message(request.clone()));
                arrives(net, net.queue.len() - 1, lines);
            }
            ["crash", server] => net.crash(name(server)?),
            ["stabilize"] => {
                while !net.queue.is_empty() {
                    arrives(net, 0, lines);
                }
            }
            [verb @ ("deliver" | "drop" | "repeat"), link, kind] => {
                let is_selected = |sent: &Envelope<N::Message>| {
                    format!("{}->{}", sent.from, sent.to) == *link
                        && format!("{:?}", sent.message).starts_with(kind)
                };
                let n = net.queue.iter().position(is_selected).ok_or("no such message is queued")?;
                match *verb {
                    "deliver" => arrives(net, n, lines),
                    "drop" => net.drop(n),
                    _ => net.repeat(n),
                }
            }
            _ => return Err(format!("unknown command: {}", words.join(" "))),
        }
        Ok(())
    }

    fn next(&mut self, client: Name, op: Op) {
        let sequence = self.0.get(client).map_or(1, |latest| latest.sequence + 1);
        self.0.insert(client, Request { client, sequence, op });
    }
}

/// Delivers a message. Prints it, and below it the messages that its receiver sends.
fn arrives<N: Node>(net: &mut Net<N>, n: usize, lines: &mut Vec<String>) {
    let others = net.queue.len() - 1;
    let Envelope { from, to, message } = net.deliver(n);
    let is_up = to.starts_with('c') || net.nodes.contains_key(to);
    lines.push(format!("{to} {} {from} {message:?}", if is_up { "<-" } else { "lost" }));
    lines.extend(net.queue[others..].iter().map(|sent| format!("  -> {} {:?}", sent.to, sent.message)));
}

fn status(machine: &Machine) -> String {
    match machine {
        Machine::Server(server) => {
            format!("{} {:?} ready={} {:?}", server.name, server.view, server.ready, server.store)
        }
        Machine::Views(views) => format!("views {:?} acknowledged={}", views.view, views.acknowledged),
    }
}

fn name(word: &str) -> Result<Name, String> {
    NAMES.iter().find(|name| **name == word).copied().ok_or(format!("nothing here is called {word}"))
}
