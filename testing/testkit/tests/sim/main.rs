//! Tests of the simulator as a whole.

mod command_line;
mod locks;
mod replay;
mod retries;
mod routing;
