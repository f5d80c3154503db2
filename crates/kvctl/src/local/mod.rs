//! Resources of this machine: the directory and the ports of a demo cluster, processes, and the terminal.

pub(crate) mod cluster;
pub(crate) mod ports;
pub(crate) mod process;
pub(crate) mod terminal;
