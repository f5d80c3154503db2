//! Lays out `kvctl --help` and the shorter overview: examples, and then the commands under headings. The parser itself
//! supports only one list.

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
const EXAMPLES: [(&str, &str, &str); 6] = [
    ("demo", "demo --tour", "see Synod survive failures, in five minutes"),
    ("demo", "demo", "start three nodes on this machine, with a shell"),
    ("put", "put greeting hello", "write a key"),
    ("get", "get greeting", "read it"),
    ("status", "-o json status", "show the nodes and groups, for a script"),
    ("export", "export users/", "print every key with this prefix as JSON"),
];

/// Maximum number of examples in the overview, which must fit a screen of 24 rows with a prompt above and below it.
const OVERVIEW_EXAMPLES_MAX: usize = 3;

/// Returns the first help, which only names the commands. A user types `prefix` before each of them.
pub(crate) fn overview(root: &Command, prefix: &str) -> String {
    let mut text = format!("Usage: {prefix}[OPTIONS] <COMMAND>\n\nExamples:\n");
    let examples = EXAMPLES.into_iter().filter(|(name, ..)| is_visible(root, name));
    for (_, line, effect) in examples.take(OVERVIEW_EXAMPLES_MAX) {
        let _ = writeln!(text, "  {prefix}{line:22}{effect}");
    }
    text += "\nCommands:\n";
    for (heading, names) in HEADINGS {
        let topic = heading.trim_end_matches(" commands");
        let names: Vec<&str> = names.iter().copied().filter(|name| is_visible(root, name)).collect();
        let _ = writeln!(text, "  {topic:19}{}", names.join(" "));
    }
    let _ = writeln!(text, "\n`{prefix}help COMMAND` describes a command.");
    let _ = writeln!(text, "`{prefix}--help` summarizes all commands, global options and exit codes.");
    text
}

/// Extends the definition of the command line.
pub(crate) trait Headings {
    /// Groups the commands that aren't hidden under headings.
    #[must_use]
    fn with_headings(self) -> Self;
}

impl Headings for Command {
    fn with_headings(self) -> Command {
        let header = self.get_styles().get_header();
        let literal = self.get_styles().get_literal();
        let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
        let _ = writeln!(template, "\n{header}Examples:{header:#}");
        for (name, line, effect) in EXAMPLES {
            if is_visible(&self, name) {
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

fn is_visible(root: &Command, name: &str) -> bool {
    root.find_subcommand(name).is_some_and(|command| !command.is_hide_set())
}

/// Returns the description of a command up to a semicolon, with its aliases. The parser doesn't wrap it.
fn summary(command: &Command) -> String {
    let mut about = command.get_about().map(ToString::to_string).unwrap_or_default();
    about.truncate(about.find(';').unwrap_or(about.len()));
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
    fn the_overview_fits_a_screen() {
        let text = overview(&Cli::command(), "kvctl ");
        assert!(text.lines().count() <= 22, "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    }

    /// Returns the lines of all help texts that don't fit 80 columns. After the flags, a paragraph of several lines
    /// must fit as it is written, because the parser wraps each line by itself.
    fn wide_lines(command: &Command) -> Vec<String> {
        let mut narrow = command.clone().term_width(80);
        let mut text = format!("{}{}", narrow.render_help(), narrow.render_long_help());
        let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        for paragraph in after.split("\n\n").filter(|paragraph| paragraph.contains('\n')) {
            let _ = writeln!(text, "{paragraph}");
        }
        let own = text.lines().filter(|line| line.chars().count() > 80).map(str::to_owned);
        own.chain(command.get_subcommands().flat_map(wide_lines)).collect()
    }

    #[test]
    fn all_help_fits_80_columns() {
        let mut definition = Cli::command();
        definition.build();
        assert_eq!(wide_lines(&definition), Vec::<String>::new());
    }

    #[test]
    fn the_help_begins_with_the_demo_and_names_the_other_programs() {
        let help = Cli::command().render_long_help().to_string();
        let lines: Vec<&str> = help.lines().collect();
        assert_eq!(lines[4], "Examples:", "{help}");
        assert!(lines[5].starts_with("  kvctl demo "), "{help}");
        assert_eq!(lines[12..14], ["Key commands:", "  get         Read a key"], "{help}");
        assert!(help.contains("kvmirror"), "{help}");
        assert!(help.contains("kvmon"), "{help}");
        assert!(help.contains("--endpoints"), "{help}");
        assert!(help.contains("Exit codes:"), "{help}");
    }
}
