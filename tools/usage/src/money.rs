//! Amounts that are whole numbers of their last printed digit, so that they add up as printed.

use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of decimal places. Ten seconds cost far less than a cent.
const DECIMALS_MAX: u32 = 8;

/// An exact amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Money {
    pub(crate) units: u128,
    decimals: u32,
}

impl fmt::Display for Money {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let one = 10_u128.pow(self.decimals);
        write!(f, "{}.{:02$}", self.units / one, self.units % one, self.decimals as usize)
    }
}

/// Rounds to cents, or to three significant digits if that is finer.
pub(crate) fn rounded(amount: f64) -> Money {
    let with =
        |decimals| Money { units: (amount * f64::from(10_u32.pow(decimals))).round() as u128, decimals };
    (2..DECIMALS_MAX)
        .map(with)
        .find(|money| money.units >= 100 || amount == 0.0)
        .unwrap_or(with(DECIMALS_MAX))
}

/// Divides an amount by weights. The largest remainders are rounded up.
pub(crate) fn divide<K: Ord>(total: Money, weights: BTreeMap<K, f64>) -> BTreeMap<K, Money> {
    let sum: f64 = weights.values().sum();
    let weights: Vec<(K, u128)> =
        weights.into_iter().map(|(key, weight)| (key, (weight / sum * 1e15) as u128)).collect();
    let sum = weights.iter().map(|(_, weight)| weight).sum::<u128>().max(1);
    let mut parts: Vec<_> = weights.into_iter().map(|(key, weight)| (key, total.units * weight)).collect();
    parts.sort_by_key(|(_, part)| std::cmp::Reverse(part % sum));
    let left = total.units - parts.iter().map(|(_, part)| part / sum).sum::<u128>();
    parts
        .into_iter()
        .zip(0..)
        .map(|((key, part), rank)| (key, Money { units: part / sum + u128::from(rank < left), ..total }))
        .collect()
}
