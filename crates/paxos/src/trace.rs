//! Describes what replicas do. The text of an [`Event`] is one line of a trace. Golden scripts, `kvctl trace`
//! and the model checker's counterexamples print these lines.

use std::fmt;

use crate::ids::{Ballot, NodeId, Slot};
use crate::io::{Delay, Input, MembersProgress, Output, ReadId, Reply, Timer, TimerUpdate, Write};
use crate::message::{CaughtUpEntry, Command, Entry, Envelope, Known, Message};
use crate::rsm::concerns::RequestSummary;

/// Maximum number of votes in a [`Detail`].
const VOTES_MAX: usize = 32;

/// An event of a replica. Its text is a line of a trace, without the group and the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The replica sent a message.
    Sent {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: Detail,
        /// Whether the message had to wait until the writes of its step were durable.
        synced: bool,
    },
    /// The replica received a message.
    Got {
        /// The sender.
        from: NodeId,
        /// The message.
        message: Detail,
    },
    /// The replica passed a record to its log. The record isn't durable yet.
    Wrote(Detail),
    /// A timer expired.
    Expired(Timer),
    /// The replica was given a batch to propose.
    Proposed {
        /// A short description of the batch.
        batch: String,
        /// The first requests of the batch. Empty if the state machine doesn't describe them.
        requests: Vec<RequestSummary>,
        /// Number of further requests in the batch.
        more_requests: usize,
        /// The same requests for programs, in an encoding of the state machine.
        fields: Vec<u8>,
    },
    /// The replica was given a linearizable read.
    Read(ReadId),
    /// A quorum has confirmed a read. It must see all entries below this slot.
    ReadAt(ReadId, Slot),
    /// The replica changed its role.
    Role {
        /// The new role: `leader`, `candidate`, `canvassing` or `follower`.
        name: &'static str,
        /// The highest ballot that the replica has promised. A leader and a candidate have promised their
        /// own.
        ballot: Ballot,
    },
    /// The replica knows that an entry is chosen, and applies it.
    Chosen {
        /// The slot.
        slot: Slot,
        /// A short description of the entry.
        entry: String,
    },
    /// Any other event, in words.
    Other(String),
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Event::Sent { to, message, synced: false } => write!(f, "-> {to} {message}"),
            Event::Sent { to, message, synced: true } => write!(f, "after sync -> {to} {message}"),
            Event::Got { from, message } => write!(f, "<- {from} {message}"),
            Event::Wrote(record) => write!(f, "write {record}"),
            Event::Expired(timer) => write!(f, "expired {timer:?}"),
            Event::Proposed { batch, .. } => write!(f, "propose {batch}"),
            Event::Read(id) => write!(f, "read r{}", id.0),
            Event::ReadAt(id, needs) => write!(f, "read r{} at {needs}", id.0),
            Event::Role { name, ballot } => write!(f, "role {name} {ballot}"),
            Event::Chosen { slot, entry } => write!(f, "chosen {slot} {entry}"),
            Event::Other(text) => f.write_str(text),
        }
    }
}

/// The content of a message or of a record for the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Detail {
    /// The type of the message or record, such as `Accept`.
    pub kind: &'static str,
    /// Its ballot, if it has one.
    pub ballot: Option<Ballot>,
    /// Its slot, if it concerns a single one.
    pub slot: Option<Slot>,
    /// The round of reads, if it is a heartbeat or the answer to one.
    pub read_round: Option<u64>,
    /// Whether the sender agrees, if it is the answer to a pre-vote.
    pub granted: Option<bool>,
    /// The end of the chosen slots, if it is a promise or a record of this end.
    pub chosen_end: Option<Slot>,
    /// The first votes of a promise.
    pub votes: Vec<Vote>,
    /// All fields but the ballot and the slot, in words.
    pub text: String,
}

impl fmt::Display for Detail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind)?;
        self.ballot.iter().try_for_each(|ballot| write!(f, " {ballot}"))?;
        self.slot.iter().try_for_each(|slot| write!(f, " {slot}"))?;
        if self.text.is_empty() { Ok(()) } else { write!(f, " {}", self.text) }
    }
}

/// A vote that a promise reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The slot.
    pub slot: Slot,
    /// The ballot of the vote, or `None` if the entry is known to be chosen.
    pub ballot: Option<Ballot>,
    /// A short description of the entry.
    pub entry: String,
}

/// The subject of an event. It is known before the event is described, so that events without a reader cost
/// nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// Heartbeats, and the timers for them. They never stop, even if nothing changes.
    Heartbeat,
    /// A linearizable read.
    Read,
    /// The entry of this slot.
    Slot(Slot),
    /// Anything else. Such events are rare: elections, timers, snapshots.
    Other,
}

impl Topic {
    /// The topic of a message.
    pub fn of_message<C>(message: &Message<C>) -> Topic {
        match message {
            Message::Heartbeat { .. } | Message::HeartbeatAck { .. } => Topic::Heartbeat,
            Message::Accept { slot, .. }
            | Message::Accepted { slot, .. }
            | Message::AlreadyChosen { slot, .. } => Topic::Slot(*slot),
            // A request and its response begin with the same slot.
            Message::CatchUp { from, .. } | Message::CatchUpResponse { from, .. } => Topic::Slot(*from),
            Message::PreVote { .. } | Message::PreVoteResponse { .. } => Topic::Other,
            Message::Prepare { .. } | Message::Promise { .. } => Topic::Other,
            Message::Preempted { .. } | Message::Transfer { .. } => Topic::Other,
            Message::ReadIndex { .. } | Message::ReadIndexResponse { .. } => Topic::Read,
        }
    }

    /// The topic of an input. `next_slot` is the slot of the replica's next proposal.
    pub fn of_input<C>(input: &Input<C>, next_slot: Option<Slot>) -> Topic {
        match input {
            Input::Receive(envelope) => Topic::of_message(&envelope.message),
            Input::Propose(_) => next_slot.map_or(Topic::Other, Topic::Slot),
            Input::Read(_) | Input::FollowerRead(_) => Topic::Read,
            Input::Expired(Timer::Heartbeat | Timer::CheckQuorum) => Topic::Heartbeat,
            Input::Expired(_) | Input::Start | Input::Installed(..) | Input::Transfer(_) => Topic::Other,
            Input::ChangeMembers(_) | Input::HoldBytes(_) | Input::Peers(_) => Topic::Other,
        }
    }

    /// The topic of a write.
    pub fn of_write<C>(write: &Write<C>) -> Topic {
        match write {
            Write::Accepted { slot, .. } | Write::Chosen { slot, .. } => Topic::Slot(*slot),
            // One record may cover several slots. It belongs to the last one.
            Write::ChosenEnd(end) => Topic::Slot(Slot(end.0.saturating_sub(1))),
            Write::Promised(_) | Write::Installed(_) => Topic::Other,
        }
    }

    /// The topic of a reply.
    pub fn of_reply<C>(reply: &Reply<C>) -> Topic {
        match reply {
            Reply::ReadAt { .. } | Reply::ReadRefused { .. } => Topic::Read,
            Reply::NotProposed { .. } | Reply::TransferRefused { .. } => Topic::Other,
            Reply::FetchSnapshot { .. } | Reply::Members { .. } => Topic::Other,
        }
    }
}

/// Describes events. The function describes the batches.
pub struct Writer<'a, C>(pub &'a dyn Fn(&C) -> String);

impl<C: Command> Writer<'_, C> {
    /// Describes a message, without sender and receiver.
    pub fn message(&self, message: &Message<C>) -> Detail {
        let (ballot, slot, text) = match message {
            Message::PreVote { ballot, chosen_end } => {
                (Some(ballot), None, format!("chosen_end={chosen_end}"))
            }
            Message::PreVoteResponse { ballot, granted, promised, .. } => {
                let word = if *granted { "yes" } else { "no" };
                (Some(ballot), None, format!("{word} promised={promised}"))
            }
            Message::Prepare { ballot, chosen_end, released } => {
                let released = released.map_or(String::new(), |b| format!(" released={b}"));
                (Some(ballot), None, format!("from={chosen_end}{released}"))
            }
            Message::Promise { ballot, chosen_end, known, chunk, chunks, .. } => {
                let known: Vec<String> =
                    known.iter().map(|(slot, known)| format!("{slot}:{}", self.known(known))).collect();
                let part = if *chunks > 1 { format!(" chunk={}/{chunks}", chunk + 1) } else { String::new() };
                (Some(ballot), None, format!("chosen_end={chosen_end} [{}]{part}", known.join(" ")))
            }
            Message::Accept { ballot, slot, entry, chosen_end } => {
                (Some(ballot), Some(slot), format!("{} chosen_end={chosen_end}", self.entry(entry)))
            }
            Message::Accepted { ballot, slot } => (Some(ballot), Some(slot), String::new()),
            Message::Preempted { ballot, promised, leader } => {
                let leader = leader.map_or(String::new(), |b| format!(" leader={b}"));
                (Some(ballot), None, format!("promised={promised}{leader}"))
            }
            Message::AlreadyChosen { ballot, slot, chosen_end } => {
                (Some(ballot), Some(slot), format!("chosen_end={chosen_end}"))
            }
            Message::Heartbeat { ballot, chosen_end, round, .. } => {
                (Some(ballot), None, format!("chosen_end={chosen_end} round={round}"))
            }
            Message::HeartbeatAck { ballot, round, chosen_end, .. } => {
                (Some(ballot), None, format!("round={round} chosen_end={chosen_end}"))
            }
            Message::CatchUp { from, held } => (None, None, format!("from={from} held={}", held.len())),
            Message::CatchUpResponse { from, entries, chosen_end, compacted_end } => {
                let entries: Vec<String> = entries.iter().map(|caught| self.caught(caught)).collect();
                let ends = format!("chosen_end={chosen_end} compacted_end={compacted_end}");
                (None, None, format!("from={from} [{}] {ends}", entries.join(" ")))
            }
            Message::Transfer { ballot } => (Some(ballot), None, String::new()),
            Message::ReadIndex { ballot, id, chosen_end } => {
                (Some(ballot), None, format!("r{} chosen_end={chosen_end}", id.0))
            }
            Message::ReadIndexResponse { id, needs } => {
                let needs = needs.map_or("refused".to_string(), |needs| format!("needs={needs}"));
                (None, None, format!("r{} {needs}", id.0))
            }
        };
        let detail = Detail {
            kind: kind(message),
            ballot: ballot.copied(),
            slot: slot.copied(),
            text,
            ..Detail::default()
        };
        match message {
            Message::Heartbeat { round, .. } | Message::HeartbeatAck { round, .. } => {
                Detail { read_round: Some(*round), ..detail }
            }
            Message::PreVoteResponse { granted, .. } => Detail { granted: Some(*granted), ..detail },
            Message::Promise { chosen_end, known, .. } => {
                let votes = known.iter().take(VOTES_MAX).map(|(slot, known)| self.vote(*slot, known));
                Detail { chosen_end: Some(*chosen_end), votes: votes.collect(), ..detail }
            }
            _ => detail,
        }
    }

    fn vote(&self, slot: Slot, known: &Known<C>) -> Vote {
        match known {
            Known::Accepted(ballot, entry) => Vote { slot, ballot: Some(*ballot), entry: self.entry(entry) },
            Known::Chosen(entry) => Vote { slot, ballot: None, entry: self.entry(entry) },
        }
    }

    fn known(&self, known: &Known<C>) -> String {
        match known {
            Known::Accepted(ballot, entry) => format!("{ballot}={}", self.entry(entry)),
            Known::Chosen(entry) => format!("chosen={}", self.entry(entry)),
        }
    }

    fn caught(&self, caught: &CaughtUpEntry<C>) -> String {
        match caught {
            CaughtUpEntry::Same(ballot) => format!("same@{ballot}"),
            CaughtUpEntry::Entry(entry) => self.entry(entry),
        }
    }

    /// Describes an input. The requests of a proposed batch are left out.
    pub fn input(&self, input: &Input<C>) -> Event {
        match input {
            Input::Start => Event::Other("start".to_string()),
            Input::Receive(envelope) => {
                Event::Got { from: envelope.from, message: self.message(&envelope.message) }
            }
            Input::Propose(batch) => Event::Proposed {
                batch: self.0(batch),
                requests: Vec::new(),
                more_requests: 0,
                fields: Vec::new(),
            },
            Input::Read(id) | Input::FollowerRead(id) => Event::Read(*id),
            Input::Expired(timer) => Event::Expired(*timer),
            Input::Installed(end, _) => Event::Other(format!("installed snapshot at {end}")),
            Input::Transfer(Some(to)) => Event::Other(format!("transfer to {to}")),
            Input::Transfer(None) => Event::Other("transfer".to_string()),
            Input::ChangeMembers(desired) => {
                let nodes = desired.nodes();
                let number = desired.number();
                Event::Other(format!("change members to {nodes}, request {number}"))
            }
            Input::HoldBytes(bytes) => Event::Other(format!("may hold {bytes} B that can't be applied yet")),
            Input::Peers(nodes) => Event::Other(format!("can reach {nodes}")),
        }
    }

    /// Describes the sending of a message. `synced` means that it had to wait for the disk.
    pub fn sent(&self, envelope: &Envelope<C>, synced: bool) -> Event {
        Event::Sent { to: envelope.to, message: self.message(&envelope.message), synced }
    }

    /// Describes a write.
    pub fn write(&self, write: &Write<C>) -> Event {
        let (kind, ballot, slot, text) = match write {
            Write::Promised(ballot) => ("Promised", Some(ballot), None, String::new()),
            Write::Accepted { slot, ballot, entry } => {
                ("Accepted", Some(ballot), Some(slot), self.entry(entry))
            }
            Write::Chosen { slot, entry } => ("Chosen", None, Some(slot), self.entry(entry)),
            // These ends aren't the slot that the record is about.
            Write::ChosenEnd(end) => ("ChosenEnd", None, None, end.to_string()),
            Write::Installed(end) => ("Installed", None, None, end.to_string()),
        };
        let detail = Detail { kind, ballot: ballot.copied(), slot: slot.copied(), text, ..Detail::default() };
        Event::Wrote(match write {
            Write::ChosenEnd(end) | Write::Installed(end) => Detail { chosen_end: Some(*end), ..detail },
            Write::Promised(_) | Write::Accepted { .. } | Write::Chosen { .. } => detail,
        })
    }

    /// Describes a chosen entry.
    pub fn chosen(&self, slot: Slot, entry: &Entry<C>) -> Event {
        Event::Chosen { slot, entry: self.entry(entry) }
    }

    /// Describes an answer to the driver.
    pub fn reply(&self, reply: &Reply<C>) -> Event {
        Event::Other(match reply {
            Reply::ReadAt { id, needs } => return Event::ReadAt(*id, *needs),
            Reply::ReadRefused { id, leader } => {
                format!("read r{} refused, leader {}", id.0, node_word(*leader))
            }
            Reply::NotProposed { batch, leader } => {
                format!("not proposed {}, leader {}", self.0(batch), node_word(*leader))
            }
            Reply::TransferRefused { leader } => format!("transfer refused, leader {}", node_word(*leader)),
            Reply::FetchSnapshot { from, at_least } => {
                format!("fetch snapshot at {at_least} or above from {from}")
            }
            Reply::Members { membership, progress } => {
                let members = &membership.members;
                let since = membership.since;
                format!("members {members} since {since}: {}", progress_words(progress))
            }
        })
    }

    /// Describes the output of a step, with one event per effect, in the order of [`Output`]'s fields.
    /// `timers` includes the timers.
    pub fn output(&self, out: &Output<C>, timers: bool) -> Vec<Event> {
        let mut events = Vec::new();
        events.extend(out.sends.iter().map(|envelope| self.sent(envelope, false)));
        events.extend(out.writes.iter().map(|write| self.write(write)));
        events.extend(out.after_sync.iter().map(|envelope| self.sent(envelope, true)));
        if timers {
            events.extend(out.timers.iter().map(|update| Event::Other(timer_words(update))));
        }
        events.extend(out.chosen.iter().map(|(slot, entry)| self.chosen(*slot, entry)));
        events.extend(out.replies.iter().map(|reply| self.reply(reply)));
        events
    }

    fn entry(&self, entry: &Entry<C>) -> String {
        match entry {
            Entry::Noop | Entry::Membership(_) => entry.summary(),
            Entry::Batch(batch) => self.0(batch),
        }
    }
}

/// Describes a message, without sender and receiver.
pub fn message<C: Command>(message: &Message<C>) -> String {
    Writer(&C::summary).message(message).to_string()
}

/// Describes an input.
pub fn input<C: Command>(input: &Input<C>) -> String {
    Writer(&C::summary).input(input).to_string()
}

/// Describes the output of a step, one line per effect, in the order of [`Output`]'s fields. `timers`
/// includes the timers.
pub fn output<C: Command>(out: &Output<C>, timers: bool) -> Vec<String> {
    Writer(&C::summary).output(out, timers).iter().map(Event::to_string).collect()
}

/// The name of a message's type.
pub fn kind<C>(message: &Message<C>) -> &'static str {
    match message {
        Message::PreVote { .. } => "PreVote",
        Message::PreVoteResponse { .. } => "PreVoteResponse",
        Message::Prepare { .. } => "Prepare",
        Message::Promise { .. } => "Promise",
        Message::Accept { .. } => "Accept",
        Message::Accepted { .. } => "Accepted",
        Message::Preempted { .. } => "Preempted",
        Message::AlreadyChosen { .. } => "AlreadyChosen",
        Message::Heartbeat { .. } => "Heartbeat",
        Message::HeartbeatAck { .. } => "HeartbeatAck",
        Message::CatchUp { .. } => "CatchUp",
        Message::CatchUpResponse { .. } => "CatchUpResponse",
        Message::Transfer { .. } => "Transfer",
        Message::ReadIndex { .. } => "ReadIndex",
        Message::ReadIndexResponse { .. } => "ReadIndexResponse",
    }
}

fn timer_words(update: &TimerUpdate) -> String {
    match update {
        TimerUpdate::Set(timer, Delay::Exactly(us)) => format!("arm {timer:?} {us}us"),
        TimerUpdate::Set(timer, Delay::Between(min, max)) => format!("arm {timer:?} {min}..{max}us"),
        TimerUpdate::Cancel(timer) => format!("cancel {timer:?}"),
    }
}

fn node_word(node: Option<NodeId>) -> String {
    node.map_or("unknown".to_string(), |n| n.to_string())
}

fn progress_words(progress: &MembersProgress) -> String {
    match progress {
        MembersProgress::Done => "done".to_string(),
        MembersProgress::Changing => "changing".to_string(),
        MembersProgress::Waiting(nodes) => {
            let nodes: Vec<String> = nodes.iter().map(|(node, end)| format!("{node} at {end}")).collect();
            format!("waiting for {}", nodes.join(", "))
        }
        MembersProgress::HandingOver(to) => format!("handing over to {to}"),
        MembersProgress::Outdated => "outdated".to_string(),
        MembersProgress::NotLeader(leader) => format!("refused, leader {}", node_word(*leader)),
    }
}
