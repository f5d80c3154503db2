//! Tells the user of a shell when a write took several attempts or went to a new leader, and which nodes received it.
//!
//! The client also reports its acknowledgements, which look like any write. Only the sequence numbers tell them apart.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;

use client::{Attempt, Client};
use connections::context::Context;
use paxos::ids::{ClientId, GroupId, NodeId, Sequence};
use tokio::sync::mpsc;

use crate::cli::Command;
use crate::commands::writes_briefly;
use crate::output::message;

/// Maximum number of nodes in a message, so that it fits into one row of a terminal.
const NODES_MAX: usize = 10;

/// The writes of one command.
#[derive(Default)]
struct Writes {
    attempts: Option<mpsc::Receiver<Attempt>>,
    /// The node of each attempt, by the sequence number of the write.
    nodes: BTreeMap<Sequence, Vec<Option<NodeId>>>,
}

/// The last known leader of each group. The client forgets a leader as soon as its connection breaks.
#[derive(Default)]
pub(super) struct Leaders(BTreeMap<GroupId, NodeId>);

impl Leaders {
    /// Takes over the leaders that the client knows. Returns the changes, each with the old and the new leader.
    async fn update(&mut self, context: &Context) -> Vec<(GroupId, NodeId, NodeId)> {
        let Some(client) = context.connected_client() else { return Vec::new() };
        let mut changes = Vec::new();
        for group in client.routing().await.groups {
            let Some(new) = group.leader else { continue };
            if let Some(old) = self.0.insert(group.id, new).filter(|old| *old != new) {
                changes.push((group.id, old, new));
            }
        }
        changes
    }
}

/// Runs `work`, which executes `command`. Then prints a message for each write with several attempts, and for each new
/// leader that received a write.
pub(super) async fn report<T>(
    command: &Command,
    context: &Context,
    leaders: &mut Leaders,
    work: impl Future<Output = T>,
) -> T {
    if !context.has_connected() {
        // The command may be for another cluster.
        *leaders = Leaders::default();
    }
    // A script that asks for JSON parses stderr, too.
    if !writes_briefly(command) || context.is_json() {
        let result = work.await;
        leaders.update(context).await;
        return result;
    }
    let mut work = pin!(work);
    let mut writes = Writes::default();
    // An idle client acknowledges in a task of its own, and `kvctl` runs one task at a time. So the numbers that
    // are taken during a poll belong to the command.
    let result = poll_fn(|waker| {
        let before = context.connected_client().map(|client| client.session());
        let poll = work.as_mut().poll(waker);
        if let Some(client) = context.connected_client() {
            writes.add_new(&client, before);
        }
        writes.receive_attempts();
        poll
    })
    .await;
    // Only `del` writes more than once. After a transaction, a second write acknowledges a large reply.
    let count = if matches!(command, Command::Del(_)) { usize::MAX } else { 1 };
    for nodes in writes.nodes.values().take(count).filter(|nodes| nodes.len() > 1) {
        message(describe(nodes));
    }
    for (group, old, new) in leaders.update(context).await {
        if writes.nodes.values().any(|nodes| nodes.last() == Some(&Some(new))) {
            message(format!("new leader of group {}: {old} → {new}", group.0));
        }
    }
    result
}

impl Writes {
    /// Adds the writes that have begun since the session was at `before`. Another task sends them later.
    fn add_new(&mut self, client: &Client, before: Option<(ClientId, Sequence)>) {
        let (id, end) = client.session();
        let begin = match before {
            Some((old_id, sequence)) if old_id == id => sequence,
            // The command has just connected.
            Some(_) | None => Sequence(1),
        };
        for sequence in begin.0..end.0 {
            self.attempts.get_or_insert_with(|| client.attempts());
            self.nodes.insert(Sequence(sequence), Vec::new());
        }
    }

    fn receive_attempts(&mut self) {
        let Some(attempts) = &mut self.attempts else { return };
        while let Ok(attempt) = attempts.try_recv() {
            if let Some(nodes) = self.nodes.get_mut(&attempt.sequence) {
                nodes.push(attempt.node);
            }
        }
    }
}

/// Returns a text such as `3 attempts: n1, n1, n3`. A long list keeps its beginning and its last node.
fn describe(nodes: &[Option<NodeId>]) -> String {
    let name = |node: &Option<NodeId>| node.map_or("?".to_owned(), |node| node.to_string());
    let mut names: Vec<String> = nodes.iter().map(name).collect();
    if names.len() > NODES_MAX {
        names.drain(NODES_MAX - 1..nodes.len() - 1);
        names.insert(NODES_MAX - 1, "…".to_owned());
    }
    format!("{} attempts: {}", nodes.len(), names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_of_nodes_keeps_its_end() {
        assert_eq!(describe(&[Some(NodeId(1)), None, Some(NodeId(3))]), "3 attempts: n1, ?, n3");
        let nodes: Vec<_> = (1..=12).map(|node| Some(NodeId(node))).collect();
        assert_eq!(describe(&nodes), "12 attempts: n1, n2, n3, n4, n5, n6, n7, n8, n9, …, n12");
    }
}
