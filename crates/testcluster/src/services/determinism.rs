//! Runs the same commands several times without a cluster, and names the first one whose effect differs.

use std::time::Duration;

use rmpv::Value;
use rmpv::decode::read_value_with_max_depth;
use serde::Serialize;
use serde::de::DeserializeOwned;
use service::App;
use service::internal::{check_copy, check_json, from_json, guarded, load, save};

/// Maximum number of characters of a value in a message.
const SHOWN_CHARS_MAX: usize = 300;
/// The usual causes of a difference between two runs.
pub(super) const CAUSES: &str =
    "look for clocks, random numbers, global variables, and the order of a HashMap or HashSet";
/// The usual causes of a state that is written, but can't be read.
const STATE_CAUSES: &str = "look for a u128 or i128 inside flatten, tag or untagged, for fields that serde skips in \
    one direction only, and for very deep nesting";
/// The same for a command or reply.
const JSON_CAUSES: &str = "look for a u128 or i128 inside flatten, tag or untagged, and for more \
    than 127 levels of nesting";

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
                Step::Apply(command) => return apply(app, command),
            }
            Ok(String::new())
        })?;
        Ok(Effect {
            reply: reply.map_err(|problem| format!("the command {input} {problem}"))?,
            state: encode(app)?,
        })
    }

    /// Checks that a node could restart from the state after this step.
    pub(super) fn check_readable<A: App>(&self, app: &A, effect: &Effect) -> Result<(), String> {
        let (function, input) = self.describe();
        let changed = |reason| format!("the state can't be saved: {reason}");
        decode::<A>(&effect.state)
            .and_then(|copy| check_copy(app, &copy).map_err(changed))
            .map_err(|problem| format!("after {function} of {input}, {problem}"))
    }
}

/// Passes a command and its reply through JSON, as a node and a client do.
fn apply<A: App>(app: &mut A, command: &str) -> Result<String, String> {
    let command = from_json(command.as_bytes())
        .map_err(|reason| format!("is written, but can't be read: {reason}; {JSON_CAUSES}"))?;
    let reply = to_json(&app.apply(command))
        .map_err(|reason| format!("has a reply that can't be written as JSON: {reason}"))?;
    serde_json::from_str::<A::Reply>(&reply)
        .map_err(|error| format!("has a reply that is written, but can't be read: {error}; {JSON_CAUSES}"))?;
    Ok(reply)
}

/// Writes a command or reply, unless JSON would change it.
pub(super) fn to_json(value: &(impl Serialize + DeserializeOwned)) -> Result<String, String> {
    let json = serde_json::to_string(value).map_err(|error| error.to_string())?;
    check_json(value, json.as_bytes())?;
    Ok(json)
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
        let mut app: A = decode(&saved)?;
        let clone = app.clone();
        let second = step.run(&mut app)?;
        if let Some(difference) = first.difference(&second) {
            return Err(format!(
                "{function} isn't deterministic across a checkpoint: {input} gave {difference}; look for fields that \
                 serde skips, and the order of a HashMap or HashSet"
            ));
        }
        if state_difference(&saved, &encode(&clone)?).is_some() {
            return Err(format!(
                "{function} of {input} also changed a clone of the state; look for an Arc<Mutex>"
            ));
        }
        step.check_readable(&app, &second)?;
        saved = second.state;
    }
    Ok(())
}

fn encode(app: &impl Serialize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    save(app, &mut bytes).map_err(|reason| format!("the state can't be serialized: {reason}"))?;
    Ok(bytes)
}

fn decode<A: App>(mut bytes: &[u8]) -> Result<A, String> {
    load(&mut bytes, true)
        .map_err(|reason| format!("the saved state can't be read: {reason}; {STATE_CAUSES}"))
}

fn state_difference(first: &[u8], second: &[u8]) -> Option<String> {
    if first == second {
        return None;
    }
    let [first, second] =
        [first, second].map(|bytes| match read_value_with_max_depth(&mut &*bytes, usize::MAX) {
            Ok(value) => sorted(value).to_string(),
            Err(error) => format!("of {} bytes ({error})", bytes.len()),
        });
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

#[cfg(test)]
mod tests {
    use service::internal::on_large_stack;

    use super::*;

    #[test]
    fn states_are_compared_at_any_depth() {
        // Arrays of one element, around a number.
        let nested = |number| [vec![0x91; 10_000], vec![number]].concat();
        let difference = on_large_stack(|| state_difference(&nested(1), &nested(2))).unwrap();
        assert!(difference.contains("[1]"), "{difference}");
        assert!(difference.contains("[2]"), "{difference}");
    }
}
