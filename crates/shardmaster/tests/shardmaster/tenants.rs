//! Tests the commands about tenants, and their effect on joining groups (P16).

use paxos::ids::{GroupId, NodeId};
use shardmaster::command::{Command, Reply};
use shardmaster::group::{Group, GroupState};
use shardmaster::master::Master;
use shardmaster::refusal::Refusal;
use shardmaster::tenants::{NAME_BYTES_MAX, Tenant, TenantCommand, TenantError};

use crate::common::{command, master, work};

/// The command that creates the first table, with one tenant.
fn first_table(name: &str) -> Command {
    let tenant = Tenant { name: name.into(), prefix: "shop/".into(), ..Tenant::default() };
    Command::Tenants(TenantCommand::Replace(0, vec![tenant]))
}

fn last_group(master: &Master) -> &Group {
    master.groups().last().unwrap()
}

#[test]
fn a_joining_group_becomes_active_once_it_has_the_table() {
    let mut master = master(4, 1);
    command(&mut master, &first_table("shop"));
    command(&mut master, &Command::Join { group: GroupId(2), nodes: vec![NodeId(4)] });
    work(&mut master, &[]);
    assert_eq!(last_group(&master).state, GroupState::Joining);

    let installed = TenantCommand::Installed(1, [last_group(&master).group_ref].into());
    command(&mut master, &Command::Tenants(installed));
    work(&mut master, &[]);
    assert_eq!(last_group(&master).state, GroupState::Active);
}

#[test]
fn the_length_of_a_name_is_bounded() {
    let mut master = master(4, 1);
    let too_long = "a".repeat(NAME_BYTES_MAX + 1);
    let reply = command(&mut master, &first_table(&too_long));
    assert_eq!(reply, Reply::Refused(Refusal::Tenants(TenantError::Name(too_long))));
    assert_eq!(command(&mut master, &first_table(&"a".repeat(NAME_BYTES_MAX))), Reply::Done);
}
