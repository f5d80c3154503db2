//! Exhausts a model of a key that expires.

use model::catalog;
use model::kind::Kind;

use crate::exhaust::exhaust;

#[test]
fn a_key_expires_while_it_is_locked_and_leaders_change() {
    exhaust(Kind::Expiry, &catalog::expiry());
}
