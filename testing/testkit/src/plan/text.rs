//! The text form of a plan. Each line is one item, and `#` begins a comment.
//!
//! ```text
//! seed 42
//! cluster nodes=3 groups=2 shards=8
//! network delay=50us..500us lost=20 doubled=0 reordered=0
//! log keep=2000 checkpoint=98304
//! patience 20000ms
//! calm 8000ms
//! at 1200ms crash 2,leader-1 for 500ms
//! at 1500ms cut 1 | 2,3
//! client 3: append log0
//! ```
//!
//! The first six lines are required. `lost`, `doubled` and `reordered` are percentages of the messages
//! between nodes. `keep` is the amount of log that a node keeps in memory for lagging replicas, and
//! `checkpoint` the size of the log at which it writes a checkpoint, both in bytes. `patience` is the timeout
//! of a client's operation. At `calm` all faults end. `spares=1` in the line `cluster` adds a node without
//! replicas. The line `mirror` adds a second cluster, with switchovers between the two. The line `tenants keys=3`
//! adds clients that write into tenants with small storage limits. With `rate 20`, tenants throttle all clients
//! at this number of reads and of writes per second. The line `hold-upgrade` keeps the formats of the previous release.
//!
//! `place 1 4,5,6` moves group 1 to these nodes before the first event. A group that doesn't exist yet joins on them.
//!
//! `probes 900ms..4000ms` begins calls of every kind in this time. They must succeed while faults last (P24).
//!
//! Lines that begin with `target` describe the second cluster of a mirror: its six required lines, and its events.
//! Without them, the seed decides these. The second cluster always has the shards and the resources of the first.
//!
//! # Resources
//!
//! - `speed links=2000000 node-3=1000000 disks=20000000`: bytes per second between two nodes, between node 3 and
//!   another node, and to each disk.
//! - `set limits.keep_max 1MiB`: a configuration key of all nodes. `limits.state` also adds a client that fills the store.
//! - `grace 5000ms`: extends the deadlines of the checkers, for large values.
//! - `load writers=3 puts=1 bytes=4194304`: writes at the end of the run, whose cost P18 bounds. With `away=2`,
//!   node 2 misses them, and has to catch up while they are repeated.
//!
//! # Events
//!
//! A node is named by its number, or as `leader-2`, the leader of group 2 at that moment. Group 0 is the
//! shardmaster. `crash`, `drop` and `lose` also take `group-2`, all its members. Without `for`, a fault lasts until `calm`.
//!
//! - `crash 1,leader-2`: the nodes lose power, and restart afterwards. Unsynced data survives, is lost or is
//!   torn.
//! - `crash-at leader-1 prepared`: the node crashes at this step of a transaction. An unknown step is refused
//!   with a list of all steps.
//! - `pause 1`: the node stops while its clock goes on.
//! - `cut 1 | 2,3`: no messages pass between the two sides, and connections break.
//! - `drop leader-1 | 2,clients`: nothing passes between the two sides, but no connection breaks.
//! - `one-way 1 2`, `clog 1 2`: messages from node 1 to node 2 are lost, or held back until the fault ends.
//! - `slow 1 2 50ms`: messages between the two nodes take longer.
//! - `stall 1`, `fill 1`: the disk completes no operation, or is full.
//! - `fail-sync 1`: the next sync fails, which ends the node.
//! - `drift 1 9000ppm`: the clock runs fast, or slow if the number is negative.
//! - `jump 1 5000ms`: the clock jumps forward. Leases don't tolerate this, so the plan should have no
//!   `get-leased`.
//! - `skip 60000ms`: a minute passes at once on all nodes. With `for`, that repeats every 150 ms. The clocks of clients
//!   don't skip, so the plan should have no locks.
//! - `members 1 2,3,4`, `replace 1 4`, `remove 1`: group 1 gets these members, node 4 replaces node 1, or node 1 is removed.
//! - `lose 4,5`: the nodes crash for good, and an operator repairs the cluster after `calm`. The crash waits for up to
//!   2 s until the shardmaster and all shards have a majority without them. If they lack one after `calm`, the nodes return.
//! - `in-move crash 1`: a `crash`, `pause`, `drop`, `fill` or `lose` waits for up to 2 s until a shard moves.
//! - `relocate 1,2`, `rotate 1,2,3`: the nodes crash, and restart at new addresses, or each at that of the next one.
//! - `slow-checkpoints 3000ms`: until `calm`, each checkpoint takes between half of this time and all of it.
//! - `join 3`, `leave 1`, `move 0 2`: a group joins or leaves, or shard 0 moves to group 2.
//! - `heal`: all current faults end.
//! - `restore 1`: the node's disk is copied now, and the node starts from that copy after the last fault.
//!
//! # Steps of clients
//!
//! Each client executes its steps in order, and chooses a unique value for each write.
//!
//! - `wait 50ms`, `get K`, `get-leased K`, `put K`, `append K`, `delete K`, `incr K 1`.
//! - `put-large K 120000`: sets a value of this size, in bytes.
//! - `create K`: sets a key that has no value.
//! - `transfer K K 3`, `swap K K`, `look K K`: transactions. The last one only reads.
//! - `together get r0 + incr n0 2`: one call of `Kv.Batch`. It also takes `put`, `append`, `delete` and `transfer`.
//! - `put-batch P 128`, `delete-batch P 128`: sets or deletes the keys from `P0` to `P127` in one request.
//! - `lend K 300ms`, `renew K 300ms`: sets a key that expires, and reads it until it is gone. `renew` extends
//!   its life once.
//! - `keep K 300ms 200`: like `lend`, but overwrites the key and keeps its deadline, in a transaction with 200 other keys.
//! - `burst 6 1`, `read-burst 6 1`: six transactions at once, chosen by the seed 1. The second also queries their keys.
//! - `hold L 5000ms`: takes a lock and holds it.
//! - `nap L 9000ms`: takes a lock, is paused, and then writes with its token.
//! - `watch K`, `watch P* start previous`: watches a key or a prefix in the background, optionally with all
//!   existing keys and with previous values.
//! - `unwatch`: kills the watch. The same `watch` again resumes from its cursor.
//! - `snapshot 50ms`: takes a cluster snapshot, and reads it after this time.
//! - `backup`: takes a backup. After the run, it is restored into a cluster with one more group, under the
//!   same faults.
//!
//! # Calls
//!
//! `call 900ms via 4 session again 50ms incr n0 1` is a unary gRPC call at this time, through node 4. The
//! [caller](Caller) is `plain`, `session`, `stamped` or `unix-time`. With `again`, it misses the first answer, and
//! retries after this time. The operation is one that `together` takes, or `scan P 2`: a prefix in pages of two keys,
//! of which the third asks for all the rest.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU64;
use std::ops::Range;
use std::str::FromStr;

use kvstore::query::WatchedKeys;
use testcluster::TXN_STEPS;

use super::{
    Action, Call, CallOp, Caller, Event, Load, Log, Network, Plan, Resources, Shape, Speeds, Step, Target,
    Watching, resources,
};

/// A syntax error in a plan.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct PlanError {
    /// Number of the line, from 1; 0 if a required line is missing.
    pub line: usize,
    /// Description of the error.
    pub message: String,
}

fn list<T: fmt::Display>(items: &[T]) -> String {
    items.iter().map(T::to_string).collect::<Vec<_>>().join(",")
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Node(node) => write!(f, "{node}"),
            Target::Leader(group) => write!(f, "leader-{group}"),
            Target::Group(group) => write!(f, "group-{group}"),
            Target::Clients => f.write_str("clients"),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Crash(nodes) => write!(f, "crash {}", list(nodes)),
            Action::Pause(target) => write!(f, "pause {target}"),
            Action::Cut(a, b) => write!(f, "cut {} | {}", list(a), list(b)),
            Action::Drop(a, b) => write!(f, "drop {} | {}", list(a), list(b)),
            Action::OneWay { from, to } => write!(f, "one-way {from} {to}"),
            Action::Clog { from, to } => write!(f, "clog {from} {to}"),
            Action::Slow { a, b, delay_ms } => write!(f, "slow {a} {b} {delay_ms}ms"),
            Action::CrashAt(target, step) => write!(f, "crash-at {target} {step}"),
            Action::Stall(target) => write!(f, "stall {target}"),
            Action::FailSync(target) => write!(f, "fail-sync {target}"),
            Action::Fill(target) => write!(f, "fill {target}"),
            Action::Drift(target, ppm) => write!(f, "drift {target} {ppm}ppm"),
            Action::Jump(target, ms) => write!(f, "jump {target} {ms}ms"),
            Action::Move { shard, to } => write!(f, "move {shard} {to}"),
            Action::Join(group) => write!(f, "join {group}"),
            Action::Leave(group) => write!(f, "leave {group}"),
            Action::Members(group, nodes) => write!(f, "members {group} {}", list(nodes)),
            Action::Replace { old, new } => write!(f, "replace {old} {new}"),
            Action::Remove(node) => write!(f, "remove {node}"),
            Action::InMove(action) => write!(f, "in-move {action}"),
            Action::Lose(nodes) => write!(f, "lose {}", list(nodes)),
            Action::Relocate { nodes, rotates: false } => write!(f, "relocate {}", list(nodes)),
            Action::Relocate { nodes, rotates: true } => write!(f, "rotate {}", list(nodes)),
            Action::SlowCheckpoints(ms) => write!(f, "slow-checkpoints {ms}ms"),
            Action::Skip(ms) => write!(f, "skip {ms}ms"),
            Action::Heal => f.write_str("heal"),
            Action::Restore(target) => write!(f, "restore {target}"),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {}ms {}", self.at_ms, self.action)?;
        self.lasts_ms.map_or(Ok(()), |ms| write!(f, " for {ms}ms"))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Wait(ms) => write!(f, "wait {ms}ms"),
            Step::Get(key) => write!(f, "get {key}"),
            Step::GetLeased(key) => write!(f, "get-leased {key}"),
            Step::Put(key) => write!(f, "put {key}"),
            Step::PutLarge(key, bytes) => write!(f, "put-large {key} {bytes}"),
            Step::Append(key) => write!(f, "append {key}"),
            Step::Delete(key) => write!(f, "delete {key}"),
            Step::Create(key) => write!(f, "create {key}"),
            Step::Incr(key, by) => write!(f, "incr {key} {by}"),
            Step::Burst(count, seed) => write!(f, "burst {count} {seed}"),
            Step::ReadBurst(count, seed) => write!(f, "read-burst {count} {seed}"),
            Step::Keep(key, ttl_ms, others) => write!(f, "keep {key} {ttl_ms}ms {others}"),
            Step::Transfer(from, to, by) => write!(f, "transfer {from} {to} {by}"),
            Step::Swap(a, b) => write!(f, "swap {a} {b}"),
            Step::Look(keys) => write!(f, "look {}", keys.join(" ")),
            Step::Together(steps) => {
                write!(f, "together {}", steps.iter().map(Step::to_string).collect::<Vec<_>>().join(" + "))
            }
            Step::PutBatch(prefix, count) => write!(f, "put-batch {prefix} {count}"),
            Step::DeleteBatch(prefix, count) => write!(f, "delete-batch {prefix} {count}"),
            Step::Lend(key, ttl_ms) => write!(f, "lend {key} {ttl_ms}ms"),
            Step::Hold(lock, ms) => write!(f, "hold {lock} {ms}ms"),
            Step::Nap(lock, ms) => write!(f, "nap {lock} {ms}ms"),
            Step::Renew(key, ttl_ms) => write!(f, "renew {key} {ttl_ms}ms"),
            Step::Watch(watching) => write!(f, "watch {watching}"),
            Step::Unwatch => f.write_str("unwatch"),
            Step::Snapshot(ms) => write!(f, "snapshot {ms}ms"),
            Step::Backup => f.write_str("backup"),
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "call {}ms via {} {}", self.at_ms, self.node, self.caller.name())?;
        if let Some(ms) = self.again_ms {
            write!(f, " again {ms}ms")?;
        }
        match &self.op {
            CallOp::Step(step) => write!(f, " {step}"),
            CallOp::Scan(prefix, limit) => write!(f, " scan {prefix} {limit}"),
        }
    }
}

impl fmt::Display for Watching {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let star = if matches!(self.keys, WatchedKeys::Prefix(_)) { "*" } else { "" };
        let start = if self.from_start { " start" } else { "" };
        let previous = if self.previous { " previous" } else { "" };
        write!(f, "{}{star}{start}{previous}", String::from_utf8_lossy(self.keys.bytes()))
    }
}

impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Speeds { links, node_3, disks }) = self.speeds {
            writeln!(f, "speed links={links} node-3={node_3} disks={disks}")?;
        }
        for (name, value) in &self.settings {
            writeln!(f, "set {name} {value}")?;
        }
        if self.grace_ms > 0 {
            writeln!(f, "grace {}ms", self.grace_ms)?;
        }
        Ok(())
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan { seed, shape: Shape { nodes, groups, shards, spares }, network, .. } = self;
        let Network { delay_us: (min, max), lost, doubled, reordered } = network;
        writeln!(f, "seed {seed}")?;
        let spares = if *spares > 0 { format!(" spares={spares}") } else { String::new() };
        writeln!(f, "cluster nodes={nodes} groups={groups} shards={shards}{spares}")?;
        writeln!(f, "network delay={min}us..{max}us lost={lost} doubled={doubled} reordered={reordered}")?;
        let Log { keep_bytes, checkpoint_bytes } = self.log;
        writeln!(f, "log keep={keep_bytes} checkpoint={checkpoint_bytes}")?;
        writeln!(f, "patience {}ms\ncalm {}ms", self.timeout_ms, self.calm_ms)?;
        for (group, nodes) in &self.places {
            writeln!(f, "place {group} {}", list(nodes))?;
        }
        if let Some(keys) = self.keys_max {
            writeln!(f, "tenants keys={keys}")?;
        }
        if let Some(rate) = self.rate {
            writeln!(f, "rate {rate}")?;
        }
        if self.has_ranges {
            writeln!(f, "ranges")?;
        }
        if self.has_caches {
            writeln!(f, "caches")?;
        }
        if self.has_large_transactions {
            writeln!(f, "large-transactions")?;
        }
        if self.is_held {
            writeln!(f, "hold-upgrade")?;
        }
        if self.ends_with_night {
            writeln!(f, "night")?;
        }
        if self.is_mirrored {
            writeln!(f, "mirror")?;
        }
        write!(f, "{}", self.resources)?;
        if let Some(Load { writers, puts, bytes, away }) = self.load {
            let away = away.map(|node| format!(" away={node}")).unwrap_or_default();
            writeln!(f, "load writers={writers} puts={puts} bytes={bytes}{away}")?;
        }
        if let Some(Range { start, end }) = self.probes_ms {
            writeln!(f, "probes {start}ms..{end}ms")?;
        }
        self.events.iter().try_for_each(|event| writeln!(f, "{event}"))?;
        self.calls.iter().try_for_each(|call| writeln!(f, "{call}"))?;
        for (client, steps) in &self.clients {
            steps.iter().try_for_each(|step| writeln!(f, "client {client}: {step}"))?;
        }
        if let Some(target) = &self.target {
            target.to_string().lines().try_for_each(|line| writeln!(f, "target {line}"))?;
        }
        Ok(())
    }
}

// ------------------------------------------------------------------------------------------------ reading

/// Reads the words of a line in order.
struct Words<'a> {
    words: std::str::SplitWhitespace<'a>,
}

type Read<T> = Result<T, String>;

impl<'a> Words<'a> {
    fn of(line: &'a str) -> Words<'a> {
        Words { words: line.split_whitespace() }
    }

    fn word(&mut self) -> Read<&'a str> {
        self.words.next().ok_or_else(|| "the line is cut short".to_string())
    }

    fn key(&mut self) -> Read<String> {
        self.word().map(str::to_string)
    }

    fn number<T: FromStr>(&mut self) -> Read<T> {
        number(self.word()?)
    }

    fn with_unit<T: FromStr>(&mut self, unit: &str) -> Read<T> {
        with_unit(self.word()?, unit)
    }

    /// `1,2,3`
    fn nodes(&mut self) -> Read<Vec<u32>> {
        self.word()?.split(',').map(number).collect()
    }

    /// `1,leader-2,group-3`
    fn targets(&mut self) -> Read<Vec<Target>> {
        self.word()?.split(',').map(target_or_group).collect()
    }

    /// `1,group-3,clients`
    fn side(&mut self) -> Read<Vec<Target>> {
        self.word()?
            .split(',')
            .map(|word| if word == "clients" { Ok(Target::Clients) } else { target_or_group(word) })
            .collect()
    }

    /// `name=value`
    fn field(&mut self, name: &str) -> Read<&'a str> {
        let word = self.word()?;
        let value = word.strip_prefix(name).and_then(|rest| rest.strip_prefix('='));
        value.ok_or_else(|| format!("`{word}` where `{name}=…` is due"))
    }

    fn exactly(&mut self, wanted: &str) -> Read<()> {
        let word = self.word()?;
        if word == wanted { Ok(()) } else { Err(format!("`{word}` where `{wanted}` is due")) }
    }

    /// Takes the next word if it is this one.
    fn flag(&mut self, wanted: &str) -> bool {
        self.words.clone().next() == Some(wanted) && self.words.next().is_some()
    }

    fn end(mut self) -> Read<()> {
        self.words.next().map_or(Ok(()), |word| Err(format!("`{word}` is too much")))
    }
}

fn number<T: FromStr>(word: &str) -> Read<T> {
    word.parse().map_err(|_| format!("`{word}` isn't a number that fits"))
}

fn with_unit<T: FromStr>(word: &str, unit: &str) -> Read<T> {
    number(word.strip_suffix(unit).ok_or_else(|| format!("`{word}` lacks its unit, {unit}"))?)
}

fn range(word: &str, unit: &str) -> Read<Range<u64>> {
    let (start, end) = word.split_once("..").ok_or_else(|| format!("`{word}` isn't a range"))?;
    Ok(with_unit(start, unit)?..with_unit(end, unit)?)
}

fn target(word: &str) -> Read<Target> {
    match word.strip_prefix("leader-") {
        Some(group) => Ok(Target::Leader(number(group)?)),
        None => Ok(Target::Node(number(word)?)),
    }
}

fn target_or_group(word: &str) -> Read<Target> {
    word.strip_prefix("group-").map_or_else(|| target(word), |group| number(group).map(Target::Group))
}

fn step_of_txn(word: &str) -> Read<String> {
    if TXN_STEPS.contains(&word) {
        Ok(word.to_string())
    } else {
        Err(format!("`{word}` is none of {}", TXN_STEPS.join(", ")))
    }
}

fn action(words: &mut Words<'_>) -> Read<Action> {
    Ok(match words.word()? {
        "crash" => Action::Crash(words.targets()?),
        "pause" => Action::Pause(target(words.word()?)?),
        "cut" => {
            let a = words.nodes()?;
            words.exactly("|")?;
            Action::Cut(a, words.nodes()?)
        }
        "drop" => {
            let a = words.side()?;
            words.exactly("|")?;
            Action::Drop(a, words.side()?)
        }
        "one-way" => Action::OneWay { from: words.number()?, to: words.number()? },
        "clog" => Action::Clog { from: words.number()?, to: words.number()? },
        "slow" => Action::Slow { a: words.number()?, b: words.number()?, delay_ms: words.with_unit("ms")? },
        "crash-at" => {
            let target = target(words.word()?)?;
            Action::CrashAt(target, step_of_txn(words.word()?)?)
        }
        "stall" => Action::Stall(target(words.word()?)?),
        "fail-sync" => Action::FailSync(target(words.word()?)?),
        "fill" => Action::Fill(target(words.word()?)?),
        "drift" => Action::Drift(target(words.word()?)?, words.with_unit("ppm")?),
        "jump" => Action::Jump(target(words.word()?)?, words.with_unit("ms")?),
        "move" => Action::Move { shard: words.number()?, to: words.number()? },
        "join" => Action::Join(words.number()?),
        "leave" => Action::Leave(words.number()?),
        "members" => Action::Members(words.number()?, words.nodes()?),
        "remove" => Action::Remove(words.number()?),
        "in-move" => match action(words)? {
            fault @ (Action::Crash(_)
            | Action::Pause(_)
            | Action::Drop(..)
            | Action::Fill(_)
            | Action::Lose(_)) => Action::InMove(Box::new(fault)),
            other => return Err(format!("`{other}` can't wait for a move")),
        },
        "lose" => Action::Lose(words.targets()?),
        "relocate" => Action::Relocate { nodes: words.nodes()?, rotates: false },
        "rotate" => Action::Relocate { nodes: words.nodes()?, rotates: true },
        "slow-checkpoints" => Action::SlowCheckpoints(words.with_unit("ms")?),
        "replace" => Action::Replace { old: words.number()?, new: words.number()? },
        "skip" => Action::Skip(words.with_unit("ms")?),
        "heal" => Action::Heal,
        "restore" => Action::Restore(target(words.word()?)?),
        other => return Err(format!("`{other}` is nothing that happens")),
    })
}

fn event(mut words: Words<'_>) -> Read<Event> {
    let at_ms = words.with_unit("ms")?;
    let action = action(&mut words)?;
    let lasts_ms = match words.words.clone().next() {
        Some(_) => {
            words.exactly("for")?;
            Some(words.with_unit("ms")?)
        }
        None => None,
    };
    words.end()?;
    Ok(Event { at_ms, action, lasts_ms })
}

/// A key, or a prefix followed by `*`.
pub(super) fn watched_keys(word: &str) -> WatchedKeys {
    match word.strip_suffix('*') {
        Some(prefix) => WatchedKeys::Prefix(prefix.into()),
        None => WatchedKeys::Key(word.into()),
    }
}

fn together(words: Words<'_>) -> Read<Step> {
    let text = words.words.collect::<Vec<_>>().join(" ");
    let steps = text.split(" + ").map(|part| match step(Words { words: part.split_whitespace() })? {
        step if step.fits_into_batch() => Ok(step),
        step => Err(format!("`{step}` can't be sent together with other steps")),
    });
    steps.collect::<Read<_>>().map(Step::Together)
}

fn step(mut words: Words<'_>) -> Read<Step> {
    let step = match words.word()? {
        "wait" => Step::Wait(words.with_unit("ms")?),
        "get" => Step::Get(words.key()?),
        "get-leased" => Step::GetLeased(words.key()?),
        "put" => Step::Put(words.key()?),
        "put-large" => Step::PutLarge(words.key()?, words.number()?),
        "append" => Step::Append(words.key()?),
        "delete" => Step::Delete(words.key()?),
        "create" => Step::Create(words.key()?),
        "incr" => Step::Incr(words.key()?, words.number()?),
        "transfer" => Step::Transfer(words.key()?, words.key()?, words.number()?),
        "burst" => Step::Burst(words.number()?, words.number()?),
        "read-burst" => Step::ReadBurst(words.number()?, words.number()?),
        "keep" => Step::Keep(words.key()?, words.with_unit("ms")?, words.number()?),
        "swap" => Step::Swap(words.key()?, words.key()?),
        "put-batch" => Step::PutBatch(words.key()?, words.number()?),
        "delete-batch" => Step::DeleteBatch(words.key()?, words.number()?),
        "lend" => Step::Lend(words.key()?, words.with_unit("ms")?),
        "hold" => Step::Hold(words.key()?, words.with_unit("ms")?),
        "nap" => Step::Nap(words.key()?, words.with_unit("ms")?),
        "renew" => Step::Renew(words.key()?, words.with_unit("ms")?),
        "watch" => {
            let keys = watched_keys(words.word()?);
            Step::Watch(Watching { keys, from_start: words.flag("start"), previous: words.flag("previous") })
        }
        "unwatch" => Step::Unwatch,
        "snapshot" => Step::Snapshot(words.with_unit("ms")?),
        "backup" => Step::Backup,
        "together" => return together(words),
        "look" => return Ok(Step::Look(words.words.map(str::to_string).collect())),
        other => return Err(format!("`{other}` is nothing that a client does")),
    };
    words.end()?;
    Ok(step)
}

fn call(mut words: Words<'_>) -> Read<Call> {
    let at_ms = words.with_unit("ms")?;
    words.exactly("via")?;
    let node = words.number()?;
    let name = words.word()?;
    let caller = Caller::ALL.into_iter().find(|caller| caller.name() == name);
    let caller = caller.ok_or_else(|| format!("`{name}` is no kind of caller"))?;
    let again_ms = words.flag("again").then(|| words.with_unit("ms")).transpose()?;
    let op = if words.flag("scan") {
        let scan = CallOp::Scan(words.key()?, words.number()?);
        words.end()?;
        scan
    } else {
        match step(words)? {
            step if step.fits_into_batch() => CallOp::Step(step),
            step => return Err(format!("`{step}` can't be a call")),
        }
    };
    Ok(Call { at_ms, node, caller, again_ms, op })
}

fn place(mut words: Words<'_>) -> Read<(u32, Vec<u32>)> {
    let group = words.number()?;
    let nodes = words.nodes()?;
    words.end()?;
    Ok((group, nodes))
}

fn shape(mut words: Words<'_>) -> Read<Shape> {
    let nodes = number(words.field("nodes")?)?;
    let groups = number(words.field("groups")?)?;
    let shards = number(words.field("shards")?)?;
    let spares = match words.words.clone().next() {
        Some(_) => number(words.field("spares")?)?,
        None => 0,
    };
    words.end()?;
    Ok(Shape { nodes, groups, shards, spares })
}

fn network(mut words: Words<'_>) -> Read<Network> {
    let Range { start, end } = range(words.field("delay")?, "us")?;
    let delay_us = (start, end);
    let lost = number(words.field("lost")?)?;
    let doubled = number(words.field("doubled")?)?;
    let reordered = number(words.field("reordered")?)?;
    words.end()?;
    Ok(Network { delay_us, lost, doubled, reordered })
}

fn log(mut words: Words<'_>) -> Read<Log> {
    let keep_bytes = number(words.field("keep")?)?;
    let checkpoint_bytes = number(words.field("checkpoint")?)?;
    words.end()?;
    Ok(Log { keep_bytes, checkpoint_bytes })
}

fn speeds(mut words: Words<'_>) -> Read<Speeds> {
    let mut speed = |name| number(words.field(name)?).map(NonZeroU64::get);
    let speeds = Speeds { links: speed("links")?, node_3: speed("node-3")?, disks: speed("disks")? };
    words.end()?;
    Ok(speeds)
}

fn setting(mut words: Words<'_>) -> Read<(String, String)> {
    let name = words.key()?;
    let value = words.key()?;
    resources::key(&name)?.parse_word(&value)?;
    words.end()?;
    Ok((name, value))
}

fn load(mut words: Words<'_>) -> Read<Load> {
    let writers = number(words.field("writers")?)?;
    let puts = number(words.field("puts")?)?;
    let bytes = number(words.field("bytes")?)?;
    let away = words.words.clone().next().map(|_| number(words.field("away")?)).transpose()?;
    words.end()?;
    Ok(Load { writers, puts, bytes, away })
}

/// The lines that were read so far.
#[derive(Default)]
struct Draft {
    seed: Option<u64>,
    shape: Option<Shape>,
    network: Option<Network>,
    log: Option<Log>,
    timeout_ms: Option<u64>,
    calm_ms: Option<u64>,
    is_mirrored: bool,
    target: Option<Box<Draft>>,
    is_held: bool,
    ends_with_night: bool,
    has_large_transactions: bool,
    has_ranges: bool,
    has_caches: bool,
    keys_max: Option<u64>,
    rate: Option<u64>,
    resources: Resources,
    load: Option<Load>,
    probes_ms: Option<Range<u64>>,
    events: Vec<Event>,
    places: BTreeMap<u32, Vec<u32>>,
    calls: Vec<Call>,
    clients: BTreeMap<u32, Vec<Step>>,
}

impl Draft {
    fn take(&mut self, line: &str) -> Read<()> {
        let mut words = Words::of(line);
        match words.word()? {
            "seed" => self.seed = Some(words.number()?),
            "cluster" => self.shape = Some(shape(words)?),
            "network" => self.network = Some(network(words)?),
            "log" => self.log = Some(log(words)?),
            "patience" => self.timeout_ms = Some(words.with_unit("ms")?),
            "calm" => self.calm_ms = Some(words.with_unit("ms")?),
            "mirror" => self.is_mirrored = true,
            "target" => {
                self.target.get_or_insert_default().take(&words.words.collect::<Vec<_>>().join(" "))?
            }
            "hold-upgrade" => self.is_held = true,
            "night" => self.ends_with_night = true,
            "ranges" => self.has_ranges = true,
            "caches" => self.has_caches = true,
            "large-transactions" => self.has_large_transactions = true,
            "tenants" => self.keys_max = Some(number(words.field("keys")?)?),
            "rate" => self.rate = Some(words.number()?),
            "speed" => self.resources.speeds = Some(speeds(words)?),
            "set" => self.resources.settings.extend([setting(words)?]),
            "grace" => self.resources.grace_ms = words.with_unit("ms")?,
            "load" => self.load = Some(load(words)?),
            "probes" => self.probes_ms = Some(range(words.word()?, "ms")?),
            "place" => self.places.extend([place(words)?]),
            "call" => self.calls.push(call(words)?),
            "at" => self.events.push(event(words)?),
            "client" => {
                let client = with_unit(words.word()?, ":")?;
                self.clients.entry(client).or_default().push(step(words)?);
            }
            other => return Err(format!("`{other}` is no word that a line begins with")),
        }
        Ok(())
    }

    fn finish(mut self) -> Option<Plan> {
        self.events.sort_by_key(|event| event.at_ms);
        let target = match self.target {
            Some(target) => Some(Box::new(target.finish()?)),
            None => None,
        };
        Some(Plan {
            seed: self.seed?,
            shape: self.shape?,
            network: self.network?,
            log: self.log?,
            timeout_ms: self.timeout_ms?,
            calm_ms: self.calm_ms?,
            is_mirrored: self.is_mirrored,
            target,
            is_held: self.is_held,
            ends_with_night: self.ends_with_night,
            has_large_transactions: self.has_large_transactions,
            has_ranges: self.has_ranges,
            has_caches: self.has_caches,
            keys_max: self.keys_max,
            rate: self.rate,
            resources: self.resources,
            load: self.load,
            probes_ms: self.probes_ms,
            events: self.events,
            places: self.places,
            calls: self.calls,
            clients: self.clients,
        })
    }
}

impl FromStr for Plan {
    type Err = PlanError;

    fn from_str(text: &str) -> Result<Plan, PlanError> {
        let mut draft = Draft::default();
        for (index, line) in text.lines().enumerate() {
            let content = line.split('#').next().unwrap_or_default().trim();
            if !content.is_empty() {
                draft.take(content).map_err(|message| PlanError { line: index + 1, message })?;
            }
        }
        let missing =
            "`seed`, `cluster`, `network`, `log`, `patience` and `calm` are all required".to_string();
        draft.finish().ok_or(PlanError { line: 0, message: missing })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_line_is_read_as_it_is_written() {
        let text = "seed 42\ncluster nodes=3 groups=2 shards=8\n\
            network delay=50us..500us lost=20 doubled=1 reordered=2\nlog keep=2000 checkpoint=98304\npatience 2000ms\ncalm 8000ms\n\
            at 1ms crash 2,leader-1 for 500ms\nat 2ms pause leader-0 for 5ms\nat 3ms cut 1 | 2,3\n\
            at 4ms one-way 1 2\nat 5ms clog 2 1 for 9ms\nat 6ms slow 1 3 40ms\nat 7ms stall 1 for 2ms\n\
            at 8ms fail-sync 3\nat 9ms fill 2\nat 10ms drift 1 -9000ppm\nat 11ms move 3 2\nat 12ms join 3\n\
            at 13ms leave 1\nat 14ms heal\nat 15ms crash-at leader-1 told for 9ms\nat 16ms restore 2\nat 17ms jump 1 900ms\n\
            client 1: wait 20ms\nclient 1: get a\nclient 1: get-leased a\nclient 1: put a\nclient 1: append log0\nclient 1: delete a\n\
            client 1: create a\nclient 2: incr n0 -3\nclient 2: transfer n0 n1 5\nclient 2: swap a b\n\
            client 2: look a b n0\nclient 2: lend e1 300ms\nclient 2: hold l 5000ms\nclient 3: nap l 9000ms\n\
            client 3: keep e3 50ms 200\nclient 3: read-burst 6 1\n\
            client 3: renew e2 50ms\nclient 4: watch a\nclient 4: unwatch\nclient 4: watch * start previous\n";
        let plan: Plan = text.parse().unwrap();
        assert_eq!(plan.to_string(), text);
        assert_eq!(plan.parts(), 37);
    }

    #[test]
    fn drawn_plans_are_read_back() {
        for seed in 0..500 {
            let plan = super::super::draw(seed);
            assert_eq!(plan.to_string().parse(), Ok(plan));
        }
    }

    #[test]
    fn comments_and_empty_lines_say_nothing_and_events_are_put_in_order() {
        let head = "seed 1\n\n# what for\ncluster nodes=1 groups=1 shards=1 # small\n\
            network delay=1us..2us lost=0 doubled=0 reordered=0\nlog keep=0 checkpoint=1\npatience 1ms\ncalm 9ms\n";
        let plan: Plan = format!("{head}at 5ms heal\nat 3ms join 2\n").parse().unwrap();
        assert_eq!(plan.events.iter().map(|event| event.at_ms).collect::<Vec<_>>(), [3, 5]);
    }

    #[test]
    fn an_error_names_its_line() {
        let wrong = |text: &str| text.parse::<Plan>().unwrap_err().to_string();
        assert_eq!(wrong("seed 1\nat 5ms melt 1"), "line 2: `melt` is nothing that happens");
        assert_eq!(wrong("at 5 heal"), "line 1: `5` lacks its unit, ms");
        assert_eq!(wrong("at 5ms heal now"), "line 1: `now` where `for` is due");
        assert_eq!(wrong("client 1: get"), "line 1: the line is cut short");
        assert_eq!(wrong("client 1: get a b"), "line 1: `b` is too much");
        assert_eq!(wrong("set limits.bach 1"), "line 1: `limits.bach` isn't a configuration key");
        assert_eq!(wrong("speed links=0"), "line 1: `0` isn't a number that fits");
        assert!(wrong("seed 1").starts_with("line 0: "));
    }
}
