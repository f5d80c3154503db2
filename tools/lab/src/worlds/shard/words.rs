//! Plain words for the messages and events of the world of shards.

use kvstore::handoff::{Chunk, HandoffCommand, Item};
use kvstore::txn::{Decision, TxnAnswer, TxnCommand};
use scripted::shard::message::{Body, Message};
use scripted::shard::text;
use shardmaster::orders::{Order, Report};

use crate::diagram::{ArrowKind, Caption, Colour, Shape};
use crate::trace::{self, Event, Input};

/// The captions of messages between groups: the kind of the message, a text in its reaction, and the caption. The
/// first one that fits applies, and an empty text always fits.
const REACTIONS: &[(&str, &str, Shape, Colour, &str)] = &[
    ("", ": frozen e", Shape::Chosen, Colour::Election, "freezes"),
    ("Chunk", ": serving", Shape::Crown, Colour::Good, "serves"),
    ("Chunk", "mismatches", Shape::Dot, Colour::Bad, "wrong checksum"),
    ("Expire", "", Shape::Clock, Colour::Bad, "times out, aborts"),
    ("Greet", "", Shape::Dot, Colour::Election, "is ready"),
    ("", "no effect", Shape::Dot, Colour::Election, "no effect"),
    ("", "refused: w", Shape::Dot, Colour::Bad, "not the owner"),
    ("Stage", "", Shape::Dot, Colour::Election, "begins a copy"),
    ("Start", "", Shape::Dot, Colour::Election, "tracks changes"),
    ("Chunk", "", Shape::Dot, Colour::Group, "stores"),
    ("Freeze", "draining", Shape::Dot, Colour::Election, "drains"),
    ("Moved", "served by", Shape::Chosen, Colour::Election, "new owner"),
    ("", ": not here", Shape::Dot, Colour::Election, "deletes its copy"),
    ("Prepare", "Granted", Shape::Dot, Colour::Group, "locks, votes yes"),
    ("Prepare", "Refused", Shape::Dot, Colour::Bad, "votes no"),
    ("Prepare", "waits", Shape::Dot, Colour::Group, "waits for a lock"),
    ("Done", "", Shape::Dot, Colour::Group, ""),
    ("", ": committed", Shape::Chosen, Colour::Good, "commits"),
    ("", ": aborted", Shape::Chosen, Colour::Bad, "aborts"),
    ("Decide", "no more", Shape::Dot, Colour::Group, "unlocks"),
];

/// The captions of replies to clients: a text in the reply, and the caption of a reply that isn't a success.
const FAILURES: &[(&str, &str)] = &[
    ("refused: conflict", "aborted"),
    ("refused", "refused"),
    ("ran else", "condition failed"),
    ("Mismatch", "condition failed"),
    ("failed at", "failed"),
    ("NotANumber", "failed"),
];

/// Describes the contents of a message.
pub(super) fn detail(message: &Message) -> String {
    let shard = message.shard().map(|shard| shard.to_string()).unwrap_or_default();
    match &message.body {
        Body::Command(HandoffCommand::Order(order)) => match order {
            Order::Greet => "report when you have a leader".to_string(),
            Order::Stage { from, .. } => format!("fetch {shard} from {}", text::group(*from)),
            Order::Release { epoch, .. } => {
                format!("delete the copy of {shard} that left at epoch {}", epoch.0)
            }
            Order::Cancel { .. } => format!("keep {shard}, the move is called off"),
            Order::Abandon { .. } => format!("give up the unfinished copy of {shard}"),
            Order::Thaw { .. } => format!("serve {shard} again"),
            Order::Retire => "accept no more shards".to_string(),
        },
        Body::Command(HandoffCommand::Start { .. }) => format!("track the changes of {shard}"),
        Body::Command(HandoffCommand::Freeze { .. }) => format!("stop serving {shard}"),
        Body::Command(HandoffCommand::Chunk(chunk)) => format!("{shard}: {}", chunk_contents(chunk)),
        Body::Pull(_) => format!("send the next chunk of {shard}"),
        Body::Report(report) => match report {
            Report::Active => "I have a leader".to_string(),
            Report::Moved { epoch, .. } => format!("I serve {shard} at epoch {}", epoch.0),
            Report::Released { .. } | Report::Abandoned { .. } => {
                format!("I have deleted my copy of {shard}")
            }
            Report::Cancelled { .. } => format!("I keep {shard}"),
            Report::Frozen { .. } => format!("too late, {shard} is frozen"),
            Report::Retired => "I accept no more shards".to_string(),
        },
        Body::Txn(duty) => about(&duty.command, &command(&duty.command)),
        Body::Answered(duty, answer) => about(&duty.command, &self::answer(answer)),
    }
}

fn chunk_contents(chunk: &Chunk) -> String {
    let items = chunk.items.iter().filter_map(|item| match item {
        Item::Key { key, .. } => Some(format!("key {}", text::name(key))),
        Item::Row { client, .. } => Some(format!("session of {}", text::client(*client))),
        Item::Record { .. } => Some("a decision".to_string()),
        Item::Change(_) => Some("a change for watchers".to_string()),
        Item::ShardTime(_) | Item::Changelog { .. } | Item::Mirror(_) => None,
    });
    let parts: Vec<String> = items.chain(chunk.is_last().then(|| "the final checksum".to_string())).collect();
    if parts.is_empty() { "empty".to_string() } else { parts.join(", ") }
}

fn about(command: &TxnCommand, text: &str) -> String {
    let age = command.attempt().age;
    format!("{} {}: {text}", text::client(age.client), age.sequence)
}

fn command(command: &TxnCommand) -> String {
    match command {
        TxnCommand::Prepare { keys, .. } => {
            format!("lock {}", keys.iter().map(|(key, _)| text::name(key)).collect::<Vec<_>>().join(", "))
        }
        TxnCommand::Vote { grant, .. } if grant.found.is_empty() => "what was decided?".to_string(),
        TxnCommand::Vote { .. } => "locked, I vote yes".to_string(),
        TxnCommand::Refuse { conflict, .. } => format!("I vote no, {conflict}"),
        TxnCommand::Decide { decision: decided, .. } => decision(decided),
        TxnCommand::Expire { .. } => "timed out".to_string(),
        TxnCommand::Acked { .. } => "done".to_string(),
    }
}

fn answer(answer: &TxnAnswer) -> String {
    match answer {
        TxnAnswer::Granted(_) => "locked, I vote yes".to_string(),
        TxnAnswer::Refused(conflict) => format!("I vote no, {conflict}"),
        TxnAnswer::Decided(decided) => decision(decided),
        TxnAnswer::Done => "I have applied the decision".to_string(),
        TxnAnswer::Waiting | TxnAnswer::Undecided | TxnAnswer::WrongGroup(_) | TxnAnswer::Later => {
            "ask again".to_string()
        }
    }
}

fn decision(decision: &Decision) -> String {
    let (Decision::Commit { writes, .. } | Decision::Install { writes, .. }) = decision else {
        return "abort".to_string();
    };
    let writes = writes.iter().map(|(key, value)| match value {
        Some(value) => format!(", {}={}", text::name(key), text::lossy(value)),
        None => format!(", delete {}", text::name(key)),
    });
    format!("commit{}", writes.collect::<String>())
}

/// Returns the events of a step. The trace has no lines for clients, and none for changes of leaders.
pub(super) fn events(words: &[&str], lines: &[String]) -> Vec<Event> {
    let own = |row: &str, text: &str| Event::new(row, Input::Other(text.to_string()));
    let mut events = match words {
        ["leader", row, "dies"] => {
            lines.iter().filter_map(|line| lost(line)).chain([own(row, "leader crashes")]).collect()
        }
        ["pause", row] if *row != "moves" => vec![own(row, "leader pauses")],
        ["resume", row] if *row != "moves" => vec![own(row, "leader wakes up")],
        ["show" | "queue" | "duties" | "migrations" | "help", ..] => return Vec::new(),
        _ => Vec::new(),
    };
    for mut event in trace::events(lines) {
        if let Input::Received { from, message } = event.input.clone() {
            let undelivered =
                message.strip_suffix(": down").or(message.strip_suffix(": no such group any more"));
            let message = undelivered.unwrap_or(&message).to_string();
            if is_client(&from) {
                let sends = vec![(event.row.clone(), message.clone())];
                events.push(Event { sends, ..Event::new(&from, Input::Sent) });
            }
            if !(is_client(&from) || from == "m" || from.starts_with('g')) {
                event.input = Input::Other(format!("<- {from} {message}"));
            } else if undelivered.is_some() {
                event.input = Input::Lost { from, message };
            }
        }
        let replies = event.sends.iter().filter(|(to, _)| is_client(to)).map(|(to, message)| {
            let (from, message) = (event.row.clone(), message.clone());
            let is_lost = message.ends_with(": lost");
            Event::new(
                to,
                if is_lost { Input::Lost { from, message } } else { Input::Received { from, message } },
            )
        });
        let replies: Vec<Event> = replies.collect();
        events.push(event);
        events.extend(replies);
    }
    events
}

/// Reads a line such as `lost g2->g1 Granted`, which reports a message of a leader that has crashed.
fn lost(line: &str) -> Option<Event> {
    let (link, message) = line.strip_prefix("  lost ")?.split_once(' ')?;
    let (from, to) = link.split_once("->")?;
    Some(Event::new(to, Input::Lost { from: from.to_string(), message: message.to_string() }))
}

fn is_client(name: &str) -> bool {
    name.strip_prefix('c').is_some_and(|number| number.parse::<u128>().is_ok())
}

pub(super) fn caption(event: &Event) -> Option<Caption> {
    let dot = |colour, text: &str| Some(Caption::new(Shape::Dot, colour, text));
    match &event.input {
        Input::Sent if is_client(&event.row) => {
            let request = event.sends.first().map_or("", |(_, request)| request);
            dot(
                Colour::Client,
                &request.split(' ').take(2).collect::<Vec<_>>().join(" ").replace("txn", "transaction"),
            )
        }
        Input::Sent => dot(Colour::Group, ""),
        Input::Received { message, .. } if is_client(&event.row) => {
            let failure = FAILURES.iter().find(|(part, _)| message.contains(part));
            let (colour, text) = failure.map_or((Colour::Good, "done"), |(_, text)| (Colour::Bad, *text));
            Some(Caption::new(Shape::Answer, colour, text))
        }
        Input::Received { from, .. } if is_client(from) => {
            let has = |part: &str| event.effects.iter().any(|effect| effect.contains(part));
            dot(
                Colour::Group,
                if has(": prepared") {
                    "locks"
                } else if has("waits") {
                    "waits"
                } else {
                    ""
                },
            )
        }
        Input::Received { message, .. } => reaction(event, message).or_else(|| dot(Colour::Group, "")),
        Input::Lost { .. } => dot(Colour::Bad, "lost"),
        Input::Crashed => Some(Caption::new(Shape::Cross, Colour::Bad, "loses its majority")),
        Input::Recovered => dot(Colour::Good, "has a majority"),
        Input::Other(text) if text.starts_with("leader ") => {
            Some(Caption::new(Shape::Cross, Colour::Bad, text))
        }
        Input::Other(text) if text.contains(" expired at ") => {
            Some(Caption::new(Shape::Clock, Colour::Election, "keys expire"))
        }
        Input::Other(text) => match text.strip_prefix("<- ") {
            Some(command) => dot(Colour::Client, command.split(':').next().unwrap_or(command)),
            // A read, such as `0/a: x v1`.
            None if text.split(' ').next().is_some_and(|key| key.contains('/')) => {
                dot(Colour::Client, &format!("read {text}"))
            }
            None => None,
        },
    }
}

fn reaction(event: &Event, message: &str) -> Option<Caption> {
    let sent = event.sends.iter().map(|(_, text)| text);
    let reaction: String = event.effects.iter().chain(sent).map(String::as_str).collect();
    let (.., shape, colour, text) =
        REACTIONS.iter().find(|(kind, part, ..)| message.starts_with(kind) && reaction.contains(part))?;
    Some(Caption::new(*shape, *colour, *text))
}

pub(super) fn arrow(message: &str) -> ArrowKind {
    match message.split(' ').next().unwrap_or_default() {
        "Chunk" | "Pull" | "Decide" | "Decided" | "Done" => ArrowKind::Accept,
        "Mismatch" | "NotANumber" | "Expires" | "Acked" => ArrowKind::Client,
        kind if kind.starts_with(char::is_uppercase) => ArrowKind::Prepare,
        _ => ArrowKind::Client,
    }
}
