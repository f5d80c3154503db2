//! Exhausts the models of keys that expire, which are small, with their exact numbers of states.

use model::catalog;
use model::expiry::Expiry;
use model::expiry::bounds::Bounds;

use crate::exhaust::exhaust;

#[test]
fn a_key_expires_while_it_is_locked_and_leaders_change() {
    exhaust::<Expiry>(&catalog::expiry());
}

#[test]
#[ignore = "slow: visits many states"]
fn a_key_expires_after_its_shard_has_moved() {
    let bounds = Bounds { elections: 1, locks: false, moves: true, ahead: 5, ..catalog::expiry() };
    exhaust::<Expiry>(&bounds);
}
