//! The properties of a mirror, as predicates over one state.

use kvmirror::plan::Goal;
use kvstore::command::ShardId;
use kvstore::mirror::{Role, ShardReport, Side};
use kvstore::query::{Answer, Query, Ttl};
use paxos::rsm::state_machine::StateMachine;
use stateright::Property;

use super::bounds::{Bounds, PAUSE_MS};
use super::{LOG_TIME, Mirror, State, TTL_MS, bits, lease_key};
use crate::cluster_snapshot::bounds::Operation;
use crate::search::{Search, World};

/// The shipped code asserts and checks itself.
pub const P0: &str = "P0, P5: no assertion fails, hash and snapshot are those of the state";
/// In every state.
pub const ONE_PRIMARY: &str = "P15: a shard has one primary in each timeline";
/// In every state.
pub const WRITES: &str = "P15: a read has each acknowledged write of its timeline, once";
/// In every state.
pub const VERSIONS: &str = "P15: a new timeline has higher versions than the old one";
/// In every state.
pub const TIMES: &str = "P15: log time and times to live continue in the other cluster";
/// From every state.
pub const RECOVERS: &str =
    "P15: either cluster can take over at one moment, and a rejoin saves what was lost";

type P = Property<Search<Mirror>>;

/// The properties of a model within `bounds`.
pub(super) fn all(bounds: &Bounds) -> Vec<P> {
    let mut all = vec![
        P::always(P0, |_, state| state.fault.is_none()),
        P::always(WRITES, |model, state| keeps_writes(model, state)),
        P::always(RECOVERS, |model, state| model.completes(state).is_ok()),
        P::sometimes("all processes reach their goals, and all writes are acknowledged", |_, state| {
            state.processes.iter().all(|process| process.reached.is_some())
                && state.writes.iter().all(|write| write.after.is_some())
        }),
    ];
    if bounds.paired {
        all.push(P::always(ONE_PRIMARY, |_, state| {
            rivals(state).all(|[old, new]| old.state.era.timeline != new.state.era.timeline)
        }));
        all.push(P::always(VERSIONS, |_, state| {
            rivals(state).all(|[old, new]| {
                old.state.era.timeline == new.state.era.timeline
                    || old.contents.revision < new.contents.revision
            })
        }));
        all.push(P::always(TIMES, |_, state| keeps_times(state)));
    }
    if bounds.timeouts > 0 {
        all.push(P::sometimes("one shard serves again while the other is demoted", |_, state| {
            let has = |role| state.clusters.reports(Side::Source).any(|report| report.state.role == role);
            state.timeouts > 0 && has(Role::Primary) && has(Role::Secondary)
        }));
    }
    if bounds.processes.contains(&Goal::Rejoin) {
        all.push(P::sometimes("a lost write is saved", |_, state| {
            state.writes.iter().any(|write| write.is_saved)
        }));
    }
    if bounds.ops.contains(&Operation::AppendBoth) {
        all.push(P::sometimes("a promotion installs a pending write", |_, state| {
            let is_new =
                |report: &ShardReport| report.state.round.is_some_and(|round| round.contents.revision == 0);
            state.clusters.served(Side::Target).any(|(_, report, value)| is_new(report) && !value.is_empty())
                && state.txns.iter().all(|command| command.0 == Side::Source)
        }));
    }
    if bounds.moves.is_some() {
        all.push(P::sometimes("the shard has moved", |_, state| {
            state.clusters.0.iter().any(|groups| groups[0].reports.len() == 2)
        }));
    }
    all
}

/// The shards that serve in both clusters, the older timeline first.
fn rivals(state: &State) -> impl Iterator<Item = [&ShardReport; 2]> {
    state.clusters.served(Side::Source).filter_map(|(_, source, _)| {
        let (_, target, _) =
            state.clusters.served(Side::Target).find(|(_, target, _)| target.shard == source.shard)?;
        Some(if source.state.era < target.state.era { [source, target] } else { [target, source] })
    })
}

pub(super) fn keeps_writes(model: &Mirror, state: &State) -> bool {
    Side::BOTH.into_iter().all(|side| {
        state.clusters.served(side).all(|(_, report, value)| {
            let is_own_store = side == Side::Target && report.state.round.is_none();
            let timeline = if is_own_store { u64::MAX } else { report.state.era.timeline };
            let is_due = |number: &usize| {
                let write = state.writes[*number];
                let op = model.bounds.ops[*number];
                let is_here = op == Operation::AppendBoth || op.shard() == usize::from(report.shard.0);
                is_here && write.after.is_some() && write.timeline == Some(timeline)
            };
            bits(value).count_ones() as usize == value.len()
                && (0..state.writes.len()).filter(is_due).all(|number| bits(value) & 1 << number != 0)
        })
    })
}

fn keeps_times(state: &State) -> bool {
    let left = TTL_MS - u64::from(state.timeouts) * PAUSE_MS..=TTL_MS;
    Side::BOTH.into_iter().flat_map(|side| state.clusters.served(side)).all(|(store, report, _)| {
        let lease = || store.query(&Query::Ttl { shard: ShardId(0), key: lease_key() });
        store.log_time() >= LOG_TIME
            && (report.shard != ShardId(0)
                || matches!(lease(), Answer::Ttl(Ttl::In(ms)) if left.contains(&ms)))
    })
}
