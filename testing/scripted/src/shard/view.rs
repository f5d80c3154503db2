//! The state of the shardmaster and of groups as text, one line per item. The trace of a step is the lines
//! that it changes.

use std::collections::BTreeMap;

use kvstore::command::Request;
use kvstore::handoff::{CopyPhase, CopyStatus};
use kvstore::store::Store;
use kvstore::txn::{Attempt, TxnState};
use paxos::codec;
use shardmaster::ids::{Epoch, ShardId};
use shardmaster::master::Master;
use shardmaster::moves::RemnantKind;

use crate::shard::trace::{Fact, Line};
use crate::shard::{language, text};

/// Description of each item by name.
pub type View = BTreeMap<String, Line>;

/// The shardmaster: owners and desired owners of all shards, moves, orphaned copies, groups.
pub fn master(master: &Master) -> View {
    let mut view = View::new();
    for shard in (0..master.shard_count()).map(ShardId) {
        let (Some(owner), Some(desired)) = (master.owner(shard), master.desired(shard)) else { continue };
        let wanted =
            if desired == owner.group.group { String::new() } else { format!(", to be served by {desired}") };
        let text = format!("served by {} since {}{wanted}", text::group(owner.group), owner.epoch);
        view.insert(shard.to_string(), Fact::Owner.line(text));
    }
    for moving in master.moves() {
        let from = text::group(moving.from);
        let to = text::group(moving.to);
        let phase = format!("{:?}", moving.phase).to_lowercase();
        view.insert(
            format!("{} move {}", moving.shard, moving.epoch),
            format!("{from} to {to}, {phase}").into(),
        );
    }
    for remnant in master.remnants() {
        let kind = match remnant.kind {
            RemnantKind::Frozen => "frozen",
            RemnantKind::Staged => "staged",
        };
        let name = format!("{} left {}", remnant.shard, remnant.epoch);
        view.insert(name, format!("{kind} at {}", text::group(remnant.group_ref)).into());
    }
    for group in master.groups() {
        view.insert(text::group(group.group_ref), group.state.word().to_string().into());
    }
    view
}

/// A group: its copies, fences and transactions.
pub fn group(store: &Store) -> View {
    let copies: BTreeMap<ShardId, CopyStatus> =
        store.copies().into_iter().map(|copy| (copy.shard, copy)).collect();
    let mut view = View::new();
    for shard in (0..store.shard_count()).map(ShardId) {
        let fence = store.fence(shard);
        match copies.get(&shard) {
            Some(copy) => {
                view.insert(shard.to_string(), copy_line(copy, fence, store.is_draining(shard)));
            }
            None if fence > Epoch(0) => {
                view.insert(shard.to_string(), Fact::NoCopy.line(format!("not here, fence {fence}")));
            }
            None => {}
        }
    }
    view.extend(txns(store));
    if store.is_retired() {
        view.insert("retired".to_string(), "takes no shard any more".to_string().into());
    }
    view
}

/// The transactions at a group: records of those that it coordinates, locks, and requests that wait for
/// locks or for a bundle.
pub(crate) fn txns(store: &Store) -> View {
    let mut view = View::new();
    for status in store.txns() {
        let shard = status.shard;
        let attempt = language::attempt(&status.attempt);
        let keys: Vec<String> = status.keys.iter().map(|key| text::name(key)).collect();
        let waits_for: Vec<String> = status.waits_for.iter().map(ToString::to_string).collect();
        let (kind, rest) = match status.state {
            TxnState::Prepared | TxnState::Waiting => ("lock", keys.join(" ")),
            TxnState::Undecided | TxnState::Committed | TxnState::Aborted => {
                ("record", format!("waits for {}{}", waits_for.join(", "), bundle(store, &status.attempt)))
            }
        };
        let line = Fact::Txn(status.state).line(format!("{}, {rest}", status.state.word()));
        view.insert(format!("{shard} {kind} {attempt}"), line);
    }
    for (shard, bytes) in store.parked() {
        let request: Result<Request, _> = codec::decode(&bytes);
        if let Ok(request) = request {
            let name = format!("{shard} parked {} {}", text::client(request.client), request.sequence);
            view.insert(name, language::request(&request.op, store.shard_count()).into());
        }
    }
    for id in store.queued() {
        view.insert(format!("queue {}", text::request(id)), Fact::Queued.line("waits for the next bundle"));
    }
    view
}

/// Names the transactions of an undecided attempt, if it has several.
fn bundle(store: &Store, attempt: &Attempt) -> String {
    let bundled: Vec<String> = store.bundled(attempt).into_iter().map(text::request).collect();
    if bundled.len() > 1 { format!("; a bundle of {}", bundled.join(", ")) } else { String::new() }
}

fn copy_line(copy: &CopyStatus, fence: Epoch, is_draining: bool) -> Line {
    let mut facts = vec![Fact::Phase(copy.phase)];
    let other = copy.other.map(|(epoch, group)| (epoch, text::group(group)));
    let keys = copy.keys;
    let rows = copy.sessions;
    let mut text = format!("{} {} keys={keys} rows={rows}", copy.phase.word(), copy.epoch);
    match (copy.phase, other) {
        (CopyPhase::Staging, Some((_, from))) => {
            text.push_str(&format!(" changes={} from {from}", copy.changes));
            if copy.mismatches > 0 {
                text.push_str(&format!(" mismatches={}", copy.mismatches));
                facts.push(Fact::WrongChecksum);
            }
        }
        (_, Some((epoch, to))) => text.push_str(&format!(", leaves for {to} at {epoch}")),
        (_, None) if fence > copy.epoch => text.push_str(&format!(", fence {fence}")),
        (_, None) => {}
    }
    if is_draining {
        text.push_str(", draining");
        facts.push(Fact::Draining);
    }
    Line { text, facts }
}

/// The lines of a view.
pub fn lines(view: &View) -> impl Iterator<Item = String> + '_ {
    view.iter().map(|(name, line)| format!("{name}: {}", line.text))
}

/// The lines that differ between two views.
pub(crate) fn changed(before: &View, after: &View) -> Vec<Line> {
    let new = after.iter().filter(|(name, line)| before.get(*name) != Some(*line));
    let gone = before.keys().filter(|name| !after.contains_key(*name));
    let lines =
        new.map(|(name, it)| Line { text: format!("  {name}: {}", it.text), facts: it.facts.clone() });
    lines.chain(gone.map(|name| Fact::Removed.line(format!("  {name}: no more")))).collect()
}

/// Like [`changed`], but without changes of figures: for the steps of requests and transactions.
pub(crate) fn stepped(before: &View, after: &View) -> Vec<Line> {
    let phase = |line: &Line| -> Vec<String> {
        line.text.split(' ').filter(|word| !word.contains('=')).map(String::from).collect()
    };
    let is_copy = |name: &String| name.split(' ').count() == 2;
    let same = |name: &String| is_copy(name) && before.get(name).map(phase) == after.get(name).map(phase);
    let without_figures = |view: &View| -> View {
        view.iter().filter(|(name, _)| !same(name)).map(|(n, t)| (n.clone(), t.clone())).collect()
    };
    changed(&without_figures(before), &without_figures(after))
}
