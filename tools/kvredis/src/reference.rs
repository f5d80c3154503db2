//! Generates the end of `docs/reference/redis.md`. With `cargo x record gateway`, the test writes it.

use clap::CommandFactory;

use crate::cli::Cli;
use crate::commands::{Spec, UNSUPPORTED};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/redis.md");
const START: &str = "<!-- tools/kvredis/src/reference.rs generates the rest of this page. -->\n";
/// Commands of which the gateway has only some subcommands. The page lists these.
const WITH_SUBCOMMANDS: [&str; 7] = ["client", "command", "config", "function", "memory", "pubsub", "script"];

fn generate() -> String {
    let mut page = "\n## Flags\n\n| flag | variable | default | meaning |\n|---|---|---|---|\n".to_owned();
    for flag in Cli::command().get_arguments().filter(|flag| !flag.is_global_set() && !flag.is_hide_set()) {
        let variable = flag.get_env().unwrap_or_default().display();
        let default =
            flag.get_default_values().first().map(|value| value.to_string_lossy()).unwrap_or_default();
        page += &format!(
            "| `--{}` | {variable} | {default} | {}. |\n",
            flag.get_long().unwrap(),
            flag.get_help().unwrap()
        );
    }
    page += "\n## Commands\n\n`COMMAND DOCS NAME` prints the arguments that the gateway accepts.\n\n";
    page += "| group | commands |\n|---|---|\n";
    for (group, specs) in Spec::groups() {
        let commands: Vec<String> = specs.iter().map(table_entry).collect();
        page += &format!("| {group} | {} |\n", commands.join(", "));
    }
    page += "\n## Unsupported commands\n\nAll other commands get `ERR unknown command`.\n\n| feature | commands |\n|---|---|\n";
    for (feature, names) in UNSUPPORTED {
        page += &format!("| {feature} | {} |\n", names.to_uppercase().replace(' ', ", "));
    }
    page
}

fn table_entry(spec: &Spec) -> String {
    let name = spec.name.to_uppercase();
    if !WITH_SUBCOMMANDS.contains(&spec.name) {
        return format!("`{name}`");
    }
    format!("`{name} {}`", spec.syntax.replace('|', "\\|"))
}

#[test]
fn the_reference_is_current() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (written, generated) = page.split_once(START).unwrap();
    if std::env::var_os("UPDATE_EXPECTED").is_some() {
        std::fs::write(PAGE, [written, START, &generate()].concat()).unwrap();
    } else {
        assert_eq!(generated, generate(), "`cargo x record gateway` rewrites the page");
    }
}
