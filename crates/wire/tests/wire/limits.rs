//! Tests the limits on the fields and the size of a message.

use prost::Message;
use wire::codec::size::{fitting, message_bytes};
use wire::fields::has_too_many;
use wire::v1;

fn gets(count: usize) -> Vec<v1::TxnOp> {
    vec![v1::TxnOp { op: Some(v1::txn_op::Op::Get("k".into())) }; count]
}

#[test]
fn the_largest_transaction_passes_and_one_of_many_more_operations_doesnt() {
    let cas = v1::TxnCas { key: "k".into(), expected: Some("e".into()), value: "v".into() };
    let ops = vec![v1::TxnOp { op: Some(v1::txn_op::Op::Cas(cas)) }; 4096];
    let value = v1::ValueCondition { relation: 1, value: vec![7; 600].into() };
    let condition = Some(v1::txn_compare::Condition::Value(value));
    let compares = vec![v1::TxnCompare { key: "k".into(), condition }; 3 * 4096];
    let session = Some(v1::Session { client: "c".into(), sequence: 1, ack_through: 1, sent_at: 1 });
    let largest =
        v1::TxnRequest { compares, then: ops.clone(), otherwise: ops, session, ..v1::TxnRequest::default() };
    assert!(!has_too_many::<v1::TxnRequest>(&largest.encode_to_vec()));
    let many = v1::TxnRequest { otherwise: gets(60_000), ..v1::TxnRequest::default() };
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
        ..Default::default()
    };
    let frame = |calls: usize| {
        v1::ClientFrame { calls: vec![call.clone(); calls], traced: Vec::new() }.encode_to_vec()
    };
    assert!(!has_too_many::<v1::ClientFrame>(&frame(16_384)));
    assert!(has_too_many::<v1::ClientFrame>(&frame(16_385)));
}

#[test]
fn exactly_the_items_that_fit_are_counted() {
    let pairs = vec![v1::Pair { value: vec![1; 200].into(), ..v1::Pair::default() }; 3];
    let bytes = message_bytes(&v1::ScanResponse { pairs: pairs.clone(), ..v1::ScanResponse::default() });
    assert_eq!([0, bytes - 1, bytes].map(|room| fitting(&pairs, room)), [0, 2, 3]);
}
