//! `health`: checks whether every group serves the clients of every node, and whether it would survive another failure.

use std::time::Duration;

use connections::context::Context;
use connections::nodes::{self, CallOptions};
use serde_json::json;

use super::ClusterStatus;
use crate::deadline::Deadline;
use crate::failure::{Exit, Failure};
use crate::output;
use crate::settings::duration;

/// Arguments of `health`.
#[derive(clap::Args, Debug)]
pub(crate) struct HealthArgs {
    /// Wait up to TIME for the cluster to become healthy [default without TIME: 5m]
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "5m", value_parser = duration)]
    wait: Option<Duration>,
}

pub(crate) async fn run(args: &HealthArgs, context: &Context) -> Result<(), Failure> {
    let deadline = Deadline::after(args.wait, context.settings.output);
    // A demo cluster that is still starting hasn't published its addresses yet.
    while let Err(failure) = context.endpoints() {
        if !deadline.pause(failure.message()).await {
            return Err(failure);
        }
    }
    let mut options = nodes::reach(context);
    loop {
        let status = deadline.retry(async || reachable_status(context, &mut options).await).await?;
        let problems = status.outages();
        if problems.is_empty() || !deadline.pause(&problems.join("; ")).await {
            return report(&problems, &status.risks(), context);
        }
    }
}

/// Doubles the timeout of the next round if a node has used it up. That node may only be far away.
async fn reachable_status(context: &Context, options: &mut CallOptions) -> Result<ClusterStatus, Failure> {
    let status = ClusterStatus::take_with(context, options).await?;
    if status.answers.iter().any(|answer| answer.as_ref().is_err_and(Failure::is_timeout)) {
        options.within = (2 * options.within).min(context.settings.timeout).max(options.within);
    }
    status.nobody().map_or(Ok(status), Err)
}

fn report(problems: &[String], risks: &[String], context: &Context) -> Result<(), Failure> {
    if context.is_json() {
        output::object(json!({
            "healthy": problems.is_empty(),
            "problems": problems,
            "degraded": !risks.is_empty(),
            "risks": risks,
        }))?;
    }
    if !problems.is_empty() {
        return Err(Failure::new(Exit::Unavailable, "UNHEALTHY", problems.join("; "))
            .hint("`kvctl status` shows nodes and groups"));
    }
    if context.is_json() {
        return Ok(());
    }
    if risks.is_empty() {
        return output::line("healthy: every group has a leader");
    }
    output::line("healthy, but degraded: every group has a leader")?;
    risks.iter().try_for_each(|risk| output::line(format!("  {risk}")))
}
