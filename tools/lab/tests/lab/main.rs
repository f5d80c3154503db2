//! Tests of the laboratory's engine.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers, too")]

mod golden;
mod hostile;
mod lessons;
mod moves;
mod pictures;
mod worlds;

use lab::script::{Script, WorldName};
use lab::view::View;

/// Returns the picture after these commands, which are separated by semicolons.
fn play(world: WorldName, commands: &str) -> View {
    lab::view(&Script::parse(world, &commands.replace(';', "\n")).unwrap()).unwrap()
}

fn ask(request: &serde_json::Value) -> serde_json::Value {
    serde_json::from_str(&lab::answer(&request.to_string())).unwrap()
}
