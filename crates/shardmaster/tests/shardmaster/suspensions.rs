//! Tests the suspension of groups that own no shard and don't answer (P25).

use paxos::ids::{GroupId, NodeId};
use shardmaster::command::{Command, Reply};
use shardmaster::group::{Group, GroupState, NodeInfo};
use shardmaster::master::Master;
use shardmaster::moves::{Move, Phase};
use shardmaster::orders::Report;
use shardmaster::tenants::{Tenant, TenantCommand};

use crate::common::{come_to_rest, command, master, member, work};

const LOST: GroupId = GroupId(2);

fn lost(master: &Master) -> Option<Group> {
    master.groups().find(|group| group.group_ref.group == LOST).cloned()
}

fn state(master: &Master) -> Option<GroupState> {
    lost(master).map(|group| group.state)
}

fn suspend(master: &mut Master) {
    let group_ref = lost(master).unwrap().group_ref;
    command(master, &Command::Suspend(group_ref));
}

/// A new group on node 4, with two moves to it.
fn copying() -> Master {
    let mut master = master(8, 1);
    command(&mut master, &Command::Join { group: LOST, nodes: vec![NodeId(4)] });
    work(&mut master, &[]);
    assert_eq!(master.moves().count(), 2);
    master
}

/// Returns a move whose source reports that it has frozen its copy.
fn freeze(master: &mut Master) -> Move {
    let moving @ Move { shard, epoch, from, .. } = *master.moves().next().unwrap();
    command(master, &Command::Report { from, report: Report::Frozen { shard, epoch } });
    moving
}

#[test]
fn a_suspended_group_joins_again_once_the_sources_have_cancelled() {
    let mut master = copying();
    let old = lost(&master).unwrap();
    suspend(&mut master);
    assert_eq!(state(&master), Some(GroupState::Suspended));
    work(&mut master, &[LOST.0]);
    let new = lost(&master).unwrap();
    assert_eq!(new.state, GroupState::Joining);
    assert!(new.group_ref.generation > old.group_ref.generation);
    assert_eq!(new.members, [member(4)]);
    assert_eq!(master.remnants().count(), 0);

    come_to_rest(&mut master);
    assert_eq!(master.routing().owners.iter().filter(|owner| owner.group == new.group_ref).count(), 4);
}

#[test]
fn a_lost_group_leaves_at_every_step_and_frees_its_node() {
    for rounds in 0..2 {
        let mut master = copying();
        suspend(&mut master);
        for _ in 0..rounds {
            work(&mut master, &[LOST.0]);
        }
        command(&mut master, &Command::Leave { group: LOST });
        work(&mut master, &[LOST.0]);
        command(&mut master, &Command::Place { changes: Vec::new(), removes: Some(NodeId(4)) });
        if lost(&master).is_some() {
            suspend(&mut master);
        }
        assert!(master.is_at_rest());
        assert!(master.routing().nodes.iter().any(NodeInfo::is_gone));
    }
}

#[test]
fn an_emptied_group_leaves_without_releasing_or_retiring() {
    for (rounds, before) in [(1, GroupState::Leaving), (2, GroupState::Retiring)] {
        let mut master = master(2, 2);
        command(&mut master, &Command::Leave { group: LOST });
        for _ in 0..rounds {
            work(&mut master, &[]);
        }
        assert_eq!(state(&master), Some(before));
        suspend(&mut master);
        assert!(master.is_at_rest());
    }
}

#[test]
fn the_owner_of_a_shard_is_never_suspended() {
    let mut master = master(2, 2);
    suspend(&mut master);
    assert_eq!(state(&master), Some(GroupState::Active));
    command(&mut master, &Command::Leave { group: LOST });
    suspend(&mut master);
    assert_eq!(state(&master), Some(GroupState::Leaving));
}

#[test]
fn a_frozen_source_waits_for_its_destination() {
    let mut master = copying();
    suspend(&mut master);
    freeze(&mut master);
    work(&mut master, &[LOST.0]);
    assert_eq!(state(&master), Some(GroupState::Suspended));
    command(&mut master, &Command::Leave { group: LOST });
    suspend(&mut master);
    assert_eq!(state(&master), Some(GroupState::Leaving));
    assert_eq!(master.moves().map(|moving| moving.phase).collect::<Vec<_>>(), [Phase::Abandoning]);
}

#[test]
fn a_completed_move_ends_a_suspension() {
    let mut master = copying();
    suspend(&mut master);
    let Move { shard, epoch, to, .. } = freeze(&mut master);
    command(&mut master, &Command::Report { from: to, report: Report::Moved { shard, epoch } });
    assert_eq!(state(&master), Some(GroupState::Active));
    assert_eq!(lost(&master).unwrap().group_ref, to);
}

#[test]
fn the_new_generation_needs_the_tenants_again() {
    let mut master = copying();
    let tenant = Tenant { name: "shop".into(), prefix: "shop/".into(), ..Tenant::default() };
    command(&mut master, &Command::Tenants(TenantCommand::Replace(0, vec![tenant])));
    let installed = Command::Tenants(TenantCommand::Installed(1, [lost(&master).unwrap().group_ref].into()));
    command(&mut master, &installed);
    suspend(&mut master);
    work(&mut master, &[LOST.0]);
    assert_eq!(command(&mut master, &installed), Reply::Done);
    work(&mut master, &[]);
    assert_eq!(state(&master), Some(GroupState::Joining));
}

#[test]
fn the_new_generation_keeps_the_pin() {
    for pinned in [false, true] {
        let mut master = copying();
        command(&mut master, &Command::SetPinned { group: LOST, pinned });
        suspend(&mut master);
        work(&mut master, &[LOST.0]);
        assert_eq!(master.layout().pinned.contains(&LOST), pinned);
    }
}
