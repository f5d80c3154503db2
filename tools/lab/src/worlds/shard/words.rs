//! Plain words for the messages and events of the world of shards.

use kvstore::cluster_snapshot::ClusterSnapshotCommand;
use kvstore::command::{Refusal, Reply};
use kvstore::handoff::{Chunk, CopyPhase, HandoffCommand, Item};
use kvstore::txn::{Decision, TxnAnswer, TxnCommand, TxnState};
use scripted::shard::message::{Body, Message};
use scripted::shard::text;
use scripted::shard::trace::Fact;
use shardmaster::orders::{Order, Report};

use crate::diagram::{ArrowKind, Caption, Colour, Shape};
use crate::trace::{self, Event, Input};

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
    let writes: Vec<_> = match decision {
        Decision::Abort => return "abort".to_string(),
        Decision::Commit { writes, .. } | Decision::Install { writes, .. } => writes.iter().collect(),
        Decision::Series { steps, .. } => steps.iter().flat_map(|step| &step.writes).collect(),
    };
    let writes = writes.iter().map(|(key, value)| match value {
        Some(value) => format!(", {}={}", text::name(key), text::lossy(value)),
        None => format!(", delete {}", text::name(key)),
    });
    format!("commit{}", writes.collect::<String>())
}

/// Returns the events of a step. The trace has no lines for clients, and none for changes of leaders.
pub(super) fn events(words: &[&str], lines: &[String], facts: &[Vec<Fact>]) -> Vec<Event> {
    let fault = |row: &str, text: &str| Event {
        facts: vec![Fact::LeaderFault],
        ..Event::new(row, Input::Other(text.to_string()))
    };
    let mut events = match words {
        ["leader", row, "dies"] => {
            facts.iter().flatten().filter_map(lost).chain([fault(row, "leader crashes")]).collect()
        }
        ["pause", row] if *row != "moves" => vec![fault(row, "leader pauses")],
        ["resume", row] if *row != "moves" => vec![fault(row, "leader wakes up")],
        ["show" | "queue" | "duties" | "migrations" | "help", ..] => return Vec::new(),
        _ => Vec::new(),
    };
    for mut event in trace::events(lines, facts) {
        match (&event.input, &event.facts[..]) {
            // The sender has no row, so there is no arrow.
            (_, [Fact::Ordered(text), ..]) => event.input = Input::Other(text.clone()),
            (
                Input::Received { from, .. },
                [Fact::Undelivered(text), ..] | [_, Fact::Undelivered(text), ..],
            ) => {
                event.input = Input::Lost { from: from.clone(), message: text.clone() };
            }
            _ => {}
        }
        let replies: Vec<Event> = event.facts.iter().filter_map(|fact| replied(&event.row, fact)).collect();
        events.extend(requested(&event));
        events.push(event);
        events.extend(replies);
    }
    events
}

/// The event of the client that has sent a request to a group.
fn requested(at_group: &Event) -> Option<Event> {
    let [Fact::Requested, ..] = at_group.facts[..] else { return None };
    let (Input::Received { from, message } | Input::Lost { from, message }) = &at_group.input else {
        return None;
    };
    let sends = vec![(at_group.row.clone(), message.clone())];
    Some(Event { sends, facts: vec![Fact::Requested], ..Event::new(from, Input::Sent) })
}

/// The event of the client to which a group has replied.
fn replied(group: &str, fact: &Fact) -> Option<Event> {
    let Fact::Replied { to, text, is_lost, .. } = fact else { return None };
    let from = group.to_string();
    let message = text.clone();
    let input = if *is_lost { Input::Lost { from, message } } else { Input::Received { from, message } };
    Some(Event { facts: vec![fact.clone()], ..Event::new(to, input) })
}

/// The event of a message that is lost with a leader.
fn lost(fact: &Fact) -> Option<Event> {
    let Fact::Lost(message) = fact else { return None };
    let input = Input::Lost { from: message.from.to_string(), message: message.to_string() };
    Some(Event::new(&message.to.to_string(), input))
}

/// The caption of an event. Its first fact says which kind of event it is.
pub(super) fn caption(event: &Event) -> Option<Caption> {
    let dot = |colour, text: &str| Some(Caption::new(Shape::Dot, colour, text));
    match (&event.input, &event.facts[..]) {
        (Input::Sent, [Fact::Requested]) => {
            // There is room only for the sequence and the verb.
            let request = event.sends.first().map_or("", |(_, request)| request);
            let words: Vec<&str> = request.split(' ').take(2).collect();
            dot(Colour::Client, &words.join(" ").replace("txn", "transaction"))
        }
        (Input::Sent, _) => dot(Colour::Group, ""),
        (Input::Received { .. }, [Fact::Replied { reply, .. }]) => Some(match failure(reply) {
            Some(text) => Caption::new(Shape::Answer, Colour::Bad, text),
            None => Caption::new(Shape::Answer, Colour::Good, "done"),
        }),
        (Input::Received { .. }, [Fact::Requested, effects @ ..]) => {
            let texts =
                [(Fact::Txn(TxnState::Prepared), "locks"), (Fact::Queued, "queues"), (Fact::Waits, "waits")];
            let text = texts.into_iter().find(|(fact, _)| effects.contains(fact));
            dot(Colour::Group, text.map_or("", |(_, text)| text))
        }
        (Input::Received { .. }, facts) => reaction(facts).or_else(|| dot(Colour::Group, "")),
        (Input::Lost { .. }, _) => dot(Colour::Bad, "lost"),
        (Input::Crashed, _) => Some(Caption::new(Shape::Cross, Colour::Bad, "loses its majority")),
        (Input::Recovered, _) => dot(Colour::Good, "has a majority"),
        (Input::Other(text), facts) => match facts {
            [Fact::LeaderFault] => Some(Caption::new(Shape::Cross, Colour::Bad, text)),
            [Fact::KeysExpired, ..] => Some(Caption::new(Shape::Clock, Colour::Election, "keys expire")),
            [Fact::WaitIsOver, ..] => Some(Caption::new(Shape::Clock, Colour::Group, "stops waiting")),
            [_, Fact::Snapshot(ClusterSnapshotCommand::Close { .. }), ..] => {
                dot(Colour::Client, "closes, takes a snapshot")
            }
            [_, Fact::Snapshot(ClusterSnapshotCommand::Open(_)), ..] => dot(Colour::Client, "opens"),
            [Fact::Ordered(_), ..] => dot(Colour::Client, text),
            [Fact::Read, ..] => dot(Colour::Client, &format!("read {text}")),
            _ => None,
        },
    }
}

/// The caption of a reply that isn't a success.
fn failure(reply: &Reply) -> Option<&'static str> {
    match reply {
        Reply::Expires { exists: false } => Some("key is gone"),
        Reply::Refused(Refusal::Conflict(_)) => Some("aborted"),
        Reply::Refused(_) => Some("refused"),
        Reply::Txn(reply) if !reply.held => Some("condition failed"),
        Reply::Mismatch { .. } => Some("condition failed"),
        Reply::TxnFailed { .. } | Reply::NotANumber => Some("failed"),
        _ => None,
    }
}

/// The caption of a message between groups. The first fact is the message, and the others are its effects.
fn reaction(facts: &[Fact]) -> Option<Caption> {
    let is_misdirected = |fact: &Fact| {
        matches!(
            fact,
            Fact::Answered(TxnAnswer::WrongGroup(_))
                | Fact::Replied { reply: Reply::Refused(Refusal::WrongGroup { .. }), .. }
        )
    };
    let (shape, colour, text) = match facts.first()? {
        _ if facts.contains(&Fact::Phase(CopyPhase::Frozen)) => (Shape::Chosen, Colour::Election, "freezes"),
        _ if facts.iter().any(is_misdirected) => (Shape::Dot, Colour::Bad, "not the owner"),
        Fact::TimedOut(command) => txn_reaction(command, facts)?,
        Fact::Received(body) => match &**body {
            Body::Command(command) => move_reaction(command, facts)?,
            Body::Txn(duty) => txn_reaction(&duty.command, facts)?,
            Body::Answered(duty, answer) => txn_reaction(&duty.take(answer.clone())?, facts)?,
            Body::Report(Report::Moved { .. }) if facts.contains(&Fact::Owner) => {
                (Shape::Chosen, Colour::Election, "new owner")
            }
            Body::Report(_) | Body::Pull(_) => return None,
        },
        _ => return None,
    };
    Some(Caption::new(shape, colour, text))
}

fn move_reaction(command: &HandoffCommand, facts: &[Fact]) -> Option<(Shape, Colour, &'static str)> {
    let has = |fact| facts.contains(&fact);
    let dot = |text| (Shape::Dot, Colour::Election, text);
    Some(match command {
        HandoffCommand::Order(Order::Greet) => dot("is ready"),
        _ if has(Fact::NoEffect) => dot("no effect"),
        HandoffCommand::Order(Order::Stage { .. }) => dot("begins a copy"),
        HandoffCommand::Start { .. } => dot("tracks changes"),
        HandoffCommand::Chunk(_) if has(Fact::Phase(CopyPhase::Serving)) => {
            (Shape::Crown, Colour::Good, "serves")
        }
        HandoffCommand::Chunk(_) if has(Fact::WrongChecksum) => (Shape::Dot, Colour::Bad, "wrong checksum"),
        HandoffCommand::Chunk(_) => (Shape::Dot, Colour::Group, "stores"),
        HandoffCommand::Freeze { .. } if has(Fact::Draining) => dot("drains"),
        _ if has(Fact::NoCopy) => dot("deletes its copy"),
        _ => return decided(facts),
    })
}

fn txn_reaction(command: &TxnCommand, facts: &[Fact]) -> Option<(Shape, Colour, &'static str)> {
    let vote = facts.iter().find_map(|fact| match fact {
        Fact::Answered(TxnAnswer::Granted(_)) => Some((Shape::Dot, Colour::Group, "locks, votes yes")),
        Fact::Answered(TxnAnswer::Refused(_)) => Some((Shape::Dot, Colour::Bad, "votes no")),
        Fact::Answered(TxnAnswer::Waiting) => Some((Shape::Dot, Colour::Group, "waits for a lock")),
        _ => None,
    });
    let unlocks = facts.contains(&Fact::Removed).then_some((Shape::Dot, Colour::Group, "unlocks"));
    match command {
        TxnCommand::Expire { .. } => Some((Shape::Clock, Colour::Bad, "times out, aborts")),
        TxnCommand::Prepare { .. } => vote,
        TxnCommand::Vote { .. } | TxnCommand::Refuse { .. } => decided(facts),
        TxnCommand::Decide { .. } => decided(facts).or(unlocks),
        TxnCommand::Acked { .. } => None,
    }
}

fn decided(facts: &[Fact]) -> Option<(Shape, Colour, &'static str)> {
    let mark =
        |state, colour, text| facts.contains(&Fact::Txn(state)).then_some((Shape::Chosen, colour, text));
    mark(TxnState::Committed, Colour::Good, "commits").or(mark(TxnState::Aborted, Colour::Bad, "aborts"))
}

pub(super) fn arrow(message: &str) -> ArrowKind {
    match message.split(' ').next().unwrap_or_default() {
        "Chunk" | "Pull" | "Decide" | "Decided" | "Done" => ArrowKind::Accept,
        "Mismatch" | "NotANumber" | "Expires" | "Acked" => ArrowKind::Client,
        kind if kind.starts_with(char::is_uppercase) => ArrowKind::Prepare,
        _ => ArrowKind::Client,
    }
}
