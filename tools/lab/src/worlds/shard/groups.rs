//! The rows of the shardmaster and of the groups.

use kvstore::command::Request;
use kvstore::handoff::CopyPhase;
use kvstore::store::Store;
use kvstore::txn::TxnState;
use paxos::ids::GroupId;
use scripted::shard::message::{Message, Party};
use scripted::shard::{GroupState, Inspection, text};
use shardmaster::ids::{Epoch, ShardId};

use crate::view::{Cell, CellState, Move, Pending, PendingKind, Row, Status};

/// Maximum number of pairs in a cell, and of facts in a row. The others are only counted.
const ITEMS_MAX: usize = 6;

pub(super) fn rows(cluster: Inspection<'_>) -> Vec<Row> {
    let unsent = cluster.unsent();
    let mut rows = vec![master_row(cluster, &unsent)];
    rows.extend(cluster.groups().map(|group| group_row(cluster, group, &unsent)));
    // Messages to a group that has left still need a row.
    for message in cluster.queue().messages.iter().chain(&cluster.queue().held) {
        let name = message.to.to_string();
        if rows.iter().all(|row| row.name != name) {
            rows.push(Row { name, role: "former group".to_string(), status: Status::Down, ..Row::default() });
        }
    }
    rows
}

/// Returns the parts of a row that the shardmaster and the groups have in common. Commands call the party `word`.
fn party_row(cluster: Inspection<'_>, party: Party, word: &str, is_up: bool, unsent: &[Message]) -> Row {
    let mut row = Row { name: party.to_string(), ..Row::default() };
    if !is_up {
        row.status = Status::Down;
        row.facts.push("has no majority".to_string());
        row.moves.push(Move::new("Restore majority", format!("up {word}")));
        return row;
    }
    row.moves.push(Move::new("Crash leader", format!("leader {word} dies")));
    row.moves.push(Move::new("Lose majority", format!("down {word}")));
    let due: Vec<&Message> = unsent.iter().filter(|message| message.from == party).collect();
    if !due.is_empty() {
        let (kind, title, label) = if due.iter().all(|message| cluster.needs_timeout(message)) {
            (PendingKind::Timer, "Retry timer", "Fire")
        } else {
            (PendingKind::Work, "Ready to send", "Send")
        };
        let mut names: Vec<String> =
            due.iter().map(|message| format!("{} to {}", message.kind(), message.to)).collect();
        names.dedup();
        let moves = vec![Move::new(label, format!("send {word}"))];
        row.pending.push(Pending { kind, title: title.to_string(), detail: names.join(", "), moves });
    }
    row
}

fn master_row(cluster: Inspection<'_>, unsent: &[Message]) -> Row {
    let master = cluster.master();
    let mut row = party_row(cluster, Party::Master, "m", cluster.is_master_up(), unsent);
    row.role = "shardmaster".to_string();
    for shard in (0..master.shard_count()).map(ShardId) {
        let (Some(owner), Some(desired)) = (master.owner(shard), master.desired(shard)) else { continue };
        let (state, meaning, note) = if desired == owner.group.group {
            (CellState::Applied, "owner", format!("epoch {}", owner.epoch.0))
        } else {
            (CellState::Chosen, "owner until the move ends", format!("moves to {desired}"))
        };
        let label = shard.to_string();
        let text = text::group(owner.group);
        row.cells.push(Cell { label, text, note, state, meaning, ..Cell::default() });
    }
    if cluster.is_master_up() {
        let mut moves = Vec::new();
        let ids: Vec<GroupId> = cluster.groups().map(|group| group.group.group).collect();
        if let Some(to) = ids.iter().find(|id| master.desired(ShardId(0)) != Some(**id)) {
            moves.push(Move::new(format!("Move shard 0 to {to}"), format!("move 0 to {}", to.0)));
        }
        let new = (1..=4).map(GroupId).find(|id| !ids.contains(id));
        if let Some(new) =
            new.filter(|_| ids.len() < usize::from(master.shard_count()).min(super::GROUPS_MAX))
        {
            moves.push(Move::new(format!("Add group {}", new.0), format!("join {}", new.0)));
        }
        moves.retain(|_| super::keys(cluster) <= super::MOVING_KEYS_MAX);
        row.moves.splice(..0, moves);
    }
    row
}

fn group_row(cluster: Inspection<'_>, group: GroupState<'_>, unsent: &[Message]) -> Row {
    let store = group.store;
    let word = group.group.group.to_string();
    let mut row = party_row(cluster, Party::Group(group.group), &word, group.is_up, unsent);
    row.role = "group".to_string();
    row.cells = (0..store.shard_count()).map(|shard| cell(cluster, store, ShardId(shard))).collect();
    row.facts.extend((group.leaders > 1).then(|| format!("leader no. {}", group.leaders)));
    row.facts.extend(store.is_closed().then(|| "closed for a snapshot".to_string()));
    row.facts.extend(shortened(transactions(store).into_iter().chain(sessions(store))));
    if group.is_up {
        if group.has_paused_leader {
            row.moves.push(Move::new("Wake old leader", format!("resume {word}")));
        } else if !store.duties().is_empty() || !store.txn_duties().is_empty() {
            row.moves.push(Move::new("Pause leader", format!("pause {word}")));
        }
        if store.txn_duties().iter().any(|duty| duty.expire().is_some()) {
            row.pending.push(Pending {
                kind: PendingKind::Timer,
                title: "Vote timeout".to_string(),
                detail: "aborts the undecided transactions".to_string(),
                moves: vec![Move::new("Fire", format!("expire {word}"))],
            });
        }
    }
    row
}

fn cell(cluster: Inspection<'_>, store: &Store, shard: ShardId) -> Cell {
    let label = shard.to_string();
    let Some(copy) = store.copies().into_iter().find(|copy| copy.shard == shard) else {
        let note = if store.fence(shard) > Epoch(0) { "deleted" } else { "" };
        return Cell { label, note: note.to_string(), meaning: "no copy", ..Cell::default() };
    };
    let (state, meaning) = match copy.phase {
        CopyPhase::Moving if store.is_draining(shard) => (CellState::Applied, "draining"),
        CopyPhase::Serving | CopyPhase::Moving => (CellState::Applied, "serving"),
        CopyPhase::Frozen => (CellState::Chosen, "frozen"),
        CopyPhase::Staging => (CellState::Voted, "staging"),
    };
    // The version of a key that expires is shown, because it is the token of a lock.
    let pairs = store.copy_pairs(shard).map(|(pair, expires)| {
        let version = if expires { format!(" v{}", pair.version) } else { String::new() };
        format!("{}={}{version}", text::name(&pair.key), text::lossy(&pair.value))
    });
    let serves = |store: &Store| store.shards().any(|served| served == shard);
    let conflict = serves(store) && cluster.groups().filter(|group| serves(group.store)).count() > 1;
    let locks = store.txns().into_iter().filter(|txn| txn.shard == shard && txn.state == TxnState::Prepared);
    let locked = shortened(locks.flat_map(|txn| txn.keys).map(|key| text::name(&key)));
    Cell {
        label,
        text: shortened(pairs).join(", "),
        note: meaning.to_string(),
        state,
        meaning,
        conflict,
        locked,
    }
}

/// Describes the records, the locks, and the requests that wait for a bundle or for locks.
fn transactions(store: &Store) -> Vec<String> {
    let mut facts = Vec::new();
    for txn in store.txns() {
        let name = format!("{} {}", text::client(txn.attempt.age.client), txn.attempt.age.sequence);
        let bundled: Vec<String> = store.bundled(&txn.attempt).into_iter().map(text::request).collect();
        let keys = txn.keys.iter().map(|key| text::name(key)).collect::<Vec<_>>().join(", ");
        facts.push(match txn.state {
            TxnState::Prepared => format!("{name} locks {keys}"),
            TxnState::Waiting => format!("{name} waits for {keys}"),
            TxnState::Undecided if bundled.len() > 1 => {
                format!("the bundle of {} is undecided", bundled.join(", "))
            }
            TxnState::Undecided | TxnState::Committed | TxnState::Aborted => {
                format!("{name} is {}", txn.state.word())
            }
        });
    }
    facts.extend(store.queued().into_iter().map(|id| format!("{} is queued", text::request(id))));
    let parked =
        store.parked().into_iter().filter_map(|(_, bytes)| paxos::codec::decode::<Request>(&bytes).ok());
    facts
        .extend(parked.map(|request| {
            format!("{} {} waits for a lock", text::client(request.client), request.sequence)
        }));
    facts
}

/// Describes the session table of each copy by the latest reply that it has for each client.
fn sessions(store: &Store) -> impl Iterator<Item = String> + '_ {
    (0..store.shard_count()).map(ShardId).filter_map(|shard| {
        let rows = store.copy_sessions(shard).filter_map(|(client, row)| {
            Some(format!("{} {}", text::client(client), row.outcomes.last()?.sequence))
        });
        let rows = shortened(rows);
        (!rows.is_empty()).then(|| format!("{shard} remembers {}", rows.join(", ")))
    })
}

fn shortened(mut items: impl Iterator<Item = String>) -> Vec<String> {
    let mut shown: Vec<String> = items.by_ref().take(ITEMS_MAX).collect();
    let others = items.count();
    shown.extend((others > 0).then(|| format!("and {others} more")));
    shown
}
