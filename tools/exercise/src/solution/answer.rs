//! Reads the line that a program printed, and says what is wrong with it.

use std::rc::Rc;

use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::{Output, Request};
use crate::json::Json;
use crate::message::{Message, Timer};
use crate::setting::Exercise;

/// Maximum length of an answer.
pub const ANSWER_BYTES_MAX: usize = 256 << 10;
/// Maximum number of messages in an answer, and of timers.
const ITEMS_MAX: usize = 200;
/// Maximum length of a message's type and of a timer's name.
const NAME_BYTES_MAX: usize = 80;
/// Maximum number of characters of a step's debugging output. The rest is left out.
const LOG_CHARS_MAX: usize = 1000;

/// The result of a step.
pub(crate) struct Answer {
    pub(crate) state: Json,
    pub(crate) disk: Json,
    pub(crate) messages: Vec<Rc<Message>>,
    pub(crate) timers: Vec<Rc<Timer>>,
    pub(crate) line: String,
    pub(crate) log: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields<'a> {
    #[serde(borrow, default, deserialize_with = "present")]
    state: Option<&'a RawValue>,
    #[serde(borrow, default, deserialize_with = "present")]
    disk: Option<&'a RawValue>,
    send: Option<Vec<Envelope<'a>>>,
    timers: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(expecting = "an object with `dest` and `body`")]
struct Envelope<'a> {
    dest: Option<String>,
    #[serde(borrow)]
    body: &'a RawValue,
}

#[derive(Deserialize)]
struct Body {
    r#type: String,
}

/// Distinguishes `null` from a missing field.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'de RawValue>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

impl Answer {
    pub(super) fn parse(exercise: Exercise, request: &Request<'_>, output: Output) -> Result<Answer, String> {
        if output.answer.len() > ANSWER_BYTES_MAX {
            return Err(format!(
                "The program's answer is larger than the limit of {} KiB.",
                ANSWER_BYTES_MAX >> 10
            ));
        }
        let line = output.answer.trim_start_matches('\u{feff}').trim();
        let advice = "Only answers may go to stdout; print debugging output to stderr. The line was:";
        if !line.starts_with('{') {
            return Err(format!("The program printed a line that isn't a JSON object. {advice}\n{line}"));
        }
        let fields: Fields<'_> = serde_json::from_str(line).map_err(|error| {
            let fault = if error.is_data() { "JSON that isn't an answer" } else { "invalid JSON" };
            let hint = if line.contains("NaN") || line.contains("Infinity") {
                " JSON has no NaN or Infinity."
            } else {
                ""
            };
            format!("The program printed {fault}: {error}.{hint}\n{advice}\n{line}")
        })?;
        if fields.state.is_none() && fields.disk.is_none() && fields.send.is_none() && fields.timers.is_none()
        {
            return Err(format!(
                "The program printed JSON without `state`, `disk`, `send` or `timers`. {advice}\n{line}"
            ));
        }
        let envelopes = fields.send.unwrap_or_default();
        let timers = fields.timers.unwrap_or_default();
        if envelopes.len().max(timers.len()) > ITEMS_MAX {
            return Err(format!(
                "The program exceeded the limit of {ITEMS_MAX} messages or timers in one step."
            ));
        } else if !timers.iter().all(|name| is_name(name)) {
            return Err(format!(
                "The program set a timer whose name doesn't have 1 to {NAME_BYTES_MAX} bytes."
            ));
        }
        let update = |old: &Json, new: Option<&RawValue>| {
            new.map(RawValue::get).filter(|new| **new != *old.text).map_or_else(|| old.clone(), Json::new)
        };
        let messages = envelopes.iter().map(|envelope| envelope.message(exercise, request));
        Ok(Answer {
            state: update(request.state, fields.state),
            disk: update(request.disk, fields.disk),
            messages: messages.collect::<Result<_, _>>()?,
            timers: timers.iter().map(|name| Timer::new(request.node, name)).collect(),
            line: line.to_string(),
            log: output.log.chars().take(LOG_CHARS_MAX).collect(),
        })
    }
}

impl Envelope<'_> {
    fn message(&self, exercise: Exercise, request: &Request<'_>) -> Result<Rc<Message>, String> {
        let body = self.body.get();
        let dest = self.dest.as_deref().unwrap_or("null");
        let Some(to) = exercise.parties(request.cluster).find(|name| *name == dest) else {
            let names = exercise.parties(request.cluster).collect::<Vec<_>>().join(", ");
            return Err(format!(
                "The program sent a message to `{dest}`, but `dest` must be one of {names}:\n{body}"
            ));
        };
        match serde_json::from_str::<Body>(body) {
            Ok(Body { r#type }) if is_name(&r#type) && body.starts_with('{') => {
                Ok(Message::new(request.node, to, &r#type, body))
            }
            _ => Err(format!(
                "The program sent a body without a `type` of 1 to {NAME_BYTES_MAX} bytes:\n{body}"
            )),
        }
    }
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
}
