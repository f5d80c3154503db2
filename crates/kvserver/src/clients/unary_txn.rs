//! Converts transactions from and to the messages of the unary service.

use bytes::Bytes;
use daemon::refusal::status_invalid;
use kvstore::range::KeyRange;
use kvstore::txn::{
    Branch, Compare, Condition, Expiry, ExpiryChange, Relation, Txn, TxnOp, TxnReply, TxnResult,
};
use tonic::Status;
use wire::codec::size::{field_bytes, message_bytes, requested_limit};
use wire::v1;
use wire::v1::txn_compare::Condition as WireCondition;
use wire::v1::txn_op::Op as WireOp;
use wire::v1::txn_result::Result as WireResult;

/// The options of a request that its response confirms.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TxnOptions {
    expiries: u32,
    max_response_bytes: u32,
}

impl TxnOptions {
    pub(crate) fn of(request: &v1::TxnRequest) -> TxnOptions {
        let expiries = u32::try_from(request.expiries.len()).unwrap_or(u32::MAX);
        TxnOptions { expiries, max_response_bytes: request.max_response_bytes }
    }
}

/// Decodes a transaction. Its bounds are checked later.
pub(crate) fn txn_of(request: v1::TxnRequest) -> Result<Txn, Status> {
    let v1::TxnRequest { compares, then, otherwise, session: _, expiries, max_response_bytes: _ } = request;
    let ops = |ops: Vec<v1::TxnOp>| ops.into_iter().map(op_of).collect::<Result<Vec<_>, Status>>();
    let mut txn = Txn { compares: Vec::with_capacity(compares.len() + expiries.len()), ..Txn::default() };
    for compare in compares {
        add_compare(&mut txn, compare)?;
    }
    for v1::TxnExpiry { key, ttl_ms, otherwise } in expiries {
        let expiry = ttl_ms.map_or(Expiry::Never, Expiry::In);
        txn.add_expiry(key.into(), ExpiryChange { branch: branch_of(otherwise), expiry });
    }
    txn.then = ops(then)?;
    txn.otherwise = ops(otherwise)?;
    Ok(txn)
}

fn add_compare(txn: &mut Txn, compare: v1::TxnCompare) -> Result<(), Status> {
    let key: Vec<u8> = compare.key.into();
    let condition = match compare.condition {
        Some(WireCondition::Present(present)) => Condition::Present(present),
        Some(WireCondition::Value(of)) => Condition::Value(relation_of(of.relation)?, of.value.into()),
        Some(WireCondition::Version(of)) => Condition::Version(relation_of(of.relation)?, of.version),
        Some(WireCondition::Number(of)) => Condition::Number(relation_of(of.relation)?, of.number),
        Some(WireCondition::Deadline(of)) => Condition::Deadline(of.deadline),
        // The gRPC message has this among its compares, but it is an expiry.
        Some(WireCondition::KeepDeadline(of)) => {
            txn.add_expiry(key, ExpiryChange { branch: branch_of(of.otherwise), expiry: Expiry::Unchanged });
            return Ok(());
        }
        Some(WireCondition::Count(v1::CountCondition { start, end, count })) => {
            let range = KeyRange::of_prefix(&key).from(&start);
            txn.add_count(if let Some(end) = end { range.before(&end) } else { range }, count);
            return Ok(());
        }
        None => return Err(status_invalid("a compare without a condition")),
    };
    txn.compares.push(Compare { key, condition });
    Ok(())
}

fn branch_of(is_otherwise: bool) -> Branch {
    if is_otherwise { Branch::Otherwise } else { Branch::Then }
}

fn relation_of(number: i32) -> Result<Relation, Status> {
    match v1::Relation::try_from(number) {
        Ok(v1::Relation::Equal) => Ok(Relation::Equal),
        Ok(v1::Relation::NotEqual) => Ok(Relation::NotEqual),
        Ok(v1::Relation::Less) => Ok(Relation::Less),
        Ok(v1::Relation::Greater) => Ok(Relation::Greater),
        Err(_) => Err(status_invalid("unknown relation")),
    }
}

fn op_of(op: v1::TxnOp) -> Result<TxnOp, Status> {
    Ok(match op.op {
        Some(WireOp::Get(key)) => TxnOp::Get { key: key.into() },
        Some(WireOp::Put(v1::TxnPut { key, value })) => TxnOp::Put { key: key.into(), value: value.into() },
        Some(WireOp::Append(v1::TxnPut { key, value })) => {
            TxnOp::Append { key: key.into(), value: value.into() }
        }
        Some(WireOp::Delete(key)) => TxnOp::Delete { key: key.into() },
        Some(WireOp::Incr(v1::TxnIncr { key, by })) => TxnOp::Incr { key: key.into(), by },
        Some(WireOp::Cas(v1::TxnCas { key, expected, value })) => {
            TxnOp::Cas { key: key.into(), expected: expected.map(Vec::from), value: value.into() }
        }
        Some(WireOp::Copy(v1::TxnCopy { key, from, source })) => {
            TxnOp::Copy { key: key.into(), from: source.unwrap_or(from).into() }
        }
        None => return Err(status_invalid("an operation that says nothing")),
    })
}

/// Encodes the result of a transaction.
pub(crate) fn response_of(reply: TxnReply, options: TxnOptions, log_time: u64) -> v1::TxnResponse {
    let result = |result| {
        let result = match result {
            TxnResult::Value(Some((value, version))) => WireResult::Value(v1::GetResponse {
                found: true,
                value: value.into(),
                version,
                omitted: false,
            }),
            TxnResult::Value(None) => WireResult::Value(v1::GetResponse::default()),
            TxnResult::Written { length } => WireResult::Length(length),
            TxnResult::Deleted { existed } | TxnResult::Copied { existed } => WireResult::Existed(existed),
            TxnResult::Number { value } => WireResult::Number(value),
        };
        v1::TxnResult { result: Some(result) }
    };
    let TxnOptions { expiries, max_response_bytes } = options;
    let results = reply.results.into_iter().map(result).collect();
    let mut response = v1::TxnResponse { held: reply.held, results, log_time, expiries, max_response_bytes };
    if let Some(limit) = requested_limit(max_response_bytes) {
        let excess = message_bytes(&response).saturating_sub(limit);
        omit_largest(&mut response.results, excess);
    }
    response
}

/// Leaves out the largest values, until the results are smaller by `excess` bytes.
fn omit_largest(results: &mut [v1::TxnResult], mut excess: usize) {
    if excess == 0 {
        return;
    }
    let mut by_size: Vec<_> = results.iter_mut().collect();
    by_size.sort_by_cached_key(|result| field_bytes(&**result));
    while excess > 0
        && let Some(result) = by_size.pop()
    {
        let before = field_bytes(result);
        if let Some(WireResult::Value(found)) = &mut result.result
            && !found.value.is_empty()
        {
            found.value = Bytes::new();
            found.omitted = true;
        }
        excess = excess.saturating_sub(before - field_bytes(result));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_word_has_its_counterpart() {
        let compare = |condition| v1::TxnCompare { key: "c".into(), condition: Some(condition) };
        let op = |op| v1::TxnOp { op: Some(op) };
        let put = || v1::TxnPut { key: "k".into(), value: "v".into() };
        let value = v1::ValueCondition { relation: v1::Relation::Less.into(), value: "x".into() };
        let version = v1::VersionCondition { relation: v1::Relation::Greater.into(), version: 4 };
        let number = v1::NumberCondition { relation: v1::Relation::Greater.into(), number: -30 };
        let cas = v1::TxnCas { key: "k".into(), expected: Some("e".into()), value: "v".into() };
        let request = v1::TxnRequest {
            compares: vec![
                compare(WireCondition::Present(false)),
                compare(WireCondition::Value(value)),
                compare(WireCondition::Version(version)),
                compare(WireCondition::Number(number)),
                compare(WireCondition::Deadline(v1::DeadlineCondition { deadline: Some(9) })),
                compare(WireCondition::KeepDeadline(v1::KeepDeadline { otherwise: true })),
            ],
            then: vec![
                op(WireOp::Get("k".into())),
                op(WireOp::Put(put())),
                op(WireOp::Append(put())),
                op(WireOp::Delete("k".into())),
            ],
            otherwise: vec![
                op(WireOp::Incr(v1::TxnIncr { key: "k".into(), by: -2 })),
                op(WireOp::Cas(cas)),
                op(WireOp::Copy(v1::TxnCopy {
                    key: "k".into(),
                    source: Some("f".into()),
                    ..v1::TxnCopy::default()
                })),
            ],
            session: None,
            max_response_bytes: 0,
            expiries: vec![
                v1::TxnExpiry { key: "c".into(), ttl_ms: Some(5), otherwise: false },
                v1::TxnExpiry { key: "c".into(), ttl_ms: None, otherwise: true },
            ],
        };
        let key = b"k".to_vec();
        let value = b"v".to_vec();
        let compare = |condition| Compare { key: b"c".to_vec(), condition };
        let expected = Txn {
            compares: vec![
                compare(Condition::Present(false)),
                compare(Condition::Value(Relation::Less, b"x".to_vec())),
                compare(Condition::Version(Relation::Greater, 4)),
                compare(Condition::Number(Relation::Greater, -30)),
                compare(Condition::Deadline(Some(9))),
                compare(Condition::ThenKeepsDeadline { held: false }),
                compare(Condition::ThenExpires { held: true, ttl_ms: Some(5) }),
                compare(Condition::ThenExpires { held: false, ttl_ms: None }),
            ],
            then: vec![
                TxnOp::Get { key: key.clone() },
                TxnOp::Put { key: key.clone(), value: value.clone() },
                TxnOp::Append { key: key.clone(), value: value.clone() },
                TxnOp::Delete { key: key.clone() },
            ],
            otherwise: vec![
                TxnOp::Incr { key: key.clone(), by: -2 },
                TxnOp::Cas { key: key.clone(), expected: Some(b"e".to_vec()), value },
                TxnOp::Copy { key, from: b"f".to_vec() },
            ],
        };
        assert_eq!(txn_of(request).unwrap(), expected);
    }

    #[test]
    fn malformed_txn_requests_are_rejected() {
        let nothing = v1::TxnRequest { then: vec![v1::TxnOp { op: None }], ..v1::TxnRequest::default() };
        assert!(txn_of(nothing).is_err());
        let condition = v1::VersionCondition { relation: 9, version: 1 };
        let condition = Some(WireCondition::Version(condition));
        let compares = vec![v1::TxnCompare { key: "k".into(), condition }];
        assert!(txn_of(v1::TxnRequest { compares, ..v1::TxnRequest::default() }).is_err());
    }

    #[test]
    fn options_are_confirmed_and_values_are_left_out_only_within_a_requested_limit() {
        let omitted = |max_response_bytes| {
            let expiries = vec![v1::TxnExpiry::default(); 2];
            let options =
                TxnOptions::of(&v1::TxnRequest { expiries, max_response_bytes, ..Default::default() });
            let results = [2, 3, 1].map(|size| TxnResult::Value(Some((vec![7; size << 20], 1)))).into();
            let response = response_of(TxnReply { held: true, results }, options, 7);
            assert_eq!((response.expiries, response.max_response_bytes), (2, max_response_bytes));
            let is_omitted = |result: &v1::TxnResult| match &result.result {
                Some(WireResult::Value(found)) if found.omitted == found.value.is_empty() => found.omitted,
                _ => panic!("a value is empty exactly if it is left out"),
            };
            response.results.iter().map(is_omitted).collect::<Vec<_>>()
        };
        assert_eq!([0, 4 << 20].map(omitted), [[false, false, false], [false, true, false]]);
    }

    #[test]
    fn every_result_is_encoded() {
        let results = vec![
            TxnResult::Value(Some((b"v".to_vec(), 3))),
            TxnResult::Value(None),
            TxnResult::Written { length: 5 },
            TxnResult::Deleted { existed: true },
            TxnResult::Number { value: -1 },
            TxnResult::Copied { existed: false },
        ];
        let response = response_of(TxnReply { held: true, results }, TxnOptions::default(), 7);
        let found = v1::GetResponse { found: true, value: "v".into(), version: 3, omitted: false };
        let expected = [
            WireResult::Value(found),
            WireResult::Value(v1::GetResponse::default()),
            WireResult::Length(5),
            WireResult::Existed(true),
            WireResult::Number(-1),
            WireResult::Existed(false),
        ];
        let told: Vec<WireResult> = response.results.into_iter().filter_map(|result| result.result).collect();
        assert!(response.held);
        assert_eq!(told, expected);
    }
}
