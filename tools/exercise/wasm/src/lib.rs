//! Exports the judge from a WebAssembly module. `../web/worker.js` is the other side, the host.
//!
//! The module sends the host a message as JSON, and reads its reply.

// Imports and exports need `unsafe`.
#![expect(unsafe_code)]

use exercise::sources::{Language, Variant, source};
use exercise::{Exercise, Options, Output, Program, Progress, Report};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

#[link(wasm_import_module = "host")]
unsafe extern "C" {
    /// Handles a message, and returns the length of the reply.
    fn host_ask(message: *const u8, length: usize) -> usize;
    /// Writes the reply to this address.
    fn host_reply(buffer: *mut u8);
}

#[derive(Serialize)]
#[serde(tag = "kind", content = "value", rename_all = "snake_case")]
enum Message<'a> {
    /// Asks for the name of the exercise, the earlier counterexamples, and the options of its variant.
    Job,
    /// Asks for the solution's answer and log, or for its error.
    Call(&'a str),
    Catalog(Vec<Value>),
    Progress(Progress),
    Report(Report),
    Error(String),
}

/// Sends the exercises, with their JavaScript sources.
#[cfg_attr(target_arch = "wasm32", unsafe(no_mangle))]
pub extern "C" fn exercise_catalog() {
    let describe = |exercise: Exercise| {
        let [starter, broken] = [Variant::Starter, Variant::Broken]
            .map(|variant| source(exercise, Language::JavaScript, variant));
        json!({ "name": exercise.name(), "title": exercise.title(), "starter": starter, "broken": broken })
    };
    send(&Message::Catalog(Exercise::ALL.map(describe).into()));
}

/// Judges the host's solution, and sends the progress and the report.
#[cfg_attr(target_arch = "wasm32", unsafe(no_mangle))]
pub extern "C" fn exercise_judge() {
    std::panic::set_hook(Box::new(|panic| send(&Message::Error(format!("The judge has a bug: {panic}")))));
    let (name, earlier, choices): (String, _, Vec<[String; 2]>) = ask(&Message::Job);
    let exercise = Exercise::named(&name).expect("the name is from the catalog");
    let mut options = Options { earlier, ..Options::default() };
    for [option, value] in choices {
        options.rules.set(exercise, &option, &value).expect("the page offers only valid choices");
    }
    let mut shown = None;
    let mut on_progress = |progress: Progress| {
        let percent = (progress.stage, progress.done * 100 / progress.total.max(1));
        if shown.replace(percent) != Some(percent) {
            send(&Message::Progress(progress));
        }
    };
    send(&Message::Report(exercise::judge(exercise, Box::new(Solution), &options, &mut on_progress)));
}

struct Solution;

impl Program for Solution {
    fn call(&mut self, request: &str) -> Result<Output, String> {
        let reply: Result<(String, String), String> = ask(&Message::Call(request));
        reply.map(|(answer, log)| Output { answer, log })
    }
}

fn send(message: &Message) {
    ask::<()>(message);
}

fn ask<Reply: DeserializeOwned>(message: &Message) -> Reply {
    let message = serde_json::to_vec(message).expect("all keys are strings");
    // SAFETY: The host reads only the bytes of the message.
    let mut reply = vec![0; unsafe { host_ask(message.as_ptr(), message.len()) }];
    // SAFETY: The host writes as many bytes as it has announced.
    unsafe { host_reply(reply.as_mut_ptr()) };
    serde_json::from_slice(&reply).expect("the host's reply fits the message")
}
