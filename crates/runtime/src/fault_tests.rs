//! Randomized fault tests of features that only this crate has: the log with crashes and corruption, its replay, votes
//! after the loss of a data directory, and groups with several generations. Each test gets a seed, runs the
//! production code in memory, and stops at the first violated property.
//!
//! Each test checks a single rule with a few replicas or one log, not a complete node. This finds bugs that
//! no other checker can.

mod log;
mod recovery;
mod votes;
mod world;

pub use log::log;
pub use recovery::recovery;
pub use votes::{lives, wiped};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_breaks_in_a_drill() {
        for drill in [log, recovery, lives, wiped] {
            let failed: Vec<String> = (0..60).filter_map(|seed| drill(seed).err()).collect();
            assert!(failed.is_empty(), "{}", failed.join("\n"));
        }
    }
}
