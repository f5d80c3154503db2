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

/// Implements [`Counted`] for messages of a service. Their nested messages have no repeated fields.
macro_rules! flat_messages {
    ($($name:ident),*) => {$(
        impl Counted for crate::service::$name {
            const FIELDS_MAX: usize = 1024;

            fn fields() -> &'static Fields {
                &Fields(&[])
            }
        }
    )*};
}

flat_messages!(Calls, Command, Results, StatusRequest, Value);

/// Whether an encoded message has more fields than its type allows. Stops counting at that number.
pub(crate) fn has_too_many<T: Counted>(message: &[u8]) -> bool {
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

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    fn gets(count: usize) -> Vec<v1::TxnOp> {
        vec![v1::TxnOp { op: Some(v1::txn_op::Op::Get("k".into())) }; count]
    }

    #[test]
    fn the_largest_transaction_passes_and_one_of_many_more_operations_doesnt() {
        let cas = v1::TxnCas { key: "k".into(), expected: Some("e".into()), value: "v".into() };
        let ops = vec![v1::TxnOp { op: Some(v1::txn_op::Op::Cas(cas)) }; 256];
        let value = v1::ValueCondition { relation: 1, value: vec![7; 30_000].into() };
        let condition = Some(v1::txn_compare::Condition::Value(value));
        let compares = vec![v1::TxnCompare { key: "k".into(), condition }; 256];
        let session = Some(v1::Session { client: "c".into(), sequence: 1, ack_through: 1, sent_at: 1 });
        let largest = v1::TxnRequest {
            compares,
            then: ops.clone(),
            otherwise: ops,
            session,
            ..v1::TxnRequest::default()
        };
        assert!(!has_too_many::<v1::TxnRequest>(&largest.encode_to_vec()));
        let many = v1::TxnRequest { otherwise: gets(20_000), ..v1::TxnRequest::default() };
        assert!(has_too_many::<v1::TxnRequest>(&many.encode_to_vec()));
    }

    #[test]
    fn fields_that_stand_there_again_and_again_count_too() {
        let again = |field: &[u8]| field.repeat(20_000);
        assert!(has_too_many::<v1::PutRequest>(&again(b"\x0a\x01k")), "keys");
        assert!(has_too_many::<v1::PutRequest>(&again(b"\x78\x01")), "unknown numbers");
        assert!(has_too_many::<v1::PutRequest>(&again(b"\x7b\x7c")), "groups");
        let inside = v1::PutRequest { value: again(b"\x10\x01").into(), ..v1::PutRequest::default() };
        assert!(!has_too_many::<v1::PutRequest>(&inside.encode_to_vec()), "a value isn't looked into");
        let session = [b"\x1a\xc0\xb8\x02".to_vec(), again(b"\x10\x01")].concat();
        assert!(has_too_many::<v1::PutRequest>(&session), "a session is");
    }

    #[test]
    fn a_frame_takes_the_calls_of_a_busy_client() {
        let call = v1::Call {
            id: 1 << 40,
            group: 3,
            kind: Some(v1::call::Kind::Read("query".into())),
            consistency: 1,
            lock_token: 0,
        };
        let frame = |calls: usize| {
            v1::ClientFrame { calls: vec![call.clone(); calls], traced: Vec::new() }.encode_to_vec()
        };
        assert!(!has_too_many::<v1::ClientFrame>(&frame(16_384)));
        assert!(has_too_many::<v1::ClientFrame>(&frame(16_385)));
    }
}
