//! Describes the contents of the messages of Paxos in words.

use paxos::ids::Slot;
use paxos::message::{Known, Message};
use scripted::command::Text;

use super::value;

pub(super) fn detail(message: &Message<Text>) -> String {
    match message {
        Message::PreVote { ballot, .. } => format!("would you promise {ballot}?"),
        Message::PreVoteResponse { ballot, granted: true, .. } => format!("yes, would promise {ballot}"),
        Message::PreVoteResponse { ballot, granted: false, .. } => format!("no, wouldn't promise {ballot}"),
        Message::Prepare { ballot, .. } => format!("asks for a promise of {ballot}"),
        Message::Promise { ballot, chosen_end, known, .. } => {
            let mut reports: Vec<String> = known.iter().map(report).collect();
            reports.splice(0..0, chosen(*chosen_end));
            let reports = if reports.is_empty() { "no votes".to_string() } else { reports.join(", ") };
            format!("{ballot}, {reports}")
        }
        Message::Accept { ballot, slot, entry, .. } => {
            format!("{} in slot {} at {ballot}", value(entry), slot.0)
        }
        Message::Accepted { ballot, slot } => format!("voted in slot {} at {ballot}", slot.0),
        Message::Preempted { ballot, promised, .. } => format!("refuses {ballot}, has promised {promised}"),
        Message::AlreadyChosen { slot, .. } => format!("slot {} is already chosen", slot.0),
        Message::Heartbeat { ballot, chosen_end, .. } => {
            let chosen = chosen(*chosen_end).map(|chosen| format!(", {chosen}")).unwrap_or_default();
            format!("leads at {ballot}{chosen}")
        }
        Message::HeartbeatAck { ballot, .. } => format!("follows {ballot}"),
        Message::CatchUp { from, .. } => format!("asks for the chosen entries from slot {}", from.0),
        Message::CatchUpResponse { from, compacted_end, .. } if compacted_end > from => {
            format!("slot {} is compacted, so a snapshot is needed", from.0)
        }
        Message::CatchUpResponse { from, entries, .. } => match entries.len() as u64 {
            0 => "has no further entries".to_string(),
            1 => format!("the chosen entry of slot {}", from.0),
            count => format!("the chosen entries of slots {} to {}", from.0, from.0 + count - 1),
        },
        Message::Transfer { ballot } => format!("hands over the leadership of {ballot}"),
        Message::ReadIndex { .. } => "which slots must my read see?".to_string(),
        Message::ReadIndexResponse { needs: Some(needs), .. } => format!("those below slot {}", needs.0),
        Message::ReadIndexResponse { needs: None, .. } => "only the leader can answer".to_string(),
    }
}

fn report((slot, known): &(Slot, Known<Text>)) -> String {
    match known {
        Known::Accepted(ballot, entry) => {
            format!("voted for {} in slot {} at {ballot}", value(entry), slot.0)
        }
        Known::Chosen(entry) => format!("{} is chosen in slot {}", value(entry), slot.0),
    }
}

fn chosen(end: Slot) -> Option<String> {
    match end.0 {
        0 | 1 => None,
        2 => Some("slot 1 is chosen".to_string()),
        end => Some(format!("slots 1 to {} are chosen", end - 1)),
    }
}
