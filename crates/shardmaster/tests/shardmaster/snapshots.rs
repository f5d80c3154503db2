//! Pages give back the state they were made of, and damaged ones are refused.

use crate::common::{command, master, member, work};
use paxos::ids::{ClientId, GroupId, LogTime, NodeId, Sequence, Slot};
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::concerns::Description;
use paxos::rsm::state_machine::{Page, RequestId, StateMachine};
use shardmaster::command::{Command, Reply, Request};
use shardmaster::ids::ShardId;
use shardmaster::limits::Limits;
use shardmaster::master::Master;
use shardmaster::query::{Answer, Query};
use shardmaster::refusal::Refusal;
use shardmaster::tenants::{Tenant, TenantCommand};

fn drain(node: u32, drained: bool) -> Command {
    Command::SetDrained { node: NodeId(node), drained }
}

/// A state with something in every table.
fn busy() -> Master {
    let mut master = master(300, 3);
    command(&mut master, &Command::Join { group: GroupId(4), nodes: vec![NodeId(4), NodeId(5)] });
    work(&mut master, &[]);
    for shard in 0..200 {
        let to = GroupId(2 + u32::from(shard) % 2);
        command(&mut master, &Command::Move { shards: vec![ShardId(shard)], to });
    }
    work(&mut master, &[]);
    command(&mut master, &Command::Leave { group: GroupId(1) });
    command(&mut master, &drain(4, true));
    command(&mut master, &Command::ReplaceNode { old: NodeId(3), new: NodeId(5) });
    command(&mut master, &Command::SetPinned { group: GroupId(2), pinned: true });
    let tenant = Tenant { name: "shop".into(), prefix: "shop/".into(), ..Tenant::default() };
    command(&mut master, &Command::Tenants(TenantCommand::Replace(0, vec![tenant])));
    assert!(master.moves().count() > 0);
    assert!(master.remnants().count() > 0);
    master
}

fn restored(pages: Vec<Page>) -> Result<Master, String> {
    master(300, 3).restore(&mut pages.into_iter()).map_err(|error| error.to_string())
}

#[test]
fn pages_give_back_the_state() {
    let state = busy();
    let pages: Vec<Page> = state.pages().collect();
    assert!(pages.is_sorted_by(|a, b| a.key < b.key));
    assert!(pages.iter().all(|page| page.body.len() <= 8 << 10));
    let again = restored(pages).unwrap();
    assert_eq!(again, state);
    assert_eq!(again.state_hash(), state.state_hash());
    assert_eq!(again.state_bytes(), state.state_bytes());
    assert_eq!(again.counts(), state.counts());
    assert!(state.log_time() > LogTime(0));
}

#[test]
fn lost_doubled_and_swapped_pages_are_refused() {
    let pages: Vec<Page> = busy().pages().collect();
    for index in 0..pages.len() {
        let mut lost = pages.clone();
        lost.remove(index);
        assert!(restored(lost).is_err(), "without page {index}");
        let mut doubled = pages.clone();
        doubled.insert(index, pages[index].clone());
        assert!(restored(doubled).is_err(), "page {index} twice");
        let mut swapped = pages.clone();
        swapped.swap(index, (index + 1) % pages.len());
        assert!(restored(swapped).is_err(), "page {index} later");
    }
}

#[test]
fn damaged_bytes_are_refused() {
    let pages: Vec<Page> = busy().pages().collect();
    for (index, page) in pages.iter().enumerate() {
        for byte in (0..page.body.len()).step_by(97) {
            let mut damaged = pages.clone();
            damaged[index].body[byte] ^= 0x11;
            assert!(restored(damaged).is_err(), "byte {byte} of page {index}");
        }
    }
}

#[test]
fn a_snapshot_under_other_bounds_is_refused() {
    let pages: Vec<Page> = master(4, 1).pages().collect();
    let limits = Limits { moves_per_pair: 3, ..Limits::default() };
    let others =
        [Master::with_limits(limits, 4, &[GroupId(1)], &[member(1)], vec![GroupId(1); 4]), master(5, 1)];
    for other in others {
        let error = other.restore(&mut pages.clone().into_iter()).unwrap_err();
        assert_eq!(error.to_string(), "snapshot refused: written with different replicated limits");
    }
}

#[test]
fn intact_pages_of_a_state_that_breaks_an_invariant_are_refused() {
    let broken = Master::new(4, &[GroupId(1)], &[member(1), member(1)], vec![GroupId(1); 4]);
    let error = master(4, 1).restore(&mut broken.pages()).unwrap_err();
    assert!(error.to_string().contains("the state breaks an invariant"), "{error}");
}

#[test]
fn different_states_have_different_hashes() {
    let state = busy();
    let mut other = state.clone();
    crate::common::run(&mut other, 9_000, &Command::SetPaused(true));
    assert_ne!(other.state_hash(), state.state_hash());
    crate::common::run(&mut other, 9_001, &Command::SetPaused(false));
    assert_ne!(other.state_hash(), state.state_hash());
}

/// The first bytes of the header are the version.
fn version(master: &Master) -> Vec<u8> {
    master.pages().next().unwrap().body[..1].to_vec()
}

#[test]
fn pages_have_the_released_version_while_no_node_is_drained() {
    let mut state = master(300, 3);
    assert_eq!(version(&state), [1]);
    command(&mut state, &drain(2, true));
    assert_eq!(version(&state), [2]);
    let again = restored(state.pages().collect()).unwrap();
    assert_eq!(again.query(&Query::Drained), Answer::Drained(vec![NodeId(2)]));
    command(&mut state, &drain(2, false));
    assert_eq!(version(&state), [1]);
    assert_eq!(state.pages().filter(|page| page.key[0] > 7).count(), 0, "no table of drained nodes");
}

/// The releases that wrote such batches answered like this, and changed nothing.
#[test]
fn a_batch_of_older_formats_drains_no_node() {
    let mut state = master(4, 1);
    let before = state.state_hash();
    let id = RequestId { client: ClientId(5), sequence: Sequence(1) };
    let mut batch = BatchBuilder::default();
    batch.push(&Request { id, command: drain(2, true) }.encode());
    let mut replies = Vec::new();
    state.apply(Slot(9), &batch.finish(LogTime(0)), &mut replies);
    assert_eq!(replies, [(id, Reply::Refused(Refusal::Invalid))]);
    assert_eq!(state.state_hash(), before);
}
