//! Exhausts small models of ranges, and finds the bugs in the code around the shipped reader.

use model::bugs::Bug;
use model::catalog::named;
use model::kind::Kind;
use model::ranges::bounds::{Bounds, Faults};
use model::ranges::properties::{MOMENT, PHANTOM};

use crate::exhaust::exhaust;
use crate::found::found;

fn bounds(name: &str) -> Bounds {
    let Kind::Ranges(bounds) = named(name).expect("a model of the catalog").kind else { panic!("{name}") };
    bounds
}

fn without_faults(name: &str) -> Bounds {
    Bounds { faults: Faults::NONE, moves: None, ..bounds(name) }
}

#[test]
fn a_read_a_pin_and_a_function_see_one_moment() {
    for name in ["range-keys", "pin-lapse", "run"] {
        exhaust(Kind::Ranges, &without_faults(name));
    }
}

#[test]
fn a_second_round_that_overlaps_the_first_shows_no_moment() {
    found(Kind::Ranges, &Bounds { bug: Some(Bug::RoundsOverlap), ..without_faults("range") }, MOMENT);
}

#[test]
fn a_function_whose_earlier_reads_are_unchecked_sees_no_moment() {
    found(Kind::Ranges, &Bounds { bug: Some(Bug::EarlierReadsUnchecked), ..bounds("run-reads") }, MOMENT);
}

#[test]
fn a_commit_without_a_count_admits_a_phantom() {
    found(Kind::Ranges, &Bounds { bug: Some(Bug::CountNotCompared), ..without_faults("run") }, PHANTOM);
}
