//! Turns the members of groups and the activity of nodes into events.

use connections::transactions::shortened;
use views::event::{Activity, Expiring, Members, Membership, Watched};
use wire::v1::{ActivityResponse, MembersResponse, RegisteredNode};

pub(super) fn members(members: MembersResponse, registered: &[RegisteredNode]) -> Members {
    let groups = members.groups.into_iter().map(|group| Membership {
        id: group.group,
        voters: group.voters,
        standbys: group.standbys,
        desired: group.desired,
        pinned: group.pinned,
        progress: group.progress,
    });
    let nodes = registered.iter().map(|entry| entry.node).collect();
    Members { nodes, groups: groups.collect(), waiting: members.waiting }
}

pub(super) fn activity(answer: &ActivityResponse) -> Activity {
    let expiring = answer.groups.iter().flat_map(|group| &group.expiring).map(|found| Expiring {
        ttl_s: found.ttl_ms.div_ceil(1000),
        key: shortened(&found.key),
        version: found.version,
        holder: holder(&found.value).unwrap_or_default().to_owned(),
    });
    let watched = answer.watched.iter().map(|watched| Watched {
        key: shortened(&watched.key),
        prefix: watched.prefix,
        watchers: watched.watchers,
    });
    let snapshots = answer.groups.iter().flat_map(|it| it.snapshots.iter().map(|id| (id.clone(), it.group)));
    Activity {
        expiring: expiring.collect(),
        watchers: answer.watchers,
        watched: watched.collect(),
        snapshots: snapshots.collect(),
    }
}

/// The holder of a lock, as `kvctl lock` names it. Any other value may be a secret, and stays out of recordings.
fn holder(value: &[u8]) -> Option<&str> {
    let text = str::from_utf8(value).ok()?;
    let (process, host) = text.strip_prefix("process ")?.split_once(" on ")?;
    (process.parse::<u32>().is_ok() && !host.contains(char::is_whitespace)).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_value_of_a_lock_is_shown() {
        assert_eq!(holder(b"process 71 on web-3"), Some("process 71 on web-3"));
        for other in [&b"s3cret"[..], b"", b"\xff", b"process order on Monday", b"process 7 on hold for Ann"]
        {
            assert_eq!(holder(other), None);
        }
    }
}
