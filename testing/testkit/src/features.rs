//! The features that a run may combine, and how often each pair of them has occurred together.

use std::fmt;

use serde::ser::{Serialize, SerializeMap, Serializer};

/// A feature of the store that a run may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the names describe the variants")]
pub enum Feature {
    Mirror,
    StorageLimits,
    Rates,
    Expiry,
    Locks,
    Watches,
    Transactions,
    /// Bundles with several members, with a loser, and with a deferred member, all in one run.
    Bundles,
    BulkRequests,
    Moves,
    MemberChanges,
    Restores,
    LargeValues,
    BatchCalls,
    FullStore,
    LargeTransactions,
    /// Scans of one moment, and functions with scans.
    Ranges,
}

const COUNT: usize = Feature::ALL.len();

impl Feature {
    /// All features.
    pub const ALL: [Feature; 17] = [
        Feature::Mirror,
        Feature::StorageLimits,
        Feature::Rates,
        Feature::Expiry,
        Feature::Locks,
        Feature::Watches,
        Feature::Transactions,
        Feature::Bundles,
        Feature::BulkRequests,
        Feature::Moves,
        Feature::MemberChanges,
        Feature::Restores,
        Feature::LargeValues,
        Feature::BatchCalls,
        Feature::FullStore,
        Feature::LargeTransactions,
        Feature::Ranges,
    ];

    /// The name in a summary.
    pub fn name(self) -> &'static str {
        match self {
            Feature::Mirror => "mirror",
            Feature::StorageLimits => "limits",
            Feature::Rates => "rates",
            Feature::Expiry => "expiry",
            Feature::Locks => "locks",
            Feature::Watches => "watches",
            Feature::Transactions => "txns",
            Feature::Bundles => "bundles",
            Feature::BulkRequests => "bulk",
            Feature::Moves => "moves",
            Feature::MemberChanges => "members",
            Feature::Restores => "restore",
            Feature::LargeValues => "large",
            Feature::BatchCalls => "batch",
            Feature::FullStore => "full",
            Feature::LargeTransactions => "wide",
            Feature::Ranges => "ranges",
        }
    }
}

/// For each pair of features, the number of runs in which both have occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pairs([[u64; COUNT]; COUNT]);

impl Pairs {
    /// The pairs of one run.
    pub fn of_run(has: impl Fn(Feature) -> bool) -> Pairs {
        Pairs(Feature::ALL.map(|a| Feature::ALL.map(|b| u64::from(has(a) && has(b)))))
    }

    /// Adds the pairs of other runs.
    pub fn add(&mut self, other: &Pairs) {
        for (own, other) in self.0.as_flattened_mut().iter_mut().zip(other.0.as_flattened()) {
            *own += other;
        }
    }

    /// Each pair of different features, with its number of runs.
    fn all(&self) -> impl Iterator<Item = (Feature, Feature, u64)> {
        let earlier = |b: Feature| Feature::ALL.into_iter().take(b as usize).map(move |a| (a, b));
        Feature::ALL.into_iter().flat_map(earlier).map(|(a, b)| (a, b, self.0[a as usize][b as usize]))
    }
}

impl fmt::Display for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let occurred = self.all().filter(|(.., runs)| *runs > 0).count();
        let all = self.all().count();
        writeln!(f, "{occurred} of {all} pairs of features occurred together, in this many runs:")?;
        for (feature, row) in Feature::ALL.into_iter().zip(&self.0) {
            let cells: String = row[..=feature as usize].iter().map(|runs| format!("{runs:>8}")).collect();
            writeln!(f, "{:>8}{cells}", feature.name())?;
        }
        let names: String = Feature::ALL.iter().map(|feature| format!("{:>8}", feature.name())).collect();
        writeln!(f, "{:8}{names}", "")
    }
}

impl Serialize for Pairs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        for (a, b, runs) in self.all() {
            map.serialize_entry(&format!("{}+{}", a.name(), b.name()), &runs)?;
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_of_different_runs_make_no_pair() {
        let mut pairs = Pairs::of_run(|feature| [Feature::Mirror, Feature::Locks].contains(&feature));
        pairs.add(&Pairs::of_run(|feature| feature == Feature::Rates));
        let occurred: Vec<_> = pairs.all().filter(|(.., runs)| *runs > 0).collect();
        assert_eq!(occurred, [(Feature::Mirror, Feature::Locks, 1)]);
        assert!(pairs.to_string().starts_with("1 of 136 pairs"), "{pairs}");
    }
}
