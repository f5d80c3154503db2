//! Exhausts the models of naive replication and of primary and backup. The first loses an acknowledged write;
//! the second keeps its properties, unless a primary acknowledges its view too early.

use model::bugs::Bug;
use model::catalog;
use model::pair::Bounds;
use model::pair::backup::{Backup, IN_ORDER, KEPT, ONE};
use model::pair::naive::Naive;

use crate::exhaust::exhaust;
use crate::found::found;

#[test]
fn naive_replication_loses_an_acknowledged_write() {
    exhaust::<Naive>(&catalog::replication());
}

#[test]
#[ignore = "slow: visits many states"]
fn primary_and_backup_with_one_crash() {
    exhaust::<Backup>(&Bounds { crashes: 1, views: 2, ..catalog::replication() });
}

#[test]
#[ignore = "slow: visits many states"]
fn a_view_that_is_acknowledged_too_early_breaks_all_properties() {
    let bounds = Bounds { crashes: 0, bug: Some(Bug::AcknowledgesEarly), ..catalog::replication() };
    for property in [KEPT, IN_ORDER, ONE] {
        found::<Backup>(&bounds, property);
    }
}
