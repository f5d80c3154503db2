//! Keeps all clients of a gateway in one cluster and timeline (P15).
//!
//! Each token has its own client, which knows only the nodes that answer it. One that starts while the new primary of a
//! mirror is down would use the old primary, although the gateway has seen the failover.

use std::sync::{Arc, Weak};

use crate::user::User;

/// The data that a client has reached.
#[derive(Clone, Copy)]
struct Origin {
    cluster: Option<u128>,
    /// The id that both clusters of a mirror share.
    pair: Option<u128>,
    timeline: u64,
}

impl Origin {
    /// A mirror has the id of its first source.
    fn is_related_to(self, other: Origin) -> bool {
        [self.cluster, self.pair].iter().flatten().any(|id| [other.cluster, other.pair].contains(&Some(*id)))
    }
}

/// The users of the gateway, and the origin of the newest one.
#[derive(Default)]
pub(crate) struct Lineage {
    origin: Option<Origin>,
    users: Vec<Weak<User>>,
}

impl Lineage {
    /// Retires a new user in an older timeline. After a failover or a restore, it retires all earlier users instead.
    pub(crate) fn admit(&mut self, user: &Arc<User>) {
        let (pair, timeline) = user.client.keep_timeline();
        let new = Origin { cluster: user.client.cluster(), pair, timeline };
        let known = self.origin.unwrap_or(new);
        let is_same_mirror = new.pair.is_some() && new.pair == known.pair;
        if is_same_mirror && new.cluster != known.cluster && new.timeline < known.timeline {
            return user.retire(OLD_PRIMARY);
        }
        if !new.is_related_to(known) || (is_same_mirror && new.timeline > known.timeline) {
            for earlier in self.users.drain(..).filter_map(|earlier| earlier.upgrade()) {
                earlier.retire("another cluster has taken over");
            }
        }
        self.origin = Some(new);
        self.users.retain(|earlier| earlier.strong_count() > 0);
        self.users.push(Arc::downgrade(user));
    }
}

pub(crate) const OLD_PRIMARY: &str = "the mirror has failed over, and only its old primary answers";
