//! Runs commands in a script, and records them with their output. Finds the messages of a model in the script's
//! queue.

use paxos::Replica;
use paxos::ids::{NodeId, Slot};
use paxos::io::{Input, Timer};
use paxos::message::{Command, Envelope, Message};
use paxos::mutants::Mutant;
use paxos::quorum::DesiredMembers;
use paxos::trace::{self, Writer};
use scripted::command::Text;
use scripted::golden::Language;
use scripted::net::Net;
use scripted::script::Script;

use crate::replicas::bounds::{Changes, REPLICAS, REQUEST};
use crate::replicas::node::{acknowledged, simplify, value};
use crate::steps::catch_panic;

/// The reason why a script ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Its last command violates a property.
    Violated,
    /// Its last command fails this assertion of the shipped code, and has no output.
    Panicked(String),
    /// It has reached the last state of the run, and its checker has found no violation.
    Unnoticed,
    /// It differs from the run in this way.
    Diverged(String),
}

/// A script that is being written. An error of any method ends it.
pub(super) struct Recorder {
    script: Script,
    text: String,
    bug: Option<Mutant>,
    /// Number of values that each node has proposed.
    proposals: [u8; REPLICAS],
}

impl Recorder {
    pub(super) fn new(bug: Option<Mutant>) -> Recorder {
        Recorder { script: Script::default(), text: String::new(), bug, proposals: [0; REPLICAS] }
    }

    /// Starts the group with the first members of a model, and switches the bug on.
    pub(super) fn start(&mut self, changes: &Changes, settings: &str) -> Result<(), Ending> {
        let mut command = format!("cluster nodes={}", changes.nodes());
        if changes.voters.len() < changes.nodes() {
            command += &format!(" voters={} standbys={}", changes.voters.len(), changes.standbys.len());
        }
        if changes.happen() {
            command += &format!(" request={REQUEST}");
        }
        self.run(&format!("{command} {settings}"))?;
        self.bug.map_or(Ok(()), |bug| self.run(&format!("bug {bug}")))
    }

    pub(super) fn run(&mut self, command: &str) -> Result<(), Ending> {
        self.text += &format!("> {command}\n");
        let output = catch_panic(|| self.script.run(command));
        let output = output.map_err(|assertion| Ending::Panicked(assertion.to_string()))?;
        self.text.extend(output.iter().map(|line| format!("{line}\n")));
        if self.script.state().broken {
            return Err(Ending::Violated);
        }
        if output.iter().any(|line| line.starts_with("error: ")) {
            return Err(Ending::Diverged("the last command fails".to_string()));
        }
        Ok(())
    }

    pub(super) fn net(&self) -> &Net {
        self.script.net().expect("`start` comes first")
    }

    pub(super) fn expire(&mut self, node: NodeId, timer: Timer) -> Result<(), Ending> {
        if timer == Timer::Election {
            self.run(&format!("campaign {node}"))
        } else {
            self.run(&format!("expire {node} {timer:?}"))
        }
    }

    pub(super) fn propose(&mut self, node: NodeId) -> Result<(), Ending> {
        let proposals = &mut self.proposals[node.0 as usize - 1];
        *proposals += 1;
        let name = value(node, *proposals).summary();
        self.run(&format!("propose {node} {name}"))
    }

    pub(super) fn crash(&mut self, node: NodeId) -> Result<(), Ending> {
        self.run(&format!("crash {node}"))?;
        self.run(&format!("restart {node}"))
    }

    /// Asks a leader for other members. The models assume that all present ones have just answered it.
    pub(super) fn change(&mut self, leader: &Replica<u8>, desired: &DesiredMembers) -> Result<(), Ending> {
        for input in acknowledged(leader) {
            if let Input::Receive(Envelope { from, to, message }) = input
                && let Message::HeartbeatAck { ballot, chosen_end, .. } = message
            {
                self.forge(from, to, &format!("HeartbeatAck {ballot} {chosen_end}"))?;
            }
        }
        let members: Vec<String> = desired.nodes().iter().map(|node| node.to_string()).collect();
        self.run(&format!("members {} {} request={}", leader.node(), members.join(","), desired.number()))
    }

    /// Delivers a message that the model assumes, although no replica sent it.
    pub(super) fn forge(&mut self, from: NodeId, to: NodeId, message: &str) -> Result<(), Ending> {
        self.run(&format!("forge {from}->{to} {message}"))?;
        self.deliver_at(self.net().queue.messages.len() - 1)
    }

    /// The position of the first queued message that fits.
    pub(super) fn position(&self, fits: impl Fn(&Envelope<Text>) -> bool) -> Option<usize> {
        self.net().queue.messages.iter().position(fits)
    }

    /// Delivers a message of the model. `is_same` recognizes it in the queue. If the run delivers it again, a
    /// copy stays there.
    pub(super) fn deliver(
        &mut self,
        sent: &Envelope<u8>,
        is_same: impl Fn(&Envelope<Text>) -> bool,
        arrives_again: bool,
    ) -> Result<(), Ending> {
        let missing = || Ending::Diverged(format!("{} isn't queued", describe(sent)));
        let position = self.position(&is_same).ok_or_else(missing)?;
        if arrives_again && self.net().queue.messages.iter().filter(|queued| is_same(queued)).count() == 1 {
            self.run(&format!("duplicate {}", self.selector(position)))?;
        }
        self.deliver_at(position)
    }

    pub(super) fn deliver_at(&mut self, position: usize) -> Result<(), Ending> {
        self.run(&format!("deliver {}", self.selector(position)))
    }

    pub(super) fn drop_at(&mut self, position: usize) -> Result<(), Ending> {
        self.run(&format!("drop {}", self.selector(position)))
    }

    /// Words that select only the message at this position. They name the position only if nothing else does.
    fn selector(&self, position: usize) -> String {
        let words = |queued: &Envelope<Text>| {
            let detail = Writer(&Text::summary).message(&queued.message);
            let has_slot = matches!(queued.message, Message::Accept { .. } | Message::Accepted { .. });
            let slot = detail.slot.filter(|_| has_slot).map_or(String::new(), |slot| format!(" {slot}"));
            let ballot = detail.ballot.map_or(String::new(), |ballot| format!(" {ballot}"));
            let start = format!("{}->{} {}", queued.from, queued.to, detail.kind);
            (format!("{start}{slot}"), format!("{start}{ballot}{slot}"))
        };
        let (short, long): (Vec<String>, Vec<String>) = self.net().queue.messages.iter().map(words).unzip();
        let is_unique = |all: &[String]| all.iter().filter(|other| **other == all[position]).count() == 1;
        if is_unique(&short) {
            short[position].clone()
        } else if is_unique(&long) {
            long[position].clone()
        } else if long[..position].contains(&long[position]) {
            format!("#{}", position + 1)
        } else {
            format!("{} first=1", long[position])
        }
    }

    /// Checks that the script's replicas are in the same states as these.
    pub(super) fn compare<'a>(&self, replicas: impl Iterator<Item = &'a Replica<u8>>) -> Result<(), Ending> {
        for replica in replicas {
            if self.net().group.replica(replica.node()).map(state) != Some(state(replica)) {
                return Err(Ending::Diverged(format!("{} ends in another state", replica.node())));
            }
        }
        Ok(())
    }

    pub(super) fn into_text(self) -> String {
        self.text
    }
}

/// Describes a message. A model and a script have different types of commands, but the same descriptions.
pub(super) fn describe<C: Command>(sent: &Envelope<C>) -> String {
    let mut message = sent.message.clone();
    simplify(&mut message);
    format!("{}->{} {}", sent.from, sent.to, trace::message(&message))
}

/// Describes the role, the promise, the members and the log of a replica.
fn state<C: Command>(replica: &Replica<C>) -> String {
    let slots = replica.log().from(Slot::default()).map(|(slot, held)| {
        let vote = held.vote.as_ref().map(|(ballot, entry)| (ballot, entry.summary()));
        (slot, vote, held.chosen.as_ref().map(|entry| entry.summary()))
    });
    let slots: Vec<_> = slots.collect();
    let role = replica.role_name();
    let promised = replica.promised();
    let members = &replica.membership().members;
    format!("{role} {promised} {members} {} {} {slots:?}", replica.chosen_end(), replica.applied_end())
}
