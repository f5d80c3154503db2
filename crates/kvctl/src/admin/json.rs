//! The JSON of members and migrations, which `status` shares with the commands that list them.

use serde_json::{Value as Json, json};
use wire::v1::{GroupMembers, MembersResponse, Migration};

/// Converts the members of all groups to JSON.
pub(crate) fn members_json(members: &MembersResponse) -> Json {
    json!({ "groups": members.groups.iter().map(group_json).collect::<Vec<_>>(), "waiting": members.waiting })
}

fn group_json(group: &GroupMembers) -> Json {
    json!({
        "group": group.group,
        "leader": (group.leader != 0).then_some(group.leader),
        "voters": group.voters,
        "standbys": group.standbys,
        "desired": group.desired,
        "settled": group.settled,
        "progress": group.progress,
        "pinned": group.pinned,
    })
}

/// Converts a migration to JSON.
pub(crate) fn migration_json(migration: &Migration) -> Json {
    json!({
        "shard": migration.shard,
        "from": migration.from,
        "to": migration.to,
        "epoch": migration.epoch,
        "state": migration.state,
        "reason": migration.reason,
        "copied": migration.copied,
        "total": migration.total,
    })
}
