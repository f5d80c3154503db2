//! Runs the scenarios of retries.

use testkit::run::retries::SCENARIOS;

#[test]
#[ignore = "slow: simulates hours"]
fn retries_run_once_around_quiet_hours_and_outages() {
    let failures: Vec<String> = SCENARIOS.iter().filter_map(|scenario| scenario.run().err()).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}
