//! Tells how a backup takes over, in plain words: `cargo run -p replication --example story`. Change the
//! story in `main`, and see what happens.

use replication::net::{Envelope, Name, Net};
use replication::pair::{Machine, Message, VIEWS};
use replication::store::{Op, Request};

fn main() {
    let mut net = Net::pair(&["n1", "n2", "n3"]);
    println!("Three servers start. The view service makes n1 the primary and n2 its backup.");
    ask_for_view(&mut net, &["n1", "n2", "n3"]);

    let append = |sequence, text: &str| {
        let op = Op::Append("x".to_string(), text.to_string());
        Message::Request(Request { client: "c1", sequence, op })
    };
    println!("\nA client appends \"a\" to x.");
    send(&mut net, "n1", append(1, "a"));

    println!("\nThe view service doesn't hear n1 any more. It makes n2 the primary and n3 its backup.");
    net.silence("n1");
    ask_for_view(&mut net, &["n2", "n3"]);

    println!("\nBut n1 is alive, and believes that it is still the primary. The client appends \"b\".");
    send(&mut net, "n1", append(2, "b"));

    println!("\nThe client got no reply, and tries n2.");
    send(&mut net, "n2", append(2, "b"));

    println!("\nSuppose that this reply was lost. The client tries again, and \"b\" isn't appended twice.");
    send(&mut net, "n2", append(2, "b"));
}

fn ask_for_view(net: &mut Net<Machine>, servers: &[Name]) {
    for server in servers {
        net.ping(server);
    }
    everything_arrives(net);
}

fn send(net: &mut Net<Machine>, server: Name, request: Message) {
    net.send("c1", server, request);
    everything_arrives(net);
}

fn everything_arrives(net: &mut Net<Machine>) {
    while !net.queue.is_empty() {
        if let Some(line) = in_words(&net.deliver(0)) {
            println!("  {line}");
        }
    }
}

/// Describes a message in words. Questions to the view service and its answers are left out.
fn in_words(Envelope { from, to, message }: &Envelope<Message>) -> Option<String> {
    Some(match message {
        Message::Request(_) => format!("{from} sends its request to {to}."),
        Message::Reply(reply) => format!("{from} replies to {to}: x is now {:?}.", reply.value),
        Message::State { .. } => format!("{from} sends all its data to {to}."),
        Message::Stored { .. } => format!("{to} hears that {from} has the data, and takes requests."),
        Message::Forward { .. } => format!("{from} forwards it to {to}."),
        Message::Confirm { .. } => format!("{from} has it, and tells {to}."),
        Message::Current(view) if *from != VIEWS => {
            format!("{from} refuses: this is view {}, and {} is the primary.", view.number, view.primary)
        }
        Message::Ping { .. } | Message::Current(_) => return None,
    })
}
