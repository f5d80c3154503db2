//! Naive replication loses an acknowledged write. So do primary and backup, if a primary acknowledges its view too early.

use model::bugs::Bug;
use model::catalog;
use model::kind::Kind;
use model::pair::Bounds;
use model::pair::backup::{IN_ORDER, KEPT, ONE};

use crate::exhaust::exhaust;
use crate::found::found;

#[test]
fn naive_replication_loses_an_acknowledged_write() {
    exhaust(Kind::Naive, &catalog::replication());
}

#[test]
#[ignore = "slow: visits many states"]
fn a_view_that_is_acknowledged_too_early_breaks_all_properties() {
    let bounds = Bounds { crashes: 0, bug: Some(Bug::AcknowledgesEarly), ..catalog::replication() };
    for property in [KEPT, IN_ORDER, ONE] {
        found(Kind::Backup, &bounds, property);
    }
}
