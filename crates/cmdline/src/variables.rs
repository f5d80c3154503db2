//! Reads environment variables. An empty one counts as not set, because compose files and charts often set unused
//! variables to "".

use std::ffi::OsStr;
use std::io::{self, IsTerminal as _};

/// Returns the value of a variable, unless it is empty or isn't Unicode.
pub fn get(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Parses the command line, whose flags may take their values from variables. Ends the process if it is wrong.
pub fn parse_command_line<T: clap::Parser>() -> T {
    let mut command = without(T::command(), |name| std::env::var_os(name).is_some_and(|it| it.is_empty()));
    T::from_arg_matches(&command.get_matches_mut()).unwrap_or_else(|error| error.format(&mut command).exit())
}

/// Makes the flags of all subcommands ignore these variables.
fn without(command: clap::Command, is_ignored: fn(&OsStr) -> bool) -> clap::Command {
    command
        .mut_args(|arg| if arg.get_env().is_some_and(is_ignored) { arg.env(None) } else { arg })
        .mut_subcommands(|command| without(command, is_ignored))
}

/// Whether a log on stderr may have colors.
pub fn log_has_color() -> bool {
    io::stderr().is_terminal() && get("NO_COLOR").is_none()
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Command};

    use super::*;

    #[test]
    fn a_flag_of_a_subcommand_ignores_its_empty_variable() {
        let run = Command::new("run").args(["EMPTY", "SET"].map(|name| Arg::new(name).long(name).env(name)));
        let command = without(Command::new("tool").subcommand(run), |name| name == "EMPTY");
        let flags = command.find_subcommand("run").unwrap().get_arguments();
        assert_eq!(Vec::from_iter(flags.filter_map(Arg::get_env)), ["SET"]);
    }
}
