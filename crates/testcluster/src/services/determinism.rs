//! Runs the same commands several times without a cluster, and names the first one whose effect differs.

use std::time::Duration;

use rmpv::Value;
use serde::Serialize;
use service::App;
use service::internal::{guarded, load, save};

/// Maximum number of characters of a value in a message.
const SHOWN_CHARS_MAX: usize = 300;
/// The usual causes of a difference between two runs.
pub(super) const CAUSES: &str =
    "look for clocks, random numbers, global variables, and the order of a HashMap or HashSet";

/// A call of a function that changes the state.
pub(super) enum Step {
    Upgrade(u32),
    Tick(Duration),
    /// A command, as JSON.
    Apply(String),
}

/// The result of a step.
#[derive(Clone, Default)]
pub(super) struct Effect {
    pub(super) reply: String,
    state: Vec<u8>,
}

impl Step {
    /// The function and its argument.
    pub(super) fn describe(&self) -> (&'static str, String) {
        match self {
            Step::Upgrade(version) => ("upgrade", format!("version {version}")),
            Step::Tick(now) => ("tick", format!("{now:?}")),
            Step::Apply(command) => ("apply", shorten(command)),
        }
    }

    pub(super) fn run<A: App>(&self, app: &mut A) -> Result<Effect, String> {
        let (function, input) = self.describe();
        let reply = guarded(function, input.as_bytes(), || {
            match self {
                Step::Upgrade(version) => app.upgrade(*version),
                Step::Tick(now) => app.tick(*now),
                Step::Apply(command) => {
                    return serde_json::to_string(&app.apply(serde_json::from_str(command)?));
                }
            }
            Ok(String::new())
        })?;
        let reply =
            reply.map_err(|error| format!("JSON can't carry the command {input} or its reply: {error}"))?;
        Ok(Effect { reply, state: encode(app)? })
    }
}

impl Effect {
    /// Describes the difference to another effect. The order in the maps of a state doesn't count.
    pub(super) fn difference(&self, other: &Effect) -> Option<String> {
        if self.reply != other.reply {
            return Some(format!("the replies {} and {}", shorten(&self.reply), shorten(&other.reply)));
        }
        state_difference(&self.state, &other.state)
    }
}

/// Runs the steps on a new state.
pub(super) fn record<A: App>(steps: &[Step]) -> Result<Vec<Effect>, String> {
    let mut app = A::default();
    steps.iter().map(|step| step.run(&mut app)).collect()
}

/// Checks that a second run has the same effects.
pub(super) fn check_repeat<A: App>(steps: &[Step], first: &[Effect]) -> Result<(), String> {
    if let Some(difference) = state_difference(&encode(&A::default())?, &encode(&A::default())?) {
        return Err(format!("default isn't deterministic: it gave {difference}; {CAUSES}"));
    }
    for ((step, first), second) in steps.iter().zip(first).zip(record::<A>(steps)?) {
        if let Some(difference) = first.difference(&second) {
            let (function, input) = step.describe();
            return Err(format!("{function} isn't deterministic: {input} gave {difference}; {CAUSES}"));
        }
    }
    Ok(())
}

/// Checks that a restart from a checkpoint before each step changes nothing.
pub(super) fn check_checkpoints<A: App>(steps: &[Step], first: &[Effect]) -> Result<(), String> {
    let mut saved = encode(&A::default())?;
    for (step, first) in steps.iter().zip(first) {
        let (function, input) = step.describe();
        let mut app: A =
            load(&mut &saved[..], true).map_err(|reason| format!("a saved state can't be read: {reason}"))?;
        let clone = app.clone();
        let second = step.run(&mut app)?;
        if let Some(difference) = first.difference(&second) {
            return Err(format!(
                "{function} isn't deterministic across a checkpoint: {input} gave {difference}; look for fields that \
                 serde skips, an Option in an Option, and the order of a HashMap or HashSet"
            ));
        }
        if state_difference(&saved, &encode(&clone)?).is_some() {
            return Err(format!(
                "{function} of {input} also changed a clone of the state; look for an Arc<Mutex>"
            ));
        }
        saved = second.state;
    }
    Ok(())
}

fn encode(app: &impl Serialize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    save(app, &mut bytes).map_err(|reason| format!("the state can't be serialized: {reason}"))?;
    Ok(bytes)
}

fn state_difference(first: &[u8], second: &[u8]) -> Option<String> {
    if first == second {
        return None;
    }
    let [first, second] = [first, second]
        .map(|mut bytes| sorted(rmpv::decode::read_value(&mut bytes).unwrap_or(Value::Nil)).to_string());
    let equal_chars = first.chars().zip(second.chars()).take_while(|(a, b)| a == b).count();
    let excerpt = |text: &str| {
        shorten(&text.chars().skip(equal_chars.saturating_sub(SHOWN_CHARS_MAX / 2)).collect::<String>())
    };
    (first != second).then(|| format!("the states {} and {}", excerpt(&first), excerpt(&second)))
}

fn sorted(value: Value) -> Value {
    match value {
        Value::Array(items) => Value::Array(items.into_iter().map(sorted).collect()),
        Value::Map(pairs) => {
            let mut pairs: Vec<_> = pairs.into_iter().map(|(key, value)| (key, sorted(value))).collect();
            pairs.sort_by_cached_key(|(key, _)| key.to_string());
            Value::Map(pairs)
        }
        other => other,
    }
}

fn shorten(text: &str) -> String {
    text.chars().take(SHOWN_CHARS_MAX).collect()
}
