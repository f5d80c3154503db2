//! Divides one limit of a tenant among the groups. All lists have one entry for each group.

use paxos::mutants::{self, Mutant};

use types::quota::Allowance;
use types::quota::Demand;

/// The new unspent allowances. `room` is the limit minus the usage and the uninstalled writes.
pub(super) fn storage(room: u64, allowances: &[Allowance]) -> Vec<u64> {
    let mut left: Vec<u64> = allowances.iter().map(Allowance::left).collect();
    let unspent = left.iter().copied().fold(0, u64::saturating_add);
    let wanting = wanting(room, allowances);
    let targets = divide(room, &wanting);
    if mutants::is_on(Mutant::LoweredGrantedAtOnce) {
        return targets;
    }
    // A lowered allowance is free only in a later round, because its group may spend it first (P16).
    let mut free = room.saturating_sub(unspent);
    let lowers = unspent > room || wanting.contains(&true);
    let mut order: Vec<usize> = (0..left.len()).collect();
    order.sort_by_key(|group| !wanting[*group]);
    for group in order {
        let raise = targets[group].saturating_sub(left[group]).min(free);
        free -= raise;
        left[group] += raise;
        if lowers {
            left[group] = left[group].min(targets[group]);
        }
    }
    left
}

/// Whether each group has refused writes, or soon will.
pub(super) fn wanting(room: u64, allowances: &[Allowance]) -> Vec<bool> {
    let low = room / (8 * allowances.len() as u64).max(1);
    allowances.iter().map(|allowance| allowance.is_starved || allowance.left() < low).collect()
}

/// The shares of a rate. Each group keeps nine tenths of what it uses, so that the shares don't oscillate.
pub(super) fn rate(total: u64, demand: &[Demand]) -> Vec<u64> {
    let used: u128 = demand.iter().map(|group| u128::from(group.rate)).sum();
    let keep = |rate: u64| u128::from(rate) * u128::from(total / 10 * 9) / used.max(total.into()).max(1);
    let kept: Vec<u64> = demand.iter().map(|group| keep(group.rate) as u64).collect();
    let throttled: Vec<bool> = demand.iter().map(|group| group.is_throttled).collect();
    let rest = divide(total - kept.iter().sum::<u64>(), &throttled);
    kept.iter().zip(rest).map(|(kept, more)| kept + more).collect()
}

/// Divides a quarter among all groups, and the rest among the favoured ones. If there are none, all are favoured.
fn divide(total: u64, favoured: &[bool]) -> Vec<u64> {
    let groups = favoured.len() as u64;
    let floor = total / (4 * groups).max(1);
    let mut shares = vec![floor; favoured.len()];
    let takers: Vec<usize> =
        (0..favoured.len()).filter(|group| favoured[*group] || !favoured.contains(&true)).collect();
    let rest = total - floor * groups;
    let count = takers.len() as u64;
    for (group, rank) in takers.into_iter().zip(0..) {
        shares[group] += rest / count + u64::from(rank < rest % count);
    }
    shares
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_free_quota_is_granted(room in 0..200_u64, groups in prop::collection::vec((0..60_u64, any::<bool>()), 1..6)) {
            let old: Vec<Allowance> =
                groups.iter().map(|&(ceiling, is_starved)| Allowance { ceiling, is_starved, ..Allowance::default() }).collect();
            let new = storage(room, &old);
            let spendable: u64 = old.iter().zip(&new).map(|(old, new)| old.left().max(*new)).sum();
            prop_assert_eq!(spendable, room.max(old.iter().map(Allowance::left).sum()));
            prop_assert!(new.iter().sum::<u64>() <= room);
        }

        #[test]
        fn the_shares_of_a_rate_add_up(total in any::<u64>(), groups in prop::collection::vec(any::<(u64, bool)>(), 1..65)) {
            let demand: Vec<Demand> = groups.iter().map(|&(rate, is_throttled)| Demand { rate, is_throttled }).collect();
            prop_assert_eq!(rate(total, &demand).iter().sum::<u64>(), total);
        }
    }

    #[test]
    fn one_busy_group_of_many_soon_gets_nearly_the_whole_rate() {
        let mut demand = [Demand::default(); 64];
        for _ in 0..4 {
            demand[7] = Demand { rate: rate(1_000_000, &demand)[7], is_throttled: true };
        }
        assert!(demand[7].rate > 950_000, "{:?}", demand[7]);
    }
}
