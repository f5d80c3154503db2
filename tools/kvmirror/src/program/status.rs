//! `kvmirror status`: shows both clusters as far as they answer, and changes nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use cmdline::failure::{Exit, Failure};
use cmdline::output::{self, human_bytes, human_duration};
use kvmirror::plan::{Goal, View};
use kvmirror::{Environment, Error};
use kvstore::mirror::{Role, Side};
use serde::Serialize;
use serde_json::json;

use crate::commands::Context;

/// Lag above which the status warns, in intervals.
const LATE_INTERVALS: u32 = 10;

#[derive(Serialize)]
struct ClusterStatus {
    id: Option<String>,
    /// Several names, joined with `+`, while the role changes.
    role: String,
    timeline: Option<u64>,
    keys: Option<u64>,
    lag_ms: Option<u64>,
    staged_bytes: u64,
    error: Option<String>,
}

pub(crate) async fn show(context: &mut Context, lag_max: Option<Duration>) -> Result<(), Failure> {
    let [source, target] = context.mirror.survey(Goal::Settle).await;
    let view = View { ids: [source.id, target.id], shards: [source.shards, target.shards], is_saved: false };
    let errors = [source.error, target.error];
    let now_ms = context.console.now_ms();
    let clusters = Side::BOTH.map(|side| status_of(&view, side, errors[side as usize].as_ref(), now_ms));
    let mut table = output::table(["cluster", "role", "timeline", "keys", "lag", "id"]);
    for (side, cluster) in Side::BOTH.into_iter().zip(&clusters) {
        let number = |number: Option<u64>| number.map(|number| number.to_string());
        let lag = cluster.lag_ms.map(|ms| human_duration(Duration::from_millis(ms)));
        let copying = (cluster.role == Role::Secondary.name())
            .then(|| format!("no copy yet ({} received)", human_bytes(cluster.staged_bytes)));
        let cells = [number(cluster.timeline), number(cluster.keys), lag.or(copying), cluster.id.clone()];
        table.add_row(
            [side.to_string(), cluster.role.clone()]
                .into_iter()
                .chain(cells.map(|cell| cell.unwrap_or("-".into()))),
        );
    }
    let json = json!({ "source": clusters[0], "target": clusters[1] });
    if let Some(error) = errors.into_iter().flatten().next() {
        let _unwritten = context.console.result(&table.trim_fmt(), json);
        return Err(context.failure(error));
    }
    let written = context.result_with_warnings(&table.trim_fmt(), json).await;
    check_roles(&view, context)?;
    let lag = clusters.iter().find_map(|cluster| cluster.lag_ms).map(Duration::from_millis);
    let advice = format!("start `kvmirror run {}`, or read its log", context.console.config.name);
    if let Some(lag_max) = lag_max.filter(|lag_max| lag.is_none_or(|lag| lag >= *lag_max)) {
        return Err(Failure::new(
            Exit::CheckFailed,
            "LAG",
            format!("the secondary has no copy from the last {lag_max:?}"),
        )
        .hint(advice));
    }
    if lag > Some(context.console.config.interval * LATE_INTERVALS) {
        context.console.say(&format!("warning: the secondary is behind; {advice}"));
    }
    written
}

fn status_of(view: &View, side: Side, error: Option<&Error>, now_ms: u64) -> ClusterStatus {
    let shards = view.of(side);
    let roles: BTreeSet<&str> =
        shards.iter().map(|shard| shard.state.role.name()).chain(error.map(|_| "unknown")).collect();
    ClusterStatus {
        id: view.ids[side as usize].map(|id| format!("{id:032x}")),
        role: Vec::from_iter(roles).join("+"),
        timeline: shards.iter().map(|shard| shard.state.data_timeline).max(),
        keys: error.is_none().then(|| shards.iter().map(|shard| shard.keys).sum()),
        lag_ms: view.synced_ms(side).map(|ms| now_ms.saturating_sub(ms)),
        staged_bytes: shards.iter().filter_map(|shard| shard.staged).map(|staged| staged.bytes).sum(),
        error: error.map(ToString::to_string),
    }
}

/// Fails unless there is one primary and one secondary.
fn check_roles(view: &View, context: &Context) -> Result<(), Failure> {
    let name = &context.console.config.name;
    if let Err(refusal @ Error::Refused(_)) = view.next_step(Goal::Settle, 0) {
        return Err(context.failure(refusal));
    }
    if let Some(side) = Side::BOTH.into_iter().find(|side| view.depose(*side).is_some()) {
        let failure = Failure::new(
            Exit::Precondition,
            "DEPOSED",
            format!("{side} has missed a failover, and may still accept writes"),
        );
        return Err(failure
            .hint(format!("`kvmirror rejoin {name} --lost lost.jsonl` stops it, and saves these writes")));
    }
    if view.primary().is_none_or(|primary| view.of(primary).iter().any(|shard| shard.state.role.is_passive()))
    {
        let failure = Failure::new(
            Exit::Precondition,
            "NOT_PRIMARY",
            "a change of the primary is unfinished, so some shards don't serve",
        );
        return Err(failure.hint(format!("repeat that command, or start `kvmirror run {name}`")));
    }
    Ok(())
}
