//! The crate `client`.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use client::{
    Access, Authorized, Bearer, Client, ClientOptions, Condition, Consistency, Cursors, Dialer, Error,
    ErrorKind, Group, Identity, Location, Member, Number, Outcome, Pair, Relation, Routing, Scan,
    ScanOptions, Shardmaster, Tls, Token, Transaction, Txn, TxnError, TxnOp, TxnReply, TxnResult, Versioned,
    Written,
};
use testcluster::{Mode, TestCluster};

use super::{is_error, is_shared, is_value};

#[test]
fn types_have_the_traits_they_had() {
    is_shared::<Client>();
    is_shared::<Scan>();
    is_shared::<Shardmaster>();
    is_error::<Error>();
    is_error::<TxnError>();
    is_value::<Access>();
    is_value::<Dialer>();
    is_value::<Error>();
    is_value::<Routing>();
    is_value::<Location>();
    is_value::<Cursors>();
    is_value::<Txn>();
    is_value::<TxnReply>();
    is_value::<Transaction>();
    fn is_key<T: Copy + Eq + Hash>() {}
    is_key::<ErrorKind>();
    is_key::<Outcome>();
    is_key::<Consistency>();
    fn is_default<T: Default + Clone>() {}
    is_default::<Bearer>();
    is_default::<Txn>();
    is_default::<Transaction>();
    is_default::<Cursors>();
    is_default::<Routing>();
    fn is_stored<T: serde::Serialize + serde::de::DeserializeOwned>() {}
    is_stored::<Cursors>();
}

#[test]
fn structs_have_the_fields_they_had() {
    let identity = Identity { cert: b"cert".to_vec(), key: b"key".to_vec() };
    let tls = Tls { ca: b"ca".to_vec(), identity: Some(identity) };
    let access = Access { tls: Some(tls), token: Some(Token::new("secret").unwrap()), dialer: None };
    assert_eq!(access.check().unwrap_err().kind, ErrorKind::Invalid);
    assert!(Access::default().check().is_ok() && Token::new("two words").is_err());
    let options = ClientOptions {
        endpoints: vec!["127.0.0.1:7001".to_string()],
        timeout: Duration::from_secs(5),
        in_flight_max: 4096,
        in_flight_bytes_max: 64 << 20,
        session: None,
        silence: Duration::from_millis(500),
        attempt_timeout: Duration::from_secs(1),
        access: Access::default(),
        seed: Some(1),
    };
    assert_eq!(options.endpoints[0], ClientOptions::default().endpoints[0]);
    let scan = ScanOptions {
        limit: Some(1),
        keys_only: true,
        consistency: Consistency::default(),
        page: 1000,
        cursors: Some(Cursors { after: None, end: false }),
    };
    assert_eq!(scan.page, ScanOptions::default().page);
    let error = Error { kind: ErrorKind::Busy, outcome: Outcome::NotExecuted, message: "full".to_string() };
    assert_eq!((error.code(), error.to_string().as_str()), ("BUSY", "full"));
    let Written { length, version } = Written { length: 1, version: 2 };
    let Number { value, version: _ } = Number { value: 1, version };
    let Versioned { value: bytes, version: _ } = Versioned { value: vec![0; length as usize], version };
    let Pair { key, value: _, version: _ } = Pair { key: bytes, value: Vec::new(), version };
    assert_eq!((value, key.len()), (1, 1));
}

/// The codes that scripts and logs know, one for each kind.
#[test]
fn errors_have_the_kinds_and_codes_they_had() {
    let failed = |error| ErrorKind::TxnFailed { op: 0, error };
    let kinds = [
        ErrorKind::Unavailable,
        ErrorKind::NotAuthenticated,
        ErrorKind::Timeout,
        ErrorKind::NoLeader,
        ErrorKind::Busy,
        ErrorKind::DiskFull,
        ErrorKind::TooLarge,
        ErrorKind::Invalid,
        ErrorKind::Mismatch { version: 1 },
        ErrorKind::NotANumber,
        failed(TxnError::Mismatch),
        failed(TxnError::NotANumber),
        failed(TxnError::TooLarge),
        ErrorKind::Conflict,
        ErrorKind::SessionExpired,
        ErrorKind::SequenceReused,
        ErrorKind::AlreadyAcknowledged,
        ErrorKind::LockLost,
        ErrorKind::Precondition,
        ErrorKind::NotAllowed,
        ErrorKind::Cancelled,
        ErrorKind::Protocol,
    ];
    for kind in kinds {
        let code = match kind {
            ErrorKind::Unavailable => "UNAVAILABLE",
            ErrorKind::NotAuthenticated => "NOT_AUTHENTICATED",
            ErrorKind::Timeout => "TIMEOUT",
            ErrorKind::NoLeader => "NO_LEADER",
            ErrorKind::Busy => "BUSY",
            ErrorKind::DiskFull => "DISK_FULL",
            ErrorKind::TooLarge => "TOO_LARGE",
            ErrorKind::Invalid => "INVALID",
            ErrorKind::Mismatch { version: _ } => "MISMATCH",
            ErrorKind::NotANumber => "NOT_A_NUMBER",
            ErrorKind::TxnFailed { op: _, error } => match error {
                TxnError::NotANumber => "NOT_A_NUMBER",
                TxnError::Mismatch => "MISMATCH",
                TxnError::TooLarge => "TOO_LARGE",
            },
            ErrorKind::Conflict => "CONFLICT",
            ErrorKind::SessionExpired => "SESSION_EXPIRED",
            ErrorKind::SequenceReused => "SEQUENCE_REUSED",
            ErrorKind::AlreadyAcknowledged => "ALREADY_ACKNOWLEDGED",
            ErrorKind::Precondition => "PRECONDITION",
            ErrorKind::NotAllowed => "NOT_ALLOWED",
            ErrorKind::Cancelled => "CANCELLED",
            ErrorKind::Protocol => "PROTOCOL",
            ErrorKind::LockLost => "LOCK_LOST",
            _ => unreachable!("the list above has no other kind"),
        };
        assert_eq!((kind.code(), kind.to_string().as_str()), (code, code));
    }
    for outcome in [Outcome::NotExecuted, Outcome::Unknown, Outcome::Executed] {
        let words = match outcome {
            Outcome::NotExecuted => "not executed",
            Outcome::Unknown => "unknown",
            Outcome::Executed => "executed",
        };
        assert_eq!(outcome.to_string(), words);
    }
}

/// Every form of a transaction, built by hand and by the builder.
#[test]
fn transactions_keep_their_released_results() {
    let key = || b"k".to_vec();
    let ops = vec![
        TxnOp::Get { key: key() },
        TxnOp::Put { key: key(), value: Vec::new() },
        TxnOp::Append { key: key(), value: Vec::new() },
        TxnOp::Delete { key: key() },
        TxnOp::Incr { key: key(), by: 1 },
        TxnOp::Cas { key: key(), expected: None, value: Vec::new() },
        TxnOp::Copy { key: key(), from: key() },
    ];
    for op in &ops {
        let named = match op {
            TxnOp::Get { key }
            | TxnOp::Put { key, value: _ }
            | TxnOp::Append { key, value: _ }
            | TxnOp::Delete { key }
            | TxnOp::Incr { key, by: _ }
            | TxnOp::Cas { key, expected: _, value: _ }
            | TxnOp::Copy { key, from: _ } => key,
        };
        assert_eq!(op.key(), named);
    }
    let by_hand = Txn { compares: Vec::new(), then: ops.clone(), otherwise: Vec::new() };
    let built = Transaction::new()
        .get("k")
        .put("k", "")
        .append("k", "")
        .delete("k")
        .incr("k", 1)
        .cas("k", None, "")
        .copy("k", "k");
    assert_eq!(Txn::from(built), by_hand);
    assert!(by_hand.check(128, 8 << 20).is_ok() && !by_hand.is_read_only() && by_hand.bytes() > 0);
    assert_eq!(
        (by_hand.first_key(), by_hand.accesses().len(), by_hand.parts(16).len()),
        (Some(&b"k"[..]), 1, 1)
    );

    let conditions = [
        Condition::Present(true),
        Condition::Value(Relation::Equal, Vec::new()),
        Condition::Value(Relation::NotEqual, Vec::new()),
        Condition::Version(Relation::Less, 1),
        Condition::Version(Relation::Greater, 1),
    ];
    for condition in &conditions {
        match condition {
            Condition::Present(_) => {}
            Condition::Value(relation, _) | Condition::Version(relation, _) => match relation {
                Relation::Equal | Relation::NotEqual | Relation::Less | Relation::Greater => {}
            },
        }
    }
    let compared = conditions.into_iter().fold(Transaction::new(), |txn, is| txn.when("k", is));
    let compared = compared.when_present("k").when_absent("k").when_value("k", "v").when_version("k", 1);
    let txn = Txn::from(compared.run(ops[0].clone()).otherwise().get("k"));
    assert_eq!((txn.compares.len(), txn.then.len(), txn.otherwise.len()), (9, 1, 1));
    assert!(txn.is_read_only());
}

/// What a result can be.
fn number_in(result: &TxnResult) -> Option<i64> {
    match result {
        TxnResult::Value(found) => found.as_ref().map(|(value, _version)| value.len() as i64),
        TxnResult::Written { length } => Some(*length as i64),
        TxnResult::Deleted { existed } | TxnResult::Copied { existed } => Some(i64::from(*existed)),
        TxnResult::Number { value } => Some(*value),
    }
}

/// Every call of a client, on simulated nodes.
#[tokio::test]
async fn calls_keep_their_released_behavior() {
    let cluster = TestCluster::builder().mode(Mode::Sim).groups(2).replicas(1).seed(3).start().await.unwrap();
    let client: Client = cluster.client().await.unwrap();
    // A task may own a client and wait for all of its calls.
    tokio::spawn(use_client(client.clone())).await.unwrap().unwrap();
    assert!(client.cluster().is_some() && client.timeout() > Duration::ZERO);
    assert_eq!(client.in_flight(), 0);
    let (id, sequence) = client.session();
    client.close().await;

    let options = ClientOptions { session: Some((id, sequence)), ..ClientOptions::default() };
    let again = cluster.client_with(options).await.unwrap();
    assert_eq!(again.session().0, id);
    use_shardmaster(&again.shardmaster()).await.unwrap();
}

async fn use_client(client: Client) -> Result<(), Error> {
    let written: Written = client.put(b"a", b"1").await?;
    let written = Written { length: 2, version: written.version + 1 };
    assert_eq!(client.append(b"a", b"2").await?, written);
    for consistency in [Consistency::Linearizable, Consistency::Lease] {
        let found: Option<Versioned> = client.get(b"a", consistency).await?;
        assert_eq!(found, Some(Versioned { value: b"12".to_vec(), version: written.version }));
    }
    let _any: Option<Versioned> = client.get(b"a", Consistency::Stale).await?;
    let number: Number = client.incr(b"a", -2).await?;
    assert_eq!(number.value, 10);
    client.cas(b"lock", None, b"me").await?;
    let refused = client.cas(b"lock", Some(b"you"), b"me").await.unwrap_err();
    assert!(matches!(refused.kind, ErrorKind::Mismatch { .. }));
    assert_eq!(refused.outcome, Outcome::Executed);
    assert!(client.delete(b"lock").await?);

    client.multi_put(&[("p", "1"), ("q", "2")]).await?;
    assert_eq!(client.swap(b"p", b"q").await?, (true, true));
    let found: Vec<Option<Versioned>> = client.multi_get(&["p", "absent"]).await?;
    assert_eq!(found[0].as_ref().map(|found| &found.value[..]), Some(&b"2"[..]));
    let reply: TxnReply = client.transact(Transaction::new().when_value("p", "2").incr("q", 4)).await?;
    let TxnReply { held, results } = reply;
    assert_eq!((held, number_in(&results[0])), (true, Some(5)));

    let mut scan: Scan = client.scan(b"", ScanOptions { page: 2, ..ScanOptions::default() });
    let first: Vec<Pair> = scan.next_page().await?.unwrap_or_default();
    let cursors: Cursors = scan.cursors();
    let rest = ScanOptions { cursors: Some(cursors), ..ScanOptions::default() };
    let mut rest = client.scan(b"", rest);
    let rest = rest.next_page().await?.unwrap_or_default();
    let keys: Vec<&[u8]> = first.iter().chain(&rest).map(|pair| &pair.key[..]).collect();
    assert_eq!(keys, [b"a", b"p", b"q"]);
    locate(&client.routing().await);
    Ok(())
}

fn locate(routing: &Routing) {
    let Routing { version, shards, groups, owners, epochs, config } = routing;
    assert_eq!((owners.len(), epochs.len()), (usize::from(*shards), usize::from(*shards)));
    let Location { shard, group, leader, version: same, generation, epoch: _, config: at } =
        routing.locate(b"a").unwrap();
    assert_eq!((same, at, owners[usize::from(shard.0)]), (*version, *config, group));
    let known: &Group = routing.group(group).unwrap();
    let Group { id, generation: life, members, leader: _ } = known;
    assert_eq!((*id, *life, groups.len()), (group, generation, 2));
    assert_eq!(known.leader_member().cloned(), leader);
    let Member { node, address } = &members[0];
    assert!(node.0 == 1 && !address.is_empty());
}

async fn use_shardmaster(shardmaster: &Shardmaster) -> Result<(), Error> {
    shardmaster.join(3, &[1], true).await?;
    shardmaster.leave(2, true).await?;
    shardmaster.move_shards(&[0], 2, true).await?;
    assert_eq!(shardmaster.query(0).await?.desired.len(), 16);
    assert!(shardmaster.migrations().await?.migrations.is_empty());
    shardmaster.rebalance(Default::default()).await?;
    Ok(())
}

/// What needs a node behind TCP: that it compiles is what counts.
async fn over_tcp(endpoint: &str, access: &Access) -> Result<BTreeMap<u32, String>, Error> {
    let within = Duration::from_secs(1);
    let mut admin: wire::v1::admin_client::AdminClient<Authorized> =
        client::admin(endpoint, within, access).await?;
    let mut shardmaster: wire::v1::shardmaster_client::ShardmasterClient<Authorized> =
        client::shardmaster(endpoint, within, access).await?;
    let _plain: wire::channel::Channel = access.channel(endpoint, within).await?;
    let refused = |status: tonic::Status| access.refusal(endpoint, &status).unwrap();
    let _status = admin.status(wire::v1::StatusRequest {}).await.map_err(refused)?;
    let _moves = shardmaster.migrations(wire::v1::MigrationsRequest {}).await.map_err(refused)?;
    Ok(BTreeMap::new())
}

#[test]
fn services_are_reached_as_before() {
    let access = Access::default();
    // Nothing is sent before the future is polled.
    drop(over_tcp("127.0.0.1:7101", &access));
    let through = |Dialer(dialer): Dialer| -> Arc<dyn wire::channel::Dial> { dialer };
    assert!(access.dialer.map(through).is_none());
}
