//! Tests that need root or a tool that may be missing. The filter `root::` selects them.

mod full;
mod memory;
mod no_proc;
mod packets;
mod pid_namespace;
mod syncs;
