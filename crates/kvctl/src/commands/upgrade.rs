//! `upgrade`: shows the releases of the nodes, and decides when the cluster may begin to use new formats. It needs no
//! quorum.

use connections::admin_v2::{self, Answer};
use connections::context::Context;
use connections::nodes::{self, Node};
use serde_json::{Value as Json, json};
use wire::v1::StatusResponse;
use wire::v2::{SetHoldRequest, Upgrade};

use crate::admin::releases::{self, Releases};
use crate::failure::{Exit, Failure};
use crate::output;

/// The subcommands of `upgrade`.
#[derive(clap::Subcommand, Clone, Copy, Debug)]
pub(crate) enum UpgradeCommand {
    /// Show the release of each node, and whether you can still downgrade to the previous one
    #[command(after_help = "Example:\n  kvctl upgrade status")]
    Status,
    /// Stay on the format version in use, so that you can still downgrade every node
    #[command(
        after_help = "Example:\n  kvctl upgrade hold\n\nRun it after the first node is upgraded, and before the last. The \
        hold survives restarts. Features that need a newer format version wait for `kvctl upgrade finish`."
    )]
    Hold,
    /// End a hold, so that the cluster may use the new release's format version
    #[command(
        after_help = "Example:\n  kvctl upgrade finish\n\nOnce all nodes are upgraded, the cluster switches to \
        the new format version at once. From then on, a release that can't read that version \
        refuses to start on the data directories."
    )]
    Finish,
}

pub(crate) async fn run(command: UpgradeCommand, context: &Context) -> Result<(), Failure> {
    let mut cluster = Reports::take(context).await?;
    let already = match command {
        UpgradeCommand::Status => None,
        UpgradeCommand::Hold => Some(cluster.decide(Decision::Hold, context).await?),
        UpgradeCommand::Finish => Some(cluster.decide(Decision::Finish, context).await?),
    };
    if let Some(warning) = cluster.hold_warning() {
        output::message(warning);
    }
    if !context.is_json() {
        return output::data(cluster.text().as_bytes());
    }
    let mut json = cluster.json();
    if let Some(already) = already {
        json["already"] = already.into();
    }
    output::object(json)
}

#[derive(Clone, Copy, PartialEq)]
enum Decision {
    Hold,
    Finish,
}

/// The reports of all nodes. The lists have the same order.
struct Reports {
    nodes: Vec<Node>,
    statuses: Vec<Result<StatusResponse, Failure>>,
    upgrades: Vec<Answer<Upgrade>>,
}

impl Reports {
    async fn take(context: &Context) -> Result<Reports, Failure> {
        let (all, _) = nodes::discover_all(context).await?;
        let reach = nodes::reach(context);
        let (statuses, details) =
            tokio::join!(nodes::statuses(&all, &reach), admin_v2::statuses(&all, &reach));
        if statuses.iter().all(Result::is_err) {
            return Err(nodes::nobody(&all, nodes::reason(&statuses)));
        }
        let upgrades = details.into_iter().map(|answer| Ok(answer?.upgrade.unwrap_or_default())).collect();
        Ok(Reports { nodes: all, statuses, upgrades })
    }

    fn releases(&self) -> Releases {
        Releases::new(self.statuses.iter().flatten(), self.upgrades.iter().flatten())
    }

    /// Sends a decision to all nodes. One is enough, because it passes the decision on. Returns whether it was in force
    /// already.
    async fn decide(&mut self, decision: Decision, context: &Context) -> Result<bool, Failure> {
        let held = decision == Decision::Hold;
        let Some(before) = self.releases().upgrade else { return Err(self.no_answer()) };
        // A node that doesn't answer may know a decision with the present number.
        let request = SetHoldRequest { held, decision: before.decision.saturating_add(1) };
        self.upgrades = admin_v2::set_hold(&self.nodes, &nodes::reach(context), request).await;
        match self.releases().upgrade {
            Some(after) if after.held == held => Ok(before.held == held),
            Some(_) => Err(Failure::new(
                Exit::Precondition,
                "SUPERSEDED",
                "another command has decided the opposite meanwhile",
            )
            .hint("see `kvctl upgrade status`, and run the command again")),
            None => {
                let failure = self.no_answer();
                Err(if failure.exit() == Exit::NotAllowed { failure } else { failure.unknown() })
            }
        }
    }

    /// A warning if the loss of a minority of the nodes could end the hold.
    fn hold_warning(&self) -> Option<String> {
        let holders = self.rows().filter(|(_, _, upgrade)| upgrade.is_some_and(|upgrade| upgrade.held));
        let names: Vec<String> = holders.map(|(node, ..)| node.name()).collect();
        (!names.is_empty() && 2 * names.len() <= self.nodes.len()).then(|| {
            format!(
                "warning: the hold is stored only on {}, and is lost with that data. Other nodes store it once they are \
                 up; check that with `kvctl upgrade status` before you upgrade the last node",
                names.join(", ")
            )
        })
    }

    fn no_answer(&self) -> Failure {
        nodes::nobody(&self.nodes, nodes::reason(&self.upgrades))
    }

    fn rows(&self) -> impl Iterator<Item = (&Node, Option<&StatusResponse>, Option<&Upgrade>)> {
        let statuses = self.statuses.iter().map(|status| status.as_ref().ok());
        let upgrades = self.upgrades.iter().map(|upgrade| upgrade.as_ref().ok());
        self.nodes.iter().zip(statuses).zip(upgrades).map(|((node, status), upgrade)| (node, status, upgrade))
    }

    fn text(&self) -> String {
        let mut table =
            output::table(["node", "address", "release", "reads formats", "uses formats", "hold"]);
        for (node, status, upgrade) in self.rows() {
            let mut row =
                vec![node.name(), node.address.clone(), status.map_or("down".to_owned(), releases::of)];
            if let Some(upgrade) = upgrade {
                let hold = if upgrade.held { "yes" } else { "no" };
                row.extend([
                    upgrade.formats.to_string(),
                    upgrade.formats_in_use.to_string(),
                    hold.to_owned(),
                ]);
            }
            table.add_row(row);
        }
        let releases = self.releases();
        let mut lines = vec![table.to_string(), String::new()];
        lines.extend(releases.warning());
        lines.extend(releases.way_back());
        let down = self.rows().filter(|(_, status, _)| status.is_none());
        lines.extend(down.map(|(node, ..)| {
            format!("{} is down; if it had a hold, new formats wait until it is back or removed", node.name())
        }));
        lines.join("\n") + "\n"
    }

    fn json(&self) -> Json {
        let nodes = self.rows().map(|(node, status, upgrade)| {
            json!({
                "id": node.id,
                "address": node.address,
                "up": status.is_some(),
                "version": status.map(|it| &it.version),
                "formats": upgrade.map(|it| it.formats),
                "formats_in_use": upgrade.map(|it| it.formats_in_use),
                "held": upgrade.map(|it| it.held),
            })
        });
        let mut json = self.releases().json();
        json["nodes"] = nodes.collect();
        json
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reports of three nodes, of which the first ones have a hold.
    fn with_holders(holders: u32) -> Reports {
        let nodes = (1..=3).map(|id| Node { id: Some(id), address: format!("h:{id}") }).collect();
        let statuses = (1..=3).map(|node| Ok(StatusResponse { node, ..StatusResponse::default() })).collect();
        let upgrades = (1..=3).map(|id| Ok(Upgrade { held: id <= holders, ..Upgrade::default() })).collect();
        Reports { nodes, statuses, upgrades }
    }

    #[test]
    fn a_hold_on_a_minority_of_the_nodes_has_a_warning() {
        assert_eq!(with_holders(0).hold_warning(), None);
        assert!(with_holders(1).hold_warning().unwrap().contains("only on n1,"));
        assert_eq!(with_holders(2).hold_warning(), None);
    }
}
