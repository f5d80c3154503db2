//! Learns from one run without faults how a program elects a leader, and uses that to elect any node.
//!
//! These guesses only steer runs. A wrong one can hide a mistake, but never blames a correct program.

use std::rc::Rc;

use super::cluster::{Cluster, Copies, Group, Outcome};
use crate::message::Message;
use crate::operation::Operation;
use crate::run::Run;
use crate::setting::{Exercise, Name};

/// A value that can be recognized in a message, however the program wraps it.
const MARKER: &str = "zyx";
/// Maximum number of campaigns in a row. A former leader needs one to step down, and one to learn the newest term.
const CAMPAIGNS_MAX: usize = 3;
/// Maximum number of timeouts until the first result. A program may move only one entry with each heartbeat.
const TIMEOUTS_MAX: usize = 6;

/// The judge's observations of a program.
#[derive(Default)]
pub(crate) struct Habits {
    /// The types of the messages in which a leader sends values and heartbeats.
    replication: Vec<Rc<str>>,
    /// Whether a request starts a campaign, because an idle node starts none.
    pub(super) campaigns_on_request: bool,
    /// Whether a new leader ignores requests until its followers have confirmed its first entry.
    pub(super) waits_for_commit: bool,
    /// Whether a follower refuses to vote until its own timeout has passed.
    has_loyal_followers: bool,
}

impl Habits {
    /// Lets the first node lead and write, and the second one take over.
    pub(crate) fn observe(run: &mut Run<'_>) -> Outcome<Habits> {
        let names = run.world.names();
        let write = if run.world.exercise == Exercise::Paxos {
            Operation::Propose(MARKER.to_string())
        } else {
            Operation::Append(0, MARKER.to_string())
        };
        let mut cluster = Cluster::new(run, Copies::None);
        let all = Group { leader: names[0], followers: names[1..].to_vec(), since: 0 };
        let mut habits =
            Habits { campaigns_on_request: !cluster.time_out(all.leader, |_| true)?, ..Habits::default() };
        cluster.flow(&all, |_| true)?;
        cluster.request(all.leader, write)?;
        for _ in 0..TIMEOUTS_MAX {
            for message in cluster.flow(&all, |_| true)? {
                if message.from == all.leader && message.body.text.contains(MARKER) {
                    habits.learn(&message);
                }
            }
            let is_answered = cluster.deliver_replies(0)?;
            let since = cluster.now();
            cluster.time_out(all.leader, |_| true)?;
            if is_answered {
                for heartbeat in cluster.packets(since) {
                    habits.learn(&heartbeat.message);
                }
                break;
            }
            cluster.retry(0, all.leader)?;
        }
        cluster.flow(&all, |_| true)?;
        let rest = Group { leader: names[1], followers: names[2..].to_vec(), since: cluster.now() };
        if habits.campaigns_on_request {
            return Ok(habits);
        }
        if habits.elect(&mut cluster, &rest, &[])?.is_none() {
            habits.has_loyal_followers = true;
            habits.elect(&mut cluster, &rest, &[])?;
        }
        let before = cluster.node(rest.leader).digests();
        cluster.write(rest.leader)?;
        habits.waits_for_commit = cluster.node(rest.leader).digests() == before;
        Ok(habits)
    }

    fn learn(&mut self, message: &Message) {
        if !self.is_replication(message) {
            self.replication.push(message.kind.clone());
        }
    }

    pub(super) fn is_replication(&self, message: &Message) -> bool {
        self.replication.contains(&message.kind)
    }

    /// Lets the group's leader campaign, and holds back all that it replicates. The `stale` packets arrive during
    /// its first campaign. If it seems to have won, returns the id of that campaign's first packet.
    pub(super) fn elect(
        &self,
        cluster: &mut Cluster<'_, '_>,
        group: &Group,
        stale: &[usize],
    ) -> Outcome<Option<usize>> {
        self.expire_followers(cluster, group)?;
        let calls = cluster.run.world.history.calls.len();
        if !stale.is_empty() {
            self.deliver_last_campaign(cluster, group)?;
        }
        for _ in 0..CAMPAIGNS_MAX {
            let group = Group { since: cluster.now(), ..group.clone() };
            if !cluster.time_out(group.leader, |message| !self.is_replication(message))? {
                if !self.campaigns_on_request {
                    self.depose(cluster, &group)?;
                    self.expire_followers(cluster, &group)?;
                    continue;
                } else if cluster.run.world.history.calls.len() == calls {
                    cluster.write(group.leader)?;
                } else {
                    cluster.retry(calls, group.leader)?;
                }
            }
            for id in stale {
                cluster.deliver(*id)?;
            }
            self.vote(cluster, &group)?;
            if self.has_replicated(cluster, &group) || self.probe_victory(cluster, group.leader)? {
                return Ok(Some(group.since));
            }
            self.deliver_last_campaign(cluster, &group)?;
        }
        Ok(None)
    }

    /// Lets the group's leader campaign until it writes to its disk: after a PreVote, but before the real votes.
    pub(super) fn nominate(&self, cluster: &mut Cluster<'_, '_>, group: &Group) -> Outcome {
        self.expire_followers(cluster, group)?;
        let group = Group { since: cluster.now(), ..group.clone() };
        let disk = cluster.node(group.leader).disk.digest;
        cluster.time_out(group.leader, |message| !self.is_replication(message))?;
        for _ in 0..2 * (group.followers.len() + 1) {
            if cluster.node(group.leader).disk.digest == disk
                && let Some(packet) = cluster.next(&group, |_| true)
            {
                cluster.deliver(packet.id)?;
            }
        }
        Ok(())
    }

    /// Delivers the messages of an election.
    pub(super) fn vote(&self, cluster: &mut Cluster<'_, '_>, group: &Group) -> Outcome {
        cluster.flow(group, |message| !self.is_replication(message)).map(drop)
    }

    /// Lets a leader send a heartbeat. Returns whether it did.
    pub(super) fn beat(&self, cluster: &mut Cluster<'_, '_>, leader: Name) -> Outcome<bool> {
        cluster.time_out(leader, |message| self.is_replication(message))
    }

    fn has_replicated(&self, cluster: &Cluster<'_, '_>, group: &Group) -> bool {
        cluster
            .packets(group.since)
            .any(|packet| packet.message.from == group.leader && self.is_replication(&packet.message))
    }

    /// Finds out whether a node has stopped campaigning. Some winners are silent until a heartbeat or a request is due.
    fn probe_victory(&self, cluster: &mut Cluster<'_, '_>, node: Name) -> Outcome<bool> {
        let checkpoint = cluster.checkpoint();
        let campaigns =
            self.campaigns_on_request || cluster.time_out(node, |message| !self.is_replication(message))?;
        cluster.restore(checkpoint);
        Ok(!campaigns)
    }

    fn expire_followers(&self, cluster: &mut Cluster<'_, '_>, group: &Group) -> Outcome {
        for follower in group.followers.iter().filter(|_| self.has_loyal_followers) {
            cluster.time_out(follower, |message| !self.is_replication(message))?;
        }
        Ok(())
    }

    /// Shows a former leader that it was replaced, without changing its log.
    fn depose(&self, cluster: &mut Cluster<'_, '_>, group: &Group) -> Outcome {
        let before = cluster.node(group.leader).digests();
        self.deliver_last_campaign(cluster, group)?;
        if cluster.node(group.leader).digests() == before && self.beat(cluster, group.leader)? {
            cluster.flow(group, |_| true)?;
        }
        Ok(())
    }

    /// Gives the group's leader the newest message of an election that it has missed, so that it learns the term.
    fn deliver_last_campaign(&self, cluster: &mut Cluster<'_, '_>, group: &Group) -> Outcome {
        let missed = cluster
            .packets(0)
            .rfind(|packet| packet.message.to == group.leader && !self.is_replication(&packet.message));
        missed.map(|packet| packet.id).map_or(Ok(()), |id| cluster.deliver(id))
    }
}
