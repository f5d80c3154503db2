//! Lays out `kvctl --help`: examples, and then the commands under headings. The parser itself supports only one list.

use std::fmt::Write as _;

use clap::Command;

/// The headings with their commands, in the order in which users need them.
pub(crate) const HEADINGS: [(&str, &[&str]); 10] = [
    ("Key commands", &["get", "put", "append", "del", "cas", "incr", "scan", "expire", "persist", "ttl"]),
    ("Transaction commands", &["mget", "mput", "swap", "txn"]),
    ("Coordination commands", &["watch", "lock", "elect"]),
    ("Import and backup commands", &["import", "export", "backup"]),
    ("Inspection commands", &["status", "health", "console", "locate", "log", "explain", "trace"]),
    (
        "Cluster commands",
        &["node", "upgrade", "member", "group", "shard", "config", "migration", "rebalance"],
    ),
    ("Tenant commands", &["tenant", "usage"]),
    ("Security commands", &["certs", "token", "whoami"]),
    ("Demo and test commands", &["demo", "fault", "check", "bench"]),
    ("Other commands", &["shell", "completion", "version"]),
];

/// The examples with which the help begins: the command, the line, and its effect.
const EXAMPLES: [(&str, &str, &str); 5] = [
    ("demo", "demo", "start three nodes on this machine, with a shell"),
    ("put", "put greeting hello", "write a key"),
    ("get", "get greeting", "read it"),
    ("status", "-o json status", "show the nodes and groups, for a script"),
    ("export", "export users/", "print every key with this prefix as JSON"),
];

/// Extends the definition of the command line.
pub(crate) trait Headings {
    /// Groups the commands that aren't hidden under headings.
    #[must_use]
    fn with_headings(self) -> Self;
}

impl Headings for Command {
    fn with_headings(self) -> Command {
        let (header, literal) = (self.get_styles().get_header(), self.get_styles().get_literal());
        let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
        let _ = writeln!(template, "\n{header}Examples:{header:#}");
        for (name, line, effect) in EXAMPLES {
            if self.find_subcommand(name).is_some_and(|command| !command.is_hide_set()) {
                let _ = writeln!(template, "  kvctl {line:22}{effect}");
            }
        }
        let row = |name: &str, about: &str| format!("  {literal}{name:12}{literal:#}{about}\n");
        for (heading, names) in HEADINGS {
            let _ = writeln!(template, "\n{header}{heading}:{header:#}");
            let commands = names.iter().filter_map(|name| self.find_subcommand(name));
            for command in commands.filter(|command| !command.is_hide_set()) {
                template += &row(command.get_name(), &summary(command));
            }
        }
        template += &row("help", "Print this help, or the help of a command");
        let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
        self.help_template(template)
    }
}

/// Returns the description of a command, with its aliases.
fn summary(command: &Command) -> String {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let aliases: Vec<&str> = command.get_visible_aliases().collect();
    if aliases.is_empty() { about } else { format!("{about} (also: {})", aliases.join(", ")) }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_command_is_under_one_heading() {
        let definition = Cli::command();
        let mut defined: Vec<&str> = definition.get_subcommands().map(Command::get_name).collect();
        let mut listed = HEADINGS.map(|(_, names)| names).concat();
        defined.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, defined);
    }

    #[test]
    fn the_help_begins_with_the_demo_and_names_the_other_programs() {
        let help = Cli::command().render_long_help().to_string();
        let lines: Vec<&str> = help.lines().collect();
        assert!(lines[4] == "Examples:" && lines[5].starts_with("  kvctl demo "), "{help}");
        assert_eq!(lines[11..13], ["Key commands:", "  get         Read a key"], "{help}");
        assert!(help.contains("kvmirror") && help.contains("kvmon"), "{help}");
        assert!(help.contains("--endpoints") && help.contains("Exit codes:"), "{help}");
    }
}
