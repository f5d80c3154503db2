//! The models of quotas.

use super::Named;
use crate::kind::Kind;
use crate::quota::bounds::Bounds;
use crate::quota::bounds::Write::{BundleFrom, Delete, Put, PutFrom, PutTwo};

/// Three keys and a delete, with one round.
pub const BASE: Bounds =
    Bounds { writes: &[Put(0), Put(0), Put(1), Delete], rounds: &[1], moves: 0, joins: false };
const COMMIT: Bounds = Bounds { writes: &[Put(0), Put(1), PutFrom(1), Delete], ..BASE };

pub(super) fn all() -> Vec<Named> {
    let named = |name, about, bounds| Named { name, about, kind: Kind::Quota(bounds) };
    vec![
        named(
            "quota",
            "two rival coordinators with late grants; three puts with retries",
            Bounds { writes: &[Put(0), Put(0), Put(1)], rounds: &[2, 1], ..BASE },
        ),
        named(
            "quota-commit",
            "a round during a transaction whose home shard moves there and back",
            Bounds { moves: 2, ..COMMIT },
        ),
        named(
            "quota-bundle",
            "a round during a bundle of three transactions, whose home shard moves",
            Bounds { writes: &[Put(0), BundleFrom(1), Delete], moves: 1, ..BASE },
        ),
        named(
            "quota-join",
            "two rival coordinators, while a group joins and gets a shard",
            Bounds { rounds: &[1, 1], joins: true, ..BASE },
        ),
        named(
            "quota-large",
            "two rival coordinators; requests of two keys overdraw their allowances",
            Bounds { writes: &[PutTwo(0), PutTwo(0), PutTwo(1), Delete], rounds: &[1, 1], ..BASE },
        ),
    ]
}

/// Small models that together reach every rule, with their names.
pub fn small() -> [(&'static str, Bounds); 4] {
    [
        ("rounds", Bounds { rounds: &[2], ..BASE }),
        ("commit", COMMIT),
        ("move", Bounds { moves: 1, ..BASE }),
        ("join", Bounds { joins: true, ..BASE }),
    ]
}
