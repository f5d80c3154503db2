//! Changes the table of tenants without losing a concurrent change, and waits until all groups enforce it.

use std::collections::BTreeMap;
use std::time::Duration;

use connections::context::Context;
use connections::tally::Work;
use serde_json::json;
use tokio::time::sleep;
use wire::v1::{Tenant, TenantsResponse};

use super::limits::{self, KINDS};
use crate::commands::wildcard;
use crate::deadline::Deadline;
use crate::failure::{Exit, Failure};
use crate::output::{self, quoted};
use crate::settings::duration;

const POLL: Duration = Duration::from_millis(50);

/// Flags of all commands that change tenants.
#[derive(clap::Args, Debug)]
pub(crate) struct ChangeArgs {
    /// Show what would change, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Maximum time to wait until all groups enforce the change
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    wait_timeout: Duration,
}

/// The tenants that differ, before and after, by name.
type Changes<'a> = BTreeMap<&'a str, [Option<&'a Tenant>; 2]>;

/// Reads the table.
pub(super) async fn read(context: &Context, with_storage: bool) -> Result<TenantsResponse, Failure> {
    Ok(context.client().await?.shardmaster().tenants(with_storage).await?)
}

/// Replaces the table by its edited form, and prints the changes, or else `unchanged`. `warnings` are those about the input.
pub(super) async fn make(
    edit: impl Fn(Vec<Tenant>) -> Result<Vec<Tenant>, Failure>,
    unchanged: &str,
    mut warnings: Vec<String>,
    args: &ChangeArgs,
    context: &Context,
) -> Result<(), Failure> {
    let [old, new] = store(edit, args.dry_run, context).await?;
    let changes = changes(&old, &new);
    if !context.is_json() {
        let lines: Vec<String> =
            changes.iter().map(|(name, change)| describe(name, *change, args.dry_run)).collect();
        output::line(if lines.is_empty() {
            format!("nothing to change: {unchanged}")
        } else {
            lines.join("\n")
        })?;
    }
    if !args.dry_run {
        context.tally.begin(Work::Waiting);
        wait(args.wait_timeout, context).await?;
    }
    for tenant in changes.values().filter_map(|[_, after]| *after) {
        warnings.extend(
            wildcard::warning(&tenant.prefix).map(|text| format!("tenant {:?}: {text}", tenant.name)),
        );
    }
    warnings.extend(exceeded_limits(&changes, context).await);
    if context.is_json() {
        let changes = changes.iter().map(|(name, [before, after])| json!({ "tenant": name, "before": before.map(limits::json), "after": after.map(limits::json) }));
        let changes = Vec::from_iter(changes);
        return output::object(
            json!({ "already": changes.is_empty(), "dry_run": args.dry_run, "changes": changes, "warnings": warnings }),
        );
    }
    for warning in warnings {
        output::message(format!("warning: {warning}"));
    }
    Ok(())
}

/// Returns the old and the new table.
async fn store(
    edit: impl Fn(Vec<Tenant>) -> Result<Vec<Tenant>, Failure>,
    dry_run: bool,
    context: &Context,
) -> Result<[Vec<Tenant>; 2], Failure> {
    let shardmaster = context.client().await?.shardmaster();
    let deadline = Deadline::after(Some(context.settings.timeout), context.settings.output);
    loop {
        let old = read(context, false).await?;
        let new = edit(old.tenants.clone())?;
        limits::check(&new).map_err(|error| Failure::usage(error.to_string()))?;
        let stored = shardmaster.set_tenants(old.version, &new, dry_run).await.map_err(Failure::from);
        match stored {
            Ok(true) => return Ok([old.tenants, new]),
            Ok(false) if deadline.has_passed() => {
                return Err(Failure::new(
                    Exit::Unavailable,
                    "BUSY",
                    "other clients keep changing the tenants",
                ));
            }
            Ok(false) => sleep(POLL.mul_f64(rand::random())).await,
            Err(failure) if failure.exit() == Exit::Unknown => {
                return Err(failure.hint("it is safe to repeat the command"));
            }
            Err(failure) => return Err(failure),
        }
    }
}

async fn wait(limit: Duration, context: &Context) -> Result<(), Failure> {
    let deadline = Deadline::after(Some(limit), context.settings.output);
    let spinner = output::spinner();
    loop {
        let lack = match read(context, false).await {
            Ok(table) if table.waiting.is_empty() => return Ok(()),
            Ok(table) => not_enforced(&table.waiting),
            Err(failure) => format!("may not be enforced yet: {}", failure.message()),
        };
        let message = format!("the table is stored, but {lack}");
        if deadline.has_passed() {
            let hint = "a tenant with a new or lower storage limit can't grow until every group has a leader; see `kvctl status`";
            return Err(Failure::new(Exit::Failed, "TIMEOUT", message).hint(hint).executed());
        }
        spinner.set_message(message);
        sleep(POLL).await;
    }
}

/// Says that these groups lack the table.
pub(super) fn not_enforced(groups: &[u32]) -> String {
    format!("isn't enforced yet by {}", Vec::from_iter(groups.iter().map(|id| format!("g{id}"))).join(", "))
}

fn changes<'a>(old: &'a [Tenant], new: &'a [Tenant]) -> Changes<'a> {
    let mut changes = Changes::new();
    for (side, table) in [old, new].into_iter().enumerate() {
        for tenant in table {
            changes.entry(&tenant.name).or_default()[side] = Some(tenant);
        }
    }
    changes.retain(|_, [before, after]| before != after);
    changes
}

fn describe(name: &str, [before, after]: [Option<&Tenant>; 2], dry_run: bool) -> String {
    let subject = format!("tenant {name:?}{}", if dry_run { " would be" } else { "" });
    let Some(after) = after else { return format!("{subject} removed; its keys stay") };
    let mut parts = Vec::new();
    let mut add = |key: &str, old: String, new: String| {
        parts.push(if before.is_some() { format!("{key} {old} -> {new}") } else { format!("{key} {new}") });
    };
    let old = before.cloned().unwrap_or_default();
    if old.prefix != after.prefix {
        add("prefix", quoted(&old.prefix), quoted(&after.prefix));
    }
    for (((key, show), old), new) in KINDS.into_iter().zip(limits::of(&old)).zip(limits::of(after)) {
        if old != new {
            add(&key.replace('_', " "), old.map_or("none".into(), show), new.map_or("none".into(), show));
        }
    }
    format!("{subject} {}: {}", if before.is_some() { "changed" } else { "added" }, parts.join(", "))
}

/// Names the changed tenants that are above a limit. The groups measure only the prefixes of the stored table.
async fn exceeded_limits(changes: &Changes<'_>, context: &Context) -> Vec<String> {
    let limited: Vec<_> = changes
        .values()
        .filter_map(|[_, after]| after.filter(|it| it.max_keys.or(it.max_bytes).is_some()))
        .collect();
    let table = read(context, !limited.is_empty()).await.unwrap_or_default();
    let mut warnings = Vec::new();
    for tenant in limited {
        let name = &tenant.name;
        let Some((_, stored)) =
            table.tenants.iter().zip(&table.storage).find(|(it, _)| it.prefix == tenant.prefix)
        else {
            warnings
                .push(format!("the usage of tenant {name:?} isn't known yet, so it may be above its limits"));
            continue;
        };
        for (((key, show), limit), used) in
            KINDS.into_iter().zip(limits::of(tenant)).zip([stored.keys, stored.bytes])
        {
            if let Some(limit) = limit.filter(|limit| used > *limit) {
                let used = show(used);
                let limit = show(limit);
                warnings.push(format!("tenant {name:?} is above its limit ({key}: {used} of {limit}); nothing is deleted, but it can't grow"));
            }
        }
    }
    warnings
}
