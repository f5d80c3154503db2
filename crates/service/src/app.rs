//! The trait that users implement, and the encodings of their types. Calls are JSON, so that people can read and write
//! them. The state is MessagePack with field names, which allows any map keys.

use std::any::Any;
use std::io::{Read, Write};
use std::ops::{Deref, DerefMut};
use std::panic::catch_unwind;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, ErrorKind, Outcome};
use crate::fingerprint::{check_copy, check_finite, has_some_null};
use crate::nesting::{ShallowJson, USED_BYTES_MAX, limited, on_large_stack};
use crate::strict;

/// Maximum size of a command, reply, query or answer as JSON, in bytes.
pub(crate) const JSON_BYTES_MAX: usize = 8 << 20;

/// The state of a service. Every node has a copy, which begins as the default and gets the same commands.
///
/// A node clones the state for checkpoints and to measure it, and serves nothing meanwhile. So keep large data in
/// collections whose clones are cheap, such as those of the crate `imbl`. A clone must not change with the original.
///
/// A node reads the state back before each checkpoint. While that fails or gives another state, as for `Some(None)`, it
/// keeps its log and reports the problem. A command, query or result that JSON would change is an error too.
pub trait App: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The name of the service, of lowercase letters, digits and dashes. It is stored with the data, and can't change.
    const NAME: &'static str;
    /// The version of the types and their behavior, from 1. It becomes active when all members run it.
    const VERSION: u32 = 1;

    /// A change of the state.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command. Use a `Result` if a command can fail.
    type Reply: Serialize + DeserializeOwned;
    /// A read of the state.
    type Query: Serialize + DeserializeOwned;
    /// The result of a query.
    type Answer: Serialize + DeserializeOwned;

    /// Executes a command. It runs on every node, and again after a restart. So it must depend only on the state and
    /// the command: no clock, random numbers, I/O, or order of a hash map. A panic stops the node.
    fn apply(&mut self, command: Self::Command) -> Self::Reply;

    /// Answers a query. It sees all commands that were acknowledged before.
    fn query(&self, query: Self::Query) -> Self::Answer;

    /// Receives the replicated time before each batch of commands, and at least once a second. It begins at zero, never
    /// goes back, and stands still while there is no leader. The rules of [`App::apply`] hold here too.
    fn tick(&mut self, _now: Duration) {}

    /// Whether a command is accepted even if memory or disk are full. Include all commands that it takes to shrink the
    /// state, such as one that takes a job and one that confirms it.
    fn frees_space(_command: &Self::Command) -> bool {
        false
    }

    /// The version that introduced a command. The command is refused until that version is active.
    fn version_of(_command: &Self::Command) -> u32 {
        1
    }

    /// Converts the state when a version becomes active. It runs for each version from 2 on, also in a new cluster. The
    /// rules of [`App::apply`] hold here too.
    fn upgrade(&mut self, _version: u32) {}
}

/// The JSON of a reply or answer, or the error of its call.
pub(crate) type JsonResult = Result<Bytes, Error>;

/// An [`App`] of any type.
pub(crate) trait AnyApp: Any + Send + Sync {
    /// The outer error says why the command can't be read.
    fn apply_json(&mut self, command: &[u8]) -> Result<JsonResult, String>;
    fn query_json(&self, query: &[u8]) -> JsonResult;
    fn advance(&mut self, now: Duration);
    fn activate(&mut self, version: u32);
    fn save(&self, output: &mut dyn Write) -> Result<(), String>;
    fn load(&mut self, input: &mut dyn Read, is_strict: bool) -> Result<(), String>;
    /// Checks that a state of the same type, which was read from this one's bytes, is the same.
    fn check_copy(&self, copy: &dyn AnyApp) -> Result<(), String>;
    fn has_some_null(&self) -> bool;
    fn clone_box(&self) -> Box<dyn AnyApp>;
}

impl<A: App> AnyApp for A {
    fn apply_json(&mut self, command: &[u8]) -> Result<JsonResult, String> {
        let reply = self.apply(from_json(command)?);
        Ok(result_json("reply", &reply).map_err(|error| error.with_outcome(Outcome::Executed)))
    }

    fn query_json(&self, query: &[u8]) -> JsonResult {
        let query = from_json(query)
            .map_err(|reason| Error::new(ErrorKind::Invalid, format!("invalid query: {reason}")))?;
        result_json("answer", &self.query(query))
    }

    fn advance(&mut self, now: Duration) {
        self.tick(now);
    }

    fn activate(&mut self, version: u32) {
        self.upgrade(version);
    }

    fn save(&self, output: &mut dyn Write) -> Result<(), String> {
        save(self, output)
    }

    fn load(&mut self, input: &mut dyn Read, is_strict: bool) -> Result<(), String> {
        *self = load(input, is_strict)?;
        Ok(())
    }

    fn check_copy(&self, copy: &dyn AnyApp) -> Result<(), String> {
        check_copy(self, (copy as &dyn Any).downcast_ref().expect("a node has one type of state"))
    }

    fn has_some_null(&self) -> bool {
        has_some_null(self)
    }

    fn clone_box(&self) -> Box<dyn AnyApp> {
        Box::new(self.clone())
    }
}

/// Owns an [`App`], and clones and drops it on a large stack. The box is absent only during the drop.
pub(crate) struct OwnedApp(Option<Box<dyn AnyApp>>);

impl OwnedApp {
    pub(crate) fn new(app: impl App) -> OwnedApp {
        OwnedApp(Some(Box::new(app)))
    }
}

impl Deref for OwnedApp {
    type Target = dyn AnyApp;

    fn deref(&self) -> &Self::Target {
        self.0.as_deref().expect("only the drop takes the box")
    }
}

impl DerefMut for OwnedApp {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.0.as_deref_mut().expect("only the drop takes the box")
    }
}

impl Clone for OwnedApp {
    fn clone(&self) -> OwnedApp {
        OwnedApp(Some(on_large_stack(|| self.clone_box())))
    }
}

impl Drop for OwnedApp {
    fn drop(&mut self) {
        on_large_stack(|| self.0 = None);
    }
}

/// The parts of an [`App`] that need no state.
#[derive(Clone, Copy)]
pub(crate) struct Definition {
    pub(crate) name: &'static str,
    pub(crate) version: u32,
    pub(crate) create: fn() -> OwnedApp,
    /// Reads a command before it is proposed, so that the log has only valid ones.
    pub(crate) inspect: fn(&[u8]) -> Result<CommandFlags, String>,
}

/// The properties of a command that the leader must know.
#[derive(Default)]
pub(crate) struct CommandFlags {
    pub(crate) version: u32,
    pub(crate) grows: bool,
}

impl Definition {
    pub(crate) fn of<A: App>() -> Definition {
        const {
            assert!(is_name(A::NAME), "App::NAME must consist of lowercase letters, digits and dashes");
            assert!(A::VERSION > 0, "App::VERSION begins at 1");
        }
        let inspect = |json: &[u8]| {
            let command = from_json(json)?;
            Ok(CommandFlags { version: A::version_of(&command).max(1), grows: !A::frees_space(&command) })
        };
        let create = || OwnedApp::new(A::default());
        Definition { name: A::NAME, version: A::VERSION, create, inspect }
    }
}

const fn is_name(name: &str) -> bool {
    let mut bytes = name.as_bytes();
    while let [b'a'..=b'z' | b'0'..=b'9' | b'-', rest @ ..] = bytes {
        bytes = rest;
    }
    bytes.is_empty() && !name.is_empty()
}

/// Encodes a command or query. `what` names it in the error.
pub(crate) fn request_json(what: &str, value: &(impl Serialize + DeserializeOwned)) -> JsonResult {
    checked_json(what, value, shallow_json(value), ErrorKind::Invalid)
}

/// Encodes a reply or answer. It may nest more deeply than a request, because other clients than ours can read that.
fn result_json(what: &str, value: &(impl Serialize + DeserializeOwned)) -> JsonResult {
    let json = shallow_json(value).or_else(|_| {
        let mut json = Vec::new();
        limited(&mut json, USED_BYTES_MAX, |output| {
            serde_json::to_writer(output, value).map_err(|error| error.to_string())
        })?;
        Ok(json)
    });
    checked_json(what, value, json, ErrorKind::Failed)
}

fn shallow_json(value: &impl Serialize) -> Result<Vec<u8>, String> {
    let mut output = serde_json::Serializer::with_formatter(Vec::with_capacity(128), ShallowJson::default());
    value.serialize(&mut output).map_err(|error| error.to_string())?;
    Ok(output.into_inner())
}

/// The error has this kind, unless the value is too large.
fn checked_json(
    what: &str,
    value: &(impl Serialize + DeserializeOwned),
    json: Result<Vec<u8>, String>,
    kind: ErrorKind,
) -> JsonResult {
    let unwritable = |reason| Error::new(kind, format!("the {what} can't be written as JSON: {reason}"));
    let json = json.map_err(unwritable)?;
    check_size(what, &json)?;
    check_json(value, &json).map_err(unwritable)?;
    Ok(json.into())
}

/// Checks that the JSON of a value isn't read as another value. JSON that the type can't read at all passes: a Rust
/// reader reports that itself, and other readers may understand it.
pub fn check_json<T: Serialize + DeserializeOwned>(value: &T, json: &[u8]) -> Result<(), String> {
    check_finite(value)?;
    match catch_unwind(|| serde_json::from_slice::<T>(json)) {
        Ok(Ok(copy)) => check_copy(value, &copy),
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}

/// Encodes one of this crate's own types.
pub(crate) fn own_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the keys of all maps are numbers")
}

pub(crate) fn check_size(what: &str, json: &[u8]) -> Result<(), Error> {
    if json.len() > JSON_BYTES_MAX {
        return Err(Error::new(
            ErrorKind::TooLarge,
            format!("the {what} has {} bytes as JSON; the limit is 8 MiB", json.len()),
        ));
    }
    Ok(())
}

/// Refuses unknown fields: they are typos, or come from a version that would execute the command differently.
pub fn from_json<T: DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    let mut input = serde_json::Deserializer::from_slice(json);
    let value = deserialize(&mut input, true)?;
    input.end().map_err(|error| error.to_string())?;
    Ok(value)
}

/// Reads a result. Unknown fields are ignored, so that a client works with a newer service.
pub(crate) fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(json)
        .map_err(|error| Error::new(ErrorKind::Failed, format!("this client can't read the result: {error}")))
}

/// Writes a state as checkpoints store it.
pub fn save(state: &impl Serialize, output: &mut dyn Write) -> Result<(), String> {
    limited(output, USED_BYTES_MAX, |output| {
        // Flattened and untagged types can read only the human-readable forms.
        let mut output = rmp_serde::Serializer::new(output).with_struct_map().with_human_readable();
        state.serialize(&mut output).map_err(|error| error.to_string())
    })
}

/// Reads a state. If `is_strict`, an unknown field is an error, because its data would be lost.
pub fn load<T: DeserializeOwned>(input: &mut dyn Read, is_strict: bool) -> Result<T, String> {
    limited(input, USED_BYTES_MAX, |input| {
        let mut input = rmp_serde::Deserializer::new(input).with_human_readable();
        input.set_max_depth(u16::MAX.into());
        deserialize(&mut input, is_strict)
    })
}

fn deserialize<'de, T: DeserializeOwned>(
    input: impl serde::Deserializer<'de>,
    is_strict: bool,
) -> Result<T, String> {
    let value = if is_strict { strict::deserialize(input) } else { T::deserialize(input) };
    value.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashMap, HashSet};
    use std::fmt::Debug;
    use std::net::IpAddr;

    use serde::Deserialize;
    use serde_json::Value;

    use super::*;

    /// Declares types that can be keys.
    macro_rules! types {
        ($($item:item)*) => { $(#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)] $item)* };
    }

    types! {
        struct Unit;
        struct Point { x: i8, host: IpAddr }
        enum Plain { Empty, One(Unit), Two(u8, u8), Named { at: Duration } }
        #[serde(tag = "type")] enum Tagged { Empty, Inner(Point), Named { plain: Plain } }
        #[serde(tag = "t", content = "c")] enum Adjacent { Empty, One(u8) }
        #[serde(untagged)] enum Untagged { Number(u8), Inner(Point) }
        struct Flat { id: u8, #[serde(flatten)] point: Point }
    }

    fn reloaded<T: Serialize + DeserializeOwned>(value: &T) -> Result<T, String> {
        let mut bytes = Vec::new();
        save(value, &mut bytes)?;
        load(&mut &bytes[..], true)
    }

    #[track_caller]
    fn check<T: Clone + Debug + Ord + Serialize + DeserializeOwned>(values: &[T]) {
        let map: BTreeMap<T, T> = values.iter().map(|value| (value.clone(), value.clone())).collect();
        assert_eq!(check_copy(&map, &reloaded(&map).unwrap()), Ok(()));
        assert_eq!(reloaded(&map), Ok(map));
        assert!(request_json("command", &values.to_vec()).is_ok());
        assert_eq!(from_json(own_json(&values).as_bytes()), Ok(values.to_vec()));
    }

    #[test]
    fn every_shape_of_type_can_be_a_key_a_value_and_a_command() {
        let point = Point { x: -1, host: [1; 4].into() };
        check(&[((), true, 'é', i128::MIN, u64::MAX, String::new())]);
        check(&[None, Some(vec![0_u8, 255])]);
        check(&[Bytes::from_static(b"\xff")]);
        check(&[BTreeMap::from([(true, Unit)])]);
        check(&[Plain::Empty, Plain::One(Unit), Plain::Two(1, 2), Plain::Named { at: Duration::MAX }]);
        check(&[Tagged::Empty, Tagged::Inner(point.clone()), Tagged::Named { plain: Plain::Two(1, 2) }]);
        check(&[Adjacent::Empty, Adjacent::One(1)]);
        check(&[Untagged::Number(1), Untagged::Inner(point.clone())]);
        check(&[Flat { id: 1, point }]);
        let others =
            (f64::INFINITY, 0.1_f32, serde_json::json!({ "a": [null, 1.5, {}] }), std::time::UNIX_EPOCH);
        assert_eq!(reloaded(&others), Ok(others));
    }

    #[test]
    fn a_request_nests_only_as_deeply_as_a_node_reads_and_a_result_more() {
        let nested = |levels| (0..levels).fold(Value::Null, |inner, _| Value::Array(vec![inner]));
        assert_eq!(from_json(&request_json("command", &nested(127)).unwrap()), Ok(nested(127)));
        let json = result_json("reply", &nested(128)).unwrap();
        assert!(from_json::<Value>(&json).is_err());

        let deep = nested(100_000);
        let error = request_json("command", &deep).unwrap_err();
        assert_eq!((error.kind, error.outcome), (ErrorKind::Invalid, Outcome::NotExecuted));
        assert!(error.message.ends_with("it nests more than 127 levels deep"), "{error}");
        assert_eq!(result_json("reply", &deep).unwrap().len(), 200_004);
        on_large_stack(|| drop(deep));
    }

    #[test]
    fn a_value_that_would_overflow_the_stack_is_an_error() {
        /// Recurses without end, in large frames.
        #[derive(Deserialize)]
        struct Endless;

        impl Serialize for Endless {
            fn serialize<S: serde::Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
                let frame = std::hint::black_box([0_u8; 1 << 11]);
                (&Endless, frame[0]).serialize(output)
            }
        }
        assert_eq!(save(&Endless, &mut Vec::new()), Err("it nests too deeply".to_owned()));
        assert!(result_json("reply", &Endless).unwrap_err().message.ends_with("it nests too deeply"));
    }

    #[test]
    fn json_that_would_be_read_as_another_value_is_refused() {
        #[track_caller]
        fn refused(value: &(impl Serialize + DeserializeOwned)) -> String {
            let request = request_json("value", value).unwrap_err();
            let result = result_json("value", value).unwrap_err();
            assert_eq!((request.kind, result.kind), (ErrorKind::Invalid, ErrorKind::Failed));
            assert_eq!(request.message, result.message);
            request.message.replace("the value can't be written as JSON: ", "")
        }
        types! {
            struct Wrapper(Option<u8>);
            #[serde(untagged)] enum Number { Small(u8), Large(u64) }
            enum Command { Set { numbers: Vec<Number> } }
        }
        let some_null = "is `Some` of a null, which would be read back as `None`";
        assert_eq!(refused(&Some(None::<u8>)), format!("it {some_null}"));
        assert_eq!(refused(&(1, Some(()))), format!("`1` {some_null}"));
        assert_eq!(refused(&vec![None, Some(Unit)]), format!("`[1]` {some_null}"));
        assert_eq!(refused(&Ok::<_, ()>(Some(Wrapper(None)))), format!("`Ok` {some_null}"));
        assert_eq!(refused(&BTreeMap::from([(7, Some(Value::Null))])), format!("`[7]` {some_null}"));
        assert_eq!(refused(&Some(f64::NAN)), "it is a float that is infinite or NaN");
        assert_eq!(refused(&[0.5, f32::NEG_INFINITY]), "`1` is a float that is infinite or NaN");
        let command = Command::Set { numbers: vec![Number::Large(300), Number::Large(3)] };
        assert_eq!(refused(&command), "`Set.numbers[1]` would be read back as another value");
    }

    #[test]
    fn hash_maps_and_options_that_are_read_correctly_pass() {
        fn some<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Option<Value>, D::Error> {
            Value::deserialize(input).map(Some)
        }
        #[derive(Serialize, Deserialize)]
        struct Job {
            #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "some")]
            result: Option<Value>,
            tags: HashSet<u32>,
            share: f32,
        }
        let job =
            |id: u32| Job { result: (id > 9).then_some(Value::Null), tags: (0..id).collect(), share: 0.1 };
        let jobs: HashMap<u32, Job> = (0..50).map(|id| (id, job(id))).collect();
        assert!(request_json("command", &jobs).is_ok());
        assert_eq!(check_copy(&jobs, &reloaded(&jobs).unwrap()), Ok(()));
    }

    #[test]
    fn an_unknown_field_is_named_at_any_depth() {
        let json = br#"[{"1":{"Ok":{"x":1,"y":"z","host":"::1"}}}]"#;
        let error = from_json::<Vec<BTreeMap<u8, Result<Option<Point>, ()>>>>(json).unwrap_err();
        assert!(error.starts_with("unknown field `y`"), "{error}");
    }
}
