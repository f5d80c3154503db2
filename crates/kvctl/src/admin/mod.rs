//! Admin calls that several commands share: resolving names, and changing the members of groups.

pub(crate) mod json;
pub(crate) mod members;
pub(crate) mod names;
pub(crate) mod placement;
pub(crate) mod releases;
