//! The fill level of the memory or the disk, with hysteresis.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    #[default]
    Ample,
    /// The node logs a warning, or writes a checkpoint if that frees enough disk space.
    Low,
    /// On the disk, writes that add data are rejected. For the memory, this is only reported: refusals begin at the
    /// limit.
    Full,
}

impl Level {
    /// The highest level that `is_reached` confirms. Its second argument tells whether the level was reached
    /// already. The threshold is lower then, so that a node doesn't alternate between rejecting and accepting
    /// writes.
    pub(super) fn next(self, is_reached: impl Fn(Level, bool) -> bool) -> Level {
        let levels = [Level::Full, Level::Low];
        levels.into_iter().find(|level| is_reached(*level, self >= *level)).unwrap_or(Level::Ample)
    }
}
