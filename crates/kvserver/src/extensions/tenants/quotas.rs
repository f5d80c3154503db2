//! Runs the [`Coordinator`] of quotas while this node leads the shardmaster, and answers the calls about tenants.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvstore::command::Reply;
use kvstore::entry::GroupCommand;
use kvstore::query::{Answer, Query};
use kvstore::quota::{Coordinator, Message, QuotaCommand, total_usage};
use kvstore::usage::Usage;
use kvstore::{cluster_snapshot, machine};
use rand::RngExt as _;
use shardmaster::command::Command;
use shardmaster::group::{Group, GroupState};
use shardmaster::ids::{GroupRef, SHARDMASTER};
use shardmaster::query as master;
use shardmaster::tenants::{Tenancy, TenantCommand, TenantTable};
use tokio::time::{Instant, sleep, timeout};
use wire::v1;

use crate::extensions::tenants::messages::{storage_of, tenants_of};
use crate::groups::client::GroupClient;

/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// The name of this module in log lines and log filters.
const LOG_TARGET: &str = "kvserver::cluster::quotas";
/// Minimum pause while writes wait for allowances.
const URGENT_PAUSE: Duration = Duration::from_millis(50);
/// Maximum time by which a joining group without a leader delays a round.
const JOINING_TIMEOUT: Duration = Duration::from_millis(500);
/// Time after which failing rounds are logged, and logged again.
const WARN_AFTER: Duration = Duration::from_secs(30);
/// Maximum time for reading the usage of all groups for a client.
const STORAGE_TIMEOUT: Duration = Duration::from_millis(1200);

/// Runs rounds until the node stops.
pub(crate) async fn run(client: Arc<GroupClient>) {
    let context = &client.context;
    let mut updates = context.node.updates();
    let mut own = None;
    let mut failing_since = None;
    loop {
        updates.mark_unchanged();
        if !has_work(&client).await {
            failing_since = None::<Instant>;
            sleep(PAUSE).await;
            if updates.changed().await.is_err() {
                return;
            }
            continue;
        }
        let (id, coordinator) = own.get_or_insert_with(|| {
            let id = context.env.rng().random();
            (id, Coordinator::new(id, context.directory.shards()))
        });
        let began = Instant::now();
        let role = context.mirror_role.get();
        let result = round(&client, *id, coordinator).await;
        failing_since = failing_since.or(Some(began)).filter(|_| result.is_none());
        if failing_since.take_if(|since| since.elapsed() > WARN_AFTER).is_some() {
            tracing::warn!(
                target: LOG_TARGET,
                "tenants get no more room: a group doesn't answer, or refuses all entries"
            );
        }
        let is_urgent = result.unwrap_or(true);
        let pause = if is_urgent { began.elapsed().clamp(URGENT_PAUSE, PAUSE) } else { PAUSE };
        // The new primary of a mirror has no valid allowances.
        let _unchanged = timeout(pause, context.mirror_role.wait_for(|known| known.get() != role)).await;
    }
}

/// Whether this node leads the shardmaster, and a tenant has limits or a group needs the table.
async fn has_work(client: &GroupClient) -> bool {
    let context = &client.context;
    if !context.led().contains(&SHARDMASTER) || context.directory.shards() == 0 {
        return false;
    }
    let answer = context.read(SHARDMASTER, machine::Query::Master(master::Query::Tenants)).await;
    let Some(machine::Answer::Master(master::Answer::Tenants(tenancy, groups))) = answer else {
        return false;
    };
    tenancy.table.tenants.iter().any(|tenant| [tenant.storage, tenant.rates] != [[None; 2]; 2])
        || groups.iter().any(|group| tenancy.is_awaited_by(group))
}

/// Runs a round. Returns whether the next one is urgent, or `None` if it failed.
async fn round(client: &GroupClient, id: u64, coordinator: &mut Coordinator) -> Option<bool> {
    let submit = |command| client.submit(Command::Tenants(command), Duration::ZERO);
    let master::Answer::Tenants(tenancy, groups) =
        client.query(master::Query::Tenants, Duration::ZERO).await.ok()?
    else {
        return None;
    };
    if !coordinator.begin(&tenancy, &groups) {
        return submit(TenantCommand::BeginTerm(id)).await.ok().map(|_| true);
    }
    let joining =
        groups.iter().filter(|group| group.state == GroupState::Joining && tenancy.is_awaited_by(group));
    let installs =
        joining.map(|group| timeout(JOINING_TIMEOUT, send(client, group.group_ref, coordinator.install())));
    let installs = join_all(installs.collect::<Vec<_>>());
    let (is_urgent, joined) = tokio::join!(grant(client, coordinator), installs);
    let installed = joined.into_iter().flatten().flatten().chain(coordinator.confirmed().iter().copied());
    let new: BTreeSet<GroupRef> = installed.filter(|group| !tenancy.installed.contains(group)).collect();
    if !new.is_empty() {
        submit(TenantCommand::Installed(tenancy.table.version, new)).await.ok()?;
    }
    is_urgent
}

async fn grant(client: &GroupClient, coordinator: &mut Coordinator) -> Option<bool> {
    while let Some((message, groups)) = coordinator.pending() {
        match message {
            Message::Command(command) => {
                send_all(
                    client,
                    coordinator,
                    groups.into_iter().map(|group| (group, command.clone())).collect(),
                )
                .await?;
            }
            Message::Read(query) => {
                for (group, answer) in groups.iter().zip(read_all(client, &groups, &query).await?) {
                    coordinator.on_answer(*group, answer).then_some(())?;
                }
            }
        }
    }
    let outcome = coordinator.finish();
    send_all(client, coordinator, outcome.grants).await?;
    Some(outcome.is_urgent)
}

/// Sends commands in parallel. Returns `None` unless all were applied.
async fn send_all(
    client: &GroupClient,
    coordinator: &mut Coordinator,
    commands: Vec<(GroupRef, QuotaCommand)>,
) -> Option<()> {
    let applied = join_all(commands.into_iter().map(|(group, command)| send(client, group, command))).await;
    for group in applied.iter().flatten() {
        coordinator.on_applied(*group);
    }
    applied.iter().all(Option::is_some).then_some(())
}

/// Returns the group if it has applied the command.
async fn send(client: &GroupClient, group: GroupRef, command: QuotaCommand) -> Option<GroupRef> {
    let reply = client.command(group, GroupCommand::Quota(command)).await;
    let reply = reply.inspect_err(
        |error| tracing::debug!(target: LOG_TARGET, %group, %error, "a group didn't get its quotas"),
    );
    (reply == Ok(Reply::Acked)).then_some(group)
}

async fn read_all(client: &GroupClient, groups: &[GroupRef], query: &Query) -> Option<Vec<Answer>> {
    let answers = join_all(groups.iter().map(|group| client.query_store(*group, query.clone()))).await;
    answers.into_iter().map(Result::ok).collect()
}

/// The table for a client.
pub(crate) async fn describe(
    client: &GroupClient,
    tenancy: &Tenancy,
    groups: &[Group],
    with_storage: bool,
) -> v1::TenantsResponse {
    let table = &tenancy.table;
    let waiting =
        groups.iter().filter(|group| group.state != GroupState::Joining && tenancy.is_awaited_by(group));
    let waiting = waiting.map(|group| group.group_ref.group.0).collect();
    let mut storage = Vec::new();
    if with_storage && let Ok(usage) = timeout(STORAGE_TIMEOUT, read_usage(client, table, groups)).await {
        storage = storage_of(table, &usage);
    }
    v1::TenantsResponse { version: table.version, tenants: tenants_of(table), waiting, storage }
}

/// Reads all groups until their answers fit together.
async fn read_usage(client: &GroupClient, table: &TenantTable, groups: &[Group]) -> Vec<Usage> {
    let groups = Vec::from_iter(cluster_snapshot::Coordinator::participants(groups));
    loop {
        let answers = read_all(client, &groups, &Query::Usage(Vec::new())).await.into_iter().flatten();
        let answers: Vec<_> = answers
            .filter_map(|answer| if let Answer::Usage(usage) = answer { Some(*usage) } else { None })
            .collect();
        if let Some(total) =
            total_usage(table, client.context.directory.shards(), &answers).filter(|_| !answers.is_empty())
        {
            return total;
        }
        sleep(URGENT_PAUSE).await;
    }
}
