//! Compares docs/reference/kvmon.md with the code.

use clap::CommandFactory as _;
use test_helpers::docgen::{Page, commands, source};

const KVMON: Page = Page("kvmon.md");

#[test]
fn every_command_and_flag_has_an_entry() {
    let mut kvmon = crate::Cli::command();
    kvmon.build();
    let own = kvmon.get_subcommands().filter(|command| command.get_name() != "help");
    KVMON
        .check("commands", &own.map(|command| commands::sections_in(&kvmon, command, 3)).collect::<String>());
}

#[test]
fn every_metric_has_an_entry() {
    let file = &source::files("tools/kvmon/src/metrics.rs")[0];
    let names = source::arguments(file, "add", 1).into_iter().filter_map(source::literal);
    let is_counter = |name: &str| !name.ends_with("_seconds") && !name.ends_with("_hops");
    KVMON.check_rows(
        "metrics",
        names.map(|name| format!("synod_{name}{}", if is_counter(name) { "_total" } else { "" })),
    );
}
