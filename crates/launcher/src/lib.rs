//! Starts, watches and stops the processes of a cluster on this machine. Begin with [`cluster::DemoDirectory`].

pub mod cluster;
pub mod ports;
pub mod process;
pub mod shutdown;
