//! The models of ranges.

use kvstore::command::ShardId;
use kvstore::range::Order;

use super::Named;
use crate::kind::Kind;
use crate::ranges::bounds::Write::{Delete, Purge, Put, PutBoth, Rename};
use crate::ranges::bounds::{Bounds, Faults, Observer, Shape};

/// A read of all pairs, while a key is renamed to the other group and back.
const READ: Bounds = Bounds {
    present: "a",
    expires: None,
    writers: &[&[Rename('a', 'b'), Rename('b', 'a')]],
    observer: Observer::Read(Shape::Pairs),
    moves: None,
    faults: Faults::NONE,
    bug: None,
};
/// The same with a second client, which adds a key and deletes it.
const BUSY: Bounds =
    Bounds { writers: &[&[Rename('a', 'b'), Rename('b', 'a')], &[Put('d'), Delete('d')]], ..READ };
const PIN: Bounds = Bounds { observer: Observer::Pin, writers: &[&[Rename('a', 'b')]], ..READ };
const RUN: Bounds = Bounds { observer: Observer::Run { gets: None, appends: 'x' }, ..READ };

/// The models of `check all`.
pub fn all() -> Vec<Named> {
    [reads(), pins(), runs()].concat()
}

/// The smallest of them that together reach every rule.
pub fn small() -> Vec<Named> {
    let names = ["range-overflow", "range-keys", "pin-lapse", "pin-expiry", "run-bundle"];
    all().into_iter().filter(|model| names.contains(&model.name)).collect()
}

fn named(name: &'static str, about: &'static str, bounds: Bounds) -> Named {
    Named { name, about, kind: Kind::Ranges(bounds) }
}

fn reads() -> Vec<Named> {
    let restart = Faults { restarts: 1, ..Faults::NONE };
    vec![
        named(
            "range",
            "a scan beside renames there and back, a put and a delete; a restart",
            Bounds { faults: restart, ..BUSY },
        ),
        named(
            "range-count",
            "a count beside the same writes, and a key that expires",
            Bounds { present: "ac", expires: Some('c'), observer: Observer::Read(Shape::Count), ..BUSY },
        ),
        named(
            "range-keys",
            "a read of two keys beside the renames and a put; a restart, and a move",
            Bounds {
                writers: &[&[Rename('a', 'b'), Rename('b', 'a')], &[Put('b')]],
                observer: Observer::Read(Shape::Keys),
                moves: Some(ShardId(1)),
                faults: restart,
                ..READ
            },
        ),
        named(
            "range-last",
            "a reverse scan with a limit beside the writes of `range`, and a move",
            Bounds {
                observer: Observer::Read(Shape::First(Order::Descending)),
                moves: Some(ShardId(1)),
                ..BUSY
            },
        ),
        named(
            "range-overflow",
            "a scan beside the renames, while a shard forgets its removals",
            Bounds { writers: &[&[Rename('a', 'b'), Rename('b', 'a')], &[Purge]], ..READ },
        ),
        named(
            "range-pages",
            "pages and a count without a pin, beside a rename, a delete and a put; a move",
            Bounds {
                present: "abd",
                writers: &[&[Rename('d', 'c')], &[Delete('b'), Put('b')]],
                observer: Observer::Pages,
                moves: Some(ShardId(1)),
                ..READ
            },
        ),
    ]
}

fn pins() -> Vec<Named> {
    vec![
        named(
            "pin",
            "a pin beside renames there and back, a put and a delete",
            Bounds { observer: Observer::Pin, ..BUSY },
        ),
        named(
            "pin-lapse",
            "a pin beside a rename; a lapse, a retry and a late message",
            Bounds { faults: Faults { waits: 1, retries: 1, delays: 1, ..Faults::NONE }, ..PIN },
        ),
        named(
            "pin-expiry",
            "a pin beside two puts and a key that expires; two lapses and a restart",
            Bounds {
                present: "a",
                expires: Some('a'),
                writers: &[&[Put('c'), Put('d')]],
                faults: Faults { waits: 2, restarts: 1, ..Faults::NONE },
                ..PIN
            },
        ),
        named(
            "pin-move",
            "a pin beside a rename, while shard 0 moves; a lapse and a retry",
            Bounds {
                moves: Some(ShardId(0)),
                faults: Faults { waits: 1, retries: 1, ..Faults::NONE },
                ..PIN
            },
        ),
        named(
            "pin-move-other",
            "the same, while shard 1 moves",
            Bounds {
                moves: Some(ShardId(1)),
                faults: Faults { waits: 1, retries: 1, ..Faults::NONE },
                ..PIN
            },
        ),
    ]
}

fn runs() -> Vec<Named> {
    vec![
        named(
            "run",
            "a function scans, while a phantom comes and goes; a retry, a timeout and a late message",
            Bounds {
                writers: &[&[Put('b'), Delete('b')]],
                faults: Faults { retries: 1, timeouts: 1, delays: 1, ..Faults::NONE },
                ..RUN
            },
        ),
        named(
            "run-reads",
            "a function scans and then reads a key, which a transaction writes with a phantom",
            Bounds {
                writers: &[&[PutBoth('b', 'x')], &[Rename('a', 'd')]],
                observer: Observer::Run { gets: Some('x'), appends: 'y' },
                ..RUN
            },
        ),
        named(
            "run-bundle",
            "a commit into its own range arrives together with two transactions; bundles overlap",
            Bounds {
                writers: &[&[PutBoth('c', 'y')], &[PutBoth('x', 'b')]],
                observer: Observer::Run { gets: None, appends: 'd' },
                faults: Faults { waits: 1, ..Faults::NONE },
                ..RUN
            },
        ),
        named(
            "run-expiry",
            "a function scans beside a put and a key that expires; a restart",
            Bounds {
                present: "ab",
                expires: Some('b'),
                writers: &[&[Put('d')]],
                faults: Faults { restarts: 1, ..Faults::NONE },
                ..RUN
            },
        ),
        named(
            "run-move",
            "a function scans beside a rename, while its home shard moves; a retry",
            Bounds {
                writers: PIN.writers,
                moves: Some(ShardId(0)),
                faults: Faults { retries: 1, ..Faults::NONE },
                ..RUN
            },
        ),
    ]
}
