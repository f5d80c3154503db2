//! The work for a bundle of transactions in a cluster with many groups. The cluster is simulated, so the counts depend only
//! on the seed.

use std::time::Duration;

use tests::scaling::{Scaled, Workload};

#[tokio::test]
#[ignore = "slow: simulates many calls"]
async fn a_bundle_needs_one_call_per_group_and_few_rewrites_of_its_record() {
    let groups = 8;
    let cluster = Scaled::start(3, groups, Duration::from_millis(3)).await;
    let counts = cluster.count(Workload::Transaction, 256, 3).await;
    println!("{counts:.3?}");

    let bundle_size = 1.0 / counts.attempts;
    assert!(bundle_size > f64::from(groups), "bundles of {bundle_size:.1} are too small to need most groups");
    // One for the votes, one for the acknowledgements, and some for conflicts.
    let rewrites = counts.rewrites * bundle_size;
    assert!(rewrites < 3.0, "a record is rewritten {rewrites:.1} times");
    // The decision shares its call with the Prepares of the next bundle.
    let calls = counts.calls * bundle_size;
    assert!(calls < f64::from(groups), "a bundle needs {calls:.1} calls");
}
