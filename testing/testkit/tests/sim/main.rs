//! Tests of the simulator as a whole.

mod command_line;
mod detours;
mod full_leader;
mod groups;
mod locks;
mod replay;
mod retries;
mod routing;
mod silent_paths;
