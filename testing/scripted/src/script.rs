//! The command language of golden scripts about consensus. Each line is a command. The output uses the words
//! of [`paxos::trace`].
//!
//! `help` prints all commands. A script stops at the first violated property.

use std::collections::BTreeSet;

use paxos::ids::{Ballot, Incarnation, NodeId, Slot};
use paxos::io::{Input, Timer};
use paxos::limits::Limits;
use paxos::message::{Entry, Envelope, Message};
use paxos::quorum::{DesiredMembers, Members, Membership, Voters};
use paxos::trace;

use crate::command::{State, Text};
use crate::disk::Disk;
use crate::golden::{Language, RunState, ScriptError};
use crate::group::{Dismissal, Fetch, Group, Jitter};
use crate::net::Net;
use crate::words::{self, number};

const HELP: &str = "\
cluster nodes=3 [voters=2] [window_slots=4 ..]
                                      start a group; limits by the names of their fields
cluster .. standbys=1 request=1       the next nodes are standbys; the first members follow this request
cluster .. loopback=queued            a node's messages to itself are queued too
cluster .. specification=checked      each step is compared with the proved specifications
campaign n1                           its election timer fires
propose n1 x [bytes=100]              a client's command arrives
read n1 [lease]                       a read arrives, confirmed by a round or under the lease
transfer n1 [n2]                      n1 is asked to hand over
members n1 n1,n2,n4 [request=1]       n1 is asked to bring the group closer to these members
join n4 [n1]                          n4 gets a replica, as the newest members say, or those that n1 knows
dismiss n3, leave n3                  the leader says that n3 isn't a member; n3 receives this, and drops its replica
room n4 100                           n4 may hold so many bytes that it can't apply yet
take n4 [s3], install n4              the snapshot that n4 asked for is taken, or an older one at s3; it arrives
deliver [n1->n2] [Accept] [b1.1] [s1] [first=1] [#3]
                                      what is queued now arrives, in order; #3 is the third message of the queue
duplicate [..]                        a copy of it is queued
drop, copy, hold [..]                 it is lost; a copy of it is kept; it is kept
release                               what was copied or held is queued
reverse                               the queue turns around
stabilize                             everything arrives until nothing is on its way
cut n1 n2, cut n1->n2, isolate n1     links lose what they carry
heal                                  all links carry again
disk n1 slow, disk n1 fast            a disk syncs only when told, or at once
sync n1 [1]                           a slow disk syncs its oldest steps
crash n1 [survive=1]                  n1 dies; some unsynced writes may have reached the disk
restart n1                            it starts from its disk
checkpoint n1, trim n1                its state is on disk; and its log below that is cut
trim-log n1                           its log is cut below its last checkpoint
copy-log n1                           it writes its votes and chosen entries again, as if to free a segment
lose-checkpoint n1                    a node that is down loses its checkpoint
wipe n1                               it loses its whole disk; unlike a real node, it can restart and vote
expire n1 Election                    a timer fires now
timeout n1 Election                   time passes until this timer fires; all other timers are late
tick 300ms, run 300ms                 time passes, timers fire; with run, messages arrive at once
drift n1 -10000                       n1's clock runs so many parts per million fast
advance n1 75ms                       only n1's clock advances, and no timer fires
forge n9->n1 Accepted b1.1 s1         a message that nobody sent
status, log n1, queue                 what replicas, a log and the network hold
timers n1                             its timers, with the time until they are due
bug NAME, bug off                     switches a seeded bug on or off, in builds that have them
quiet COMMAND                         without its trace";

/// Maximum time by which one command advances a clock.
const ADVANCE_US_MAX: u64 = 3_600_000_000;

/// A running script.
#[derive(Clone, Default)]
pub struct Script {
    net: Option<Net>,
    state: RunState,
    /// The members that were requested last, and the number of this request.
    desired: (BTreeSet<NodeId>, u64),
    /// The dismissals that haven't arrived.
    dismissals: Vec<Dismissal>,
    /// The snapshots that were taken and haven't arrived.
    snapshots: Vec<(Fetch, State)>,
}

impl Language for Script {
    fn command(&mut self, words: &[&str], lines: &mut Vec<String>) -> Result<(), ScriptError> {
        match words {
            ["help"] => {
                lines.extend(HELP.lines().map(String::from));
                return Ok(());
            }
            ["cluster", settings @ ..] => return self.cluster(settings),
            _ => {}
        }
        let net = self.net.as_mut().ok_or_else(|| "there is no cluster yet".to_string())?;
        net.group.checker.step = Some(self.state.step);
        match words {
            ["status"] => lines.extend(status(&net.group)),
            ["log", id] => lines.extend(log(&net.group, words::node(id)?)),
            ["timers", id] => lines.extend(timers(&net.group, up(net, id)?)),
            ["queue"] => lines.extend(
                net.queue
                    .messages
                    .iter()
                    .map(|e| format!("{}->{} {}", e.from, e.to, trace::message(&e.message))),
            ),
            ["campaign", id] => net.group.expire(up(net, id)?, Timer::Election)?,
            ["expire", id, timer] => net.group.expire(up(net, id)?, words::timer(timer)?)?,
            ["timeout", id, timer] => time_out(net, id, timer)?,
            ["propose", id, name] => propose(net, id, name, 1)?,
            ["propose", id, name, size] => {
                let (_, bytes) = words::setting(size)?;
                propose(net, id, name, number(bytes)?)?;
            }
            ["read", id] => net.group.read(up(net, id)?)?,
            ["read", id, "follower"] => net.group.read_at_follower(up(net, id)?)?,
            ["read", id, "lease"] => match net.group.read_lease(up(net, id)?)? {
                Some(state) => lines.push(format!("{id} reads {} under its lease", state.summary())),
                None => lines.push(format!("{id} holds no lease")),
            },
            ["transfer", id] => net.group.step(up(net, id)?, Input::Transfer(None))?,
            ["transfer", id, to] => {
                net.group.step(up(net, id)?, Input::Transfer(Some(words::node(to)?)))?;
            }
            ["members", id, members, request @ ..] if request.len() <= 1 => {
                let members = members.split(',').map(|word| known(net, word)).collect::<Result<_, _>>()?;
                if let [request] = request {
                    let number = request.strip_prefix("request=").and_then(|word| word.parse().ok());
                    let number = number.filter(|number: &u32| *number > 0);
                    self.desired = (members, number.ok_or(format!("{request} is no request"))?.into());
                } else if self.desired.0 != members {
                    self.desired = (members, self.desired.1 + 1);
                }
                let directories = self.desired.0.iter().map(|node| (*node, Incarnation(u64::from(node.0))));
                let desired = DesiredMembers::new(self.desired.1, directories);
                let desired = desired.ok_or("a group has 1 to 7 members".to_string())?;
                net.group.step(up(net, id)?, Input::ChangeMembers(desired))?;
            }
            ["join", id] => {
                let id = words::node(id)?;
                let membership = net.group.membership().filter(|membership| membership.contains(id));
                net.group.join(id, membership.ok_or(format!("{id} isn't a member"))?)?;
            }
            ["join", id, other] => {
                let id = known(net, id)?;
                let other = up(net, other)?;
                let membership = net.group.replica(other).map(|replica| replica.membership().clone());
                let membership = membership.filter(|membership| membership.contains(id));
                net.group.join(id, membership.ok_or(format!("{other} knows no member {id}"))?)?;
            }
            ["dismiss", id] => {
                let id = words::node(id)?;
                let dismissal = net.group.leader().and_then(|leader| net.group.dismissal(leader, id));
                self.dismissals.push(dismissal.ok_or(format!("no leader dismisses {id}"))?);
            }
            ["leave", id] => {
                let id = up(net, id)?;
                let index = self.dismissals.iter().position(|dismissal| dismissal.node == id);
                let index = index.ok_or(format!("{id} isn't dismissed"))?;
                net.group.leave(self.dismissals.remove(index))?;
            }
            ["room", id, bytes] => net.group.step(up(net, id)?, Input::HoldBytes(number(bytes)?))?,
            ["take", id, end @ ..] if end.len() <= 1 => {
                let id = up(net, id)?;
                let wanted = net.group.fetches.iter().find(|fetch| fetch.node == id).copied();
                let wanted = wanted.ok_or(format!("{id} wants no snapshot"))?;
                let snapshot = match end {
                    [end] => Some(older_snapshot(&net.group, words::slot(end)?)?),
                    _ => net.group.take_snapshot(wanted)?,
                };
                self.snapshots.extend(snapshot.map(|state| (wanted, state)));
                // Several nodes may have offered one.
                net.group.fetches.retain(|fetch| fetch.node != id);
            }
            ["install", id] => {
                let id = up(net, id)?;
                let taken = self.snapshots.iter().position(|(fetch, _)| fetch.node == id);
                let taken = taken.ok_or(format!("{id} gets no snapshot"))?;
                let (fetch, state) = self.snapshots.remove(taken);
                net.group.install(fetch, state)?;
            }
            ["crash", id] => net.group.crash(up(net, id)?, 0)?,
            ["crash", id, survive] => {
                let (_, survive) = words::setting(survive)?;
                net.group.crash(up(net, id)?, number(survive)?)?;
            }
            ["restart", id] => net.group.start(down(net, id)?)?,
            ["checkpoint", id] => net.group.checkpoint(up(net, id)?, false),
            ["trim", id] => net.group.checkpoint(up(net, id)?, true),
            ["trim-log", id] => {
                let id = up(net, id)?;
                net.group.nodes.entry(id).and_modify(|node| node.disk.trim());
            }
            ["copy-log", id] => net.group.copy_log(up(net, id)?)?,
            ["lose-checkpoint", id] => {
                let id = down(net, id)?;
                net.group.nodes.entry(id).and_modify(|node| node.disk.lose_checkpoint());
            }
            ["wipe", id] => {
                let id = down(net, id)?;
                net.group.nodes.entry(id).and_modify(|node| node.disk = Disk::new(node.disk.first().clone()));
            }
            ["drift", id, ppm] => {
                let ppm = Some(number(ppm)?).filter(|ppm| (-999_999..=1_000_000).contains(ppm));
                let ppm = ppm.ok_or("a drift is between -999999 and 1000000".to_string())?;
                net.group.set_drift(up(net, id)?, ppm);
            }
            ["advance", id, time] => {
                let micros = Some(words::micros(time)?).filter(|micros| *micros <= ADVANCE_US_MAX);
                let micros = micros.ok_or("a clock advances by an hour at most".to_string())?;
                net.group.advance_clock(known(net, id)?, micros);
            }
            ["disk", id, speed @ ("slow" | "fast")] => net.set_slow_disk(up(net, id)?, *speed == "slow"),
            ["sync", id] => net.group.sync(up(net, id)?, usize::MAX)?,
            ["sync", id, steps] => net.group.sync(up(net, id)?, number(steps)?)?,
            _ => return network(net, words),
        }
        Ok(net.settle()?)
    }

    fn trace(&mut self) -> Vec<String> {
        self.net.as_mut().map(|net| std::mem::take(&mut net.group.lines)).unwrap_or_default()
    }

    fn state(&mut self) -> &mut RunState {
        &mut self.state
    }
}

impl Script {
    /// Returns the group and its network, once the script has started them.
    pub fn net(&self) -> Option<&Net> {
        self.net.as_ref()
    }

    /// Returns the nodes whose dismissal hasn't arrived.
    pub fn dismissed(&self) -> impl Iterator<Item = NodeId> {
        self.dismissals.iter().map(|dismissal| dismissal.node)
    }

    /// Returns the snapshots that were taken and haven't arrived.
    pub fn snapshots(&self) -> &[(Fetch, State)] {
        &self.snapshots
    }

    /// Returns the members that were requested last, and the number of this request.
    pub(crate) fn desired(&self) -> &(BTreeSet<NodeId>, u64) {
        &self.desired
    }

    /// Stops writing a trace, which takes most of the time of a command.
    pub(crate) fn mute(&mut self) {
        if let Some(net) = &mut self.net {
            net.group.tracing = false;
        }
    }

    fn cluster(&mut self, settings: &[&str]) -> Result<(), ScriptError> {
        let mut nodes = 3;
        let mut voters = None;
        let mut standbys = 0_u32;
        let mut request = 0_u32;
        let mut loopback = false;
        let mut is_specified = false;
        let mut limits = Limits { leases: false, ..Limits::default() };
        for setting in settings {
            match words::setting(setting)? {
                ("nodes", value) => nodes = number(value)?,
                ("voters", value) => voters = Some(number(value)?),
                ("standbys", value) => standbys = number(value)?,
                ("request", value) => request = number(value)?,
                ("loopback", "queued") => loopback = true,
                ("specification", "checked") => is_specified = true,
                (name, value) => words::set_limit(&mut limits, name, value)?,
            }
        }
        limits.validate().map_err(|e| e.to_string())?;
        let voters = voters.unwrap_or(nodes);
        if !(1..=nodes.min(7)).contains(&voters) {
            return Err("a group has 1 to 7 voters, and a node for each".to_string().into());
        }
        if standbys > nodes - voters {
            return Err("each standby needs a node".to_string().into());
        }
        let members = Members {
            voters: Voters::new((1..=voters).map(NodeId)),
            standbys: (voters + 1..=voters + standbys).map(NodeId).collect(),
            desired: request.into(),
            ..Members::default()
        };
        let first = Membership { since: Slot::default(), members };
        let mut group = Group::with_members(nodes, &first, &limits, Jitter::Staggered);
        group.loopback = loopback;
        if is_specified {
            group.compare_with_specification();
        }
        group.tracing = false;
        for node in (1..=nodes).map(NodeId) {
            group.start(node)?;
        }
        group.tracing = true;
        let mut net = Net::new(group);
        net.settle()?;
        let desired = (BTreeSet::new(), request.into());
        *self = Script { net: Some(net), state: self.state, desired, ..Script::default() };
        Ok(())
    }
}

/// Runs the commands about messages.
fn network(net: &mut Net, words: &[&str]) -> Result<(), ScriptError> {
    match words {
        ["deliver", which @ ..] => any(net.deliver(selector(which)?)?)?,
        ["drop", which @ ..] => any(net.queue.take(selector(which)?).len())?,
        ["copy", which @ ..] => any(net.queue.copy(selector(which)?))?,
        ["hold", which @ ..] => any(net.queue.hold(selector(which)?))?,
        ["duplicate", which @ ..] => any(net.queue.duplicate(selector(which)?))?,
        ["release"] => net.queue.release(),
        ["reverse"] => net.queue.messages.reverse(),
        ["stabilize"] => net.stabilize()?,
        ["heal"] => net.heal(),
        ["cut", a, b] => {
            let a = words::node(a)?;
            let b = words::node(b)?;
            net.cut(a, b);
            net.cut(b, a);
        }
        ["cut", link] => {
            let (from, to) = words::link(link)?;
            net.cut(from, to);
        }
        ["isolate", id] => {
            let id = words::node(id)?;
            for other in net.group.nodes.keys().copied().filter(|o| *o != id).collect::<Vec<_>>() {
                net.cut(id, other);
                net.cut(other, id);
            }
        }
        ["tick", time] => net.pass(words::micros(time)?, false)?,
        ["run", time] => net.pass(words::micros(time)?, true)?,
        ["forge", link, message @ ..] => {
            let (from, to) = words::link(link)?;
            net.queue.messages.push(Envelope { from, to, message: forged(message)? });
        }
        _ => return Err(ScriptError::Unknown(format!("unknown command: {}", words.join(" ")))),
    }
    Ok(())
}

/// A command that matches no message is a mistake in the script.
fn any(count: usize) -> Result<(), ScriptError> {
    if count == 0 { Err(ScriptError::NoMessage) } else { Ok(()) }
}

fn up(net: &Net, word: &str) -> Result<NodeId, String> {
    let id = known(net, word)?;
    net.group.replica(id).map(|_| id).ok_or_else(|| format!("{id} is down"))
}

fn down(net: &Net, word: &str) -> Result<NodeId, String> {
    let id = known(net, word)?;
    if net.group.replica(id).is_some() { Err(format!("{id} is up; crash it first")) } else { Ok(id) }
}

fn known(net: &Net, word: &str) -> Result<NodeId, String> {
    let id = words::node(word)?;
    if net.group.nodes.contains_key(&id) { Ok(id) } else { Err(format!("{id} is no node here")) }
}

/// Returns a snapshot that a node could have taken when it had applied the slots below `end`.
fn older_snapshot(group: &Group, end: Slot) -> Result<State, String> {
    let is_applied =
        group.live().into_iter().filter_map(|id| group.replica(id)).any(|it| it.applied_end() >= end);
    is_applied
        .then(|| group.checker.state_at(end))
        .ok_or(format!("no node has applied the slots below {end}"))
}

/// Fires a timer, but not before it is due. So no order of these commands breaks the assumptions of leases.
fn time_out(net: &mut Net, id: &str, timer: &str) -> Result<(), ScriptError> {
    let id = up(net, id)?;
    let timer = words::timer(timer)?;
    let due = net.group.due(id, timer).ok_or_else(|| format!("{id} hasn't set the timer {timer:?}"))?;
    net.group.now = net.group.now.max(due);
    Ok(net.group.expire(id, timer)?)
}

fn propose(net: &mut Net, id: &str, name: &str, bytes: u64) -> Result<(), ScriptError> {
    let id = up(net, id)?;
    Ok(net.group.step(id, Input::Propose(Text::new(name, bytes)))?)
}

/// Returns a filter for messages that match all these words.
fn selector(words: &[&str]) -> Result<impl FnMut(&Envelope<Text>) -> bool, String> {
    let mut link = None;
    let mut kind = None;
    let mut slot = None;
    let mut left = usize::MAX;
    let mut ballot = None;
    let mut position = None;
    let mut seen = 0_usize;
    for word in words {
        if let Some(most) = word.strip_prefix("first=") {
            left = number(most)?;
        } else if let Some(nth) = word.strip_prefix('#') {
            position = Some(number(nth)?);
        } else if word.starts_with('n')
            && let Ok(found) = words::link(word)
        {
            link = Some(found);
        } else if word.starts_with('s')
            && let Ok(found) = words::slot(word)
        {
            slot = Some(found);
        } else if word.starts_with('b')
            && let Ok(found) = words::ballot(word)
        {
            ballot = Some(found);
        } else {
            kind = Some((*word).to_string());
        }
    }
    Ok(move |envelope: &Envelope<Text>| {
        seen += 1;
        let fits = position.is_none_or(|position: usize| position == seen)
            && link.is_none_or(|link| link == (envelope.from, envelope.to))
            && kind.as_ref().is_none_or(|word| word == trace::kind(&envelope.message))
            && (slot.is_none() || slot == slot_of(&envelope.message))
            && (ballot.is_none() || ballot == ballot_of(&envelope.message))
            && left > 0;
        left -= usize::from(fits);
        fits
    })
}

/// Returns the words that select a message, and all others with the same link, kind, ballot and slot.
pub(crate) fn selecting_words(envelope: &Envelope<Text>) -> String {
    let Envelope { from, to, message } = envelope;
    let kind = trace::kind(message);
    match (ballot_of(message), slot_of(message)) {
        (Some(ballot), Some(slot)) => format!("{from}->{to} {kind} {ballot} {slot}"),
        (Some(ballot), None) => format!("{from}->{to} {kind} {ballot}"),
        (None, _) => format!("{from}->{to} {kind}"),
    }
}

fn ballot_of(message: &Message<Text>) -> Option<Ballot> {
    match message {
        Message::PreVote { ballot, .. }
        | Message::PreVoteResponse { ballot, .. }
        | Message::Prepare { ballot, .. }
        | Message::Promise { ballot, .. }
        | Message::Accept { ballot, .. }
        | Message::Accepted { ballot, .. }
        | Message::Preempted { ballot, .. }
        | Message::AlreadyChosen { ballot, .. }
        | Message::Heartbeat { ballot, .. }
        | Message::HeartbeatAck { ballot, .. }
        | Message::ReadIndex { ballot, .. }
        | Message::Transfer { ballot } => Some(*ballot),
        Message::ReadIndexResponse { .. } | Message::CatchUp { .. } | Message::CatchUpResponse { .. } => None,
    }
}

fn slot_of(message: &Message<Text>) -> Option<Slot> {
    match message {
        Message::Accept { slot, .. } | Message::Accepted { slot, .. } => Some(*slot),
        _ => None,
    }
}

fn forged(words: &[&str]) -> Result<Message<Text>, String> {
    let chosen_end = paxos::replica::FIRST_SLOT;
    match words {
        ["Accepted", ballot, slot] => {
            Ok(Message::Accepted { ballot: words::ballot(ballot)?, slot: words::slot(slot)? })
        }
        ["Prepare", ballot] => {
            Ok(Message::Prepare { ballot: words::ballot(ballot)?, chosen_end, released: None })
        }
        ["Preempted", ballot, promised] => Ok(Message::Preempted {
            ballot: words::ballot(ballot)?,
            promised: words::ballot(promised)?,
            leader: None,
        }),
        ["Accept", ballot, slot, name] => Ok(Message::Accept {
            ballot: words::ballot(ballot)?,
            slot: words::slot(slot)?,
            entry: Entry::Batch(Text::new(name, 1)),
            chosen_end,
        }),
        ["PreVoteResponse", ballot] => Ok(Message::PreVoteResponse {
            ballot: words::ballot(ballot)?,
            granted: true,
            promised: Ballot::ZERO,
            leader: None,
            chosen_end,
            compacted_end: chosen_end,
        }),
        ["HeartbeatAck", ballot, end] => Ok(Message::HeartbeatAck {
            ballot: words::ballot(ballot)?,
            round: 0,
            sent_at: None,
            chosen_end: words::slot(end)?,
        }),
        ["CatchUp", from] => Ok(Message::CatchUp { from: words::slot(from)?, held: Vec::new() }),
        ["Transfer", ballot] => Ok(Message::Transfer { ballot: words::ballot(ballot)? }),
        _ => Err(format!("can't forge {}", words.join(" "))),
    }
}

fn status(group: &Group) -> Vec<String> {
    let line = |id: &NodeId| match &group.node(*id).life {
        None if !group.node(*id).hosts => format!("{id} not a member"),
        None => format!("{id} down"),
        Some(life) => {
            let replica = &life.replica;
            let lost = if replica.state_lost() { " state lost" } else { "" };
            let kept = match replica.log().compacted_end() {
                paxos::replica::FIRST_SLOT => String::new(),
                end => format!(" compacted_end={end}"),
            };
            let members = match replica.membership().since {
                Slot(0) => String::new(),
                _ => format!(" members={}", replica.membership().members),
            };
            format!(
                "{id} {} promised={} chosen_end={} applied_end={}{kept}{members}{lost} {}",
                replica.role_name(),
                replica.promised(),
                replica.chosen_end(),
                replica.applied_end(),
                life.state.summary()
            )
        }
    };
    group.nodes.keys().map(line).collect()
}

fn log(group: &Group, id: NodeId) -> Vec<String> {
    let Some(replica) = group.replica(id) else { return vec![format!("{id} is down")] };
    let held = replica.log().from(Slot::default()).map(|(slot, held)| {
        let vote = held.vote.as_ref().map_or(String::new(), |(b, e)| format!(" {b}={}", e.summary()));
        let chosen = held.chosen.as_ref().map_or(String::new(), |e| format!(" chosen={}", e.summary()));
        format!("{slot}{vote}{chosen}")
    });
    held.collect()
}

fn timers(group: &Group, id: NodeId) -> Vec<String> {
    let timers = group.node(id).life.iter().flat_map(|life| life.timers());
    timers.map(|(timer, due)| format!("{timer:?} in {}ms", due.saturating_sub(group.now) / 1_000)).collect()
}
