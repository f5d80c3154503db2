//! The engine of the laboratory: one function, [`answer`], for the page in `web/`.
//!
//! The engine has no sessions. The page keeps the tree of steps, and each request replays one branch on the shipped
//! code, as a golden script does. `cargo lab` and the site call the same function.

pub mod catalog;
pub mod chart;
pub mod diagram;
mod layout;
pub mod lesson;
mod play;
pub mod properties;
mod replay;
pub mod script;
mod trace;
pub mod view;
mod worlds;

use std::collections::BTreeMap;

use exercise::Program;
use exercise::recording::Recording;
use exercise::solution::Solution;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::script::{Script, WorldName};
use crate::view::View;
use crate::worlds::exercise::Session;

/// Maximum size of a request, in bytes.
pub const REQUEST_BYTES_MAX: usize = 1 << 20;

/// A request of the page. `web/protocol.d.ts` describes the responses.
#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
enum Request {
    Catalog,
    Open { text: String, world: Option<WorldName> },
    Golden { name: String },
    View { script: Script, lesson: Option<String> },
    Way { script: Script, lesson: String, task: usize },
    Save { script: Script },
    Lesson { name: String },
    Play { run: play::Run, second: u32 },
}

/// Answers a request. Both are JSON. A request that is refused gets `{"error": REASON}`.
///
/// # Panics
/// If a seeded bug trips an assertion of the shipped code.
pub fn answer(request: &str) -> String {
    respond(request, None).unwrap_or_else(refusal)
}

/// Answers a request like [`answer`], but an exercise runs on this program instead of its recorded answers.
pub fn answer_attached(request: &str, program: Box<dyn Program>) -> String {
    respond(request, Some(program)).unwrap_or_else(refusal)
}

fn refusal(error: String) -> String {
    json!({ "error": error }).to_string()
}

fn respond(request: &str, program: Option<Box<dyn Program>>) -> Result<String, String> {
    if request.len() > REQUEST_BYTES_MAX {
        return Err(format!("the laboratory opens at most {} KiB", REQUEST_BYTES_MAX >> 10));
    }
    match serde_json::from_str(request).map_err(|error| format!("the request is invalid: {error}"))? {
        Request::Catalog => to_json(&catalog::catalog()?),
        Request::Open { text, world } => to_json(&open(&text, world)?),
        Request::Golden { name } => to_json(&catalog::golden(&name)?),
        Request::View { script, lesson } => {
            // A lesson runs on its own recording.
            let mut view = run(&script, program.filter(|_| lesson.is_none()))?.view;
            if let Some(name) = lesson {
                view.tasks = catalog::lesson(&name)?.tasks().map(|task| task.holds(&script, &view)).collect();
            }
            to_json(&view)
        }
        Request::Way { script, lesson, task } => {
            to_json(&json!({ "way": catalog::lesson(&lesson)?.way(task, &script)? }))
        }
        Request::Save { script } => to_json(&json!({ "text": write(script, program)? })),
        Request::Lesson { name } => to_json(&catalog::lesson(&name)?),
        Request::Play { run, second } => to_json(&BTreeMap::from([("frames", run.frames(second)?)])),
    }
}

fn to_json(response: &impl Serialize) -> Result<String, String> {
    serde_json::to_string(response).map_err(|error| error.to_string())
}

/// Reads a script. If no world is given, takes the one that refuses the fewest of its commands.
///
/// # Errors
/// If the script exceeds a limit, or no world knows any of its commands.
pub fn open(text: &str, world: Option<WorldName>) -> Result<Script, String> {
    if let Some(world) = world {
        return Script::parse(world, text);
    }
    let script = Script::parse(WorldName::Exercise, text)?;
    if script.steps.first().is_some_and(|step| step.line.starts_with("exercise ")) {
        return Ok(script);
    }
    let mut best: Option<(usize, Script)> = None;
    // Two languages accept a bare `cluster`, but only scripts about shards use it.
    for world in [WorldName::Shard, WorldName::Consensus, WorldName::Replication] {
        let script = Script::parse(world, text)?;
        // A seeded bug may fail an assertion, but the steps before that are worth seeing.
        let steps = script.steps.iter().filter(|step| !step.line.starts_with("bug ")).cloned().collect();
        let view = view(&Script { world, steps, tail: Vec::new() })?;
        if view.rows.is_empty() {
            continue;
        } else if view.errors.is_empty() {
            return Ok(script);
        } else if best.as_ref().is_none_or(|(errors, _)| view.errors.len() < *errors) {
            best = Some((view.errors.len(), script));
        }
    }
    let unknown = "this isn't a script that the laboratory can run: it needs a first command such as \
                   `cluster nodes=3`, with at most 7 nodes";
    best.map(|(_, script)| script).ok_or_else(|| unknown.to_string())
}

/// Returns the picture after the last step of a script.
///
/// # Errors
/// If the script exceeds a limit.
pub fn view(script: &Script) -> Result<View, String> {
    Ok(run(script, None)?.view)
}

/// Returns a script as a golden script, with the output of each command.
///
/// # Errors
/// If the script exceeds a limit.
pub fn save(script: &Script) -> Result<String, String> {
    write(script.clone(), None)
}

fn write(mut script: Script, program: Option<Box<dyn Program>>) -> Result<String, String> {
    let replay = run(&script, program)?;
    let earlier = script.take_recording();
    script.tail.extend(replay.recording.unwrap_or(earlier));
    Ok(script.text(&replay.outputs))
}

fn run(script: &Script, program: Option<Box<dyn Program>>) -> Result<replay::Replay, String> {
    match (script.world, program) {
        (WorldName::Consensus, _) => replay::replay(script, scripted::script::Script::default()),
        (WorldName::Shard, _) => replay::replay(script, scripted::shard::script::Script::default()),
        (WorldName::Replication, _) => replay::replay(script, scripted::replication::Script::default()),
        (WorldName::Exercise, Some(program)) => {
            let mut solution = Solution::attached(program);
            solution.recording = Some(Recording::default());
            replay::replay(script, Session::new(solution))
        }
        (WorldName::Exercise, None) => {
            let recording = Recording::parse(script.clone().take_recording().iter().map(String::as_str));
            replay::replay(script, Session::new(Solution::recorded(recording)))
        }
    }
}
