//! Admin calls that several commands share: finding nodes, calling them, and changing the members of groups.

pub(crate) mod json;
pub(crate) mod legacy;
pub(crate) mod members;
pub(crate) mod names;
pub(crate) mod nodes;
pub(crate) mod route;
pub(crate) mod states;
