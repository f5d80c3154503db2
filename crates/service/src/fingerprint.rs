//! Finds out whether a value was read back as itself, although its type has no `PartialEq`.
//!
//! Comparing the encoded forms wouldn't help: `Some(None)` and `None` are both null, and a hash map changes its order.
//! A *fingerprint* is a hash of the calls that a value makes to a serializer, without the order in sequences and maps.
//! It can't show what serde never sees: skipped fields, and the variant of an untagged enum if two have the same type.

use std::collections::HashSet;
use std::fmt;

use serde::ser::{self, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Maximum number of steps of a place in a message. The innermost ones are shown.
const STEPS_MAX: usize = 16;
/// Free stack that one level of a value may use, and the size of a further stack, in bytes.
const LEVEL_BYTES: usize = 256 << 10;
const FURTHER_STACK_BYTES: usize = 8 << 20;

/// Checks that `copy` is the same as `original`. The error names the place of a difference.
pub fn check_copy<T: Serialize + ?Sized>(original: &T, copy: &T) -> Result<(), String> {
    const CHANGES: &str = "would be read back as another value";
    if walk(original, &mut |_| Ok(()))?.hash == walk(copy, &mut |_| Ok(()))?.hash {
        return Ok(());
    }
    let mut parts_of_copy = HashSet::new();
    walk(copy, &mut |part| {
        parts_of_copy.insert(part.hash);
        Ok(())
    })?;
    let find_in_copy = &mut |part: Part| match part.kind {
        _ if parts_of_copy.contains(&part.hash) => Ok(()),
        // The value around a null says more.
        Kind::Null => Ok(()),
        Kind::SomeNull => Err("is `Some` of a null, which would be read back as `None`"),
        Kind::NotFinite | Kind::Other => Err(CHANGES),
    };
    walk(original, find_in_copy)?;
    Err(format!("it {CHANGES}"))
}

/// Checks that a value has no float that JSON would replace by null.
pub(crate) fn check_finite(value: &impl Serialize) -> Result<(), String> {
    let check = &mut |part: Part| match part.kind {
        Kind::NotFinite => Err("is a float that is infinite or NaN"),
        Kind::Null | Kind::SomeNull | Kind::Other => Ok(()),
    };
    walk(value, check).map(drop)
}

/// Whether a value has a part like `Some(None)`. That takes no memory, unlike a copy.
pub(crate) fn has_some_null(value: &impl Serialize) -> bool {
    walk(value, &mut |part| if part.kind == Kind::SomeNull { Err("") } else { Ok(()) }).is_err()
}

/// A value, or a part of one.
#[derive(Clone, Copy)]
struct Part {
    hash: u64,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Null,
    SomeNull,
    NotFinite,
    Other,
}

/// Sees each part after the parts in it. Its error says what is wrong with the part, and ends the walk.
type Visit<'a> = dyn FnMut(Part) -> Result<(), &'static str> + 'a;

fn walk<T: Serialize + ?Sized>(value: &T, visit: &mut Visit<'_>) -> Result<Part, String> {
    Walker(visit).part(value).map_err(|fault| fault.to_string())
}

/// The end of a walk.
#[derive(Debug)]
struct Fault {
    problem: String,
    /// The fields, keys and indexes that lead to the part, from the innermost one.
    steps: Vec<String>,
}

impl Fault {
    fn inside(mut self, step: impl FnOnce() -> String) -> Fault {
        if self.steps.len() < STEPS_MAX {
            self.steps.push(step());
        } else if self.steps.len() == STEPS_MAX {
            self.steps.push("…".to_owned());
        }
        self
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place: String = self.steps.iter().rev().map(String::as_str).collect();
        match place.strip_prefix('.').unwrap_or(&place) {
            "" => write!(f, "it {}", self.problem),
            place => write!(f, "`{place}` {}", self.problem),
        }
    }
}

impl std::error::Error for Fault {}

impl ser::Error for Fault {
    fn custom<T: fmt::Display>(reason: T) -> Fault {
        Fault { problem: format!("can't be serialized: {reason}"), steps: Vec::new() }
    }
}

/// The serializer that computes the fingerprint of each part.
struct Walker<'a, 'b>(&'a mut Visit<'b>);

impl<'a, 'b> Walker<'a, 'b> {
    fn part<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<Part, Fault> {
        let part = stacker::maybe_grow(LEVEL_BYTES, FURTHER_STACK_BYTES, || value.serialize(Walker(self.0)))?;
        (self.0)(part).map_err(|problem| Fault { problem: problem.to_owned(), steps: Vec::new() })?;
        Ok(part)
    }

    fn open(self, names: &[&str], variant: Option<&'static str>) -> Result<Compound<'a, 'b>, Fault> {
        Ok(Compound { walker: self, hash: hash_of(names, 0), variant, count: 0, key_hash: 0 })
    }
}

fn hash_of(names: &[&str], seed: u64) -> u64 {
    names.iter().fold(seed, |hash, name| xxh3_64_with_seed(name.as_bytes(), hash))
}

fn mix(first: u64, second: u64) -> u64 {
    xxh3_64_with_seed(&second.to_le_bytes(), first)
}

fn leaf(name: &str, bytes: &[u8], kind: Kind) -> Result<Part, Fault> {
    Ok(Part { hash: xxh3_64_with_seed(bytes, hash_of(&[name], 0)), kind })
}

macro_rules! integers {
    ($($method:ident($type:ty))*) => {$(
        fn $method(self, value: $type) -> Result<Part, Fault> {
            leaf(stringify!($type), &value.to_le_bytes(), Kind::Other)
        }
    )*};
}

macro_rules! floats {
    ($($method:ident($type:ty))*) => {$(
        fn $method(self, value: $type) -> Result<Part, Fault> {
            leaf(stringify!($type), &value.to_le_bytes(), if value.is_finite() { Kind::Other } else { Kind::NotFinite })
        }
    )*};
}

impl<'a, 'b> Serializer for Walker<'a, 'b> {
    type Ok = Part;
    type Error = Fault;
    type SerializeSeq = Compound<'a, 'b>;
    type SerializeTuple = Compound<'a, 'b>;
    type SerializeTupleStruct = Compound<'a, 'b>;
    type SerializeTupleVariant = Compound<'a, 'b>;
    type SerializeMap = Compound<'a, 'b>;
    type SerializeStruct = Compound<'a, 'b>;
    type SerializeStructVariant = Compound<'a, 'b>;

    integers! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
    }
    floats! { serialize_f32(f32) serialize_f64(f64) }

    fn serialize_bool(self, value: bool) -> Result<Part, Fault> {
        leaf("bool", &[value.into()], Kind::Other)
    }

    fn serialize_char(self, value: char) -> Result<Part, Fault> {
        leaf("char", &u32::from(value).to_le_bytes(), Kind::Other)
    }

    fn serialize_str(self, value: &str) -> Result<Part, Fault> {
        leaf("str", value.as_bytes(), Kind::Other)
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<Part, Fault> {
        leaf("bytes", value, Kind::Other)
    }

    fn serialize_none(self) -> Result<Part, Fault> {
        leaf("none", &[], Kind::Null)
    }

    fn serialize_unit(self) -> Result<Part, Fault> {
        leaf("unit", &[], Kind::Null)
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<Part, Fault> {
        leaf("unit struct", name.as_bytes(), Kind::Null)
    }

    fn serialize_unit_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
    ) -> Result<Part, Fault> {
        Ok(Part { hash: hash_of(&["unit variant", name, variant], 0), kind: Kind::Other })
    }

    fn serialize_some<T: Serialize + ?Sized>(mut self, value: &T) -> Result<Part, Fault> {
        let Part { hash, kind } = self.part(value)?;
        let kind = if kind == Kind::Null { Kind::SomeNull } else { Kind::Other };
        Ok(Part { hash: hash_of(&["some"], hash), kind })
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        mut self,
        name: &'static str,
        value: &T,
    ) -> Result<Part, Fault> {
        let Part { hash, kind } = self.part(value)?;
        Ok(Part { hash: hash_of(&["newtype", name], hash), kind })
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        mut self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<Part, Fault> {
        let part = self.part(value).map_err(|fault| fault.inside(|| format!(".{variant}")))?;
        Ok(Part { hash: hash_of(&["newtype variant", name, variant], part.hash), kind: Kind::Other })
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'a, 'b>, Fault> {
        self.open(&["seq"], None)
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'a, 'b>, Fault> {
        self.open(&["tuple"], None)
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Compound<'a, 'b>, Fault> {
        self.open(&["tuple", name], None)
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a, 'b>, Fault> {
        self.open(&["tuple", name, variant], Some(variant))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'a, 'b>, Fault> {
        self.open(&["map"], None)
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Compound<'a, 'b>, Fault> {
        self.open(&["struct", name], None)
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a, 'b>, Fault> {
        self.open(&["struct", name, variant], Some(variant))
    }
}

/// A value with several parts. Its hash is the sum of theirs, each mixed with its position, name or key, if it has one.
struct Compound<'a, 'b> {
    walker: Walker<'a, 'b>,
    hash: u64,
    variant: Option<&'static str>,
    count: u64,
    /// The hash of the last key of a map.
    key_hash: u64,
}

impl Compound<'_, '_> {
    fn add<T: Serialize + ?Sized>(
        &mut self,
        label: u64,
        value: &T,
        step: impl FnOnce() -> String,
    ) -> Result<(), Fault> {
        let part = self.walker.part(value).map_err(|fault| {
            fault.inside(|| self.variant.map_or(String::new(), |variant| format!(".{variant}")) + &step())
        })?;
        self.hash = self.hash.wrapping_add(mix(label, part.hash));
        self.count += 1;
        Ok(())
    }

    fn add_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        let index = self.count;
        self.add(0, value, || format!("[{index}]"))
    }

    fn add_position<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        let index = self.count;
        self.add(index, value, || format!(".{index}"))
    }

    fn close(self) -> Result<Part, Fault> {
        Ok(Part { hash: mix(self.hash, self.count), kind: Kind::Other })
    }
}

macro_rules! unnamed_parts {
    ($($trait:ident::$method:ident => $add:ident)*) => {$(
        impl ser::$trait for Compound<'_, '_> {
            type Ok = Part;
            type Error = Fault;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
                self.$add(value)
            }

            fn end(self) -> Result<Part, Fault> {
                self.close()
            }
        }
    )*};
}

unnamed_parts! {
    SerializeSeq::serialize_element => add_element
    SerializeTuple::serialize_element => add_position
    SerializeTupleStruct::serialize_field => add_position
    SerializeTupleVariant::serialize_field => add_position
}

macro_rules! named_parts {
    ($($trait:ident)*) => {$(
        impl ser::$trait for Compound<'_, '_> {
            type Ok = Part;
            type Error = Fault;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Fault> {
                self.add(hash_of(&[name], 0), value, || format!(".{name}"))
            }

            fn end(self) -> Result<Part, Fault> {
                self.close()
            }
        }
    )*};
}

named_parts! { SerializeStruct SerializeStructVariant }

impl ser::SerializeMap for Compound<'_, '_> {
    type Ok = Part;
    type Error = Fault;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Fault> {
        self.key_hash = self.walker.part(key).map_err(|fault| fault.inside(|| ".(a key)".to_owned()))?.hash;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.add(self.key_hash, value, || "[…]".to_owned())
    }

    fn serialize_entry<K: Serialize + ?Sized, V: Serialize + ?Sized>(
        &mut self,
        key: &K,
        value: &V,
    ) -> Result<(), Fault> {
        self.serialize_key(key)?;
        // Other keys than numbers may be secrets, and monitors can read the message.
        self.add(self.key_hash, value, || match serde_json::to_value(key) {
            Ok(serde_json::Value::Number(number)) => format!("[{number}]"),
            Ok(_) | Err(_) => "[…]".to_owned(),
        })
    }

    fn end(self) -> Result<Part, Fault> {
        self.close()
    }
}
