//! The language of the golden scripts about shards. `help` prints the commands. A script stops at the first
//! violation of a property.

use kvstore::command::{Op, ShardId};
use kvstore::handoff::HandoffCommand;
use kvstore::limits::Limits;
use kvstore::txn::TxnDuty;
use paxos::ids::{GroupId, NodeId, Sequence};
use shardmaster::command::Command;
use shardmaster::ids::{Epoch, GroupRef};
use shardmaster::orders::Order;

use crate::golden::{Language, RunState, ScriptError};
use crate::shard::clients::Reading;
use crate::shard::message::{Body, Message, Party};
use crate::shard::trace::Fact;
use crate::shard::world::inspection::Inspection;
use crate::shard::world::{MakeBatch, Rules, Settings, World};
use crate::shard::{language, text};
use crate::words::{self, number};

const HELP: &str = "\
cluster [shards=2] [groups=2] [chunk=1] [lag=0] [rounds=2] [pairs=2] [ttl=100] [ahead=20] [window=9] [sessions=9]
        [txns=9] [parked=9]   groups with equal parts of the shards; bounds: bytes of a chunk, items left at the
                              freeze, passes before it, moves from a group to another, ms, answers kept for a client,
                              clients and transactions of a shard, requests that wait in it
cluster .. bundles=false      groups begin with the rules from before bundles
bundles g1                    the group turns bundles on
join 3 [1 2 3], leave 1       a group begins on these nodes; a group ends
move 0 1 to 2                 these shards are to be served by group 2
swap 0 1                      two shards are to change places
pause moves, resume moves     no move starts
suspend g3                    the shardmaster stops waiting for a group without shards
hurry 2 3                     these shards are small, and needn't wait for other moves
put c1 0/a x [at g2]          c1 writes key a of shard 0; at the owner, if no group is named
append c1 0/a x, delete c1 0/a, incr c1 0/a 5, cas c1 0/a old new
put c1 0/a x for 100          the key expires after 100 ms
fill c1 0/k 50 for 100        the same for 50 keys that begin with k, the highest first
claim c1 0/a x for 100        the same, if nobody has the key
expire c1 0/a 100, persist c1 0/a
                              changes when a key expires; the value stays the same
ack c1                        c1 acknowledges its answers in shard 0
txn c1: OP, .. [at g2]        a transaction: get 0/a, put 0/a x, append 0/a x, delete 0/a, incr 0/a -5, cas 0/a old new,
                              copy 0/a 1/b, swap 0/a 1/b, nothing
txn c1: if 0/a = 5, .. then OP, .. else OP, ..
                              compares: = != < > a value or a version (v3); number < 5; present, absent. Beside them: a key
                              expires 50 ms after the branch, or never: 0/a lives 50, 0/a lives forever [otherwise]
retry c1 [#2] [at g2]         c1's last request again, or another one, bit for bit
batch txn c1: ..; put c2 ..   the requests for one group arrive in one batch; transactions then form a bundle
lose reply c1                 the next reply to c1 is lost
give up c1                    c1 waits for no answer any more, and its next request says so
get 0/a, scan 0 [at g2]       a read; waits for transactions that are about to change what it reads
watch 0 [at g2]               the group records the changes of a shard
changes 0 after 3 [at g2]     its changes after a version; `at follower` asks the follower of its owner
state 0, trim 0               its pairs and their revision; its oldest change is dropped
follower g1 starts            another replica begins from a snapshot of the present state
follower g1 applies [2]       it applies the entries since then, or the next two
follower g1 restarts          it goes back to its snapshot
cut begin                     a coordinator of a cluster snapshot lists the groups; they stay closed for 300 ms at most
cut to g1, cut look           its next command reaches a group; it lists the groups again
cut again g1                  its Close reaches a group once more
cut finish                    it does the rest, and the snapshot is read if it is consistent
cut restore                   the snapshot is restored into a new cluster of one group
duties                        the pending messages
send [m|g2]                   the pending messages are sent, unless they are in transit
deliver [m->g2] [Stage] [0] [c1] [first=1]
                              what is under way now arrives, in order: of a link, a kind, a shard, a client's transaction
deliver #4                    the fourth message of the queue arrives
drop, copy, hold [..]         it is lost; a copy of it is kept; it is kept
duplicate [..]                a copy of it joins the end of the queue
redirect [..] to g2           what groups say about transactions goes to another group
release                       what was kept is under way
damage [..]                   a byte of it changes
forge g1 Cancel 0 e2          g1 gets an order that nobody sent; Stage 0 e2 from g1, Start 0 e2 to g2, Freeze 0 e2 5
round [3]                     the pending messages are sent and arrive, with all that follows
settle                        rounds until they change nothing
finish                        clients ask again, too, until all is answered
expire g1, forget g1          what a group coordinates and isn't decided takes too long; or that an abort can't be told
down g2, up g2                a group, or m, has no majority; has one again
leader g1 dies                what it had under way is lost
pause g1, resume g1           a leader stops, and another leads; it goes on, and knows nothing of that
tick 100, behind g2 50        time passes, in ms; a clock is late
show [0], queue, migrations   what all hold, of a shard; what is under way; moves, and why they wait
bug NAME, bug off             switches a seeded bug on or off, in builds that have them
quiet COMMAND                 without its trace";

const NO_MESSAGE: &str = "no such message is under way";
/// The commands that a batch may have. Each sends one request.
const BATCHED: &[&str] =
    &["put", "append", "delete", "incr", "cas", "claim", "expire", "persist", "ack", "txn", "retry"];
/// Maximum time in a script, in ms. Leaders count it in µs, and add durations to it.
const CLOCK_MS_MAX: u64 = 1 << 50;

/// A running script.
#[derive(Default)]
pub struct Script {
    world: Option<World>,
    state: RunState,
    facts: Vec<Vec<Fact>>,
}

impl Script {
    /// Returns read-only access to the cluster, once there is one.
    pub fn inspect(&self) -> Option<Inspection<'_>> {
        self.world.as_ref().map(Inspection)
    }

    /// Returns the facts of each line of the last trace.
    pub fn facts(&self) -> &[Vec<Fact>] {
        &self.facts
    }

    /// Lets a test change the entries of groups: `make` builds the batch for each one. From then on only P5
    /// is checked. Needs a cluster.
    pub fn make_batches(&mut self, make: MakeBatch) {
        if let Some(world) = &mut self.world {
            world.hostile = Some(make);
        }
    }
}

impl Language for Script {
    fn command(&mut self, words: &[&str], lines: &mut Vec<String>) -> Result<(), ScriptError> {
        match words {
            ["help"] => lines.extend(HELP.lines().map(String::from)),
            ["cluster", words @ ..] => self.world = Some(World::new(&settings(words)?)),
            _ => {
                let world = self.world.as_mut().ok_or_else(|| "there is no cluster yet".to_string())?;
                world.checker.step = Some(self.state.step);
                run(world, words)?;
                if let Some(violation) = world.violation.take() {
                    return Err(ScriptError::Broken(violation));
                }
            }
        }
        Ok(())
    }

    fn trace(&mut self) -> Vec<String> {
        let lines = self.world.iter_mut().flat_map(|world| world.lines.drain(..));
        let (texts, facts) = lines.map(|line| (line.text, line.facts)).unzip();
        self.facts = facts;
        texts
    }

    fn state(&mut self) -> &mut RunState {
        &mut self.state
    }
}

fn settings(words: &[&str]) -> Result<Settings, String> {
    let limits = Limits {
        handoff_chunk_bytes: 1,
        handoff_freeze_lag: 0,
        handoff_rounds: 2,
        session_ttl_ms: 100,
        ahead_max_ms: 20,
        ..Limits::default()
    };
    let master = shardmaster::limits::Limits::default();
    let mut settings = Settings { shards: 2, groups: 2, limits, master, rules: Rules::Bundles };
    for word in words {
        let (name, value) = words::setting(word)?;
        match name {
            "shards" => settings.shards = number(value)?,
            "groups" => settings.groups = number(value)?,
            "chunk" => settings.limits.handoff_chunk_bytes = number(value)?,
            "lag" => settings.limits.handoff_freeze_lag = number(value)?,
            "rounds" => settings.limits.handoff_rounds = number(value)?,
            "ttl" => settings.limits.session_ttl_ms = number(value)?,
            "ahead" => settings.limits.ahead_max_ms = number(value)?,
            "window" => settings.limits.session_window = number(value)?,
            "sessions" => settings.limits.sessions_per_shard = number(value)?,
            "txns" => settings.limits.txns_per_shard = number(value)?,
            "parked" => settings.limits.parked_per_shard = number(value)?,
            "pairs" => settings.master.moves_per_pair = number(value)?,
            "bundles" => {
                settings.rules = match value {
                    "true" => Rules::Bundles,
                    "false" => Rules::Legacy,
                    _ => return Err(format!("{value} is neither true nor false")),
                }
            }
            _ => return Err(format!("{name} is no setting")),
        }
    }
    let fits = settings.shards > 0 && (1..=u32::from(settings.shards)).contains(&settings.groups);
    if fits { Ok(settings) } else { Err("each group needs a shard".to_string()) }
}

fn run(world: &mut World, words: &[&str]) -> Result<(), String> {
    match words {
        ["suspend", name] => world.govern(Command::Suspend(group(world, name)?), &words.join(" ")),
        ["join" | "leave" | "move" | "swap" | "hurry", ..] | ["pause" | "resume", "moves"] => {
            world.govern(governing(words)?, &words.join(" "));
        }
        ["changes", shard, "after", version, "at", "follower"] => {
            return world.changes(ShardId(number(shard)?), number(version)?, None, true);
        }
        ["batch", words @ ..] => return batch(world, words),
        ["bundles", which] => world.start_bundles(group(world, which)?),
        ["follower", ..] => return follower(world, words),
        ["cut", ..] => return cluster_snapshot(world, words),
        [words @ .., "at", group] => return ask(world, words, Some(text::group_id(group)?)),
        ["deliver" | "drop" | "duplicate" | "copy" | "hold" | "damage" | "redirect", ..] => {
            return network(world, words);
        }
        ["duties"] => {
            let pending = world.duties();
            world.note_all(pending.iter().map(|message| format!("{} {message}", message.link())));
        }
        ["send"] => world.send(None),
        ["send", which] => world.send(Some(party(world, which)?)),
        ["release"] => world.net.release(),
        ["forge", to, order @ ..] => {
            let to = Party::Group(group(world, to)?);
            let command = forged(world, order)?;
            world.deliver_one(&Message { from: Party::Master, to, body: Body::Command(command) });
        }
        ["round"] => world.round(),
        ["round", count] => {
            for _ in 0..number::<u32>(count)? {
                world.round();
            }
        }
        ["settle"] => world.settle(),
        ["finish"] => return world.finish(),
        ["expire", which] => world.expire(group(world, which)?, TxnDuty::expire),
        ["forget", which] => world.expire(group(world, which)?, TxnDuty::forget),
        ["lose", "reply", client] => {
            world.clients.losing.insert(text::client_id(client)?);
        }
        ["give", "up", client] => world.clients.give_up(text::client_id(client)?),
        ["down", which] => world.set_up(party(world, which)?, false),
        ["up", which] => world.set_up(party(world, which)?, true),
        ["leader", which, "dies"] => world.leader_dies(party(world, which)?),
        ["pause", which] => world.pause(group(world, which)?),
        ["resume", which] => world.resume(group(world, which)?),
        ["tick", ms] => match number(ms)? {
            ms if ms <= CLOCK_MS_MAX - world.clock_ms => world.pass(ms),
            _ => return Err(format!("the clock ends at {CLOCK_MS_MAX} ms")),
        },
        ["behind", which, ms] => {
            let at = group(world, which)?;
            if let Some(group) = world.groups.get_mut(&at) {
                group.behind_ms = number(ms)?;
            }
        }
        ["show"] => world.show(None),
        ["show", shard] => world.show(Some(ShardId(number(shard)?))),
        ["migrations"] => world.note_all(world.migrations()),
        ["queue"] => {
            let line = |message: &Message, held: &str| format!("{} {message}{held}", message.link());
            world.lines.extend(world.net.messages.iter().map(|message| line(message, "").into()));
            world.lines.extend(world.net.held.iter().map(|message| line(message, ", held").into()));
        }
        _ => return ask(world, words, None),
    }
    Ok(())
}

/// Splits the words after `batch` into its commands. A semicolon at the end of a word ends a command.
pub fn batch_commands<'a>(words: &[&'a str]) -> Vec<Vec<&'a str>> {
    let command = |words: &[&'a str]| -> Vec<&'a str> {
        words.iter().map(|word| word.trim_end_matches(';')).filter(|word| !word.is_empty()).collect()
    };
    words.split_inclusive(|word| word.ends_with(';')).map(command).collect()
}

/// Sends several requests in one batch.
fn batch(world: &mut World, words: &[&str]) -> Result<(), String> {
    let commands = batch_commands(words);
    let is_request = |command: &Vec<&str>| command.first().is_some_and(|verb| BATCHED.contains(verb));
    if commands.is_empty() || !commands.iter().all(is_request) {
        return Err("a batch has only writes and transactions, with `;` between them".to_string());
    }
    world.gather(|world| {
        commands.iter().try_for_each(|command| match &command[..] {
            [words @ .., "at", group] => ask(world, words, Some(text::group_id(group)?)),
            words => ask(world, words, None),
        })
    })
}

/// Runs the commands for the follower of a group.
fn follower(world: &mut World, words: &[&str]) -> Result<(), String> {
    let [_, which, rest @ ..] = words else { return Err(unknown(words)) };
    let at = group(world, which)?;
    match rest {
        ["starts"] => {
            world.start_follower(at);
            Ok(())
        }
        ["applies"] => world.step_follower(at, |follower| follower.apply(usize::MAX)),
        ["applies", count] => {
            let count = number(count)?;
            world.step_follower(at, |follower| follower.apply(count))
        }
        ["restarts"] => world.step_follower(at, |follower| {
            follower.restart();
            Ok(())
        }),
        _ => Err(unknown(words)),
    }
}

/// Runs the commands of the coordinator of a cluster snapshot.
fn cluster_snapshot(world: &mut World, words: &[&str]) -> Result<(), String> {
    match words {
        [_, "begin"] => world.begin_cluster_snapshot(),
        [_, "to", which] => world.send_snapshot_command(group(world, which)?),
        [_, "again", which] => world.repeat_close(group(world, which)?),
        [_, "look"] => world.read_groups_again(),
        [_, "finish"] => world.finish_cluster_snapshot(),
        [_, "restore"] => world.restore_cluster_snapshot(),
        _ => Err(unknown(words)),
    }
}

/// Parses the commands of administrators.
fn governing(words: &[&str]) -> Result<Command, String> {
    match words {
        ["join", group] => {
            Ok(Command::Join { group: text::group_id(group)?, nodes: (1..=3).map(NodeId).collect() })
        }
        ["join", group, nodes @ ..] => {
            let nodes = nodes.iter().map(|word| number(word).map(NodeId)).collect::<Result<_, _>>()?;
            Ok(Command::Join { group: text::group_id(group)?, nodes })
        }
        ["leave", group] => Ok(Command::Leave { group: text::group_id(group)? }),
        ["move", shards @ .., "to", group] => {
            let shards = shards.iter().map(|word| number(word).map(ShardId)).collect::<Result<_, _>>()?;
            Ok(Command::Move { shards, to: text::group_id(group)? })
        }
        ["swap", a, b] => Ok(Command::Swap { a: ShardId(number(a)?), b: ShardId(number(b)?) }),
        ["hurry", shards @ ..] => Ok(Command::StartMoves(
            shards.iter().map(|word| number(word).map(ShardId)).collect::<Result<_, _>>()?,
        )),
        ["pause", "moves"] => Ok(Command::SetPaused(true)),
        ["resume", "moves"] => Ok(Command::SetPaused(false)),
        _ => Err(unknown(words)),
    }
}

/// Runs the commands of clients, at a group or at the owner of the shard.
fn ask(world: &mut World, words: &[&str], at: Option<GroupId>) -> Result<(), String> {
    let shards = world.master.shard_count();
    match words {
        ["get", key] => world.read(Reading::key(text::key(key, shards)?, shards), at),
        ["watch", shard] => world.watch(ShardId(number(shard)?), at),
        ["changes", shard, "after", version] => {
            world.changes(ShardId(number(shard)?), number(version)?, at, false)
        }
        ["state", shard] => world.state(ShardId(number(shard)?), at),
        ["trim", shard] => world.trim(ShardId(number(shard)?), at),
        ["fill", client, prefix, count, "for", ms] => {
            let prefix = text::key(prefix, shards)?;
            let ttl_ms = number(ms)?;
            let keys =
                (0..number::<u16>(count)?).rev().map(|n| [&prefix, format!("{n:05}").as_bytes()].concat());
            let ops = keys.map(|key| Op::PutFor { key, value: Vec::new(), ttl_ms });
            world.write_all(text::client_id(client)?, ops.collect())
        }
        ["scan", shard] => world.read(Reading::scan(ShardId(number(shard)?)), at),
        ["retry", client, sequence @ ..] => {
            let sequence = match sequence {
                [] => None,
                [sequence, ..] => Some(Sequence(number(sequence.trim_start_matches('#'))?)),
            };
            let request = world.clients.asked(text::client_id(client)?, sequence);
            world.attempt(&request.ok_or_else(|| "it never asked".to_string())?, at)
        }
        ["txn", client, words @ ..] => {
            let op = Op::Txn(Box::new(language::parse(words, shards)?));
            world.write(text::client_id(client.trim_end_matches(':'))?, op, at)
        }
        ["ack", client] => world.write(text::client_id(client)?, Op::Ack, at),
        ["put", client, key, value, "for", ms] => {
            let key = text::key(key, shards)?;
            let value = value.as_bytes().to_vec();
            world.write(text::client_id(client)?, Op::PutFor { key, value, ttl_ms: number(ms)? }, at)
        }
        ["claim", client, key, value, "for", ms] => {
            let key = text::key(key, shards)?;
            let value = value.as_bytes().to_vec();
            world.write(text::client_id(client)?, Op::Claim { key, value, ttl_ms: number(ms)? }, at)
        }
        ["expire", client, key, ms] => {
            let op = Op::Expire { key: text::key(key, shards)?, ttl_ms: Some(number(ms)?) };
            world.write(text::client_id(client)?, op, at)
        }
        ["persist", client, key] => {
            let op = Op::Expire { key: text::key(key, shards)?, ttl_ms: None };
            world.write(text::client_id(client)?, op, at)
        }
        [verb @ ("put" | "append" | "delete" | "incr" | "cas"), client, rest @ ..] => {
            let op = language::parse_single(&[&[*verb], rest].concat(), shards)?;
            world.write(text::client_id(client)?, op, at)
        }
        _ => Err(unknown(words)),
    }
}

/// Runs the commands about messages in transit. Each command must select at least one.
fn network(world: &mut World, words: &[&str]) -> Result<(), String> {
    let (verb, which, to) = match words {
        [verb, which @ .., "to", to] => (*verb, which, Some(party(world, to)?)),
        [verb, which @ ..] => (*verb, which, None),
        [] => return Err(unknown(words)),
    };
    let selector = selector(which, &world.net.messages)?;
    let count = match (verb, to) {
        ("deliver", _) => world.deliver(selector),
        ("drop", _) => world.net.take(selector).len(),
        ("duplicate", _) => world.net.duplicate(selector),
        ("copy", _) => world.net.copy(selector),
        ("hold", _) => world.net.hold(selector),
        ("damage", _) => world.damage(selector),
        (_, Some(to)) => world.redirect(to, selector),
        (_, None) => return Err("to whom?".to_string()),
    };
    if count == 0 { Err(NO_MESSAGE.to_string()) } else { Ok(()) }
}

/// Parses an order, or a message of the destination of a move to its source.
fn forged(world: &World, words: &[&str]) -> Result<HandoffCommand, String> {
    let (kind, shard, epoch, rest) = match words {
        ["Retire"] => return Ok(HandoffCommand::Order(Order::Retire)),
        [kind, shard, epoch, rest @ ..] => {
            (*kind, ShardId(number(shard)?), Epoch(number(epoch.trim_start_matches('e'))?), rest)
        }
        _ => return Err(unknown(words)),
    };
    Ok(HandoffCommand::Order(match (kind, rest) {
        ("Stage", ["from", from]) => Order::Stage { shard, epoch, from: group(world, from)? },
        ("Release", []) => Order::Release { shard, epoch },
        ("Cancel", []) => Order::Cancel { shard, epoch },
        ("Abandon", []) => Order::Abandon { shard, epoch },
        ("Thaw", []) => Order::Thaw { shard, epoch },
        ("Start", ["to", to]) => return Ok(HandoffCommand::Start { shard, epoch, to: group(world, to)? }),
        ("Freeze", [staged]) => return Ok(HandoffCommand::Freeze { shard, epoch, staged: number(staged)? }),
        _ => return Err(unknown(words)),
    }))
}

fn unknown(words: &[&str]) -> String {
    format!("unknown command: {}", words.join(" "))
}

fn group(world: &World, word: &str) -> Result<GroupRef, String> {
    world.group(text::group_id(word)?)
}

fn party(world: &World, word: &str) -> Result<Party, String> {
    if word == "m" { Ok(Party::Master) } else { group(world, word).map(Party::Group) }
}

/// Returns a filter for messages that match all these words.
fn selector(words: &[&str], queue: &[Message]) -> Result<impl FnMut(&Message) -> bool + use<>, String> {
    let mut link = None;
    let mut kind = None;
    let mut shard = None;
    let mut client = None;
    let mut left = usize::MAX;
    let mut exact = None;
    let mut earlier_copies = 0;
    for word in words {
        if let Some(digits) = word.strip_prefix('#') {
            let index = number::<usize>(digits)?.wrapping_sub(1);
            let message = queue.get(index).ok_or(NO_MESSAGE)?;
            exact = Some(message.clone());
            earlier_copies = queue[..index].iter().filter(|other| *other == message).count();
            left = 1;
        } else if let Some(most) = word.strip_prefix("first=") {
            left = number(most)?;
        } else if word.contains("->") {
            link = Some((*word).to_string());
        } else if let Ok(id) = word.parse() {
            shard = Some(ShardId(id));
        } else if let Ok(id) = text::client_id(word) {
            client = Some(id);
        } else {
            kind = Some((*word).to_string());
        }
    }
    Ok(move |message: &Message| {
        if exact.as_ref() == Some(message) && earlier_copies > 0 {
            earlier_copies -= 1;
            return false;
        }
        let fits = exact.as_ref().is_none_or(|exact| exact == message)
            && link.as_ref().is_none_or(|link| *link == message.link())
            && kind.as_ref().is_none_or(|kind| *kind == message.kind())
            && shard.is_none_or(|shard| message.shard() == Some(shard))
            && client.is_none_or(|client| message.client() == Some(client))
            && left > 0;
        left -= usize::from(fits);
        fits
    })
}

#[cfg(test)]
mod tests {
    use kvstore::key::shard_of;

    use super::*;

    fn run(lines: &[&str]) -> Vec<String> {
        let mut script = Script::default();
        lines.iter().flat_map(|line| script.run(line)).collect()
    }

    #[test]
    fn mistakes_in_a_script_are_errors() {
        let wrong = [
            "show",
            "cluster groups=3",
            "cluster x=1",
            "cluster",
            "dance",
            "put x 0/a 1",
            "put c1 a 1",
            "put c1 2/a 1",
            "retry c1",
            "get 0/a at g7",
            "deliver Stage",
            "txn c1: dance 0/a",
            "txn c1: if 0/a = 1 put 0/a 2",
            "redirect Prepare",
            "expire g7",
            "forge g1 Stage 0 e2",
            "give up x",
            "scan 2",
            "retry c1 #1",
            "down g7",
            "cut finish",
            "follower g1 applies",
            "join",
            "move x to 1",
            "deliver #1",
            "duplicate #x",
            "tick 18446744073709551615",
            "batch",
            "batch get 0/a",
            "batch put c1 0/a x; batch put c2 0/a y",
            "bundles g7",
            "cluster bundles=maybe",
        ];
        let found = run(&wrong);
        assert_eq!(found.len(), wrong.len() - 1, "all but one are mistakes: {found:?}");
        assert!(found.iter().all(|line| line.starts_with("error: ")), "{found:?}");
    }

    #[test]
    fn a_message_is_selected_by_its_place_and_duplicated() {
        let both = ["cluster", "quiet txn c1: swap 0/a 1/b", "quiet txn c2: swap 1/b 0/a"];
        let found = run(&[&both[..], &["duplicate #2", "drop #1", "queue"]].concat());
        assert_eq!(found, ["g2->g1 Prepare shard 0 c2 #1 try 1.1 [a rw]"; 2]);
    }

    #[test]
    fn a_client_repeats_a_request_whose_reply_was_lost() {
        let found = run(&["cluster", "lose reply c1", "append c1 0/a x", "finish"]);
        let replies: Vec<&String> = found.iter().filter(|line| line.starts_with("  -> c1")).collect();
        assert_eq!(replies, ["  -> c1 written length=1 v1: lost", "  -> c1 written length=1 v1"]);
    }

    #[test]
    fn the_first_batch_of_a_leader_may_change_the_led_time_although_its_request_is_refused() {
        for request in ["claim c2 1/b y for 50 at g1", "put c2 1/b y at g1"] {
            let found = run(&["cluster", "put c1 0/a x for 50", "delete c1 0/a", "leader g1 dies", request]);
            assert_eq!(found.last().unwrap(), "  -> c2 refused: was never here");
        }
    }

    #[test]
    fn an_attempt_may_be_aborted_in_the_batch_in_which_it_begins() {
        let locked = ["cluster bundles=false", "txn c4: get 0/a, get 1/a", "deliver Prepare"];
        let found =
            run(&[&locked[..], &["batch txn c3: swap 1/a 0/b; txn c1: swap 1/a 0/c", "finish"]].concat());
        assert!(found.iter().any(|line| line.starts_with("  -> c3 #1 refused: conflict")), "{found:#?}");
        assert_eq!(found.last().unwrap(), "all is answered");
    }

    #[test]
    fn a_key_leads_to_the_shard_it_names() {
        for shard in 0..7 {
            let key = text::key(&format!("{shard}/a"), 7);
            assert_eq!(
                key.map(|key| (shard_of(&key, 7), text::name(&key))),
                Ok((ShardId(shard), "a".to_string()))
            );
        }
    }

    #[test]
    fn quiet_commands_say_nothing_and_help_is_about_every_verb() {
        assert_eq!(run(&["cluster", "quiet move 0 to 2", "quiet settle", "settle"]), ["at rest"]);
        let help = run(&["help"]).concat();
        assert!(
            ["join", "retry", "damage", "behind", "txn", "redirect", "expire", "finish", "forge", "swap"]
                .iter()
                .all(|verb| help.contains(verb))
        );
    }
}
