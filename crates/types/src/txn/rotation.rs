//! Lets the lowest group of a transaction coordinate it. Two groups that both coordinate would abort each other's bundles.
//!
//! The first key names the home shard, so the sender moves a key of that group to the front. This happens once, before the
//! request gets its number. All attempts have the same bytes, so every release finds the same home (P9).

use base::ids::GroupId;

use crate::command::Reply;
use crate::txn::{Clause, Txn, TxnError, TxnOp};

/// Moves one part of a transaction to the front. Its conditions and effects stay the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rotation {
    /// The compare with this index.
    Compare(usize),
    /// The operation with this index, in a transaction without clauses.
    Operation(usize),
}

impl Rotation {
    /// Returns `None` if the first key is the best one that may come first. `group_of` must show one moment, even
    /// while shards move.
    pub fn choose(txn: &Txn, group_of: impl Fn(&[u8]) -> Option<GroupId>) -> Option<Rotation> {
        // Of several minimums, `min` takes the lowest index. So no earlier operation has the same key, or the same shard.
        let lowest = |keys: &mut dyn Iterator<Item = (usize, &[u8])>| {
            let (group, index) = keys.filter_map(|(index, key)| Some((group_of(key)?, index))).min()?;
            (group < group_of(txn.first_key()?)?).then_some(index)
        };
        // The home shard stores the values that were read, and in a full store only a delete there makes room for them
        // (P20). A copy reads another key than it writes, so its position matters.
        if txn.stores_other_values() {
            return None;
        }
        if txn.clauses().len() > 0 {
            let compares = txn.clauses().enumerate().filter(|(_, (_, it))| matches!(it, Clause::Compare(_)));
            return lowest(&mut compares.map(|(index, (key, _))| (index, key))).map(Rotation::Compare);
        }
        lowest(&mut txn.then.iter().map(TxnOp::key).enumerate()).map(Rotation::Operation)
    }

    /// Changes the transaction for which this rotation was chosen.
    pub fn apply(self, txn: &mut Txn) {
        match self {
            Rotation::Compare(index) => txn.compares[..=index].rotate_right(1),
            Rotation::Operation(index) => {
                let (earlier, key) = (&txn.then[..index], txn.then[index].key());
                assert!(earlier.iter().all(|op| op.key() != key), "the writes of a key keep their order");
                txn.then[..=index].rotate_right(1);
            }
        }
    }

    /// Makes a reply fit the original transaction. Returns `None` after a failure that may depend on the order. It has had
    /// no effect, so the sender runs the original instead.
    pub fn undo(self, mut reply: Reply) -> Option<Reply> {
        let Rotation::Operation(index) = self else { return Some(reply) };
        match &mut reply {
            Reply::Txn(reply) if index < reply.results.len() => reply.results[..=index].rotate_left(1),
            Reply::TxnFailed { op: 0, .. } | Reply::TxnFailed { error: TxnError::TooLarge, .. } => {
                return None;
            }
            Reply::TxnFailed { op, .. } if *op as usize <= index => *op -= 1,
            _ => {}
        }
        Some(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::txn::{Compare, Condition, TxnReply, TxnResult};

    /// The first byte of a key is its group.
    fn choose(txn: &Txn) -> Option<Rotation> {
        Rotation::choose(txn, |key| Some(GroupId(key[0].into())))
    }

    fn increments(keys: &[&str]) -> Txn {
        let then = (0..).zip(keys).map(|(by, key)| TxnOp::Incr { key: (*key).into(), by }).collect();
        Txn { compares: Vec::new(), then, otherwise: Vec::new() }
    }

    #[test]
    fn the_first_key_of_the_lowest_group_moves_and_the_reply_fits_the_original() {
        let original = increments(&["3", "2", "1b", "1a", "1b"]);
        let rotation = choose(&original).unwrap();
        let mut sent = original.clone();
        rotation.apply(&mut sent);
        assert_eq!((sent.first_key(), choose(&sent)), (Some(&b"1b"[..]), None));

        let echo = |txn: &Txn| {
            let amounts = txn.then.iter().map(|op| if let TxnOp::Incr { by, .. } = op { *by } else { -1 });
            let results = amounts.map(|value| TxnResult::Number { value }).collect();
            Reply::Txn(Box::new(TxnReply { held: true, results }))
        };
        assert_eq!(rotation.undo(echo(&sent)), Some(echo(&original)));
        let failed = |op| Reply::TxnFailed { op, error: TxnError::NotANumber };
        let expected = [None, Some(0), Some(1), Some(3), Some(4)].map(|op| op.map(failed));
        assert_eq!([0, 1, 2, 3, 4].map(|op| rotation.undo(failed(op))), expected);
        assert_eq!(rotation.undo(Reply::TxnFailed { op: 3, error: TxnError::TooLarge }), None);
    }

    #[test]
    #[should_panic(expected = "keep their order")]
    fn no_write_passes_another_one_of_its_key() {
        Rotation::Operation(2).apply(&mut increments(&["2a", "2k", "2k"]));
    }

    #[test]
    fn with_clauses_only_a_compare_moves_and_with_a_copy_or_a_get_nothing_does() {
        let mut txn = increments(&["2", "0"]);
        txn.compares
            .extend(["3", "1"].map(|key| Compare { key: key.into(), condition: Condition::Present(true) }));
        txn.make_large();
        assert_eq!(choose(&txn), Some(Rotation::Compare(1)));

        let mut txn = increments(&["2", "1"]);
        txn.then.insert(1, TxnOp::Copy { from: "1".into(), key: "3".into() });
        assert_eq!(choose(&txn), None);
        txn.then[1] = TxnOp::Get { key: "2".into() };
        assert_eq!(choose(&txn), None);
    }
}
