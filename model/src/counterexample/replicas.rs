//! Translates the actions of the models of replicas into commands.

use paxos::ids::NodeId;
use paxos::io::{Input, Write};
use paxos::message::{Envelope, Message};
use paxos::quorum::Membership;

use super::recorder::{Ending, Recorder, describe};
use crate::replicas::bounds::{Bounds, REPLICAS, node_id};
use crate::replicas::node::{Event, end_of};
use crate::replicas::{Replicas, State, Step};
use crate::search::Run;

/// Records a run. With `loopback`, the messages of a node to itself wait in the queue.
pub(super) fn translate(
    recorder: &mut Recorder,
    bounds: &Bounds,
    run: &Run<Replicas>,
    loopback: bool,
) -> Result<(), Ending> {
    let limits = &bounds.config(node_id(0)).limits;
    let mut settings = format!("pre_vote={}", limits.pre_vote);
    if bounds.checkpoints > 0 {
        settings +=
            &format!(" keep_bytes_min={} keep_bytes_max={}", limits.keep_bytes_min, limits.keep_bytes_max);
    }
    if loopback {
        settings += " loopback=queued";
    }
    recorder.start(&bounds.changes, &settings)?;
    for at in (0..REPLICAS).filter(|at| bounds.queue > 0 && bounds.crashing[*at]) {
        recorder.run(&format!("disk {} slow", node_id(at)))?;
    }
    let mut translation = Translation { recorder, bounds, loopback, dismissed: [false; REPLICAS] };
    for (index, step) in run.steps.iter().enumerate() {
        let later = &run.steps[index + 1..];
        translation.dismiss(&run.steps[index..])?;
        translation.act(step, later)?;
        let (_, (at, _)) = step;
        translation.settle(*at, later.first().map_or(&run.end, |(state, _)| state))?;
    }
    recorder.compare(run.end.nodes.iter().filter(|node| !node.away).map(|node| &node.replica))
}

struct Translation<'a> {
    recorder: &'a mut Recorder,
    bounds: &'a Bounds,
    loopback: bool,
    /// Whether a dismissal is on its way to each node.
    dismissed: [bool; REPLICAS],
}

impl Translation<'_> {
    fn act(&mut self, (state, (at, event)): &Step, later: &[Step]) -> Result<(), Ending> {
        let id = node_id(*at);
        let node = &state.nodes[*at];
        match event {
            Event::Deliver(sent) => self.deliver(sent, later.iter().any(|(_, (_, other))| other == event)),
            Event::Expired(timer) => self.recorder.expire(id, *timer),
            Event::Propose => self.recorder.propose(id),
            Event::Transfer => self.recorder.run(&format!("transfer {id}")),
            Event::Sync => self.sync(id),
            Event::Crash => self.recorder.crash(id),
            Event::Checkpoint => self.recorder.run(&format!("checkpoint {id}")),
            Event::Trim => self.recorder.run(&format!("trim-log {id}")),
            Event::Install(applied) => {
                let group = &self.recorder.net().group;
                let end = end_of(applied);
                let sender =
                    group.fetches.iter().find(|fetch| fetch.node == id).and_then(|it| group.replica(it.from));
                let is_newest = sender.is_some_and(|it| it.applied_end() == end && !it.state_lost());
                self.recorder.run(&if is_newest {
                    format!("take {id}")
                } else {
                    format!("take {id} {end}")
                })?;
                self.recorder.run(&format!("install {id}"))
            }
            Event::Change => {
                let desired = self.bounds.changes.request(*at, node.changes);
                self.recorder.change(&node.replica, &desired.expect("the model asks within its bounds"))
            }
            Event::Leave(_) => {
                self.dismissed[*at] = false;
                self.recorder.run(&format!("leave {id}"))
            }
            Event::Join(membership) => {
                let knowing = state.nodes.iter().find(|it| !it.away && it.replica.membership() == membership);
                let knowing = knowing.expect("the model takes the members from a replica").replica.node();
                self.recorder.run(&format!("join {id} {knowing}"))
            }
        }
    }

    fn deliver(&mut self, sent: &Envelope<u8>, arrives_again: bool) -> Result<(), Ending> {
        let description = describe(sent);
        let is_same = |queued: &Envelope<_>| describe(queued) == description;
        if self.recorder.position(is_same).is_none() {
            if sent.from == sent.to && !self.loopback {
                // It arrived when it was sent.
                return Ok(());
            }
            if let (Message::CatchUp { from, .. }, true) = (&sent.message, self.bounds.prompt) {
                return self.recorder.forge(sent.from, sent.to, &format!("CatchUp {from}"));
            }
        }
        self.recorder.deliver(sent, is_same, arrives_again)
    }

    /// Does what the model does within an action: it delivers some messages at once, and a step without writes
    /// doesn't wait for the disk.
    fn settle(&mut self, at: usize, after: &State) -> Result<(), Ending> {
        let is_prompt = |queued: &Envelope<_>| {
            queued.from == queued.to || matches!(queued.message, Message::CatchUpResponse { .. })
        };
        while let Some(position) = self.recorder.position(is_prompt).filter(|_| self.bounds.prompt) {
            if self.loopback && self.exceeds_bounds(position, after) {
                self.recorder.drop_at(position)?;
            } else {
                self.recorder.deliver_at(position)?;
            }
        }
        let id = node_id(at);
        while self.awaited(id).len() > after.nodes[at].unsynced() {
            self.sync(id)?;
        }
        Ok(())
    }

    /// Whether the model has lost a queued message, because it would begin one ballot too many.
    fn exceeds_bounds(&self, position: usize, after: &State) -> bool {
        let net = self.recorder.net();
        let queued = net.queue.messages[position].clone();
        let Some(mut replica) = net.group.replica(queued.to).cloned() else { return false };
        let promised = after.nodes[queued.to.0 as usize - 1].replica.promised();
        let _output = replica.step(net.group.clock(queued.to), Input::Receive(queued));
        replica.promised() > promised
    }

    /// Syncs the oldest step that someone waits for, and all before it.
    fn sync(&mut self, id: NodeId) -> Result<(), Ending> {
        let all = self.recorder.net().group.node(id).disk.unsynced();
        match self.awaited(id).first().map_or(all, |position| position + 1) {
            0 => Ok(()),
            steps if steps == all => self.recorder.run(&format!("sync {id}")),
            steps => self.recorder.run(&format!("sync {id} {steps}")),
        }
    }

    /// The positions of the steps in the queue of a disk that need a sync of their own.
    fn awaited(&self, id: NodeId) -> Vec<usize> {
        let mut disk = self.recorder.net().group.node(id).disk.clone();
        let positions = (0..disk.unsynced()).filter(|_| {
            let step = disk.sync(1);
            !step.released.is_empty() || !step.writes.iter().all(Write::is_lazy)
        });
        positions.collect()
    }

    /// Dismisses the nodes that will leave. The leader may have moved on by then, so it says so as soon as the
    /// node would obey. A script's leader first waits for checkpoints, which the model leaves out.
    fn dismiss(&mut self, coming: &[Step]) -> Result<(), Ending> {
        for at in 0..REPLICAS {
            let leaving = coming.iter().find_map(|(state, action)| match action {
                (node, Event::Leave(membership)) if *node == at => Some((state, membership)),
                _ => None,
            });
            let Some((state, membership)) = leaving.filter(|_| !self.dismissed[at]) else { continue };
            let Some(voters) = self.dismissing(state, at, membership) else { continue };
            for voter in voters {
                self.recorder.run(&format!("checkpoint {voter}"))?;
            }
            self.recorder.run(&format!("dismiss {}", node_id(at)))?;
            self.dismissed[at] = true;
        }
        Ok(())
    }

    /// The voters that know the leader's members, if they are a quorum and the leader can dismiss a node now.
    /// The node leaves `membership` in `state`.
    fn dismissing(&self, state: &State, at: usize, membership: &Membership) -> Option<Vec<NodeId>> {
        let group = &self.recorder.net().group;
        let leader = group.replica(group.leader()?)?;
        let present = leader.membership();
        let knows = |id: &NodeId| group.replica(*id).is_some_and(|it| it.applied_end() > present.since);
        let voters: Vec<NodeId> = present.voters().iter().filter(knows).collect();
        let obeys = state.nodes[at].replica.leave(leader.dismisses_at()?).is_ok();
        let is_out = present.since >= membership.since && !present.contains(node_id(at));
        (obeys && is_out && present.is_quorum(&voters.iter().copied().collect())).then_some(voters)
    }
}
