//! The growth that a group charges to a tenant, and its allowances after a change of the table (P16).

use kvstore::cluster_snapshot::ClusterSnapshotId;
use kvstore::command::{Op, Refusal, Reply, ShardId};
use kvstore::entry::GroupCommand;
use kvstore::limits::Limits;
use kvstore::mirror::{Action, Era, MirrorCommand, Pair, Part, RoleChange, Round, ShardReport, Side};
use kvstore::query::{Answer, Query};
use kvstore::quota::{Allowance, Grant, GrantNumber, PerResource, QuotaCommand, RefusalReason, StorageGrant};
use kvstore::store::Store;
use kvstore::txn::{Txn, TxnOp};
use paxos::codec;
use paxos::ids::LogTime;
use paxos::rsm::batch::BatchBuilder;
use paxos::rsm::formats::Formats;
use paxos::rsm::state_machine::StateMachine;
use proptest::prelude::*;
use shardmaster::tenants::{Tenant, TenantTable};

use crate::common::{SHARDS, append, apply_bytes, between_groups, cas, delete, incr, put, request, store};

#[derive(Clone)]
struct Group {
    store: Store,
    entries: u64,
}

impl Group {
    fn new() -> Group {
        let mut group =
            Group { store: store(Limits { value_bytes_max: 5, ..Limits::default() }), entries: 1 };
        group.install([Some(1000); 2]);
        group.grant(1000);
        group
    }

    fn log(&mut self, entry: &[u8]) -> Reply {
        self.entries += 1;
        let mut batch = BatchBuilder::default();
        batch.push(entry);
        batch.need(Formats::NEWEST);
        apply_bytes(&mut self.store, &batch.finish(LogTime(0))).remove(0).1
    }

    fn command(&mut self, command: impl FnOnce(GrantNumber) -> QuotaCommand) {
        self.log(&between_groups(GroupCommand::Quota(command(GrantNumber { term: 1, step: self.entries }))));
    }

    fn install(&mut self, storage: [Option<u64>; 2]) {
        let tenants =
            vec![Tenant { name: "t".into(), prefix: "{t}".into(), storage, rates: [None; 2] }].into();
        self.command(|number| QuotaCommand::Install(number, TenantTable { version: number.step, tenants }));
    }

    fn grant(&mut self, ceiling: u64) {
        self.command(|number| QuotaCommand::Grant(number, grants_up_to(ceiling)));
    }

    fn write(&mut self, op: Op) -> Reply {
        self.log(&codec::encode(&request(1, self.entries, 0, 0, op)))
    }

    /// Sends an action of a mirror to each shard.
    fn mirror(&mut self, action: impl Fn(ShardId) -> Action) -> Vec<ShardReport> {
        let actions = (0..SHARDS).map(ShardId).map(|shard| (shard, action(shard))).collect();
        let command = MirrorCommand { peer: 1, ballot: 1, log_time: LogTime(0), actions };
        let Reply::Mirror(reply) = self.log(&between_groups(GroupCommand::Mirror(command))) else { panic!() };
        reply.shards
    }

    /// Makes the empty group a secondary, installs a round, and promotes it.
    fn switch_over(&mut self) {
        let pair = Pair { id: 1, peer: 1, side: Side::Target };
        let era = Era::default().next();
        let reports = self.mirror(|_| Action::Change(0, RoleChange::Pair(pair, era)));
        self.mirror(|shard| {
            let contents = reports[usize::from(shard.0)].contents;
            let end = Some(Round {
                cluster_snapshot: ClusterSnapshotId(1),
                taken_ms: 1,
                era,
                primary_version: 1,
                contents,
            });
            Action::Stage(Part { round: 1, index: 0, items: Vec::new(), end }.into())
        });
        self.mirror(|_| Action::Install(1));
        self.mirror(|_| Action::Change(1, RoleChange::Promote(era.next(), 0)));
    }

    fn allowances(&self) -> [Allowance; 2] {
        let Answer::Accounts(accounts) = self.store.query(&Query::Accounts) else { panic!() };
        let PerResource { keys, bytes } = accounts.accounts[0].allowances;
        [keys, bytes]
    }

    fn scan(&self) -> [u64; 2] {
        let pairs = self
            .store
            .shards()
            .flat_map(|shard| self.store.copy_pairs(shard))
            .filter(|(pair, _)| pair.key.starts_with(b"{t}"));
        pairs.fold([0, 0], |[keys, bytes], (pair, _)| {
            [keys + 1, bytes + (pair.key.len() + pair.value.len()) as u64]
        })
    }
}

fn op() -> impl Strategy<Value = Op> {
    let key = || prop::sample::select(&["{t}a", "{t}bb", "other"][..]);
    let txn = |then| Op::Txn(Box::new(Txn { then, ..Txn::default() }));
    (0..11, key(), key(), prop::sample::select(&["", "9", "abc", "too long"][..])).prop_map(
        move |(kind, key, other, value)| match kind {
            0 => put(key, value),
            1 => append(key, value),
            2 => delete(key),
            3 => cas(key, None, value),
            4 => cas(key, Some("9"), value),
            5 => incr(key, 1),
            6 => Op::PutFor { key: key.into(), value: value.into(), ttl_ms: 9 },
            7 => Op::Claim { key: key.into(), value: value.into(), ttl_ms: 9 },
            8 => Op::Expire { key: key.into(), ttl_ms: Some(9) },
            9 => txn(vec![TxnOp::Copy { key: key.into(), from: other.into() }]),
            _ => txn(vec![
                TxnOp::Delete { key: other.into() },
                TxnOp::Put { key: key.into(), value: value.into() },
            ]),
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn exactly_the_growth_is_charged_and_a_full_tenant_can_do_all_else(ops in prop::collection::vec(op(), 30)) {
        let mut group = Group::new();
        for op in ops {
            let mut full = group.clone();
            full.grant(0);
            let before = group.scan();
            let allowances = group.allowances();
            let reply = group.write(op.clone());
            let growth = [0, 1].map(|limit| group.scan()[limit].saturating_sub(before[limit]));
            prop_assert_eq!([0, 1].map(|limit| group.allowances()[limit].spent - allowances[limit].spent), growth);
            let hash = full.store.state_hash();
            match full.write(op) {
                Reply::Refused(Refusal::Quota(_)) => prop_assert!(growth != [0, 0] && full.store.state_hash() == hash),
                other => prop_assert_eq!((other, growth), (reply, [0, 0])),
            }
        }
    }
}

#[test]
fn an_allowance_survives_only_a_limit_that_stays_or_rises() {
    let left_after = |limits: &[Option<u64>]| {
        let mut group = Group::new();
        for limit in limits {
            group.install([*limit, Some(1000)]);
        }
        group.allowances().map(|allowance| allowance.left())
    };
    assert_eq!(left_after(&[Some(1001)]), [1000, 1000]);
    assert_eq!(left_after(&[Some(999)]), [0, 1000]);
    assert_eq!(left_after(&[None, Some(1000)]), [0, 1000]);
}

#[test]
fn an_allowance_ends_with_the_next_round_of_a_mirror_even_if_it_arrives_late() {
    let grant = |group: &mut Group, round| {
        let grants = grants_up_to(1000);
        group.command(|number| QuotaCommand::GrantInRound(number, grants, round));
    };
    let waits = |group: &mut Group| {
        let then = vec![TxnOp::Put { key: "{t}b".into(), value: Vec::new() }];
        [put("{t}a", ""), Op::Txn(Box::new(Txn { then, ..Txn::default() }))].map(|op| {
            matches!(group.write(op), Reply::Refused(Refusal::Quota(it)) if it.reason == RefusalReason::AllowanceSpent)
        })
    };
    let mut group = Group::new();
    let mut of_old_release = group.clone();
    grant(&mut group, 0);
    group.switch_over();
    let restored = store(group.store.limits().clone()).restore(&mut group.store.pages()).unwrap();
    group.store = restored;
    assert_eq!(waits(&mut group), [true; 2]);
    grant(&mut group, 0);
    assert_eq!(waits(&mut group), [true; 2]);
    grant(&mut group, 1);
    assert_eq!(waits(&mut group), [false; 2]);

    of_old_release.switch_over();
    assert_eq!(
        waits(&mut of_old_release),
        [false; 2],
        "the log of release 0.3.0 has the same effect as there"
    );
}

pub(crate) fn grants_up_to(ceiling: u64) -> Vec<Grant> {
    let grant = StorageGrant { ceiling, is_full: ceiling == 0 };
    vec![Grant { storage: PerResource { keys: grant, bytes: grant }, rates: [0; 2] }]
}

#[test]
fn a_grant_is_encoded_with_keys_before_bytes() {
    let keys = StorageGrant { ceiling: 1, is_full: true };
    let storage = PerResource { keys, bytes: StorageGrant { ceiling: 300, is_full: false } };
    assert_eq!(paxos::codec::encode(&storage), paxos::codec::encode(&[(1_u64, true), (300, false)]));
}
