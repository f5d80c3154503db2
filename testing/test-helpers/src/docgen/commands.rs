//! Describes a command line in Markdown, from its definition. A command or an argument without a description fails
//! the test.

use clap::{Arg, Command};

use super::markdown::{code, table, text};

/// Returns a section for a command, and one for each of its subcommands. `level` is that of the first heading.
/// The definition must be [built](Command::build).
pub fn sections(command: &Command, level: usize) -> String {
    sections_below(command, level, &[])
}

/// Like [`sections`], without the global flags of `root`.
pub fn sections_in(root: &Command, command: &Command, level: usize) -> String {
    sections_below(command, level, &global_flags(root))
}

/// Returns the flags that a command passes on to its subcommands.
pub fn global_flags(command: &Command) -> Vec<&Arg> {
    command.get_arguments().filter(|arg| arg.is_global_set()).collect()
}

fn sections_below(command: &Command, level: usize, inherited: &[&Arg]) -> String {
    let name = command.get_bin_name().unwrap_or(command.get_name());
    let about = command.get_long_about().or(command.get_about());
    let about = about.unwrap_or_else(|| panic!("`{name}` has no description")).to_string();
    let mut parts = vec![format!("{} {name}", "#".repeat(level))];
    parts.extend(about.split("\n\n").map(|paragraph| format!("{}.", text(paragraph).trim_end_matches('.'))));
    let aliases: Vec<String> = command.get_all_aliases().map(code).collect();
    if !aliases.is_empty() {
        parts.push(format!("Also: {}.", aliases.join(", ")));
    }
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    parts.push(format!("```text\n{}\n```", usage.join("\n")));
    let is_inherited =
        |arg: &Arg| arg.is_global_set() && inherited.iter().any(|it| it.get_id() == arg.get_id());
    let own: Vec<&Arg> =
        command.get_arguments().filter(|arg| arg.get_id() != "help" && !is_inherited(arg)).collect();
    if !own.is_empty() {
        parts.push(arguments(&own));
    }
    if let Some(help) = command.get_after_long_help().or(command.get_after_help()) {
        parts.push(format!("```text\n{help}\n```"));
    }
    for subcommand in command.get_subcommands().filter(|it| it.get_name() != "help") {
        parts.push(sections_below(subcommand, level + 1, &global_flags(command)));
    }
    parts.iter().map(|part| format!("{}\n\n", part.trim_end())).collect()
}

/// Returns a table of arguments.
pub fn arguments(args: &[&Arg]) -> String {
    let rows = args.iter().map(|arg| {
        let Argument { syntax, default, variable, meaning } = Argument::of(arg);
        let variable = variable.map(|name| format!(" Variable: `{name}`.")).unwrap_or_default();
        [syntax, default, meaning + &variable]
    });
    table(&["argument", "default", "meaning"], rows)
}

/// The description of a flag or a positional argument, in Markdown.
#[derive(Debug)]
#[non_exhaustive]
pub struct Argument {
    /// Names of the argument and of its value.
    pub syntax: String,
    /// Default value; empty if there is none.
    pub default: String,
    /// Name of the environment variable.
    pub variable: Option<String>,
    /// Description, with the possible values.
    pub meaning: String,
}

impl Argument {
    /// Describes an argument. Its help may end with `[env: …]` and `[default: …]`.
    pub fn of(arg: &Arg) -> Argument {
        let help = arg.get_long_help().or(arg.get_help());
        let mut help = text(&help.unwrap_or_else(|| panic!("`{arg}` has no description")).to_string());
        let variable = take_note(&mut help, "env");
        let takes_values = arg.get_action().takes_values();
        let default = take_note(&mut help, "default").unwrap_or_else(|| {
            let values = arg.get_default_values().iter().filter(|_| takes_values);
            values.map(|value| text(&value.to_string_lossy())).collect()
        });
        let mut meaning = format!("{}.", help.trim().trim_end_matches('.'));
        if takes_values && !arg.is_hide_possible_values_set() {
            for value in arg.get_possible_values() {
                let help = value.get_help().map(|help| format!(": {}", text(&help.to_string())));
                meaning += &format!("<br>{}{}", code(value.get_name()), help.unwrap_or_default());
            }
        }
        if arg.is_hide_set() {
            meaning += " Not shown by `--help`.";
        }
        let short = arg.get_short().filter(|_| arg.get_long().is_some()).map(|short| format!("-{short}"));
        let aliases = arg.get_all_aliases().unwrap_or_default().into_iter().map(|alias| format!("--{alias}"));
        let names = short.into_iter().chain([arg.to_string()]).chain(aliases);
        let syntax = names.map(|name| code(&name)).collect::<Vec<_>>().join(", ");
        Argument { syntax, default, variable, meaning }
    }
}

/// Removes `[NAME: …]` from a help text, and returns its content.
fn take_note(help: &mut String, name: &str) -> Option<String> {
    let (before, rest) = help.split_once(&format!("[{name}: "))?;
    let (note, after) = rest.split_once(']')?;
    let note = note.to_owned();
    *help = format!("{}{after}", before.trim_end());
    Some(note)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(arg: Arg) -> String {
        let mut command =
            Command::new("tool").about("A tool").subcommand(Command::new("run").about("Run").arg(arg));
        command.build();
        sections(&command, 2)
    }

    #[test]
    fn a_flag_of_a_subcommand_has_a_row() {
        let page = described(Arg::new("N").long("count").short('c').help("Runs [env: COUNT] [default: all]"));
        assert!(page.contains("### tool run\n"), "{page}");
        assert!(page.contains("| `-c`, `--count <N>` | all | Runs. Variable: `COUNT`. |"), "{page}");
    }

    #[test]
    #[should_panic(expected = "has no description")]
    fn a_flag_without_a_description_is_noticed() {
        described(Arg::new("N").long("count"));
    }
}
