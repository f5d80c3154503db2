//! Counts the fields of an encoded message before it is decoded. Two encoded bytes can become an element of a
//! repeated field that takes a hundred bytes of memory. Without this check, a message far above its limits
//! would use a lot of memory before it is refused.

use crate::v1;

/// The fields of a message that are messages themselves, by field number.
pub struct Fields(&'static [(u64, &'static Fields)]);

/// A message type whose fields can be counted.
pub trait Counted {
    /// Maximum number of fields, including those of nested messages. No message within its limits has as
    /// many. `usize::MAX` for messages that only nodes send.
    const FIELDS_MAX: usize;

    /// The fields that are messages themselves.
    fn fields() -> &'static Fields;
}

/// The same fields as a constant, so that types that contain this message can refer to it.
trait Known {
    const FIELDS: &'static Fields;
}

/// Implements both traits for a message type. Takes the maximum number of fields, and the numbers and types of
/// the fields that are messages.
macro_rules! message {
    ($name:ident, $max:expr, [$($number:literal => $inner:ident),*]) => {
        impl Known for v1::$name {
            const FIELDS: &'static Fields = &Fields(&[$(($number, <v1::$inner as Known>::FIELDS)),*]);
        }

        impl Counted for v1::$name {
            const FIELDS_MAX: usize = $max;

            fn fields() -> &'static Fields {
                Self::FIELDS
            }
        }
    };
}

include!("generated/fields.rs");

/// Implements [`Counted`] for small messages of a package. Their nested messages have no repeated fields.
macro_rules! flat_messages {
    ($package:ident: $($name:ident),*) => {$(
        impl Counted for crate::$package::$name {
            const FIELDS_MAX: usize = 1024;

            fn fields() -> &'static Fields {
                &Fields(&[])
            }
        }
    )*};
}

flat_messages!(service: Calls, Command, Results, StatusRequest, Value);
flat_messages!(v2: DisconnectRequest, DisconnectResponse, SetHoldRequest, StatusRequest, StatusResponse, Upgrade);
flat_messages!(v2: WaitRequest, WaitResponse);

/// Whether an encoded message has more fields than its type allows. Stops counting at that number.
pub fn has_too_many<T: Counted>(message: &[u8]) -> bool {
    // Each field takes at least two bytes.
    message.len() / 2 > T::FIELDS_MAX && !fits(message, T::fields(), &mut { T::FIELDS_MAX })
}

/// Whether `rest` has at most `left` fields. Malformed data is left to the decoder.
fn fits(mut rest: &[u8], fields: &Fields, left: &mut usize) -> bool {
    while let Some(tag) = varint(&mut rest) {
        if *left == 0 {
            return false;
        }
        *left -= 1;
        let length = match tag & 7 {
            0 => varint(&mut rest).map(|_| 0),
            1 => Some(8),
            2 => varint(&mut rest).and_then(|length| usize::try_from(length).ok()),
            5 => Some(4),
            // The start or end of a group, whose fields follow.
            _ => Some(0),
        };
        let Some((field, after)) = length.and_then(|length| rest.split_at_checked(length)) else {
            return true;
        };
        let inner = fields.0.iter().find(|(number, _)| tag & 7 == 2 && *number == tag >> 3);
        if inner.is_some_and(|(_, inner)| !fits(field, inner, left)) {
            return false;
        }
        rest = after;
    }
    true
}

/// Reads a variable-length integer from the front. Returns `None` if it is incomplete or too long.
fn varint(rest: &mut &[u8]) -> Option<u64> {
    let end = rest.iter().take(10).position(|byte| byte & 0x80 == 0)?;
    let (bytes, after) = rest.split_at(end + 1);
    *rest = after;
    Some(bytes.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
}
