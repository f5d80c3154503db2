//! Compares docs/reference/kvmirror.md with the code.

use clap::CommandFactory as _;
use kvmirror::Event;
use test_helpers::docgen::{Page, commands};

use crate::metrics::Metrics;

const KVMIRROR: Page = Page("kvmirror.md");

#[test]
fn every_command_and_flag_has_an_entry() {
    let mut program = crate::Cli::command();
    program.build();
    let own = program.get_subcommands().filter(|command| command.get_name() != "help");
    KVMIRROR.check(
        "commands",
        &own.map(|command| commands::sections_in(&program, command, 3)).collect::<String>(),
    );
}

#[test]
fn every_metric_has_an_entry() {
    let metrics = Metrics::default();
    let mut page = String::new();
    metrics.record(&Event::Synced(1));
    prometheus_client::encoding::text::encode(&mut page, &metrics.registry(1)).unwrap();
    let names = page
        .lines()
        .filter_map(|line| line.split(' ').next())
        .filter(|name| name.starts_with("synod_mirror"));
    KVMIRROR.check_rows("metrics", names.map(str::to_owned));
}
