//! The world of shards: clients, the shardmaster and groups. A group is one row, because consensus makes its
//! replicas act as one.

use std::collections::BTreeSet;

use scripted::shard::Inspection;
use scripted::shard::message::Party;
use scripted::shard::script::{Script, batch_commands};
use scripted::shard::text;

use crate::diagram::{ArrowKind, Caption};
use crate::trace::Event;
use crate::view::{Move, Row};
use crate::worlds::{Message, World, at_most};

mod clients;
mod groups;
mod words;

/// Maximum number of shards. Each is a column.
const SHARDS_MAX: u64 = 12;
/// Maximum number of groups.
const GROUPS_MAX: usize = 6;
/// Maximum number of clients.
const CLIENTS_MAX: usize = 10;
/// Maximum number of keys that `fill` may lead to. The checker reads all of them after each entry.
const KEYS_MAX: u64 = 1_200;
/// Maximum number of keys while shards move. A chunk may have room for only one.
const MOVING_KEYS_MAX: u64 = 64;
/// Number of messages from which on no more are copied.
const MESSAGES_MAX: usize = 32;
/// Maximum number of requests in a batch. Each is a line in the picture.
const BATCHED_MAX: usize = 10;
/// Maximum number of rounds in one command.
const ROUNDS_MAX: u64 = 100;
/// Maximum time that passes in one command, in ms. While keys expire, each second is an entry.
const TICK_MS_MAX: u64 = 60_000;
/// The commands whose second word is a client that sends a new request.
const REQUESTS: &[&str] =
    &["put", "append", "delete", "incr", "cas", "fill", "claim", "expire", "persist", "ack", "txn"];

impl World for Script {
    // P11 to P14 concern only watches, expiry, locks and snapshots, so they get a light when they break.
    const CELLS_TITLE: &'static str = "Shards";
    const DELIVER_ALL: &'static str = "settle";

    fn properties(&self) -> Vec<&'static str> {
        vec!["P5", "P6", "P7", "P8", "P9", "P10", "P17"]
    }

    fn admit(&self, words: &[&str]) -> Result<(), String> {
        match (words, self.inspect()) {
            (["cluster", settings @ ..], _) => settings.iter().try_for_each(|word| admit_setting(word)),
            (_, Some(cluster)) => admit(cluster, words),
            (_, None) => Ok(()),
        }
    }

    fn down(&self) -> Vec<String> {
        let Some(cluster) = self.inspect() else { return Vec::new() };
        let groups = cluster.groups().filter(|group| !group.is_up).map(|group| Party::Group(group.group));
        let master = (!cluster.is_master_up()).then_some(Party::Master);
        master.into_iter().chain(groups).map(|party| party.to_string()).collect()
    }

    fn messages(&self) -> Vec<Message> {
        let Some(queue) = self.inspect().map(Inspection::queue) else { return Vec::new() };
        let all = queue.messages.iter().map(|message| (message, false));
        let all = all.chain(queue.held.iter().map(|message| (message, true)));
        all.map(|(message, held)| Message {
            from: message.from.to_string(),
            to: message.to.to_string(),
            text: message.to_string(),
            kind: message.kind(),
            detail: words::detail(message),
            held,
        })
        .collect()
    }

    fn rows(&self) -> Vec<Row> {
        self.inspect()
            .map(|cluster| [clients::rows(cluster), groups::rows(cluster)].concat())
            .unwrap_or_default()
    }

    fn moves(&self) -> Vec<Move> {
        if self.inspect().is_none() {
            return vec![Move::new("Start a cluster", "cluster")];
        }
        vec![Move::new("Run one round", "round"), Move::new("Let 1 s pass", "tick 1000")]
    }

    fn summary(&self) -> String {
        self.inspect().map_or("There is no cluster yet.".to_string(), summary)
    }

    fn events(&self, words: &[&str], trace: &[String]) -> Vec<Event> {
        words::events(words, trace, self.facts())
    }

    fn caption(event: &Event) -> Option<Caption> {
        words::caption(event)
    }

    fn arrow(message: &str) -> ArrowKind {
        words::arrow(message)
    }
}

fn admit_setting(word: &str) -> Result<(), String> {
    match word.split_once('=') {
        Some(("shards", count)) => at_most(count, SHARDS_MAX, "shards"),
        Some(("groups", count)) => at_most(count, GROUPS_MAX as u64, "groups"),
        _ => Ok(()),
    }
}

fn admit(cluster: Inspection<'_>, words: &[&str]) -> Result<(), String> {
    let require = |holds: bool, limit: String| holds.then_some(()).ok_or(format!("the laboratory {limit}"));
    let commands = if let ["batch", rest @ ..] = words { batch_commands(rest) } else { vec![words.to_vec()] };
    require(commands.len() <= BATCHED_MAX, format!("allows at most {BATCHED_MAX} requests in a batch"))?;
    let mut clients: BTreeSet<String> = cluster.calls().into_keys().map(text::client).collect();
    clients.extend(commands.iter().filter_map(|command| sender(command)).map(String::from));
    require(clients.len() <= CLIENTS_MAX, format!("allows at most {CLIENTS_MAX} clients"))?;
    match words {
        ["round", count] => at_most(count, ROUNDS_MAX, "rounds in one step"),
        ["tick", ms] if keys(cluster) > MOVING_KEYS_MAX => {
            at_most(ms, 1_000, "ms in one step with so many keys")
        }
        ["tick", ms] => at_most(ms, TICK_MS_MAX, "ms in one step"),
        ["fill", _, _, count, ..] => {
            let limit = if cluster.master().is_at_rest() { KEYS_MAX } else { MOVING_KEYS_MAX };
            at_most(count, limit.saturating_sub(keys(cluster)), "more keys")
        }
        ["join", ..] if cluster.groups().count() >= GROUPS_MAX => {
            Err(format!("the laboratory allows at most {GROUPS_MAX} groups"))
        }
        ["join" | "leave" | "move" | "swap" | "forge", ..] => require(
            keys(cluster) <= MOVING_KEYS_MAX,
            format!("moves no shards with more than {MOVING_KEYS_MAX} keys in the cluster"),
        ),
        ["duplicate" | "copy", ..] => {
            let count = cluster.queue().messages.len() + cluster.queue().held.len();
            require(count < MESSAGES_MAX, format!("copies no messages while {MESSAGES_MAX} are pending"))
        }
        ["finish"] => {
            let is_healthy = cluster.is_master_up() && cluster.groups().all(|group| group.is_up);
            require(is_healthy, "runs finish only when all groups have a majority".to_string())
        }
        _ => Ok(()),
    }
}

/// The client of a command that sends a new request.
fn sender<'a>(words: &[&'a str]) -> Option<&'a str> {
    let [verb, client, ..] = words else { return None };
    (REQUESTS.contains(verb) && client.starts_with('c')).then(|| client.trim_end_matches(':'))
}

fn keys(cluster: Inspection<'_>) -> u64 {
    cluster.groups().map(|group| group.store.keys()).sum()
}

/// Names the outages, moves and locks, most important first.
fn summary(cluster: Inspection<'_>) -> String {
    let mut sentences = Vec::new();
    if !cluster.is_master_up() {
        sentences.push("The shardmaster has no majority, so the routing table can't change.".to_string());
    }
    let down = cluster.groups().filter(|group| !group.is_up);
    sentences.extend(down.map(|group| format!("{} has no majority.", text::group(group.group))));
    for moving in cluster.master().moves() {
        let is_served = cluster.groups().any(|group| group.store.shards().any(|shard| shard == moving.shard));
        let pause = if is_served { "" } else { ", and no group serves it now" };
        let from = text::group(moving.from);
        let to = text::group(moving.to);
        sentences.push(format!("Shard {} is moving from {from} to {to}{pause}.", moving.shard.0));
    }
    let locking = cluster.groups().filter(|group| group.store.txns().iter().any(|txn| !txn.keys.is_empty()));
    let locking: Vec<String> = locking.map(|group| text::group(group.group)).collect();
    if !locking.is_empty() {
        sentences.push(format!("Transactions have locked keys at {}.", locking.join(" and ")));
    }
    sentences.extend(clients::lock_holder(cluster));
    if sentences.is_empty() {
        let is_idle = cluster.queue().messages.is_empty() && cluster.unsent().is_empty();
        let rest = if is_idle { "no message is pending" } else { "messages are pending" };
        sentences.push(format!("All groups are running, and {rest}."));
    }
    sentences.truncate(2);
    if cluster.clock_ms() > 0 {
        sentences.push(format!("The time is {} ms.", cluster.clock_ms()));
    }
    sentences.join(" ")
}
