//! Calls the learner's function. Caches and records its answers, and checks that it is deterministic.

mod answer;

use std::collections::HashMap;
use std::rc::Rc;

use serde_json::Value;

pub use self::answer::ANSWER_BYTES_MAX;
pub(crate) use self::answer::Answer;
use crate::json::{self, Json};
use crate::recording::{Record, Recording};
use crate::setting::{Exercise, Name};

/// Maximum size of the text of all cached answers. A full cache is emptied.
const CACHE_BYTES_MAX: usize = 64 << 20;
/// Number of calls at the start, during which every cached answer is compared with a new one.
const CHECKED_CALLS: u64 = 500;
/// Number of uses after which a cached answer is compared with a new one.
const CHECKED_USE: u32 = 20;

/// The learner's program.
pub trait Program {
    /// Runs one step. The request and the answer are lines of JSON.
    ///
    /// # Errors
    /// A sentence that begins with "The program", and further lines such as a stack trace.
    fn call(&mut self, request: &str) -> Result<Output, String>;
}

/// The output of one step.
pub struct Output {
    /// The answer.
    pub answer: String,
    /// The debugging output.
    pub log: String,
}

/// The arguments of the learner's function.
pub(crate) struct Request<'a> {
    pub(crate) node: Name,
    /// All nodes of the cluster.
    pub(crate) cluster: &'a [Name],
    pub(crate) state: &'a Json,
    pub(crate) disk: &'a Json,
    pub(crate) sender: Option<Name>,
    pub(crate) body: &'a Json,
}

impl Request<'_> {
    fn key(&self) -> u64 {
        let parts = [self.state, self.disk, self.body].map(|part| part.digest.to_le_bytes());
        let names = json::digest(json::digest(0, self.node), self.sender.unwrap_or_default());
        json::digest(names, parts.as_flattened())
    }

    fn line(&self) -> String {
        let [state, disk, body] = [self.state, self.disk, self.body].map(|part| &part.text);
        let sender = self.sender.map(|name| format!(r#""src":"{name}","#)).unwrap_or_default();
        format!(
            r#"{{"node":"{}","state":{state},"disk":{disk},"event":{{{sender}"body":{body}}}}}"#,
            self.node
        )
    }
}

/// An answer, or the reason why the program gave no valid one.
type Reaction = Result<Rc<Answer>, Rc<str>>;

/// A program, or its recorded answers.
#[derive(Default)]
pub struct Solution {
    /// It is ended at its first fault. From then on, only cached answers are available.
    program: Option<Box<dyn Program>>,
    recorded: Recording,
    /// The reactions by the keys of their requests, each with the number of its uses.
    cache: HashMap<u64, (Reaction, u32)>,
    cached_bytes: usize,
    /// The keys of the first start of the nodes.
    first_keys: Vec<u64>,
    /// Number of times that the cache was emptied.
    pub(crate) generation: u64,
    /// Number of requests, including those that the cache answered.
    pub(crate) requests: u64,
    /// Number of calls of the program.
    pub(crate) calls: u64,
    /// Number of requests for which there was neither a program nor a record.
    pub(crate) misses: u64,
    /// Whether every cached answer is compared with a new one.
    pub(crate) is_suspected: bool,
    /// If present, it receives every answer that is used.
    pub recording: Option<Recording>,
    /// If present, it receives every step that appears in a trace. The laboratory draws them.
    pub transitions: Option<Vec<Transition>>,
}

/// One step of the program, with the whole values that a trace shortens.
pub struct Transition {
    /// The body of the event.
    pub body: Value,
    /// The node's memory after the step.
    pub state: Value,
    /// The node's disk after the step.
    pub disk: Value,
}

impl Solution {
    /// Creates a solution that asks a program.
    pub fn attached(program: Box<dyn Program>) -> Solution {
        Solution { program: Some(program), ..Solution::default() }
    }

    /// Creates a solution that has only these answers.
    pub fn recorded(recorded: Recording) -> Solution {
        Solution { recorded, ..Solution::default() }
    }

    /// Returns the reaction to a request, or `None` if there is neither a program nor a record.
    pub(crate) fn step(&mut self, exercise: Exercise, request: &Request<'_>) -> Option<Reaction> {
        let key = request.key();
        self.requests += 1;
        let reaction = if let Some((reaction, uses)) = self.cache.get_mut(&key) {
            *uses = uses.saturating_add(1);
            let is_due = self.is_suspected || self.calls < CHECKED_CALLS || *uses == CHECKED_USE;
            match reaction.clone() {
                Ok(answer) if is_due => self.repeat(exercise, request, answer),
                reaction => reaction,
            }
        } else {
            let reaction = self.call(exercise, request);
            self.misses += u64::from(reaction.is_none());
            self.store(request, reaction?)
        };
        if let Some(Recording(records)) = &mut self.recording {
            records.insert(
                key,
                match &reaction {
                    Ok(answer) => Record::Answer(answer.line.clone(), answer.log.clone()),
                    Err(fault) => Record::Fault(fault.to_string()),
                },
            );
        }
        Some(reaction)
    }

    pub(crate) fn record(&self, key: u64) -> Option<&Record> {
        self.recorded.0.get(&key)
    }

    fn call(&mut self, exercise: Exercise, request: &Request<'_>) -> Option<Reaction> {
        let output = match &mut self.program {
            Some(program) => program.call(&request.line()),
            None => match self.record(request.key())?.clone() {
                Record::Answer(answer, log) => Ok(Output { answer, log }),
                Record::Fault(fault) => Err(fault),
                Record::Stall(_) => return None,
            },
        };
        self.calls += 1;
        Some(
            output.and_then(|output| Answer::parse(exercise, request, output)).map(Rc::new).map_err(Rc::from),
        )
    }

    /// Calls the program again, and compares its answers.
    fn repeat(&mut self, exercise: Exercise, request: &Request<'_>, first: Rc<Answer>) -> Reaction {
        let fault = match self.call(exercise, request) {
            Some(Ok(second)) if second.line != first.line => {
                let [first, second] = [&first, &second].map(|answer| Json::new(&answer.line).value());
                difference("answer", &first, &second).map(|difference| {
                    let advice = "Keep all data in `state` and `disk`. Use no global variables, clocks or random \
                                  numbers, and sort the items of sets and hash maps. Print each answer once.";
                    format!("The program isn't deterministic: it answered the same event in two ways.\n{difference}\n{advice}").into()
                })
            }
            Some(Err(fault)) => Some(fault),
            Some(Ok(_)) | None => None,
        };
        fault.map_or(Ok(first), |fault| self.store(request, Err(fault)))
    }

    fn store(&mut self, request: &Request<'_>, reaction: Reaction) -> Reaction {
        let key = request.key();
        match &reaction {
            Ok(answer) => self.cached_bytes += answer.line.len() + answer.log.len(),
            Err(_) => self.program = None,
        }
        if self.first_keys.len() < request.cluster.len() {
            self.first_keys.push(key);
        }
        self.cache.insert(key, (reaction.clone(), 0));
        reaction
    }

    /// Empties the cache. That may happen only between runs, because a run with a fault is replayed from it. For the
    /// same reason, the answers to the first start stay.
    pub(crate) fn forget(&mut self) {
        self.cache.retain(|key, _| self.first_keys.contains(key));
        self.cached_bytes = 0;
        self.generation += 1;
    }

    pub(crate) fn is_full(&self) -> bool {
        self.cached_bytes > CACHE_BYTES_MAX
    }
}

/// Describes the first field in which two values differ.
fn difference(path: &str, first: &Value, second: &Value) -> Option<String> {
    let mut fields = first.as_object().into_iter().flatten();
    let inner = fields.find_map(|(key, value)| difference(&format!("{path}.{key}"), value, second.get(key)?));
    inner.or_else(|| (first != second).then(|| format!("First: {path} = {first}\nThen:  {path} = {second}")))
}
