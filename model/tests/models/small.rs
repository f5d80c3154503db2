//! Exhausts small models of members, watches and cuts, with their exact numbers of states.

use model::catalog::{self, cuts, members};
use model::cut::bounds::Operation;
use model::cut::{self, Cut};
use model::replicas::{self, Replicas};
use model::watch::{self, Watch};

use crate::exhaust::exhaust;

#[test]
fn one_leader_grows_its_group() {
    let bounds = replicas::bounds::Bounds { campaigns: [3, 0, 0], fetching: &[], ..members::grow() };
    exhaust::<Replicas>(&bounds, 1_662);
}

#[test]
fn a_watcher_follows_a_shard_that_stays_in_its_group() {
    exhaust::<Watch>(&watch::bounds::Bounds { moves: false, ..catalog::watch() }, 2_402);
}

#[test]
fn a_cut_is_one_moment_of_two_writes() {
    exhaust::<Cut>(&cuts::two_writes(), 1_167);
}

#[test]
fn a_cut_has_all_of_a_transaction_or_nothing() {
    exhaust::<Cut>(&cut::bounds::Bounds { ops: &[Operation::AppendBoth], late: 1, ..cuts::cut() }, 11_752);
}
